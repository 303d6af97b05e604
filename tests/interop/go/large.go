package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strconv"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// The load that ../test_large_messages.py describes.
const (
	largeCalls      = 40
	largeValueBytes = 1_000_000
	leaseSeconds    = 10
	renewalInterval = 250 * time.Millisecond
)

// sendLargeMessages runs putAndGet for many keys at once. It calls renew meanwhile, and once more at the end.
func sendLargeMessages(putAndGet func(key string, value []byte) ([]byte, error), renew func() error) error {
	var calls sync.WaitGroup
	failures := make([]error, largeCalls)
	for n := range largeCalls {
		calls.Go(func() {
			value := bytes.Repeat([]byte{byte(n)}, largeValueBytes)
			found, err := putAndGet(fmt.Sprint("large/", n), value)
			failures[n] = errors.Join(err, expect(bytes.Equal(found, value), len(found)))
		})
	}
	done := make(chan struct{})
	go func() { calls.Wait(); close(done) }()
	for {
		select {
		case <-done:
			return errors.Join(append(failures, renew())...)
		case <-time.After(renewalInterval):
			if err := renew(); err != nil {
				return err
			}
		}
	}
}

func largeMessages(ctx context.Context, client *clientv3.Client) error {
	lease, err := client.Grant(ctx, leaseSeconds)
	if err != nil {
		return err
	}
	return sendLargeMessages(func(key string, value []byte) ([]byte, error) {
		if _, err := client.Put(ctx, key, string(value)); err != nil {
			return nil, err
		}
		found, err := client.Get(ctx, key)
		if err != nil {
			return nil, err
		}
		return found.Kvs[0].Value, nil
	}, func() error {
		_, err := client.KeepAliveOnce(ctx, lease.ID)
		return err
	})
}

// largeJSONMessages uses net/http's own HTTP/2 client, with the JSON gateway at url.
func largeJSONMessages(url, caFile string) error {
	pem, err := os.ReadFile(caFile)
	if err != nil {
		return err
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(pem)
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, ForceAttemptHTTP2: true, MaxConnsPerHost: 1}
	client := &http.Client{Transport: transport, Timeout: patience}
	post := func(path string, request map[string]any, result any) error {
		body, _ := json.Marshal(request)
		response, err := client.Post(url+"/v3/"+path, "application/json", bytes.NewReader(body))
		if err != nil {
			return err
		}
		defer response.Body.Close()
		body, err = io.ReadAll(response.Body)
		isOK := response.StatusCode == http.StatusOK && response.ProtoMajor == 2
		return errors.Join(err, expect(isOK, response.Proto, response.Status), json.Unmarshal(body, result))
	}
	if err := post("lease/grant", map[string]any{"ID": 1, "TTL": leaseSeconds}, &struct{}{}); err != nil {
		return err
	}
	return sendLargeMessages(func(key string, value []byte) ([]byte, error) {
		if err := post("kv/put", map[string]any{"key": []byte(key), "value": value}, &struct{}{}); err != nil {
			return nil, err
		}
		var found struct{ Kvs [1]struct{ Value []byte } }
		err := post("kv/range", map[string]any{"key": []byte(key)}, &found)
		return found.Kvs[0].Value, err
	}, func() error {
		var renewed struct{ Result struct{ TTL string } }
		err := post("lease/keepalive", map[string]any{"ID": 1}, &renewed)
		return errors.Join(err, expect(renewed.Result.TTL == strconv.Itoa(leaseSeconds), "the lease is lost"))
	})
}
