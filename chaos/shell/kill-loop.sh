#!/bin/sh
# Kill random members with SIGKILL and start them again, forever or a given number of times.
#
#   kill-loop.sh [times] [seconds down] [seconds up]
#
# It uses the cluster of cluster.sh, and the same environment variables.  After Ctrl-C or SIGTERM, it restarts
# the member that it has killed, and exits.
set -eu

times=${1:-0}
down=${2:-3}
up=${3:-5}
dir=${CHAOS_DIR:-./chaos-cluster}
victim=''
finished_sleep='' # the process id of the last sleep that has ended

fail() {
    echo "kill-loop.sh: $*" >&2
    exit 2
}

# Signals are ignored here, because half a restart could leave a member without its pid file.
cluster() (
    trap '' HUP INT TERM
    exec "$(dirname "$0")/cluster.sh" "$@"
)

# A signal interrupts `wait`, but not a command in the foreground.
delay() {
    sleep "$1" >/dev/null 2>&1 &
    sleep_status=0
    wait $! || sleep_status=$?
    finished_sleep=$!
    if [ "$sleep_status" != 0 ]; then
        echo "kill-loop.sh: can't sleep for $1 seconds" >&2
        finish 2
    fi
}

finish() {
    trap '' HUP INT TERM
    # Use $! itself, because a signal can arrive before it is copied.
    # Until the first sleep it is unset, or 0 in zsh, where kill would signal our own process group.
    set +u
    if [ "$!" != "$finished_sleep" ] && [ "$!" != 0 ]; then
        kill -9 $! 2>/dev/null || true
    fi
    if [ -n "$victim" ]; then
        cluster restart "$victim"
    fi
    exit "$1"
}
trap 'finish 129' HUP
trap 'finish 130' INT
trap 'finish 143' TERM

case $times in
*[!0-9]*) fail "usage: kill-loop.sh [times] [seconds down] [seconds up]" ;;
esac
size=$(cat "$dir/size" 2>/dev/null || true)
case $size in
'' | 0* | *[!0-9]*) fail "there is no cluster in $dir; create one with: cluster.sh start" ;;
esac

round=0
while [ "$times" -eq 0 ] || [ "$round" -lt "$times" ]; do
    # not $RANDOM, because some shells do not have it
    random=$(od -An -N2 -tu2 /dev/urandom | tr -d ' ')
    victim=$((random % size))
    cluster kill "$victim" >/dev/null
    # If the output is closed, only the subshell gets the SIGPIPE, and the victim is still restarted.
    (echo "n$victim down") || finish 1
    delay "$down"
    cluster restart "$victim"
    victim=''
    delay "$up"
    round=$((round + 1))
done
