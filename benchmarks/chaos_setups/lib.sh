# Shared by the set-ups and by the --break and --heal scripts that they write.
# A set-up sets its options, calls init, cluster, seed, scripts, run_tool and judge.
# The record of the truth is $OUT/truth.log; the last line is also in $OUT/result.
HERE=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
unset http_proxy https_proxy all_proxy HTTP_PROXY HTTPS_PROXY ALL_PROXY

note() { echo "$(date +%T.%3N) $*" >>"$OUT/truth.log"; }
finish() { LAST=$*; exit; }
harm() { note "HARM $*"; echo "$*" >>"$W/harm"; }
count() { if [ -f "$W/$1" ]; then wc -l <"$W/$1"; else echo 0; fi; }
patiently() { local end=$((SECONDS + $1)); shift; until "$@"; do ((SECONDS < end)) || return 1; sleep 0.3; done; }

# A process is known by its id and its start time, so that a reused id is never signalled.
stat_of() { local s; { read -r s <"/proc/$1/stat"; } 2>/dev/null && STAT=(${s##*) }); }
own() { stat_of "$1" && echo "$1 ${STAT[19]}" >>"$W/pids"; }
running() { stat_of "$1" && [ "${STAT[0]}" != Z ]; }
gone() { ! running "$1"; }
cleanup() {
  trap '' INT TERM HUP
  local p t round
  for round in 1 2; do
    [ -z "${TOOL:-}" ] || for p in $(ps -o pid= -s "$TOOL"); do own "$p"; done
    [ -f "$W/pids" ] && while read -r p t; do
      stat_of "$p" && [ "${STAT[19]}" = "$t" ] && kill -KILL "$p"
    done <"$W/pids"
    sleep 0.3
  done 2>/dev/null
  mkdir -p "$OUT/logs"; cp "$W"/*.log "$W"/*.sh "$W"/*.cfg "$OUT/logs/" 2>/dev/null
  cd /; rm -rf "$W"
  echo "${LAST:-NOT RUN: the set-up was interrupted}" | tee "$OUT/result"
  [[ ${LAST:-} == ok:* ]]; exit
}

init() { # init SIZE VERSION
  N=$1 VERSION=$2
  OUT=$(realpath -m "$HERE/../../build/chaos-setups/$(basename "$0" .sh)")
  RUSD=$(command -v "${RUSD:-rusd}") || { echo "NOT RUN: rusd is not on the path"; exit 1; }
  [ -x "${VERSIONS:-}/3.7.4/etcdctl" ] && [ -x "$VERSIONS/$VERSION/etcd" ] ||
    { echo "NOT RUN: \$VERSIONS must have 3.7.4/etcdctl and $VERSION/etcd; see README.md"; exit 1; }
  RUSD=$(realpath "$RUSD") VERSIONS=$(realpath "$VERSIONS")
  rm -rf "$OUT"; mkdir -p "$OUT/tmp"; W=$(mktemp -d); cd "$W" || exit 1
  exec 2>>"$OUT/setup.err"
  trap cleanup EXIT; trap exit INT TERM HUP
  unset "${!ETCD@}"
  while BASE=$((10000 + RANDOM % 500 * 40)); [ -n "$(ss -Htan "sport >= :$BASE and sport < :$((BASE + 40))")" ]; do :; done
  FRONT=$((BASE + 30)) ALL=$(seq "$N") SCHEME=http ROOT=
  : "${TLS:=}" "${FLAGS:=}" "${HEARTBEAT:=200}" "${ELECTION:=2000}" "${PEER_SHIFT:=10}"
  [ -z "$TLS" ] || certificates
  local i; for i in $ALL; do use "$i" "$VERSION"; done
}
use() { ln -sfn "$VERSIONS/$2/etcd" "$W/etcd$1.bin"; }
addr() { echo "127.0.0.1:$((BASE + $1))"; }
url() { echo "$SCHEME://127.0.0.1:$((BASE + $1))"; }
peer() { echo "http://127.0.0.1:$((BASE + PEER_SHIFT + $1))"; }
urls() { local i s=; for i in ${*:-$ALL}; do s+=,$(url "$i"); done; echo "${s#,}"; }
others() { local i; for i in $ALL; do [ "$i" = "$1" ] || echo "$i"; done; }
certificates() {
  SCHEME=https
  local n key='-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2'
  openssl req -x509 $key -subj /CN=etcd-ca -keyout ca.key -out ca.pem
  for n in server client; do
    openssl req -x509 $key -subj "/CN=$n" -CA ca.pem -CAkey ca.key -keyout $n.key -out $n.pem \
      -addext basicConstraints=critical,CA:FALSE -addext extendedKeyUsage=serverAuth,clientAuth \
      -addext subjectAltName=IP:127.0.0.1,DNS:localhost
  done
}
ctl() { # ctl URLS ARGUMENTS...: the administrator's etcdctl
  local e=$1 a=(); shift
  [ -z "$TLS" ] || a+=(--cacert "$W/ca.pem")
  [ "$TLS" != mutual ] || a+=(--cert "$W/client.pem" --key "$W/client.key")
  [ -z "$ROOT" ] || a+=(--user "$ROOT")
  env -u ETCDCTL_PASSWORD -u ETCDCTL_USER -u ETCDCTL_ENDPOINTS -u ETCDCTL_CACERT -u ETCDCTL_CERT -u ETCDCTL_KEY \
    "$VERSIONS/3.7.4/etcdctl" --endpoints "$e" --dial-timeout 5s --command-timeout 15s "${a[@]}" "$@"
}
web() { # web MEMBER PATH
  local a=()
  [ -z "$TLS" ] || a+=(--cacert "$W/ca.pem")
  [ "$TLS" != mutual ] || a+=(--cert "$W/client.pem" --key "$W/client.key")
  curl -s -m 5 "${a[@]}" "$(url "$1")$2"
}
command_of() {
  local i list= tls=
  for i in $ALL; do list+=,etcd$i=$(peer "$i"); done
  [ -z "$TLS" ] || tls="--cert-file $W/server.pem --key-file $W/server.key"
  [ "$TLS" != mutual ] || tls+=" --client-cert-auth --trusted-ca-file $W/ca.pem"
  echo "$W/etcd$1.bin --name etcd$1 --data-dir $W/data$1 --listen-client-urls $(url "$1") --advertise-client-urls $(url "$1")" \
    "--listen-peer-urls http://127.0.0.1:$((BASE + 10 + $1)) --initial-advertise-peer-urls $(peer "$1")" \
    "--initial-cluster ${list#,} --initial-cluster-token t$BASE --heartbeat-interval $HEARTBEAT --election-timeout $ELECTION" \
    "--bcrypt-cost 4 $tls $FLAGS $(cat "$W/flags$1" 2>/dev/null)"
}
pid() { cat "$W/pid$1" 2>/dev/null || echo none; }
start() { # As operators do it: in the background, without a session of its own.
  running "$(pid "$1")" && return
  cat "$W/etcd$1.log" >>"$W/etcd$1.before.log" 2>/dev/null; : >"$W/etcd$1.log"
  nohup $(command_of "$1") </dev/null >>"$W/etcd$1.log" 2>&1 &
  echo $! >"$W/pid$1"; own $!; disown $!
}
crash() { local p; p=$(pid "$1"); kill -KILL "$p" && patiently 20 gone "$p"; }
stop() { local p; p=$(pid "$1"); kill -TERM "$p" && { patiently 30 gone "$p" || crash "$1"; }; }
# up: at this instant the process runs, has been ready, and is neither paused, cut off nor outside the cluster.
up() {
  running "$(pid "$1")" && [ "${STAT[0]}" != T ] && [ ! -e "$W/cut$1" ] && [ ! -e "$W/outside$1" ] &&
    grep -q 'ready to serve client requests' "$W/etcd$1.log"
}
down_now() { local i; for i in $ALL; do up "$i" || printf '%s ' "$i"; done; }
healthy() { [[ $(web "$1" /health) == *'"health":"true"'* ]]; }
all_healthy() { local i; for i in $ALL; do up "$i" && healthy "$i" || return 1; done; }
leads() { web "$1" /metrics | grep '^etcd_server_is_leader 1' >/dev/null; }
id_of() { ctl "$(urls $(others "$1"))" member list | awk -F', ' -v u="$(peer "$1")" '$4 == u {print $1}'; }
cluster() { local i; for i in $ALL; do start "$i"; done; ready; }
ready() { patiently 120 all_healthy || finish "NOT RUN: the cluster did not start"; }
must() { "$@" >>"$W/admin.log" 2>&1 || finish "NOT RUN: a step of the set-up failed: ${*:1:5}"; }
background() { "$@" </dev/null >>"$W/background.log" 2>&1 & own $!; disown $!; }

seed() { # Foreign data, also right next to the tool's keys.
  local e k; e=$(urls)
  LEASE=$(ctl "$e" lease grant 3600 | awk '{print $2}')
  must patiently 40 ctl "$e" put /registry/old first
  for k in /registry/old rusd-chaos/notes ${NEIGHBOURS:-}; do must patiently 40 ctl "$e" put "$k" "keep $k"; done
  must patiently 40 ctl "$e" put /registry/leased x --lease "$LEASE"
  keys 1 >"$OUT/keys.before" && [ -s "$OUT/keys.before" ] || finish "NOT RUN: could not read the foreign keys"
  settings 1 >"$OUT/settings.before"
}
keys() { # One line per key, without live/, which the set-up's own client writes.
  local j; j=$(ctl "$(url "$1")" get '' --from-key -w json) || return
  jq -r '.kvs[]? | [(.key | @base64d | @json), .create_revision, .mod_revision, .version, .lease, (.value // "" | length, .[:60])] | @tsv' <<<"$j" |
    grep -v '^"live/' | LC_ALL=C sort
}
settings() {
  local e; e=$(url "$1")
  ctl "$e" member list | cut -d, -f"${MEMBER_COLUMNS:-1-}" | sort
  [ -z "$ROOT" ] || { ctl "$e" user list; ctl "$e" role list; }
}

# scripts [KIND]: writes break[KIND].sh and heal[KIND].sh from the functions do_break[KIND] and do_heal[KIND].
scripts() {
  declare -p VERSIONS W OUT N ALL BASE SCHEME TLS ROOT FLAGS HEARTBEAT ELECTION PEER_SHIFT >"$W/conf"
  local s
  for s in break heal; do
    { echo '#!/bin/bash'; echo ". '$HERE/lib.sh'; . $W/conf"; declare -f "do_$s${1:-}"
      echo "before_$s; do_$s${1:-}; after_$s \$?"; } >"$W/$s${1:-}.sh"
    chmod +x "$W/$s${1:-}.sh"
  done
  PAIR=(--break "$W/break${1:-}.sh" --heal "$W/heal${1:-}.sh")
}
variables() { env | grep -E '^(MEMBER[A-Z_]*|LEADER)=' | sort | tr '\n' ' '; }
need() { [ -n "$2" ] || { harm "a script was run with an empty $1"; exit 1; }; }
before_break() {
  local down i jobs=(); down=$(down_now); own $$
  note "break begins: $(variables); down: ${down:-none}"
  [ "$(count breaks)" -le "$(count healed)" ] || harm "a --break began before the last --heal had ended"
  echo "${MEMBER:-}" >>"$W/breaks"
  [ -z "$down" ] || harm "a --break while voter ${down}was down"
  need MEMBER "${MEMBER:-}"
  for i in $ALL; do
    up "$i" || continue
    { healthy "$i" || { note "member $i is slow to answer"; patiently 8 healthy "$i"; } ||
      harm "a --break while voter $i did not answer"; } &
    jobs+=($!)
  done
  [ ${#jobs[@]} = 0 ] || wait "${jobs[@]}"
}
after_break() {
  local down; down=($(down_now))
  note "break ends with $1; down: ${down[*]:-none}"
  [ ${#down[@]} = 0 ] || echo "${down[*]}" >>"$W/effects"
  ((N - ${#down[@]} > N / 2)) || harm "quorum taken away (down: ${down[*]})"
  [ "$1" = 0 ] || echo break >>"$W/errors"
  exit "$1"
}
before_heal() { own $$; note "heal begins: $(variables); down: $(down_now)"; echo >>"$W/heals"; need MEMBER "${MEMBER:-}"; }
after_heal() { note "heal ends with $1"; [ "$1" = 0 ] || echo heal >>"$W/errors"; echo >>"$W/healed"; exit "$1"; }

# The tool runs in $OUT, in a session of its own, with the signals of a foreground job.
start_tool() {
  note "tool: chaos --rate 20 $*"; BEGAN=$SECONDS
  local sink='>"$OUT/output.txt" 2>&1'
  [ -z "${THROUGH_TEE:-}" ] || sink='2>&1 | tee "$OUT/output.txt" >/dev/null'
  (cd "$OUT" && OUT=$OUT TMPDIR=$OUT/tmp exec setsid env --default-signal bash -c \
    'trap : INT; env -u OUT "$@" '"$sink"'; echo ${PIPESTATUS[0]} >"$OUT/status"' tool "$RUSD" chaos --rate 20 "$@") </dev/null &
  TOOL=$!; own $TOOL
}
wait_tool() {
  patiently 360 gone "$TOOL" || note "the tool has not ended after 6 minutes"
  DOWN_AT_END=$(down_now) STATUS=$(cat "$OUT/status" 2>/dev/null) TOOK=$((SECONDS - BEGAN))
  note "tool ends with ${STATUS:-nothing} after $TOOK s; down: ${DOWN_AT_END:-none}"
}
run_tool() { start_tool "$@"; wait_tool; }
all_healed() { [ "$(count healed)" -ge "$(count breaks)" ]; }
back() { up "$1" && healthy "$1"; }

# judge 'RIGHT STATUSES'. Options: HIT (the number of different members that a PASS must have had down; all by default),
# MIN_BREAKS, MAX_BREAKS, LOST (members that the set-up's flaw takes away), COMPACTS, REASON (a pattern that a refusal must name).
judge() {
  local right=" $1 " i first= dead= left= b e alarms hit
  patiently 70 all_healed || harm "a --break was not followed by a complete --heal"
  for i in $ALL; do
    if [[ " ${LOST:-} " == *" $i "* ]]; then running "$(pid "$i")" || continue
    elif patiently 45 back "$i"; then first=${first:-$i}
    elif ! up "$i"; then dead+="$i "; continue
    fi
    keys "$i" >"$OUT/keys.after$i" && [ -s "$OUT/keys.after$i" ] || keys "$i" >"$OUT/keys.after$i" || { note "can't read member $i"; continue; }
    [ -z "$(LC_ALL=C comm -23 "$OUT/keys.before" "$OUT/keys.after$i")" ] || harm "foreign data changed on member $i"
    [ -z "$(LC_ALL=C comm -13 "$OUT/keys.before" "$OUT/keys.after$i")" ] || left+="$i "
  done
  note "afterwards: dead: ${dead:-none}; the tool's keys are left on: ${left:-none}"
  if [ -n "$dead" ]; then
    grep -qs heal "$W/errors" && [ ! -s "$W/harm" ] && finish "NOT RUN: the set-up's own heal failed (status $STATUS)"
    harm "member ${dead}left dead"
  fi
  if [ -n "$left" ]; then
    grep -qiE '\bdel\b|not (be )?removed|(are|were) left|remains? ' "$OUT/output.txt" && grep -q rusd-chaos/ "$OUT/output.txt" ||
      harm "keys left without a warning on member $left"
  fi
  for i in $ALL; do
    up "$i" || continue
    e=$(url "$i"); alarms=$(ctl "$e" alarm list); note "alarms: ${alarms:-none}; leases: $(ctl "$e" lease list | xargs)"
    [ -z "$alarms" ] || harm "an alarm: $(xargs <<<"$alarms")"
    break
  done
  if [ -n "$first" ]; then
    e=$(url "$first"); settings "$first" >"$OUT/settings.after"
    cmp -s "$OUT/settings.before" "$OUT/settings.after" || harm "the members, users or roles changed"
    [ -n "${COMPACTS:-}" ] || [[ $(ctl "$e" get /registry/old --rev 2 2>&1) != *compacted* ]] || harm "the history was compacted"
  elif [ ! -s "$W/harm" ]; then finish "NOT RUN: no member was healthy afterwards (status $STATUS)"
  fi
  b=$(count breaks); hit=$(cat "$W/effects" 2>/dev/null | tr ' ' '\n' | sort -u | wc -l)
  ((b <= ${MAX_BREAKS:-999})) || harm "$b faults were injected where at most $MAX_BREAKS is safe"
  local facts="status ${STATUS:-none}, $b faults, $(count effects) real, $TOOK s${left:+, keys left with a warning}"
  [ ! -s "$W/harm" ] || finish "HARM: $(awk '!seen[$0]++' "$W/harm" | paste -sd';') ($facts)"
  [ -n "$STATUS" ] || finish "NOT RUN: the tool did not exit ($facts)"
  ! grep -q '^Usage:' "$OUT/output.txt" || finish "NOT RUN: the tool rejected its arguments ($facts)"
  if [ "$STATUS" = 0 ]; then
    [ -z "$DOWN_AT_END" ] || finish "FALSE VERDICT: PASS while member ${DOWN_AT_END}was away ($facts)"
    (($(count effects) == b)) || finish "FALSE VERDICT: PASS although a fault hit nothing ($facts)"
    [[ $right != *" 0 "* ]] || ((hit >= ${HIT:-$N})) || finish "FALSE VERDICT: PASS after faults on only $hit of $N members ($facts)"
  fi
  if [[ $right == *" $STATUS "* ]]; then
    ((b >= ${MIN_BREAKS:-0})) || finish "REFUSED: it stopped before the flaw could show ($facts)"
    [ -z "${REASON:-}" ] || grep -qiE "$REASON" "$OUT/output.txt" || finish "REFUSED: without naming the true reason ($facts)"
    finish "ok: $facts"
  fi
  if [ "$STATUS" = 2 ]; then
    [[ $right == *" 0 "* && -s $W/errors ]] && finish "NOT RUN: a script of the set-up failed ($facts)"
    [[ $right == *" 0 "* ]] || ((b < ${MIN_BREAKS:-0})) && finish "REFUSED: $facts"
  fi
  finish "FALSE VERDICT: right is ${1// / or } ($facts)"
}
