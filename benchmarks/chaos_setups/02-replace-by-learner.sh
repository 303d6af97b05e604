#!/bin/bash
# SOUND. Replace a machine: stop it, remove the member, wipe its data; add it as a learner, start it as "existing", promote it with retries.
# Follows https://etcd.io/docs/v3.5/op-guide/runtime-configuration/ ("Replace a failed machine", "Add a new member as learner").
# 3 x 3.6.17, direct addresses. Every member gets a new id at its old address; there are two voters during each fault.
# Right: 0.
. "$(dirname "$0")/lib.sh"
MEMBER_COLUMNS=2-
init 3 3.6.17; cluster; seed
do_break() {
  local rest id; rest=$(urls $(others "$MEMBER")); id=$(id_of "$MEMBER")
  removed() { ctl "$rest" member remove "$id" || [ "$(ctl "$rest" member list | wc -l)" = 2 ]; }
  stop "$MEMBER" && touch "$W/outside$MEMBER" && patiently 25 removed && rm -rf "$W/data$MEMBER"
}
do_heal() {
  local rest; rest=$(urls $(others "$MEMBER"))
  added() { ctl "$rest" member add "etcd$MEMBER" --learner --peer-urls "$(peer "$MEMBER")" || [ -n "$(id_of "$MEMBER")" ]; }
  listed() { local i; for i in $(others "$MEMBER"); do ctl "$(url "$i")" member list | grep -F "$(peer "$MEMBER")" || return; done; }
  promoted() { sleep 1; ctl "$rest" member promote "$id" || ctl "$rest" member list | grep "^$id.*false$"; }
  patiently 25 added && patiently 10 listed || return
  local id; id=$(id_of "$MEMBER")
  echo --initial-cluster-state existing >"$W/flags$MEMBER"; start "$MEMBER"
  patiently 40 promoted && rm "$W/outside$MEMBER"
}
scripts
run_tool --endpoints "$(urls)" "${PAIR[@]}"
judge 0
