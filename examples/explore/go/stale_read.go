package main

import clientv3 "go.etcd.io/etcd/client/v3"

// stale: a serializable read is answered by a member that may not have the latest writes, even the client's own.
func readOwnWrite(client *clientv3.Client, repaired bool) {
	must(client.Put(ctx, "user", "new"))
	options := []clientv3.OpOption{clientv3.WithSerializable()}
	if repaired {
		options = nil
	}
	if must(client.Get(ctx, "user", options...)).Count == 0 {
		panic("assertion failed: a user that was just created does not exist")
	}
}
