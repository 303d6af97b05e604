#!/bin/sh
# Lists this host in the inventory for as long as it is up. Each report has a fresh lease that outlasts
# the next two reports, so nothing needs to be renewed or cleaned up.
set -u

host=${HOST_NAME:-batch1}

report() {
    granted=$(etcdctl --command-timeout 8s lease grant 50) || return 1
    # The answer reads "lease ID granted with TTL(50s)".
    lease=${granted#lease }
    lease=${lease%% *}
    etcdctl --command-timeout 8s put --lease "$lease" "inventory/$host" "$(uname -sm)" >/dev/null
}

while :; do
    if report; then
        sleep 15
    else
        echo "can't report $host, trying again soon" >&2
        sleep 3
    fi
done
