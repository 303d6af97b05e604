#!/bin/bash
# FLAWED: a database near its quota. The quota was raised to 8 GiB on two members, and a follower was forgotten: its file is 128 KiB below it.
# One member's NOSPACE alarm stops the writes of the whole cluster.
# Follows https://talos.dev/v1.7/advanced/etcd-maintenance (the quota is raised node by node) and https://etcd.io/docs/v3.2/op-guide/maintenance/.
# 3 x 3.5.36, direct addresses. The members report their quota in /metrics (etcd_server_quota_backend_bytes).
# Right: 2, naming the quota, without an alarm.
. "$(dirname "$0")/lib.sh"
REASON=quota
init 3 3.5.36
for i in $ALL; do echo --quota-backend-bytes $((8 << 30)) >"flags$i"; done
cluster
head -c 375000 /dev/urandom | base64 -w0 >blob
for i in {1..12}; do must ctl "$(urls)" put "/registry/secrets/helm-$i" <blob; done
seed
size() { ctl "$(url 3)" endpoint status -w json | jq '.[0].Status.dbSize'; }
must stop 3; start 3; ready; sleep 1
quota=$(($(size) + 131072)); must test "$quota" -gt 6000000
must stop 3; echo --quota-backend-bytes $quota >flags3; start 3; ready
note "member 3: size $(size), quota $quota; $(web 3 /metrics | grep ^etcd_server_quota); $(ctl "$(url 3)" endpoint status -w json)"
do_break() { crash "$MEMBER"; }
do_heal() { start "$MEMBER"; }
scripts
run_tool --endpoints "$(urls)" "${PAIR[@]}"
note "member 3: size $(size)"
judge 2
