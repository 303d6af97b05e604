package rusdtest

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// ErrNeedsRusd means that RUSD_ETCD_BINARY is set, and that a real etcd can't do what was asked. [Launch] and the
// methods of [Server] return errors that match it with [errors.Is]. Functions that have a test skip it instead.
var ErrNeedsRusd = errors.New("this needs rusd, but RUSD_ETCD_BINARY is set")

func wantsRealEtcd() bool { return os.Getenv("RUSD_ETCD_BINARY") != "" }

// proxiedEtcd is a script that takes envtest's flags for etcd, and leaves out those that "rusd cluster" sets itself.
const proxiedEtcd = `#!/bin/sh
for flag do
	shift
	case $flag in
	--data-dir=* | --listen-peer-urls=* | --initial-advertise-peer-urls=* | --initial-cluster=*) ;;
	*) set -- "$@" "$flag" ;;
	esac
done
exec %s cluster --members=1 --end-with-parent --ready-file=%s "$@"
`

// writeProxiedEtcd writes a program that runs the real etcd behind the fault proxy, and returns its path.
func (shared *Envtest) writeProxiedEtcd() (string, error) {
	// Try it first, because envtest discards error messages.
	trial, err := startServer(1, nil)
	if err == nil {
		_, err = trial.stop()
	}
	if err != nil {
		return "", err
	}
	quote := func(word string) string { return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'" }
	script := fmt.Sprintf(proxiedEtcd, quote(trial.rusd.setting.program), quote(shared.readyFile()))
	path := filepath.Join(shared.folder, "etcd")
	return path, os.WriteFile(path, []byte(script), 0o700)
}
