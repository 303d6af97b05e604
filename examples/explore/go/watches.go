package main

import (
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// These two services keep the keys under copy/ equal to those under source/.

// break-watch: a new watch without a revision misses the changes since the old one ended.
func copyAcrossBreaks(client *clientv3.Client, repaired bool) {
	for next := copyAll(client); ; {
		if compacted := follow(client, next); compacted != 0 || repaired {
			next = copyAll(client)
		} else {
			next = 0
		}
	}
}

// compact: resuming from the compacted revision skips the changes that were compacted.
func copyAcrossCompactions(client *clientv3.Client, repaired bool) {
	for next := copyAll(client); ; {
		if compacted := follow(client, next); compacted == 0 || repaired {
			next = copyAll(client)
		} else {
			next = compacted
		}
	}
}

// copyAll copies the current keys, and returns the revision of the next change.
func copyAll(client *clientv3.Client) int64 {
	found := must(client.Get(ctx, "source/", clientv3.WithPrefix()))
	for _, pair := range found.Kvs {
		copyOne(client, pair)
	}
	return found.Header.Revision + 1
}

// follow copies the changes starting at a revision, until the watch ends.  If that is because of a
// compaction, it returns the compacted revision.
func follow(client *clientv3.Client, from int64) (compacted int64) {
	withLeader := clientv3.WithRequireLeader(ctx)
	for response := range client.Watch(withLeader, "source/", clientv3.WithPrefix(), clientv3.WithRev(from)) {
		for _, event := range response.Events {
			copyOne(client, event.Kv)
		}
		compacted = response.CompactRevision
	}
	return compacted
}

// copyOne writes only while the source is unchanged, so that a late write does no harm.
func copyOne(client *clientv3.Client, pair *mvccpb.KeyValue) {
	key := string(pair.Key)
	unchanged := clientv3.Compare(clientv3.ModRevision(key), "=", pair.ModRevision)
	put := clientv3.OpPut("copy/"+strings.TrimPrefix(key, "source/"), string(pair.Value))
	must(client.Txn(ctx).If(unchanged).Then(put).Commit())
}
