#!/bin/bash
# SOUND. No scripts: the tool watches a maintenance window. Snapshot; then for each member, the leader last: hand over the lead, stop,
# swap the program, start, wait for health. Then defragment one member at a time.
# Follows https://etcd.io/docs/v3.6/upgrades/upgrade_3_6/ and https://github.com/ahrtr/etcd-defrag (leader last).
# 3 x 3.5.36 -> 3.6.17, direct addresses without a scheme, logged in as root.
# Right: 0.
. "$(dirname "$0")/lib.sh"
HIT=0
init 3 3.5.36; cluster
must ctl "$(urls)" user add root:s3cret; must ctl "$(urls)" user grant-role root root; must ctl "$(urls)" auth enable
ROOT=root:s3cret; seed
start_tool --endpoints "$(addr 1),$(addr 2),$(addr 3)" --user $ROOT --duration 75s
writing() { gone "$TOOL" || [ "$(keys 1 | wc -l)" -gt "$(wc -l <"$OUT/keys.before")" ]; }
patiently 15 writing; sleep 3
must ctl "$(url 1)" snapshot save "$W/backup.db"
last=3; for i in $ALL; do leads "$i" && last=$i; done
for i in $(others $last) $last; do
  if leads "$i"; then ctl "$(url "$i")" move-leader "$(id_of "$(others "$i" | head -1)")" >>admin.log; fi
  note "upgrading $i"; must stop "$i"; use "$i" 3.6.17; start "$i"; ready; sleep 3
done
for i in $ALL; do must ctl "$(url "$i")" defrag; done
note "upgraded: $(web 1 /version)"
overran=; gone "$TOOL" && overran=1
wait_tool
[ -z "$overran" ] || note "the tool ended before the window did"
judge 0
