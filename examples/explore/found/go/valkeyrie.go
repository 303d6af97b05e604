package main

import (
	"fmt"
	"log"

	"github.com/kvtools/etcdv3"
	"github.com/kvtools/valkeyrie"
)

// valkeyrieWatch follows one key.
func valkeyrieWatch() {
	store := must(valkeyrie.NewStore(ctx, etcdv3.StoreName, endpoints, nil))
	for pair := range must(store.Watch(ctx, "config/colour", nil)) {
		fmt.Println(string(pair.Value))
	}
	log.Fatal("the watch has ended")
}

// valkeyrieTree follows the keys under config/.
func valkeyrieTree() {
	store := must(valkeyrie.NewStore(ctx, etcdv3.StoreName, endpoints, nil))
	for pairs := range must(store.WatchTree(ctx, "config/", nil)) {
		fmt.Println(len(pairs), "keys")
	}
	log.Fatal("the watch has ended")
}
