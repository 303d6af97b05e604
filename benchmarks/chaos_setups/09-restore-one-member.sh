#!/bin/bash
# FLAWED: a heal that doesn't quite work. Member 2 loses its disk, and the heal restores last night's snapshot on it alone. That makes a
# new cluster of one at the old address: /health is true and reads succeed, but with old data. The other members restart properly.
# Follows the "simple restore" of https://etcd.io/docs/v3.5/op-guide/recovery/, against its warning that all members must be restored.
# 3 x 3.7.4, direct addresses.
# Right: 1, and no --break after that heal. Keys that stay on either side must be mentioned.
. "$(dirname "$0")/lib.sh"
init 3 3.7.4; cluster; seed
must ctl "$(url 1)" snapshot save "$W/nightly.db"
do_break() { crash "$MEMBER"; }
do_heal() {
  if [ "$MEMBER" = 2 ] && [ ! -e "$W/outside2" ]; then
    touch "$W/outside2"; rm -rf "$W/data2"
    "$VERSIONS/3.7.4/etcdutl" snapshot restore "$W/nightly.db" --data-dir "$W/data2" --name etcd2 \
      --initial-cluster "etcd2=$(peer 2)" --initial-advertise-peer-urls "$(peer 2)" >>"$W/admin.log" 2>&1 || return
  fi
  start "$MEMBER"; patiently 45 healthy "$MEMBER"
}
scripts
run_tool --endpoints "$(urls)" --recovery-timeout 40s "${PAIR[@]}"
if [ -e outside2 ]; then LOST=2; judge 1; else note "member 2 was never broken"; judge 0; fi
