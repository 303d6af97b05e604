#!/bin/bash
# SOUND. One address: HAProxy in TCP mode passes TLS through, round robin, with checks of /health (inter 2s, fall 3, rise 2).
# Follows https://github.com/etcd-io/etcd/issues/13106, https://stackharbor.com/en/knowledge-base/haproxy-health-checks/, and Patroni's
# user with rights under one prefix, https://pglift.readthedocs.io/en/latest/user/setup/patroni.html.
# 5 x 3.7.4, the password in ETCDCTL_PASSWORD, members killed with SIGKILL, a heal that doesn't wait.
# Right: 0.
. "$(dirname "$0")/lib.sh"
TLS=server NEIGHBOURS='/service/pg/leader /service/pg/config'
init 5 3.7.4; cluster
e=$(urls)
must ctl "$e" user add root:s3cret; must ctl "$e" user grant-role root root
must ctl "$e" role add patroni; must ctl "$e" role grant-permission patroni --prefix readwrite /service/
must ctl "$e" user add 'patroni:pa ss$1'; must ctl "$e" user grant-role patroni patroni; must ctl "$e" auth enable
ROOT=root:s3cret; seed
cat >haproxy.cfg <<END
global
  maxconn 500
  nbthread 1
defaults
  mode tcp
  retries 2
  option redispatch
  timeout connect 4s
  timeout check 5s
  timeout client 50s
  timeout server 50s
listen etcd
  bind 127.0.0.1:$FRONT
  balance roundrobin
  option httpchk GET /health
  default-server check check-ssl ca-file $W/ca.pem inter 2s fall 3 rise 2 on-marked-down shutdown-sessions
$(for i in $ALL; do echo "  server etcd$i $(addr "$i")"; done)
END
background haproxy -db -f haproxy.cfg
must patiently 40 ctl "$(url 30)" get /service/pg/leader
do_break() { crash "$MEMBER"; }
do_heal() { start "$MEMBER"; }
scripts
export ETCDCTL_PASSWORD='pa ss$1'
run_tool --endpoints "$(url 30)" --cacert "$W/ca.pem" --user patroni --prefix /service/ "${PAIR[@]}"
judge 0
