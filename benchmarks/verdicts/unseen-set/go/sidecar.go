package main

import (
	"context"
	"log"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const sidecarTTL = 20

type registration struct {
	client       *clientv3.Client
	key, address string
	lease        clientv3.LeaseID
}

// sidecar keeps a database replica registered. It asks etcd for the state of its lease, and repairs
// whatever is missing.
func sidecar(client *clientv3.Client, name string) error {
	entry := &registration{client: client, key: "replicas/" + name, address: name + ".example:5432"}
	const firstPause = 200 * time.Millisecond
	pause := firstPause
	for {
		if err := entry.reconcile(); err != nil {
			log.Printf("trying again in %v: %v", pause, err)
			time.Sleep(pause)
			pause = min(2*pause, 3*time.Second)
			continue
		}
		pause = firstPause
		time.Sleep(2 * time.Second)
	}
}

func (r *registration) reconcile() error {
	ctx, cancel := context.WithTimeout(context.Background(), 7*time.Second)
	defer cancel()
	if r.lease != clientv3.NoLease {
		state, err := r.client.TimeToLive(ctx, r.lease, clientv3.WithAttachedKeys())
		if err != nil {
			return err
		}
		if state.TTL > 0 {
			return r.maintain(ctx, state)
		}
		log.Print("the lease has expired")
		r.lease = clientv3.NoLease
	}
	granted, err := r.client.Grant(ctx, sidecarTTL)
	if err != nil {
		return err
	}
	r.lease = granted.ID
	return r.register(ctx)
}

func (r *registration) maintain(ctx context.Context, state *clientv3.LeaseTimeToLiveResponse) error {
	if state.TTL < sidecarTTL*4/5 {
		if _, err := r.client.KeepAliveOnce(ctx, r.lease); err != nil {
			return err
		}
	}
	if slices.ContainsFunc(state.Keys, func(key []byte) bool { return string(key) == r.key }) {
		return nil
	}
	return r.register(ctx)
}

func (r *registration) register(ctx context.Context) error {
	_, err := r.client.Put(ctx, r.key, r.address, clientv3.WithLease(r.lease))
	if err == nil {
		log.Printf("registered %s", r.key)
	}
	return err
}
