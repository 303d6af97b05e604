#!/bin/sh
# Moves each address from mail/USER to users/USER/mail, while the application is stopped.
# If it is interrupted, run it again.
set -eu

log() {
    sed "s|^|$(date +%T) $1: |"
}

keys=$(etcdctl get --prefix --keys-only mail/)
for key in $keys; do
    user=${key#mail/}
    address=$(etcdctl get --print-value-only "$key")
    etcdctl put "users/$user/mail" "$address" 2>&1 | log "copy $user"
    etcdctl del "$key" >/dev/null
done
echo "all addresses are moved"
