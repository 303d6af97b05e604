// A publisher or a subscriber of go-zero's core/discov.
package main

import (
	"log"
	"os"
	"strings"

	"github.com/zeromicro/go-zero/core/discov"
)

func main() {
	endpoints := strings.Split(os.Getenv("RUSD_ENDPOINT"), ",")
	if user, password, ok := strings.Cut(os.Getenv("ETCDCTL_USER"), ":"); ok {
		discov.RegisterAccount(endpoints, user, password)
	}
	if os.Args[1] == "publish" {
		if err := discov.NewPublisher(endpoints, "svc", "10.0.0.1:80").KeepAlive(); err != nil {
			log.Fatal(err)
		}
		select {}
	}
	subscriber, err := discov.NewSubscriber(endpoints, "svc")
	if err != nil {
		log.Fatal(err)
	}
	show := func() { log.Println(subscriber.Values()) }
	subscriber.AddListener(show)
	show()
	select {}
}
