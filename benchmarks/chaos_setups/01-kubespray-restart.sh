#!/bin/bash
# SOUND. Kubespray's restart of etcd: stop the unit, start it, poll /health with a client certificate. Its slow timers (250 ms, 5 s).
# Follows https://github.com/kubernetes-sigs/kubespray (roles/etcd: handlers and defaults), and the API server's periodic compaction,
# https://www.ibm.com/docs/SSBS6K_3.2.0/manage_cluster/manage_etcd_clusters.html (here every 15 s instead of 5 min).
# 3 x 3.5.36, mutual TLS from ETCDCTL_* variables, addresses not in the order of the names, scripts that go by $MEMBER_NAME.
# Right: 0.
. "$(dirname "$0")/lib.sh"
TLS=mutual HEARTBEAT=250 ELECTION=5000 COMPACTS=1
init 3 3.5.36; cluster; seed
do_break() {
  need MEMBER_NAME "$MEMBER_NAME"
  [ "${MEMBER_NAME#etcd}" = "$(echo 312 | cut -c"$MEMBER")" ] || harm "name $MEMBER_NAME is not at place $MEMBER"
  stop "${MEMBER_NAME#etcd}"
}
do_heal() { need MEMBER_NAME "$MEMBER_NAME"; start "${MEMBER_NAME#etcd}"; patiently 50 healthy "${MEMBER_NAME#etcd}"; }
apiserver() {
  local old= new
  while sleep 15 && [ -d "$W" ] && [ ! -e "$OUT/status" ]; do
    new=$(ctl "$(urls)" put live/compact_rev_key x -w json | jq .header.revision)
    [ -z "$old" ] || { ctl "$(urls)" compact "$old" && note "compacted at $old"; }
    old=$new
  done
}
# A sleep of its own would outlive the set-up.
sleep() { if [ "$1" = 15 ]; then local n; for n in {1..30}; do command sleep 0.5; done; else command sleep "$1"; fi; }
scripts; background apiserver
export ETCDCTL_CACERT=$W/ca.pem ETCDCTL_CERT=$W/client.pem ETCDCTL_KEY=$W/client.key
run_tool --endpoints "$(urls 3 1 2)" "${PAIR[@]}"
judge 0
