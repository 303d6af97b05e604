// Five programs with one bug each.  Usage: worker NAME [repaired]
package main

import (
	"context"
	"log"
	"os"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

var programs = map[string]func(client *clientv3.Client, repaired bool){
	"stm":          incrementInSTM,
	"mutex":        incrementUnderMutex,
	"stale-read":   readOwnWrite,
	"broken-watch": copyAcrossBreaks,
	"compaction":   copyAcrossCompactions,
}

var ctx = context.Background()

func main() {
	if len(os.Args) < 2 || programs[os.Args[1]] == nil {
		log.Fatal("usage: worker stm|mutex|stale-read|broken-watch|compaction [repaired]")
	}
	config := clientv3.Config{Endpoints: []string{os.Getenv("ETCDCTL_ENDPOINTS")}, Logger: zap.NewNop()}
	programs[os.Args[1]](must(clientv3.New(config)), len(os.Args) > 2)
}

// must exits on an error.  After a fault, the explorer counts that as giving up.
func must[T any](result T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return result
}
