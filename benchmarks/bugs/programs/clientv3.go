// Small uses of etcd's own client. The argument chooses one.
package main

import (
	"context"
	"log"
	"os"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	recipe "go.etcd.io/etcd/client/v3/experimental/recipes"
)

func main() {
	user, password, _ := strings.Cut(os.Getenv("ETCDCTL_USER"), ":")
	client, err := clientv3.New(clientv3.Config{
		Endpoints:   strings.Split(os.Getenv("ETCDCTL_ENDPOINTS"), ","),
		DialTimeout: 5 * time.Second,
		Username:    user,
		Password:    password,
	})
	if err != nil {
		log.Fatal(err)
	}
	barrier := recipe.NewBarrier(client, "barrier")
	uses := map[string]func() error{
		"hold":    barrier.Hold,
		"release": barrier.Release,
		"wait":    barrier.Wait,
		"follow":  func() error { return follow(client) },
		"poll":    func() error { return poll(client) },
	}
	if err := uses[os.Args[1]](); err != nil {
		log.Fatal(err)
	}
}

// follow prints the settings and their changes. It reads them again whenever its watch ends.
func follow(client *clientv3.Client) error {
	for ; ; time.Sleep(time.Second) {
		settings, err := client.Get(context.Background(), "config/", clientv3.WithPrefix())
		if err != nil {
			log.Println(err)
			continue
		}
		log.Println(settings.Kvs)
		next := clientv3.WithRev(settings.Header.Revision + 1)
		for changes := range client.Watch(context.Background(), "config/", clientv3.WithPrefix(), next) {
			log.Println(changes.Events, changes.Err())
		}
	}
}

// poll prints the server's version, and then the settings once a second.
func poll(client *clientv3.Client) error {
	status, err := client.Status(context.Background(), client.Endpoints()[0])
	if err != nil {
		return err
	}
	log.Println(status.Version)
	for ; ; time.Sleep(time.Second) {
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
		log.Println(client.Get(ctx, "config/", clientv3.WithPrefix()))
		cancel()
	}
}
