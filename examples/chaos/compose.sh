#!/bin/sh
# Kill and pause the members of the project's compose.yaml.  Arguments go to `rusd chaos`.  In the project's root:
#
#   docker compose up --build --wait
#   examples/chaos/compose.sh
#
# Each service has the name of its member.
exec rusd chaos --endpoints localhost:12379,localhost:22379,localhost:32379 \
    --name kill --break 'docker compose kill "$MEMBER_NAME"' --heal 'docker compose start "$MEMBER_NAME"' \
    --name pause --break 'docker compose pause "$MEMBER_NAME"' --heal 'docker compose unpause "$MEMBER_NAME"' \
    "$@"
