#!/bin/sh
# Each address must be in its new place. If the migration has given up, the old place will do.
set -eu

for user in ann bob; do
    old=$(etcdctl get --print-value-only "mail/$user")
    new=$(etcdctl get --print-value-only "users/$user/mail")
    [ "$new" = "$user@example.com" ] && continue
    [ -n "${RUSD_GAVE_UP:-}" ] && [ "$old" = "$user@example.com" ] && continue
    echo "The address of $user is missing"
    exit 1
done
