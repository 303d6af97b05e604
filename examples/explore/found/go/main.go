// Small programs that use public etcd libraries. The script ../run has the commands that explore them.
package main

import (
	"context"
	"fmt"
	"log"
	"maps"
	"os"
	"slices"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
)

var programs = map[string]func(){
	"crypt-watch":     cryptWatch,
	"etcd-election":   etcdElection,
	"etcd-leasing":    etcdLeasing,
	"etcd-mirror":     etcdMirror,
	"etcd-queue":      etcdQueue,
	"etcd-resolver":   etcdResolver,
	"etcd-stm":        etcdSTM,
	"kit-instancer":   kitInstancer,
	"kit-registrar":   kitRegistrar,
	"valkeyrie-tree":  valkeyrieTree,
	"valkeyrie-watch": valkeyrieWatch,
}

var (
	ctx       = context.Background()
	endpoints = strings.Split(os.Getenv("RUSD_ENDPOINT"), ",")
)

func main() {
	if len(os.Args) < 2 || programs[os.Args[1]] == nil {
		log.Fatal("name one of these programs: ", slices.Sorted(maps.Keys(programs)))
	}
	programs[os.Args[1]]()
}

// check exits on an error, so that a service is restarted whenever its library reports one.
func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func connect() *clientv3.Client {
	return must(clientv3.New(clientv3.Config{Endpoints: endpoints}))
}

// serve stands in for a service's main work, which runs forever.
func serve() {
	fmt.Println("serving")
	select {}
}
