package main

// The requests of a run, and the checks of their responses.

import "fmt"

// work makes the requests of a run, which are numbered from 0, and checks the responses.  slot is a number that
// request passes to check, for example that of the key.
type work interface {
	path() string
	request(n int, out []byte) (message []byte, slot int)
	check(slot int, response *response) error
}

// settings are the parameters of all works.
type settings struct {
	keys   keySpace
	values values
	span   int // the number of keys in a list or a transaction
	limit  int
	expect int
}

var works = map[string]func(settings) work{
	"put":          func(s settings) work { return putWork{s} },
	"get":          func(s settings) work { return getWork{s} },
	"cas":          func(s settings) work { return &casWork{s, make([]int64, s.keys.size)} },
	"delete":       func(s settings) work { return deleteWork{s} },
	"list":         func(s settings) work { return listWork{s} },
	"page":         func(s settings) work { return pageWork{s} },
	"count":        func(s settings) work { return countWork{s} },
	"load":         func(s settings) work { return loadWork{s} },
	"lease-grant":  func(settings) work { return grantWork{} },
	"delete-range": func(s settings) work { return deleteRangeWork{s} },
	"hashkv":       func(settings) work { return hashWork{} },
	"defragment":   func(settings) work { return defragmentWork{} },
}

const (
	kv          = "/etcdserverpb.KV/"
	leasePath   = "/etcdserverpb.Lease/"
	maintenance = "/etcdserverpb.Maintenance/"
	leaseTTL    = 3600 // seconds
)

// -- one key ------------------------------------------------------------------------

type putWork struct{ settings }

func (putWork) path() string { return kv + "Put" }

func (w putWork) request(n int, out []byte) ([]byte, int) {
	return w.put(out, w.keys.number(n), n), 0
}

func (s settings) put(out []byte, number, n int) []byte {
	var key [64]byte
	out = appendBytes(out, 1, s.keys.appendKey(key[:0], number))
	return s.appendValueField(out, 2, n)
}

func (s settings) appendValueField(out []byte, field, n int) []byte {
	if s.values.size == 0 {
		return out
	}
	out = appendLength(out, field, s.values.size)
	return s.values.appendValue(out, n)
}

func (putWork) check(_ int, response *response) error {
	return response.mustHaveRevision()
}

func (a *response) mustHaveRevision() error {
	if !a.hasHead || a.revision == 0 {
		return fmt.Errorf("a response without a revision")
	}
	return nil
}

type getWork struct{ settings }

func (getWork) path() string { return kv + "Range" }

func (w getWork) request(n int, out []byte) ([]byte, int) {
	var key [64]byte
	return appendBytes(out, 1, w.keys.appendKey(key[:0], w.keys.number(n))), 0
}

func (getWork) check(_ int, response *response) error {
	return response.mustCount(1, 1)
}

// mustCount checks the number of pairs in a RangeResponse, and its field count.
func (a *response) mustCount(pairs, count int) error {
	if !a.hasHead || a.counts[2] != pairs || int(a.ints[4]) != count {
		return fmt.Errorf("the response has %d pairs and count %d, expected %d and %d", a.counts[2], a.ints[4], pairs, count)
	}
	return nil
}

type deleteWork struct{ settings }

func (deleteWork) path() string { return kv + "DeleteRange" }

func (w deleteWork) request(n int, out []byte) ([]byte, int) {
	var key [64]byte
	return appendBytes(out, 1, w.keys.appendKey(key[:0], w.keys.number(n))), 0
}

func (deleteWork) check(_ int, response *response) error {
	return response.mustHaveDeleted(1)
}

func (a *response) mustHaveDeleted(count int) error {
	if !a.hasHead || int(a.ints[2]) != count {
		return fmt.Errorf("%d keys deleted, expected %d", a.ints[2], count)
	}
	return nil
}

// casWork puts a key if its revision is still the one that this client saw last.  Otherwise the response would
// have the current key.  Kubernetes uses etcd in the same way.
type casWork struct {
	settings
	seen []int64 // the last revision of each key, or inFlight while a call changes it
}

const inFlight = -1

func (*casWork) path() string { return kv + "Txn" }

func (w *casWork) request(n int, out []byte) ([]byte, int) {
	number, revision := w.claim(n)
	var room [1024]byte
	var keyRoom [64]byte
	key := w.keys.appendKey(keyRoom[:0], number)

	compare := appendInt(room[:0], 2, 2) // target MOD; result EQUAL is 0
	compare = appendBytes(compare, 3, key)
	if revision == 0 {
		compare = append(compare, 6<<3, 0) // mod_revision is in a oneof, so it is sent although it is 0
	} else {
		compare = appendInt(compare, 6, revision)
	}
	out = appendBytes(out, 1, compare)

	put := appendBytes(room[:0], 1, key)
	put = w.appendValueField(put, 2, n)
	out = appendOperation(out, 2, 2, put)
	return appendOperation(out, 3, 1, appendBytes(room[:0], 1, key)), number
}

// claim returns the next key from position n on that no other call is changing.
func (w *casWork) claim(n int) (number int, revision int64) {
	for {
		number = w.keys.number(n)
		revision = w.seen[number]
		if revision != inFlight {
			w.seen[number] = inFlight
			return number, revision
		}
		n++
	}
}

func (w *casWork) check(number int, response *response) error {
	w.seen[number] = response.revision
	if response.ints[2] != 1 {
		return fmt.Errorf("a compare-and-swap failed although no other client changes the key")
	}
	return response.mustHaveRevision()
}

// appendOperation appends a RequestOp to field `branch` of a TxnRequest.
func appendOperation(out []byte, branch, kind int, request []byte) []byte {
	size := 1 + varintLength(len(request)) + len(request)
	out = appendLength(out, branch, size)
	return appendBytes(out, kind, request)
}

// -- many keys ------------------------------------------------------------------------

// loadWork creates all keys.  Each transaction puts `span` of them.
type loadWork struct{ settings }

func (loadWork) path() string { return kv + "Txn" }

func (w loadWork) request(n int, out []byte) ([]byte, int) {
	var room [4096]byte
	first := n * w.span
	last := min(first+w.span, w.keys.size)
	for position := first; position < last; position++ {
		out = appendOperation(out, 2, 2, w.put(room[:0], w.keys.number(position), position))
	}
	return out, last - first
}

func (loadWork) check(puts int, response *response) error {
	if response.ints[2] != 1 || response.counts[3] != puts {
		return fmt.Errorf("a transaction of %d puts had %d results", puts, response.counts[3])
	}
	return response.mustHaveRevision()
}

// listWork reads `span` consecutive keys, from a random position.
type listWork struct{ settings }

func (listWork) path() string { return kv + "Range" }

func (w listWork) request(n int, out []byte) ([]byte, int) {
	first := w.keys.number(n) % (w.keys.size - w.span + 1)
	return w.keyRange(out, first, first+w.span), 0
}

func (s settings) keyRange(out []byte, first, end int) []byte {
	var key [64]byte
	out = appendBytes(out, 1, s.keys.appendKey(key[:0], first))
	return appendBytes(out, 2, s.keys.appendKey(key[:0], end))
}

func (w listWork) check(_ int, response *response) error {
	return response.mustCount(w.span, w.span)
}

// pageWork reads `limit` keys from a random position in the first half, like a client that reads page
// after page.
type pageWork struct{ settings }

func (pageWork) path() string { return kv + "Range" }

func (w pageWork) request(n int, out []byte) ([]byte, int) {
	var key [64]byte
	first := w.keys.number(n) % (w.keys.size/2 + 1)
	out = appendBytes(out, 1, w.keys.appendKey(key[:0], first))
	out = appendBytes(out, 2, w.keys.end())
	return appendInt(out, 3, int64(w.limit)), w.keys.size - first
}

func (w pageWork) check(all int, response *response) error {
	return response.mustCount(min(w.limit, all), all)
}

// oldPagesWork reads all keys as they were at a revision, page after page, and then starts again.
type oldPagesWork struct {
	settings
	revision int64
}

func (oldPagesWork) path() string { return kv + "Range" }

func (w oldPagesWork) request(n int, out []byte) ([]byte, int) {
	pages := (w.keys.size + w.limit - 1) / w.limit
	first := n % pages * w.limit
	start := []byte(w.keys.prefix)
	if first > 0 {
		start = append(w.keys.appendKey(nil, first-1), 0) // as Kubernetes continues a list
	}
	out = appendBytes(out, 1, start)
	out = appendBytes(out, 2, w.keys.end())
	out = appendInt(out, 3, int64(w.limit))
	return appendInt(out, 4, w.revision), w.keys.size - first
}

func (w oldPagesWork) check(remaining int, response *response) error {
	return response.mustCount(min(w.limit, remaining), remaining)
}

// countWork counts all keys.
type countWork struct{ settings }

func (countWork) path() string { return kv + "Range" }

func (w countWork) request(_ int, out []byte) ([]byte, int) {
	out = appendBytes(out, 1, []byte(w.keys.prefix))
	out = appendBytes(out, 2, w.keys.end())
	return appendInt(out, 9, 1), 0
}

func (w countWork) check(_ int, response *response) error {
	return response.mustCount(0, w.expect)
}

// deleteRangeWork deletes the n-th group of `span` keys with one request.
type deleteRangeWork struct{ settings }

func (deleteRangeWork) path() string { return kv + "DeleteRange" }

func (w deleteRangeWork) request(n int, out []byte) ([]byte, int) {
	return w.keyRange(out, n*w.span, (n+1)*w.span), 0
}

func (w deleteRangeWork) check(_ int, response *response) error {
	return response.mustHaveDeleted(w.span)
}

// -- others ---------------------------------------------------------------------------

type grantWork struct{}

func (grantWork) path() string { return leasePath + "LeaseGrant" }

func (grantWork) request(_ int, out []byte) ([]byte, int) { return appendInt(out, 1, leaseTTL), 0 }

func (grantWork) check(_ int, response *response) error {
	if response.ints[2] == 0 || response.ints[3] != leaseTTL {
		return fmt.Errorf("lease %d granted for %d s", response.ints[2], response.ints[3])
	}
	return response.mustHaveRevision()
}

type hashWork struct{}

func (hashWork) path() string { return maintenance + "HashKV" }

func (hashWork) request(_ int, out []byte) ([]byte, int) { return out, 0 }

func (hashWork) check(_ int, response *response) error { return response.mustHaveRevision() }

type defragmentWork struct{}

func (defragmentWork) path() string { return maintenance + "Defragment" }

func (defragmentWork) request(_ int, out []byte) ([]byte, int) { return out, 0 }

// check accepts every message, because only the status says whether the call succeeded.
func (defragmentWork) check(int, *response) error { return nil }

// compactWork compacts at one revision, and waits until the old revisions are removed.
type compactWork struct{ revision int64 }

func (compactWork) path() string { return kv + "Compact" }

func (w compactWork) request(_ int, out []byte) ([]byte, int) {
	return appendInt(appendInt(out, 1, w.revision), 2, 1), 0
}

func (compactWork) check(_ int, response *response) error { return response.mustHaveRevision() }
