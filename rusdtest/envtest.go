package rusdtest

import (
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"
)

// Envtest is the etcd behind controller-runtime's envtest, shared by all tests in a package.
type Envtest struct {
	// Quiet is how long there must be no writes before a reset is complete, because a running controller writes its
	// objects back. The default is 300 ms. If each test stops its own controllers, 0 is enough.
	Quiet time.Duration

	folder string
	inUse  sync.Mutex
	saved  *Checkpoint
}

// ForEnvtest makes envtest start rusd as its etcd. Call it before envtest's Start, usually in TestMain.
//
// It sets environment variables in this process, which envtest passes on. If TEST_ASSET_ETCD is already set, it must
// point to rusd. With RUSD_ETCD_BINARY, envtest always gets that etcd, behind the fault proxy.
func ForEnvtest() (*Envtest, error) {
	logVariablesSoon()
	folder, err := os.MkdirTemp("", "rusdtest-")
	if err != nil {
		return nil, err
	}
	shared := &Envtest{Quiet: 300 * time.Millisecond, folder: folder}
	program := os.Getenv("TEST_ASSET_ETCD")
	if wantsRealEtcd() {
		program, err = shared.writeProxiedEtcd()
	} else if program == "" {
		program, err = findRusd()
	}
	if err != nil {
		shared.Close()
		return nil, fmt.Errorf("rusdtest: %w", err)
	}
	for name, value := range map[string]string{
		"TEST_ASSET_ETCD":      program,
		"ETCD_CONTROL":         "127.0.0.1:0",
		"ETCD_READY_FILE":      shared.readyFile(), // because envtest discards the output
		"ETCD_END_WITH_PARENT": "true",
	} {
		if err := os.Setenv(name, value); err != nil {
			return nil, err
		}
	}
	return shared, nil
}

// Use lets a test control the server, and resets the Kubernetes objects when the test ends.
//
// The reset restores the state from the first call to Use, so install CRDs before that. Only one test at a time can
// use the server, because a reset would remove another test's objects.
func (shared *Envtest) Use(t testing.TB) *Etcd {
	t.Helper()
	if !shared.inUse.TryLock() {
		t.Fatal("rusdtest: another test uses this envtest: call Use once per test, and don't call t.Parallel")
	}
	t.Cleanup(shared.inUse.Unlock)
	etcd := connect(t, readReadyFile(t, shared.readyFile()))
	if shared.saved == nil {
		saved := etcd.Checkpoint(Kubernetes())
		shared.saved = &saved
	}
	t.Cleanup(func() {
		t.Helper()
		etcd.Restore(*shared.saved, UntilQuiet(shared.Quiet))
	})
	t.Cleanup(etcd.finish)
	t.Cleanup(func() { // runs first, because released calls and the reset need a leader
		t.Helper()
		if until := etcd.leaderless.Load(); until != nil && realNow().Before(*until) {
			etcd.LoseLeader(0)
		}
	})
	return etcd
}

// Close removes the temporary files. Call it after envtest's Stop.
func (shared *Envtest) Close() error {
	logVariables()
	return os.RemoveAll(shared.folder)
}

func (shared *Envtest) readyFile() string {
	return filepath.Join(shared.folder, "ready.json")
}
