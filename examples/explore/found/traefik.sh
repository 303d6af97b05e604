#!/bin/sh
# Starts Traefik with its routes in etcd.
exec traefik --global.checkNewVersion=false --global.sendAnonymousUsage=false \
  --entryPoints.web.address=127.0.0.1:0 --providers.etcd.endpoints="$RUSD_ENDPOINT" \
  --providers.etcd.username="${ETCDCTL_USER%%:*}" --providers.etcd.password="${ETCDCTL_USER#*:}"
