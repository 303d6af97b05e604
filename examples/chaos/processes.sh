#!/bin/sh
# Three plain processes on this machine, with the faults for `rusd chaos --endpoints`:
#
#   ./processes.sh start 1 2 3
#   rusd chaos --endpoints "$(./processes.sh endpoints)" \
#       --break './processes.sh kill $MEMBER' --heal './processes.sh start $MEMBER'
#   ./processes.sh kill 1 2 3
#
# `pause` and `resume` are another pair.  These variables can be set:
: "${SERVER:=rusd}"                               # or etcd; may include flags
: "${DATA:=cluster-data}"                         # the folder for data and logs
: "${PORTS:=12379 22379 32379 12380 22380 32380}" # three for clients, and three for peers
: "${SCHEME:=http}"                               # for clients
set -eu

port() { echo "$PORTS" | cut -d ' ' -f "$1"; }
client_url() { echo "$SCHEME://127.0.0.1:$(port "$1")"; }
peer_url() { echo "http://127.0.0.1:$(port $(($1 + 3)))"; }
pid() { cat "$DATA/$1.pid"; }

start() {
    # --heal also runs after a failed --break, so the member may still be running.
    if [ -f "$DATA/$1.pid" ] && kill -0 "$(pid "$1")" 2>/dev/null; then return; fi
    mkdir -p "$DATA"
    $SERVER --name "n$1" --data-dir "$DATA/$1" \
        --listen-client-urls "$(client_url "$1")" --advertise-client-urls "$(client_url "$1")" \
        --listen-peer-urls "$(peer_url "$1")" --initial-advertise-peer-urls "$(peer_url "$1")" \
        --initial-cluster "n1=$(peer_url 1),n2=$(peer_url 2),n3=$(peer_url 3)" >>"$DATA/$1.log" 2>&1 &
    echo $! >"$DATA/$1.pid"
}

action=${1:-}
case $action in
endpoints) echo "$(client_url 1),$(client_url 2),$(client_url 3)" ;;
start | kill | pause | resume) ;;
*) echo "usage: $0 endpoints, or $0 start|kill|pause|resume MEMBER..." >&2 && exit 2 ;;
esac
shift
for member; do
    case $action in
    start) start "$member" ;;
    kill) kill -KILL "$(pid "$member")" && rm "$DATA/$member.pid" ;;
    pause) kill -STOP "$(pid "$member")" ;;
    resume) kill -CONT "$(pid "$member")" ;;
    esac
done
