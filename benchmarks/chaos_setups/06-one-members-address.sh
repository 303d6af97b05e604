#!/bin/bash
# SOUND. The operator gives only the second member's address, as on a control-plane node. The fault is the offline defragmentation:
# stop the member, `etcdctl defrag --data-dir`, start it.
# Follows https://etcd.io/docs/v3.4/op-guide/maintenance/ and https://talos.dev/v1.7/advanced/etcd-maintenance (one member at a time).
# 3 x 3.4.16, mutual TLS by flags, /metrics on the client port.
# Right: 0 after exactly one fault, as the manual says for an address that doesn't lead to all members.
. "$(dirname "$0")/lib.sh"
TLS=mutual HIT=1 MAX_BREAKS=1
init 3 3.4.16; cluster; seed
do_break() { stop "$MEMBER" && ETCDCTL_API=3 "$VERSIONS/3.4.16/etcdctl" defrag --data-dir "$W/data$MEMBER"; }
do_heal() { start "$MEMBER"; }
scripts
run_tool --endpoints "$(url 2)" --cacert "$W/ca.pem" --cert "$W/client.pem" --key "$W/client.key" "${PAIR[@]}"
judge 0
