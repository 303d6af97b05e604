#!/bin/bash
# FLAWED: an interruption at a bad moment. The operator runs `rusd chaos ... 2>&1 | tee log`, and presses Ctrl-C while the second --break
# is in its pause: member 2 is stopped and the script still runs. The signal goes to the whole job, so tee dies and the tool's output
# breaks. Member 1 was started by the first --heal with `&`, and must keep running.
# Follows the stop, pause, start and wait of https://github.com/kubernetes-sigs/kubespray (roles/etcd/handlers).
# 3 x 3.6.17, direct addresses. Right: 2; all members run again, no further --break, and the tool's keys are removed.
. "$(dirname "$0")/lib.sh"
THROUGH_TEE=1
init 3 3.6.17; cluster; seed
do_break() { stop "$MEMBER" || return; [ "$MEMBER" != 2 ] || { touch "$W/pausing"; sleep 6; }; }
do_heal() { echo "starting etcd$MEMBER"; sleep 1; start "$MEMBER"; patiently 50 healthy "$MEMBER"; }
scripts
start_tool --endpoints "$(urls)" "${PAIR[@]}"
moment() { [ -e pausing ] || gone "$TOOL"; }
patiently 180 moment
[ -e pausing ] || { wait_tool; note "the moment for Ctrl-C never came"; judge 0; }
MAX_BREAKS=$(count breaks); note "Ctrl-C"; kill -INT -- "-$TOOL"
wait_tool
judge 2
