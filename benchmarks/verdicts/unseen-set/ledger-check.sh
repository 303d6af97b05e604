#!/bin/sh
# The balance and the pending payments must add up to 142. None may be pending unless an actor has given up.
set -eu

amounts=$(etcdctl get --prefix --print-value-only ledger/)
sum=0
count=0
for amount in $amounts; do
    sum=$((sum + amount))
    count=$((count + 1))
done
if [ "$sum" != 142 ]; then
    echo "The ledger adds up to $sum, and not to 142"
    exit 1
fi
if [ -z "${RUSD_GAVE_UP:-}" ] && [ "$count" != 1 ]; then
    echo "A payment is still pending"
    exit 1
fi
