// Two services that use go-zero. They have a program of their own, because importing go-zero changes how signals are handled.
package main

import (
	"log"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/zeromicro/go-zero/core/discov"
)

func main() {
	endpoints := strings.Split(os.Getenv("RUSD_ENDPOINT"), ",")
	switch strings.Join(os.Args[1:], " ") {
	case "subscriber":
		log.Fatal(subscribe(endpoints))
	case "publisher":
		if err := discov.NewPublisher(endpoints, "svc", "A").KeepAlive(); err != nil {
			log.Fatal(err)
		}
		select {}
	default:
		log.Fatal("name one of these programs: subscriber, publisher")
	}
}

// subscribe follows the instances under svc/. It keeps them in a file, for a check.
func subscribe(endpoints []string) error {
	subscriber, err := discov.NewSubscriber(endpoints, "svc")
	for err == nil {
		instances := strings.Join(slices.Sorted(slices.Values(subscriber.Values())), " ")
		err = os.WriteFile(os.Getenv("RUSD_RUN_DIR")+"/instances", []byte(instances), 0o600)
		time.Sleep(200 * time.Millisecond)
	}
	return err
}
