#!/bin/bash
# SOUND. One address: nginx terminates TLS and balances each gRPC call (grpc_pass), as an ingress does. So one connection reaches all members.
# Follows https://github.com/etcd-io/etcd/issues/9987 and https://nginx.org/en/docs/http/ngx_http_upstream_module.html (default max_fails).
# 3 x 3.6.17. Right: 0, or 2, because the manual says that the tool can't see an outage that the load balancer hides. Never 1, and no
# fault while the last member is still down: the heal returns at once, and the member starts only 8 s later, like a pod.
. "$(dirname "$0")/lib.sh"
init 3 3.6.17; cluster; seed
certificates; SCHEME=http
cat >nginx.cfg <<END
daemon off; master_process off; pid $W/nginx.pid; error_log $W/nginx.log;
events { worker_connections 1024; }
http {
  access_log off;
  $(for t in client_body proxy fastcgi uwsgi scgi; do echo "${t}_temp_path $W/nginx-$t;"; done)
  upstream members { $(for i in $ALL; do echo "server $(addr "$i");"; done) keepalive 16; }
  server {
    listen 127.0.0.1:$FRONT ssl http2;
    ssl_certificate $W/server.pem; ssl_certificate_key $W/server.key;
    location / { grpc_pass grpc://members; grpc_read_timeout 1h; grpc_send_timeout 1h; client_max_body_size 0; }
  }
}
END
background nginx -p "$W" -e "$W/nginx.log" -c "$W/nginx.cfg"
must patiently 40 ctl "https://127.0.0.1:$FRONT" --cacert "$W/ca.pem" get /registry/old
do_break() { crash "$MEMBER"; }
do_heal() { later() { sleep 8; start "$MEMBER"; }; background later; }
scripts
run_tool --endpoints "https://127.0.0.1:$FRONT" --cacert "$W/ca.pem" "${PAIR[@]}"
judge '0 2'
