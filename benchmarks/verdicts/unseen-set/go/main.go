// This command holds several small programs that use etcd. Its first argument picks one.
package main

import (
	"log"
	"os"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

var programs = map[string]func(client *clientv3.Client, name string) error{
	"ledger":    ledger,
	"routes":    routes,
	"scheduler": scheduler,
	"sidecar":   sidecar,
}

func main() {
	if len(os.Args) < 2 || programs[os.Args[1]] == nil {
		log.Fatal("usage: programs ledger|routes|scheduler|sidecar [NAME]")
	}
	name := "node1"
	if len(os.Args) > 2 {
		name = os.Args[2]
	}
	client, err := clientv3.New(clientv3.Config{
		Endpoints:   strings.Split(os.Getenv("ETCDCTL_ENDPOINTS"), ","),
		DialTimeout: 10 * time.Second,
	})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	if err := programs[os.Args[1]](client, name); err != nil {
		log.Fatal(err)
	}
}
