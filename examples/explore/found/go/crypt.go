package main

import (
	"fmt"
	"log"

	"github.com/sagikazarmark/crypt/backend/etcd"
)

// cryptWatch follows one key, with the backend on which Viper's remote configuration is built.
func cryptWatch() {
	for change := range must(etcd.NewV3(endpoints)).Watch("config/colour", nil) {
		check(change.Error)
		fmt.Println(string(change.Value))
	}
	log.Fatal("the watch has ended")
}
