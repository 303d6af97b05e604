#!/bin/sh
# Starts Patroni with a new PostgreSQL in the run's folder. PostgreSQL refuses to run as root.
set -e
cd "$RUSD_RUN_DIR"
cat >patroni.yml <<END
scope: demo
name: node1
etcd3:
  hosts: $RUSD_ENDPOINT
  ${ETCDCTL_USER:+username: ${ETCDCTL_USER%%:*}}
  ${ETCDCTL_USER:+password: ${ETCDCTL_USER#*:}}
restapi: {listen: "127.0.0.1:18008", connect_address: "127.0.0.1:18008"}
bootstrap:
  dcs: {ttl: 20, loop_wait: 2, retry_timeout: 9}
  initdb: [no-sync]
postgresql:
  listen: 127.0.0.1:15432
  connect_address: 127.0.0.1:15432
  data_dir: $PWD/data
  bin_dir: $(pg_config --bindir)
  pgpass: $PWD/pgpass
  parameters: {unix_socket_directories: "$PWD", fsync: "off"}
  authentication:
    superuser: {username: postgres, password: secret}
    replication: {username: replicator, password: secret}
watchdog: {mode: "off"}
END
if [ "$(id -u)" = 0 ]; then
  chown -R nobody .
  exec setpriv --reuid nobody --regid "$(id -g nobody)" --clear-groups patroni patroni.yml
fi
exec patroni patroni.yml
