package rusdtest

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"net/http"
	"time"
	"unicode/utf8"
)

// arguments holds the JSON arguments of a control API command.
type arguments map[string]any

// refusal is the error for a request that the server rejected.
type refusal struct {
	text      string
	needsRusd bool
}

func (refused refusal) Error() string { return refused.text }

func (refused refusal) Is(target error) bool { return refused.needsRusd && target == ErrNeedsRusd }

// controlClient uses no proxy and no keep-alive connections, which a goroutine leak check would report.
var controlClient = &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: 5 * time.Minute}

// command sends a command, and stores its result in result unless that is nil.
func (etcd *Etcd) command(name string, result any, given arguments, options ...Option) {
	etcd.t.Helper()
	if given == nil {
		given = arguments{}
	}
	for _, option := range options {
		option(given)
	}
	given.encodeKeys()
	body, err := etcd.request(http.MethodPost, name, given)
	if err == nil && result != nil {
		err = json.Unmarshal(body, &struct{ Result any }{result})
	}
	etcd.check(name, err)
}

// encodeKeys base64-encodes the keys in the options if any of them is not UTF-8, because JSON would corrupt it.
func (given arguments) encodeKeys() {
	encoded, isText := arguments{"base64": true}, given["base64"] != true
	encode := func(key string) []byte {
		isText = isText && utf8.ValidString(key)
		return []byte(key) // marshalled as base64
	}
	for _, name := range []string{"key", "prefix"} {
		if key, found := given[name].(string); found {
			encoded[name] = encode(key)
		}
	}
	if prefixes, found := given["exclude"].([]string); found {
		var excluded [][]byte
		for _, prefix := range prefixes {
			excluded = append(excluded, encode(prefix))
		}
		encoded["exclude"] = excluded
	}
	if !isText {
		maps.Copy(given, encoded)
	}
}

// query fetches path, and decodes the JSON response into result.
func (etcd *Etcd) query(path string, result any) {
	etcd.t.Helper()
	body, err := etcd.request(http.MethodGet, path, nil)
	if err == nil {
		err = json.Unmarshal(body, result)
	}
	etcd.check(path, err)
}

func (etcd *Etcd) check(name string, err error) {
	etcd.t.Helper()
	if errors.Is(err, ErrNeedsRusd) {
		unmet := etcd.Unmet()
		etcd.excused.Store(&unmet)
		etcd.t.Skipf("rusdtest: %v", err)
	}
	if err != nil {
		etcd.t.Fatalf("rusdtest: %s: %v", name, err)
	}
}

// request sends a request to the control API. It returns the response body, or an error if the server rejects it.
func (etcd *Etcd) request(method, path string, given arguments) ([]byte, error) {
	etcd.isControlled.Store(true)
	request, err := newRequest(method, etcd.controlURL+"/"+path, etcd.controlToken, given)
	if err != nil {
		return nil, err
	}
	return bodyOf(controlClient.Do(request))
}

func newRequest(method, url, token string, given arguments) (request *http.Request, err error) {
	var body []byte
	if given != nil {
		if body, err = json.Marshal(given); err != nil {
			return nil, err
		}
	}
	if request, err = http.NewRequest(method, url, bytes.NewReader(body)); err == nil {
		request.Header.Set("Authorization", "Bearer "+token)
		request.Header.Set("Rusd-Language", "Go") // so that errors name this package's methods
	}
	return request, err
}

// bodyOf returns the body of a response, or the server's refusal as an error.
func bodyOf(response *http.Response, err error) ([]byte, error) {
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil || response.StatusCode == http.StatusOK {
		return body, err
	}
	var reply struct {
		Error     string
		NeedsRusd bool `json:"needs_rusd"`
	}
	if json.Unmarshal(body, &reply) != nil {
		reply.Error = response.Status
	}
	return nil, refusal{reply.Error, reply.NeedsRusd}
}
