package main

import (
	"context"
	"fmt"
	"log"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// scheduler elects one of its replicas, which then tells the workers each second what round to run.
func scheduler(client *clientv3.Client, name string) error {
	for {
		session, err := becomeScheduler(client, name)
		if err != nil {
			log.Printf("the campaign has failed: %v", err)
			time.Sleep(time.Second)
			continue
		}
		log.Printf("%s leads", name)
		term, endTerm := context.WithCancel(client.Ctx())
		defer endTerm()
		go announceRounds(term, client, name)

		<-session.Done()
		log.Printf("%s steps down", name)
		session.Close()
	}
}

// becomeScheduler waits until this replica is elected.
func becomeScheduler(client *clientv3.Client, name string) (*concurrency.Session, error) {
	const ttl = 6
	ctx, cancel := context.WithTimeout(client.Ctx(), 10*time.Second)
	defer cancel()
	lease, err := client.Grant(ctx, ttl)
	if err != nil {
		return nil, err
	}
	session, err := concurrency.NewSession(client, concurrency.WithLease(lease.ID), concurrency.WithTTL(ttl))
	if err != nil {
		return nil, err
	}
	if err := concurrency.NewElection(session, "scheduler/leader").Campaign(session.Ctx(), name); err != nil {
		session.Close()
		return nil, err
	}
	return session, nil
}

func announceRounds(term context.Context, client *clientv3.Client, name string) {
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()
	for {
		select {
		case <-term.Done():
			return
		case now := <-ticker.C:
			ctx, cancel := context.WithTimeout(term, 10*time.Second)
			_, err := client.Put(ctx, "scheduler/round", fmt.Sprintf("%d by %s", now.Unix(), name))
			cancel()
			if err != nil {
				log.Printf("can't announce the round: %v", err)
			}
		}
	}
}
