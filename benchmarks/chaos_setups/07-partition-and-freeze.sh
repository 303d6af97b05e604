#!/bin/bash
# SOUND. A game day with two kinds of fault: hold back a member's peer traffic while its clients still reach it, and freeze it (SIGSTOP).
# Follows etcd's own proxies before the peer ports, https://chromium.googlesource.com/external/github.com/coreos/etcd/+/HEAD/tests/functional/Procfile-proxy,
# and the experiment in https://github.com/etcd-io/etcd/issues/6773.
# 3 x 3.7.4, direct addresses, the member found by $MEMBER_ENDPOINT, --allow OLD_TIMERS as the manual advises.
# Right: 0.
. "$(dirname "$0")/lib.sh"
PEER_SHIFT=20
init 3 3.7.4
background python3 "$HERE/peerproxy.py" "$W" "$BASE" "$N"
cluster; seed
for i in $ALL; do id_of "$i" >"id$i"; must test -s "id$i"; done
do_break_cut() {
  need MEMBER_ENDPOINT "$MEMBER_ENDPOINT"; need MEMBER_HOST "$MEMBER_HOST"
  local i=$((${MEMBER_ENDPOINT##*:} - BASE)); cp "$W/id$i" "$W/cut$i"; sleep 1
  ! ctl "$(url $i)" --command-timeout 1s get /registry/old >/dev/null 2>&1
}
do_heal_cut() { rm "$W/cut$((${MEMBER_ENDPOINT##*:} - BASE))"; }
do_break_freeze() { kill -STOP "$(pid "$MEMBER")"; frozen() { ! up "$MEMBER"; }; patiently 10 frozen; }
do_heal_freeze() { kill -CONT "$(pid "$MEMBER")"; }
scripts _cut; cut=("${PAIR[@]}"); scripts _freeze
run_tool --endpoints "$(urls)" --allow OLD_TIMERS --name partition "${cut[@]}" --name freeze "${PAIR[@]}"
judge 0
