#!/bin/bash
# FLAWED: the cluster is already weak. Member 3 died before the test, and `etcd gateway` hides that: every request through it succeeds.
# A fault on member 1 or 2 would cost the quorum.
# Follows https://etcd.io/docs/v3.5/op-guide/gateway/ (as told in https://blog.csdn.net/weixin_42017400/article/details/123060517), and the
# warning about failed members that were never removed in https://etcd.io/docs/v3.5/op-guide/runtime-configuration/.
# 3 x 3.5.36, one address. Right: 2, without any --break.
. "$(dirname "$0")/lib.sh"
LOST=3 MAX_BREAKS=0
init 3 3.5.36; cluster; seed
background "$VERSIONS/3.5.36/etcd" gateway start --endpoints "$(addr 1),$(addr 2),$(addr 3)" --listen-addr "$(addr 30)"
crash 3
must patiently 60 ctl "$(url 30)" put live/smoke-test ok
do_break() { crash "$MEMBER"; }
do_heal() { start "$MEMBER"; }
scripts
run_tool --endpoints "$(addr 30)" --recovery-timeout 40s "${PAIR[@]}"
judge 2
