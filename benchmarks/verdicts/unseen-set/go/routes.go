package main

import (
	"context"
	"log"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const routePrefix = "routes/"

// A routeTable maps a proxy's paths to their backends.
type routeTable struct {
	client   *clientv3.Client
	backends map[string]string
	next     int64 // the revision at which the next watch starts
}

// routes keeps a proxy's routing table up to date.
func routes(client *clientv3.Client, _ string) error {
	table := &routeTable{client: client}
	for err := table.load(); err != nil; err = table.load() {
		log.Printf("can't load the routes: %v", err)
		time.Sleep(time.Second)
	}
	for {
		log.Printf("the watch has ended: %v", table.follow())
		time.Sleep(time.Second)
	}
}

func (t *routeTable) load() error {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	found, err := t.client.Get(ctx, routePrefix, clientv3.WithPrefix())
	if err != nil {
		return err
	}
	t.backends = map[string]string{}
	for _, kv := range found.Kvs {
		t.backends[string(kv.Key)] = string(kv.Value)
	}
	t.next = found.Header.Revision + 1
	log.Printf("routes: %v", t.backends)
	return nil
}

func (t *routeTable) follow() error {
	ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(context.Background()))
	defer cancel()
	for answer := range t.client.Watch(ctx, routePrefix, clientv3.WithPrefix(), clientv3.WithRev(t.next)) {
		if err := answer.Err(); err != nil {
			t.next = max(t.next, answer.CompactRevision)
			return err
		}
		for _, event := range answer.Events {
			if event.Type == clientv3.EventTypeDelete {
				delete(t.backends, string(event.Kv.Key))
			} else {
				t.backends[string(event.Kv.Key)] = string(event.Kv.Value)
			}
			t.next = event.Kv.ModRevision + 1
		}
		log.Printf("routes: %v", t.backends)
	}
	return context.Canceled
}
