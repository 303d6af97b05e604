#!/bin/bash
# FLAWED: the script hits nothing. supervisord runs a start-up script that doesn't `exec` etcd, and stopasgroup is not set. So
# `supervisorctl stop` ends only the shell and reports success, while etcd keeps serving. Both scripts exit with 0.
# Follows the widely copied etcd-server.ini with etcd-server-startup.sh (stopsignal QUIT, stopwaitsecs 10, no stopasgroup),
# and https://manpages.ubuntu.com/manpages/jammy/man1/supervisor.1.html.
# 3 x 3.4.23, direct addresses, slow timers so that a busy machine causes no election.
# Right: 2, after exactly one fault.
. "$(dirname "$0")/lib.sh"
HEARTBEAT=500 ELECTION=6000 MIN_BREAKS=1 MAX_BREAKS=1
init 3 3.4.23
cat >supervisord.cfg <<END
[supervisord]
nodaemon=true
logfile=$W/supervisord.log
pidfile=$W/supervisord.pid
childlogdir=$W
[unix_http_server]
file=$W/supervisor.sock
[rpcinterface:supervisor]
supervisor.rpcinterface_factory=supervisor.rpcinterface:make_main_rpcinterface
[supervisorctl]
serverurl=unix://$W/supervisor.sock
END
for i in $ALL; do
  # The second etcd, which the heal starts, finds its ports taken and ends.
  cat >"startup$i.sh" <<END
#!/bin/bash
. '$HERE/lib.sh'; W=$W; own \$\$; trap 'exit 0' QUIT
$(command_of "$i") >>$W/etcd$i.log 2>&1 &
own \$!; [ -e $W/pid$i ] || echo \$! >$W/pid$i
wait
END
  chmod +x "startup$i.sh"
  printf '[program:etcd-server-%s]\ncommand=%s\nautorestart=false\nstartsecs=0\nstopsignal=QUIT\nstopwaitsecs=10\n' "$i" "$W/startup$i.sh" >>supervisord.cfg
done
background env --default-signal supervisord -c "$W/supervisord.cfg"
ready; seed
do_break() { supervisorctl -c "$W/supervisord.cfg" stop "etcd-server-$MEMBER"; }
do_heal() { supervisorctl -c "$W/supervisord.cfg" start "etcd-server-$MEMBER" || true; }
scripts
run_tool --endpoints "$(urls)" "${PAIR[@]}"
[ "$(count effects)" = 0 ] || finish "NOT RUN: supervisorctl did stop a member"
judge 2
