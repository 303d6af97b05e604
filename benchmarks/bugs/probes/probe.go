// Prints each error that etcd's Go client passes on. See visibility.py.
package main

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

func report(what string, err error) {
	if err != nil {
		fmt.Println("error in", what, err)
	}
}

func main() {
	user, password, _ := strings.Cut(os.Getenv("ETCDCTL_USER"), ":")
	endpoints := strings.Split(os.Getenv("ETCDCTL_ENDPOINTS"), ",")
	client, err := clientv3.New(clientv3.Config{Endpoints: endpoints, Username: user, Password: password})
	if err != nil {
		panic(err)
	}
	forever := context.Background()
	lease, err := client.Grant(forever, 10)
	if err != nil {
		panic(err)
	}
	go func() {
		renewals, _ := client.KeepAlive(forever, lease.ID)
		for range renewals {
		}
		fmt.Println("error in lease")
	}()
	go func() {
		for response := range client.Watch(forever, "watched") {
			report("watch", response.Err())
		}
	}()
	for {
		ctx, cancel := context.WithTimeout(forever, 5*time.Second)
		_, err = client.Get(ctx, "key")
		cancel()
		report("read", err)
		ctx, cancel = context.WithTimeout(forever, 5*time.Second)
		_, err = client.Put(ctx, "key", "1")
		cancel()
		report("write", err)
		time.Sleep(time.Second)
	}
}
