#!/bin/sh
# Start a local cluster, and kill, pause or restart its members.  `rusd chaos` also checks the responses.
#
#   cluster.sh start [N]     start a cluster of N members (default 3), or all members that are down
#   cluster.sh kill I        kill member I with SIGKILL
#   cluster.sh stop I        stop member I with SIGTERM
#   cluster.sh restart I     start member I again
#   cluster.sh pause I       pause member I with SIGSTOP
#   cluster.sh resume I      resume member I with SIGCONT
#   cluster.sh status        show which members are running or paused, and the leader
#   cluster.sh endpoints     print the client URLs for etcdctl --endpoints
#   cluster.sh down          kill all members, but keep their data
#
# I is a number (0, 1, ...), `leader` or `follower`.  `restart leader` undoes `kill leader`.
#
# CHAOS_DIR is the folder for data and logs (default ./chaos-cluster).  CHAOS_PORT is the first port (default
# 23790); each member uses two.  CHAOS_SERVER is the program (default rusd), CHAOS_FLAGS its flags.
# CHAOS_WAIT is how many seconds to wait for a leader (default 20).
set -eu

dir=${CHAOS_DIR:-./chaos-cluster}
port=${CHAOS_PORT:-$(cat "$dir/port" 2>/dev/null || echo 23790)}
wait_seconds=${CHAOS_WAIT:-20}

warn() { echo "cluster.sh: $*" >&2; }
fail() { warn "$@"; exit 2; }
has() { command -v "$1" >/dev/null; }
client_url() { echo "http://127.0.0.1:$((port + 2 * $1))"; }
peer_url() { echo "http://127.0.0.1:$((port + 2 * $1 + 1))"; }
named_peer() { echo "n$1=$(peer_url "$1")"; }
pid() { cat "$dir/n$1/pid" 2>/dev/null || echo 0; }

# each COMMAND runs a command for every member.  where COMMAND prints the members for which it succeeds.
each() { for i in $members; do "$@" "$i"; done; }
where() { for i in $members; do if "$@" "$i"; then echo "$i"; fi; done; }

# within SECONDS COMMAND repeats a command until it succeeds.
within() {
    deadline=$(($(date +%s) + $1))
    shift
    until "$@"; do
        [ "$(date +%s)" -lt "$deadline" ] || return 1
        sleep 0.1
    done
}

# -- Processes.  macOS has no /proc, and a minimal Linux has no ps.

# Print the state and the start time of the process in a pid file, unless it has exited (Z is a zombie).
process() {
    if [ -d /proc/self ]; then
        awk '{ sub(/.*\) /, "") } $1 != "Z" || $18 > 1 { print $1, $20 }' "/proc/$(pid "$1")/stat"
    else
        LC_ALL=C TZ=UTC ps -o state= -o lstart= -p "$(pid "$1")" | awk '$1 !~ /Z/ { $1 = $1; print }'
    fi 2>/dev/null
}
gone() { [ -z "$(process "$1")" ]; }
identity() { echo "$(pid "$1") $(process "$1" | cut -d' ' -f2-)"; }

# Process ids are reused, so the start time must match too.  Older scripts didn't record it, so their members
# are recognised by their log or their flags.
up() {
    if gone "$1"; then return 1; fi
    if [ "$(identity "$1")" = "$(cat "$dir/n$1/identity" 2>/dev/null)" ]; then return 0; fi
    if [ -d /proc/self ]; then
        # shellcheck disable=SC3013  # -ef is in POSIX since 2024
        [ "/proc/$(pid "$1")/fd/1" -ef "$dir/n$1/log" ]
    else
        ps -ww -o args= -p "$(pid "$1")" | grep -qF -e "--listen-peer-urls=$(peer_url "$1") "
    fi
}
down() { ! up "$1"; }
paused() { process "$1" | grep -q '^T' && up "$1"; }
active() { up "$1" && ! paused "$1"; }

# Run a command in its own session, which Ctrl-C doesn't reach.  Restore SIGTERM, which kill-loop.sh ignores.
detach() {
    if has perl; then
        exec perl -MPOSIX -e 'POSIX::setsid(); $SIG{TERM} = "DEFAULT"; exec "nohup", @ARGV' -- "$@"
    elif has python3; then
        exec python3 -Ic 'import os, signal, sys
os.setsid(); signal.signal(signal.SIGTERM, signal.SIG_DFL); os.execvp("nohup", sys.argv[1:])' nohup "$@"
    fi
    exec nohup "$@"
}

# -- Roles.  They come from /metrics, which needs no login and writes nothing.

get() {
    if has curl; then
        curl -q --silent --noproxy '*' --max-time 2 "$1"
    elif has perl; then
        perl -MIO::Socket::INET -e 'alarm 2; shift =~ m{//(.*)(/.*)}; $request = "GET $2 HTTP/1.0\r\n\r\n";
            $server = IO::Socket::INET->new("$1") or exit 1; print $server $request; print <$server>' "$1"
    else
        no_proxy='*' python3 -Ic 'import sys, urllib.request
print(urllib.request.urlopen(sys.argv[1], timeout=2).read().decode())' "$1"
    fi 2>/dev/null
}
reports() { active "$2" && get "$(client_url "$2")/metrics" | grep -qx "etcd_server_$1"; }

# Set $leader.  A leader that was just resumed may not know of its successor yet, so two count as none.
find_leader() {
    leader=$(where reports 'is_leader 1')
    case $leader in '' | *[!0-9]*) return 1 ;; esac
}

# Set $member to the member that a number or a role stands for.
choose() {
    case $1 in
    leader | follower)
        [ -n "$(where active)" ] || fail "there is no $1, because all members are down or paused"
        within "$wait_seconds" find_leader || fail "there is no leader; name a member by its number"
        member=$leader
        [ "$1" = leader ] || member=$(where active | grep -vx "$leader" | sed -n 1p)
        [ -n "$member" ] || fail "no follower is running"
        ;;
    '' | *[!0-9]* | 0?*) fail "name a member from 0 to $((size - 1)), leader or follower" ;;
    *) member=$1; [ "$1" -lt "$size" ] || fail "there is no member $1" ;;
    esac
}

# A member that is down or paused has no role, so use the role by which it was last signalled.  Failing
# that, any such member counts as a follower.
was_hit_as() { grep -qsxF -e "$1" "$dir/n$3/hit-as" && "$2" "$3"; }
choose_victim() {
    member=$(where was_hit_as "$1" "$2" | sed -n 1p)
    if [ -z "$member" ] && [ "$1" = follower ]; then member=$(where "$2" | sed -n 1p); fi
    [ -n "$member" ] || choose "$1"
}

# -- Starting

# Set $server, unless CHAOS_SERVER did, now or at the start.  rusd must not take over etcd's data by accident.
server=${CHAOS_SERVER:-$(cat "$dir/.started-with" 2>/dev/null || :)}
find_server() {
    [ -z "$server" ] || return 0
    server='python3 -m rusd'
    # In a clone, a plain `import rusd` succeeds even if the server's dependencies are missing.
    if python3 -c 'from rusd import serve' 2>/dev/null; then return; fi
    for server in "$(command -v rusd)" "${PIPX_BIN_DIR:-${HOME:-}/.local/bin}/rusd" .venv/bin/rusd; do
        if [ -x "$server" ]; then return; fi
    done
    clone=$(dirname "$0")/../..
    [ -f "$clone/rusd/cli.py" ] || fail "rusd was not found; put it on the PATH, or set CHAOS_SERVER"
    server=$clone/scripts/serve
    "$server" --version >/dev/null || exit 2 # its first run installs rusd
}

# Without a quorum, a member answers only on its peer port.
is_server() { get "$1/version" | grep -q etcdserver; }
answers() { is_server "$(peer_url "$1")" || is_server "$(client_url "$1")"; }

# Another cluster on the same ports would answer in place of this one.
check_ports() {
    if down "$1" && answers "$1"; then
        fail "n$1 can't listen on $(client_url "$1"): address already in use; set CHAOS_PORT to a free port"
    fi
}

launch() {
    if up "$1"; then return; fi
    find_server
    n=$1
    mkdir -p "$dir/n$n"
    rm -f "$dir/n$n/hit-as"
    # shellcheck disable=SC2086  # $server is a path, or several words
    if [ -f "$server" ]; then set -- "$server"; else set -- $server; fi
    # shellcheck disable=SC2086  # $CHAOS_FLAGS can contain several words
    (detach "$@" --name="n$n" --data-dir="$dir/n$n/data" \
        --listen-client-urls="$(client_url "$n")" --advertise-client-urls="$(client_url "$n")" \
        --listen-peer-urls="$(peer_url "$n")" --initial-advertise-peer-urls="$(peer_url "$n")" \
        --initial-cluster="$(each named_peer | paste -sd, -)" --initial-cluster-token=chaos ${CHAOS_FLAGS:-} \
    ) >>"$dir/n$n/log" 2>&1 </dev/null &
    echo $! >"$dir/n$n/pid"
    identity "$n" >"$dir/n$n/identity"
}

check_alive() {
    if up "$1"; then return; fi
    warn "n$1 has exited; $dir/n$1/log ends with:"
    tail -n 30 "$dir/n$1/log" >&2
    exit 2
}
member_ready() { check_alive "$1"; answers "$1"; }
cluster_ready() { each check_alive; find_leader && [ "$(where reports 'has_leader 1')" = "$(where active)" ]; }

# -- Commands

send() {
    choose "$2"
    up "$member" || fail "member $member is not running"
    echo "$2" >"$dir/n$member/hit-as"
    kill "-$1" "$(pid "$member")"
}

end() {
    send "$1" "$2"
    if paused "$member"; then kill -CONT "$(pid "$member")" 2>/dev/null || :; fi # or SIGTERM stays pending
    within 30 gone "$member" || fail "member $member did not exit"
}

show() { if up "$1"; then echo "n$1 up, process $(pid "$1"), $(client_url "$1")"; else echo "n$1 down"; fi; }

status() {
    each show
    if find_leader; then echo "leader: n$leader"; fi
    where paused | sed 's/^/paused: n/'
}

case $wait_seconds in *[!0-9]* | 0?*) fail "CHAOS_WAIT must be a whole number of seconds, not $wait_seconds" ;; esac
case ${1:-} in
start)
    case ${2:-3} in *[!0-9]* | 0*) fail "the number of members must be 1 or more, not $2" ;; esac
    mkdir -p "$dir"
    [ -s "$dir/size" ] || echo "${2:-3}" >"$dir/size"
    ;;
kill | stop | restart | pause | resume | status | endpoints | down) ;;
*) sed -n '2,/^set/s/^# \{0,1\}//p' "$0"; exit 2 ;;
esac

if ! size=$(cat "$dir/size" 2>/dev/null); then
    warn "there is no cluster in $dir; create one with: cluster.sh start"
    case $1 in status | endpoints | down) exit 0 ;; *) exit 2 ;; esac
fi
members=$(awk -v size="$size" 'BEGIN { for (i = 0; i < size + 0; i++) print i }')

case $1 in
start)
    [ "${2:-$size}" = "$size" ] || warn "the cluster in $dir keeps its size of $size"
    each check_ports
    [ -n "$(where up)" ] || echo "$port" >"$dir/port"
    each launch
    within "$wait_seconds" cluster_ready ||
        warn "warning: some members report no leader after $wait_seconds s; see $dir/n*/log"
    each check_alive
    [ -z "${CHAOS_SERVER:-}" ] || printf '%s\n' "$CHAOS_SERVER" >"$dir/.started-with"
    status
    ;;
kill) end KILL "${2:-}"; show "$member" ;;
stop) end TERM "${2:-}"; show "$member" ;;
restart)
    choose_victim "${2:-}" down
    if up "$member"; then
        warn "n$member is already running"
    else
        check_ports "$member"
        launch "$member"
        within $((wait_seconds < 4 ? wait_seconds : wait_seconds / 4 + 2)) member_ready "$member" || check_alive "$member"
    fi
    show "$member"
    ;;
pause) send STOP "${2:-}"; [ "$2" = "$member" ] || echo "paused: n$member" ;;
resume)
    choose_victim "${2:-}" paused
    if active "$member"; then warn "n$member is not paused"; fi
    send CONT "$member"
    ;;
status) status ;;
endpoints) each client_url | paste -sd, - ;;
down) for victim in $(where up); do down "$victim" || end KILL "$victim"; done ;;
esac
