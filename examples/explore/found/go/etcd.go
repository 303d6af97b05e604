package main

import (
	"fmt"
	"log"
	"os"
	"strconv"

	"go.etcd.io/etcd/client/v3/concurrency"
	recipe "go.etcd.io/etcd/client/v3/experimental/recipes"
	"go.etcd.io/etcd/client/v3/leasing"
	"go.etcd.io/etcd/client/v3/mirror"
	"go.etcd.io/etcd/client/v3/naming/resolver"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

// etcdResolver is a gRPC client that looks up its servers under svc/.
func etcdResolver() {
	names := grpc.WithResolvers(must(resolver.NewBuilder(connect())))
	connection := must(grpc.NewClient("etcd:///svc", names, grpc.WithTransportCredentials(insecure.NewCredentials())))
	connection.Connect()
	serve()
}

// etcdLeasing makes the calls that its arguments name, "get" or "put", and continues after errors.
func etcdLeasing() {
	kv, closeKV, err := leasing.NewKV(connect(), "owners/")
	check(err)
	defer closeKV()
	for _, call := range os.Args[2:] {
		if call == "get" {
			_, err = kv.Get(ctx, "colour")
		} else {
			_, err = kv.Put(ctx, "colour", "red")
		}
		if err != nil {
			log.Print(err)
		}
	}
}

// etcdElection leads until its session ends.
func etcdElection() {
	session := must(concurrency.NewSession(connect(), concurrency.WithTTL(5)))
	check(concurrency.NewElection(session, "leader").Campaign(session.Ctx(), os.Getenv("RUSD_ACTOR")))
	<-session.Done()
	log.Fatal("the session has ended")
}

// etcdSTM adds one to n.
func etcdSTM() {
	must(concurrency.NewSTM(connect(), func(memory concurrency.STM) error {
		n, _ := strconv.Atoi(memory.Get("n"))
		memory.Put("n", strconv.Itoa(n+1))
		return nil
	}))
}

// etcdQueue adds a job to a queue, and takes one.
func etcdQueue() {
	queue := recipe.NewQueue(connect(), "jobs")
	check(queue.Enqueue("job"))
	fmt.Println(must(queue.Dequeue()))
}

// etcdMirror follows the keys under config/.
func etcdMirror() {
	syncer := mirror.NewSyncer(connect(), "config/", 0)
	pages, errors := syncer.SyncBase(ctx)
	for page := range pages {
		fmt.Println(page.Kvs)
	}
	check(<-errors)
	for changes := range syncer.SyncUpdates(ctx) {
		check(changes.Err())
		fmt.Println(changes.Events)
	}
	log.Fatal("the watch has ended")
}
