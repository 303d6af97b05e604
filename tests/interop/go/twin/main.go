// A program that uses etcd's Go client one step at a time, for the comparisons in tests/twins.
//
// Usage: twin URL... Each line of the input is a step: a verb, a name and options, as in
// "write jobs/1 value=done leader". The program answers each with one line, which has no times or ids.
// See perform for the verbs. These options work with all of them:
//
//	leader        require a leader
//	once          give up at etcd's first error, even if the client would try again
//	patience=0.5  give up after that many seconds, with "no answer"
//	background    continue immediately; the verb "answer" with the same name gets the result
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	watchedPrefix  = "config/"
	connectionLost = "the connection is lost"
)

// A step is one line of the input.
type step struct {
	verb, name string
	options    map[string]string
}

func parse(line string) step {
	words := strings.Fields(line)
	s := step{words[0], words[1], map[string]string{"patience": "40"}}
	for _, word := range words[2:] {
		name, value, _ := strings.Cut(word, "=")
		s.options[name] = value
	}
	return s
}

func (s step) has(option string) bool {
	_, found := s.options[option]
	return found
}

func (s step) number(option string) float64 {
	number, _ := strconv.ParseFloat(s.options[option], 64)
	return number
}

// lasting returns the context for a watch or a session, which outlives the step.
func (s step) lasting() context.Context {
	if s.has("leader") {
		return clientv3.WithRequireLeader(context.Background())
	}
	return context.Background()
}

// A watch records everything that its channel has delivered.
type watch struct {
	channel clientv3.WatchChan
	seen    []string
}

// wait returns everything that the watch has seen, once it has count items, or the watch or ctx has ended.
func (w *watch) wait(ctx context.Context, count int) string {
	for len(w.seen) < count && w.channel != nil && ctx.Err() == nil {
		select {
		case response, open := <-w.channel:
			w.note(response, open)
		case <-ctx.Done():
		}
	}
	return strings.Join(w.seen, ", ")
}

func (w *watch) note(response clientv3.WatchResponse, open bool) {
	for _, event := range response.Events {
		text := fmt.Sprintf("%s %s %s", event.Type, event.Kv.Key, event.Kv.Value)
		w.seen = append(w.seen, strings.TrimSpace(text))
	}
	switch {
	case !open:
		w.seen, w.channel = append(w.seen, "closed"), nil
	case response.Err() != nil:
		w.seen, w.channel = append(w.seen, describe(response.Err())), nil
	case response.Created:
		w.seen = append(w.seen, "created")
	}
}

// A program holds what its steps have made, by their names. Steps in the background must not add to it.
type program struct {
	*clientv3.Client
	watches  map[string]*watch
	leases   map[string]clientv3.LeaseID
	sessions map[string]*concurrency.Session
	answers  map[string]chan string
}

// perform executes a step. The result counts only if there is no error.
func (p *program) perform(ctx context.Context, s step) (string, error) {
	switch s.verb {
	case "read":
		return p.read(ctx, s)
	case "write":
		_, err := p.Put(ctx, s.name, s.options["value"], clientv3.WithLease(p.leases[s.name]))
		return "ok", err
	case "delete":
		_, err := p.Delete(ctx, s.name)
		return "ok", err
	case "watch":
		revision := clientv3.WithRev(int64(s.number("revision")))
		channel := p.Watch(s.lasting(), watchedPrefix, clientv3.WithPrefix(), clientv3.WithCreatedNotify(), revision)
		p.watches[s.name] = &watch{channel: channel}
		return p.watches[s.name].wait(ctx, 1), nil
	case "events": // "created" is not counted
		return p.watches[s.name].wait(ctx, 1+int(s.number("count"))), nil
	case "lease", "session": // a key with a lease, which only a session renews
		return "ok", p.lease(ctx, s)
	case "renew":
		_, err := p.KeepAliveOnce(ctx, p.leases[s.name])
		return "ok", err
	case "done":
		select {
		case <-p.sessions[s.name].Done():
			return "done", nil
		case <-ctx.Done():
			return "open", nil
		}
	case "members":
		list, err := p.MemberList(ctx)
		if err != nil {
			return "", err
		}
		return strconv.Itoa(len(list.Members)), nil
	case "answer":
		select {
		case answer := <-p.answers[s.name]:
			return answer, nil
		case <-ctx.Done():
			return "waiting", nil
		}
	case "flood":
		return "ok", p.flood(ctx, s.name)
	}
	panic("unknown verb " + s.verb)
}

// read returns the values of all keys that begin with the step's name.
func (p *program) read(ctx context.Context, s step) (string, error) {
	options := []clientv3.OpOption{clientv3.WithPrefix(), clientv3.WithRev(int64(s.number("revision")))}
	if s.has("serializable") {
		options = append(options, clientv3.WithSerializable())
	}
	response, err := p.Get(ctx, s.name, options...)
	if err != nil || len(response.Kvs) == 0 {
		return "no key", err
	}
	var values []string
	for _, kv := range response.Kvs {
		values = append(values, string(kv.Value))
	}
	return strings.Join(values, " "), nil
}

func (p *program) lease(ctx context.Context, s step) error {
	lease, err := p.Grant(ctx, int64(s.number("ttl")))
	if err != nil {
		return err
	}
	p.leases[s.name] = lease.ID
	if s.verb == "session" {
		if p.sessions[s.name], err = p.session(ctx, s, lease.ID); err != nil {
			return err
		}
	}
	_, err = p.Put(ctx, s.name, "alive", clientv3.WithLease(lease.ID))
	return err
}

// session returns after the first renewal, because that would otherwise race with the fault.
func (p *program) session(ctx context.Context, s step, lease clientv3.LeaseID) (*concurrency.Session, error) {
	renewals, err := p.KeepAlive(ctx, lease)
	if err != nil {
		return nil, err
	}
	if <-renewals == nil {
		return nil, errors.New("the lease was not renewed")
	}
	return concurrency.NewSession(p.Client, concurrency.WithLease(lease), concurrency.WithContext(s.lasting()))
}

// flood keeps etcd busy with writes that are slow to apply, until the program ends. It returns at the first
// "too many requests", which etcd returns when 5000 committed entries wait to be applied.
func (p *program) flood(ctx context.Context, prefix string) error {
	refused := make(chan struct{})
	report := sync.OnceFunc(func() { close(refused) })
	slow := clientv3.OpGet(prefix, clientv3.WithPrefix(), clientv3.WithLimit(1),
		clientv3.WithSort(clientv3.SortByValue, clientv3.SortDescend))
	for writer := range 6000 {
		put := clientv3.OpPut(prefix+strconv.Itoa(writer%300), "")
		go func() {
			for {
				_, err := p.Txn(context.Background()).Then(put, slow, slow, slow).Commit()
				if errors.Is(err, rpctypes.ErrTooManyRequests) {
					report()
				}
			}
		}()
	}
	select {
	case <-refused:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// onError is the key of a function in a step's context, which gets etcd's errors before the client does.
type onError struct{}

func reportErrors(ctx context.Context, method string, request, reply any, connection *grpc.ClientConn,
	invoke grpc.UnaryInvoker, options ...grpc.CallOption,
) error {
	err := invoke(ctx, method, request, reply, connection, options...)
	report, found := ctx.Value(onError{}).(func(error))
	if found && err != nil && ctx.Err() == nil && describe(err) != connectionLost {
		report(err)
	}
	return err
}

// see performs a step, and describes its result. Errors that the client has hidden by a retry come first.
func (p *program) see(s step) string {
	ctx, cancel := context.WithCancel(s.lasting())
	defer cancel()
	// Not a deadline, because the server would get it too, and its error would race with the client's.
	defer time.AfterFunc(time.Duration(s.number("patience")*float64(time.Second)), cancel).Stop()
	var seen []string
	result, err := p.perform(context.WithValue(ctx, onError{}, func(err error) {
		seen = append(seen, describe(err))
		if s.has("once") {
			cancel()
		}
	}), s)
	if err == nil {
		seen = append(seen, result)
	} else if len(seen) == 0 {
		seen = append(seen, describe(err))
	}
	return strings.Join(slices.Compact(seen), ", then ")
}

// describe returns an error's code and text, without the addresses in a connection error.
func describe(err error) string {
	var known rpctypes.EtcdError
	switch {
	case errors.Is(err, context.Canceled):
		return "no answer"
	case errors.As(err, &known):
		return fmt.Sprintf("%s: %s", known.Code(), strings.TrimPrefix(known.Error(), "etcdserver: "))
	}
	failure := status.Convert(err)
	text, isEtcds := strings.CutPrefix(failure.Message(), "etcdserver: ")
	if failure.Code() == codes.Unavailable && !isEtcds {
		return connectionLost
	}
	return fmt.Sprintf("%s: %s", failure.Code(), text)
}

func main() {
	reconnect := backoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 1, MaxDelay: time.Second}
	client, err := clientv3.New(clientv3.Config{
		Endpoints: os.Args[1:],
		Username:  os.Getenv("CLIENT_USER"),
		Password:  os.Getenv("CLIENT_PASSWORD"),
		DialOptions: []grpc.DialOption{
			grpc.WithChainUnaryInterceptor(reportErrors),
			grpc.WithConnectParams(grpc.ConnectParams{Backoff: reconnect, MinConnectTimeout: time.Minute}),
		},
	})
	if err != nil {
		log.Fatal(err)
	}
	p := program{client, map[string]*watch{}, map[string]clientv3.LeaseID{},
		map[string]*concurrency.Session{}, map[string]chan string{}}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		s := parse(lines.Text())
		if !s.has("background") {
			fmt.Println(p.see(s))
			continue
		}
		answer := make(chan string, 1)
		p.answers[s.name] = answer
		go func() { answer <- p.see(s) }()
		fmt.Println("started")
	}
}
