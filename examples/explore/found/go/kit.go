package main

import (
	"fmt"
	"os"

	"github.com/go-kit/kit/sd"
	"github.com/go-kit/kit/sd/etcdv3"
	"github.com/go-kit/log"
)

func kitClient() etcdv3.Client {
	return must(etcdv3.NewClient(ctx, endpoints, etcdv3.ClientOptions{}))
}

// kitInstancer follows the instances under svc/.
func kitInstancer() {
	updates := make(chan sd.Event, 1)
	must(etcdv3.NewInstancer(kitClient(), "svc/", log.NewNopLogger())).Register(updates)
	for update := range updates {
		check(update.Err)
		fmt.Println(update.Instances)
	}
}

// kitRegistrar registers an instance.
func kitRegistrar() {
	instance := etcdv3.Service{Key: "svc/1", Value: "A"}
	etcdv3.NewRegistrar(kitClient(), instance, log.NewLogfmtLogger(os.Stderr)).Register()
	serve()
}
