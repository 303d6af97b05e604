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
#   cluster.sh reset         kill all members, and delete their data and logs
#
# I is a name (n0, n1, ...), its number, `leader` or `follower`.  `restart leader` undoes `kill leader`.
#
# CHAOS_DIR is the folder for data and logs (default ./chaos-cluster).  CHAOS_PORT is the first port (default
# 23790); each member uses two.  CHAOS_SERVER is the program (default rusd), CHAOS_FLAGS its flags.
# CHAOS_WAIT is how many seconds to wait for a leader (default 20).
set -eu

dir=${CHAOS_DIR:-./chaos-cluster}
# Older scripts didn't record the port, but the members logged it.
port=$({ cat "$dir/port" || sed -n 's|.*-client-urls=http://127.0.0.1:\([0-9]*\).*|\1|p' "$dir/n0/log"; } 2>/dev/null | sed q)
port=${port:-${CHAOS_PORT:-23790}}
wait_seconds=${CHAOS_WAIT:-20}

warn() { echo "cluster.sh: $*" >&2; }
fail() { warn "$@"; exit 2; }
has() { command -v "$1" >/dev/null; }
is_number() { case $1 in '' | *[!0-9]* | 0?*) return 1 ;; esac; }
client_url() { echo "http://127.0.0.1:$((port + 2 * $1))"; }
peer_url() { echo "http://127.0.0.1:$((port + 2 * $1 + 1))"; }
named_peer() { echo "n$1=$(peer_url "$1")"; }
pid() { cat "$dir/n$1/pid" 2>/dev/null || echo 0; }

# each COMMAND runs a command for every member.  where COMMAND prints the members for which it succeeds.
each() { for i in $members; do "$@" "$i"; done; }
where() { for i in $members; do if "$@" "$i"; then echo "$i"; fi; done; }

# within SECONDS COMMAND repeats a command until it succeeds.
within() {
    deadline=$(($(date +%s) + $1)); shift
    until "$@"; do [ "$(date +%s)" -lt "$deadline" ] || return 1; sleep 0.1; done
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
    if has curl; then curl -q --silent --noproxy '*' --max-time 2 "$1"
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
find_leader() { leader=$(where reports 'is_leader 1'); is_number "$leader"; }

# Set $member to the member that a name, a number or a role stands for.
choose() {
    case $1 in
    leader | follower)
        [ -n "$(where active)" ] || fail "there is no $1, because all members are down or paused"
        within "$wait_seconds" find_leader || fail "there is no leader; name a member, such as n0"
        member=$leader
        [ "$1" = leader ] || member=$(where active | grep -vx "$leader" | sed -n 1p)
        [ -n "$member" ] || fail "no follower is running"
        ;;
    *)
        member=${1#n} choices="name a member from n0 to n$((size - 1)), leader or follower"
        if ! is_number "$member" || [ "$member" -ge "$size" ]; then fail "${1:+there is no member $1; }$choices"; fi
        ;;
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
    case $server in */*) [ ! -d "$server" ] || fail "CHAOS_SERVER must be a program, but $server is a folder" ;; esac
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
# shellcheck disable=SC2086  # $server is a path, or several words
with_server() { how=$1; shift; if [ -f "$server" ]; then "$how" "$server" "$@"; else "$how" $server "$@"; fi; }

# Without a quorum, a member answers only on its peer port.
is_server() { get "$1/version" | grep -q etcdserver; }
answers() { is_server "$(peer_url "$1")" || is_server "$(client_url "$1")"; }

# Another cluster on the same ports would answer in place of this one.
reset="delete this cluster with 'cluster.sh reset'" finding="'pgrep -fl initial-cluster' lists all members"
check_ports() {
    if up "$1" || ! answers "$1"; then return; fi
    if can_move; then advice='set CHAOS_PORT to a free port'; else advice="$reset, and set CHAOS_PORT"; fi
    fail "n$1 can't listen on $(client_url "$1"): address already in use; stop that cluster ($finding), or $advice"
}

# The data has the other members' addresses.  After a move, members would call whatever uses the old ports.
has_data() { [ -d "$dir/n$1/data/member" ]; }
can_move() { [ -z "$(where up)" ] && { [ "$size" = 1 ] || [ -z "$(where has_data)" ]; }; }
choose_port() {
    [ "${CHAOS_PORT:-$port}" = "$port" ] || can_move ||
        fail "the cluster in $dir can't move from port $port; unset CHAOS_PORT, or $reset"
    port=${CHAOS_PORT:-$port}
    if ! is_number "$port" || [ "$port" = 0 ] || [ $((port + 2 * size)) -gt 65536 ]; then
        fail "CHAOS_PORT must be a number from 1 to $((65536 - 2 * size)), not $port"
    fi
}

# etcd would add its own files to rusd's data, whose log begins with RWB.  rusd leaves etcd's data intact.
has_rusd_data() { od -An -c -N3 "$dir/n$1"/data/member/wal/*.wal 2>&1 | grep -q 'R  *W  *B'; }
wrong_server() { fail "$dir has $1's data; set CHAOS_SERVER=$1 or another CHAOS_DIR, or $reset"; }
check_data() {
    if up "$1" || ! has_rusd_data "$1"; then return; fi
    case $(with_server command --version 2>&1 </dev/null) in *'(rusd '*) ;; 'etcd Version'*) wrong_server rusd ;; esac
}

prepare() {
    choose_port; each check_ports; find_server; each check_data
    [ -n "$(where up)" ] || echo "$port" >"$dir/port"
}
launch() {
    if up "$1"; then return; fi
    n=$1 token=$(cat "$dir/.token" 2>/dev/null || echo chaos)
    mkdir -p "$dir/n$n"
    rm -f "$dir/n$n/hit-as"
    { wc -c <"$dir/n$n/log" || echo 0; } 2>/dev/null >"$dir/n$n/log-start"
    # shellcheck disable=SC2086  # $CHAOS_FLAGS can contain several words
    (with_server detach --name="n$n" --data-dir="$dir/n$n/data" \
        --listen-client-urls="$(client_url "$n")" --advertise-client-urls="$(client_url "$n")" \
        --listen-peer-urls="$(peer_url "$n")" --initial-advertise-peer-urls="$(peer_url "$n")" \
        --initial-cluster="$(each named_peer | paste -sd, -)" --initial-cluster-token="$token" ${CHAOS_FLAGS:-} \
    ) >>"$dir/n$n/log" 2>&1 </dev/null &
    echo $! >"$dir/n$n/pid"
    identity "$n" >"$dir/n$n/identity"
}

# Show the first errors since the member's start, and its last line.
check_alive() {
    if up "$1"; then return; fi
    if tail -n 1 "$dir/n$1/log" | grep -q 'data directory belongs to etcd'; then
        # The other new members will exit too.  Until then, the next start would take them for running.
        for other in ${starting:-}; do within 30 gone "$other" || :; done
        wrong_server etcd
    fi
    warn "n$1 has exited; $dir/n$1/log has:"
    tail -c "+$(($(cat "$dir/n$1/log-start" 2>/dev/null || echo 0) + 1))" "$dir/n$1/log" | cut -c 1-500 |
        awk '{ last = $0 } !/"level":"(debug|info|warn)"/ && ++n < 4 { print; last = "" }
            END { if (last != "") print last }' >&2
    exit 2
}
member_ready() { check_alive "$1"; answers "$1"; }
cluster_ready() { each check_alive; find_leader && [ "$(where reports 'has_leader 1')" = "$(where active)" ]; }

# -- Commands

send() {
    choose "$2"
    up "$member" || fail "n$member is not running"
    echo "$2" >"$dir/n$member/hit-as"
    kill "-$1" "$(pid "$member")"
}

end() {
    send "$1" "$2"
    if paused "$member"; then kill -CONT "$(pid "$member")" 2>/dev/null || :; fi # or SIGTERM stays pending
    within 30 gone "$member" || fail "n$member did not exit"
}

show() { if up "$1"; then echo "n$1 up, process $(pid "$1"), $(client_url "$1")"; else echo "n$1 down"; fi; }
show_serving() { if is_server "$(client_url "$1")"; then show "$1"; else echo "n$1 up, but not serving"; fi; }
show_roles() { if find_leader; then echo "leader: n$leader"; fi; where paused | sed 's/^/paused: n/'; }
kill_all() { for victim in $(where up); do down "$victim" || end KILL "$victim"; done; }

tidy() { rmdir "$1" 2>/dev/null || :; }
forget() { kill_all; rm -f "$dir/size" "$dir/port" "$dir/.token" "$dir/.started-with"; }
delete_data() { rm -rf "$dir/n$1/data/member"; tidy "$dir/n$1/data"; }
delete_rest() { for file in pid identity hit-as log log-start; do rm -f "$dir/n$1/$file"; done; tidy "$dir/n$1"; }

# A failed first start leaves only logs, and data that was there before, such as a restored backup.
undo_start() { forget; for new in $without_data; do delete_data "$new"; done; }
create() {
    without_data=$(for i in $members; do has_data "$i" || echo "$i"; done)
    trap '[ $? = 0 ] || undo_start' EXIT
    mkdir -p "$dir" && echo "$size" >"$dir/size"
    # Members accept peers with the same token and addresses, even if they belong to another folder.
    echo "chaos-$(od -An -N8 -tx1 /dev/urandom | tr -d ' \n')" >"$dir/.token"
}

is_number "$wait_seconds" || fail "CHAOS_WAIT must be a whole number of seconds, not $wait_seconds"
case ${1:-} in
start | kill | stop | restart | pause | resume) [ $# -le 2 ] || fail "$1 takes one argument; for flags, set CHAOS_FLAGS" ;;
status | endpoints | down | reset) [ $# = 1 ] || fail "$1 takes no argument, because it is for the whole cluster" ;;
*) sed -n '2,/^set/s/^# \{0,1\}//p' "$0"; fail "choose one of these commands" ;;
esac

size=$(cat "$dir/size" 2>/dev/null || :)
if [ "$1" = start ]; then
    if ! is_number "${2:-3}" || [ "${2:-3}" = 0 ]; then fail "the number of members must be 1 or more, not $2"; fi
    size=${size:-${2:-3}}
elif [ "$1" = reset ] && [ -z "$size" ]; then # a failed first start leaves its logs
    while [ -f "$dir/n${size:-0}/log-start" ]; do size=$((${size:-0} + 1)); done
fi
[ -n "$size" ] || warn "there is no cluster in $dir; set CHAOS_DIR, or create one with: cluster.sh start"
[ -n "$size" ] || case $1 in status | endpoints | down | reset) exit 0 ;; *) exit 2 ;; esac
members=$(awk -v size="$size" 'BEGIN { for (i = 0; i < size + 0; i++) print i }')

case $1 in
start)
    [ -s "$dir/size" ] || create
    [ "${2:-$size}" = "$size" ] || warn "the cluster in $dir keeps its size of $size, until 'cluster.sh reset'"
    starting=$(where down); prepare; each launch
    [ -n "$starting" ] || warn "all members are already running, and keep their server and flags"
    within "$wait_seconds" cluster_ready ||
        warn "warning: some members report no leader after $wait_seconds s; see $dir/n*/log"
    each check_alive
    [ -z "${CHAOS_SERVER:-}" ] || [ -z "$starting" ] || printf '%s\n' "$CHAOS_SERVER" >"$dir/.started-with"
    each show_serving; show_roles
    ;;
kill) end KILL "${2:-}"; show "$member" ;;
stop) end TERM "${2:-}"; show "$member" ;;
restart)
    choose_victim "${2:-}" down
    if up "$member"; then
        warn "n$member is already running$(where paused | sed "s/.*/; n& is paused, so use 'cluster.sh resume n&'/")"
    else
        prepare; launch "$member"
        within $((wait_seconds < 4 ? wait_seconds : wait_seconds / 4 + 2)) member_ready "$member" || check_alive "$member"
    fi
    show "$member"
    ;;
pause) send STOP "${2:-}"; [ "${2#n}" = "$member" ] || echo "paused: n$member" ;;
resume) choose_victim "${2:-}" paused; ! active "$member" || warn "n$member is not paused"; send CONT "$member" ;;
status) each show; show_roles ;;
endpoints) each client_url | paste -sd, - ;;
down) kill_all ;;
reset) forget; each delete_data; each delete_rest; tidy "$dir" ;;
esac
