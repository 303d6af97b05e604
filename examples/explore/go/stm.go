package main

import (
	"strconv"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// A race: with ReadCommitted, a transaction commits even if a key that it read has changed.
func incrementInSTM(client *clientv3.Client, repaired bool) {
	isolation := concurrency.ReadCommitted
	if repaired {
		isolation = concurrency.Serializable
	}
	increment := func(stm concurrency.STM) error {
		stm.Put("n", strconv.Itoa(must(strconv.Atoi(stm.Get("n")))+1))
		return nil
	}
	must(concurrency.NewSTM(client, increment, concurrency.WithIsolation(isolation)))
}
