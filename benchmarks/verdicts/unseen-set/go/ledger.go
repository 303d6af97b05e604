package main

import (
	"context"
	"fmt"
	"log"
	"strconv"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	balanceKey    = "ledger/balance"
	pendingPrefix = "ledger/pending/"
)

// ledger books the pending payments onto the balance, and ends when none is left.
func ledger(client *clientv3.Client, _ string) error {
	for failures := 0; ; {
		finished, err := bookPayment(client)
		switch {
		case finished:
			return nil
		case err == nil:
			failures = 0
		case failures == 6:
			return fmt.Errorf("giving up: %w", err)
		default:
			log.Print(err)
			time.Sleep(100 * time.Millisecond << failures)
			failures++
		}
	}
}

// bookPayment tries to book the first pending payment.
func bookPayment(client *clientv3.Client) (finished bool, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	state, err := client.Txn(ctx).Then(
		clientv3.OpGet(balanceKey),
		clientv3.OpGet(pendingPrefix, clientv3.WithPrefix(), clientv3.WithLimit(1)),
	).Commit()
	if err != nil {
		return false, err
	}
	pending := state.Responses[1].GetResponseRange().Kvs
	if len(pending) == 0 {
		return true, nil
	}
	payment := pending[0]
	amount, err := strconv.Atoi(string(payment.Value))
	if err != nil {
		return false, err
	}
	balance, revision := 0, int64(0)
	if found := state.Responses[0].GetResponseRange().Kvs; len(found) > 0 {
		revision = found[0].ModRevision
		if balance, err = strconv.Atoi(string(found[0].Value)); err != nil {
			return false, err
		}
	}
	booked, err := client.Txn(ctx).If(
		clientv3.Compare(clientv3.ModRevision(balanceKey), "=", revision),
		clientv3.Compare(clientv3.ModRevision(string(payment.Key)), "=", payment.ModRevision),
	).Then(
		clientv3.OpPut(balanceKey, strconv.Itoa(balance+amount)),
		clientv3.OpDelete(string(payment.Key)),
	).Commit()
	if err == nil && booked.Succeeded {
		log.Printf("booked %s", payment.Key)
	}
	return false, err
}
