"""Other projects' clients and proxies can send many large messages on one connection.

Each client puts 40 values of 1 MB at the same time, and gets each one back.  Meanwhile it renews a lease on
the same connection.  It fails on an error, a wrong value or a lost lease.  etcd3gw is the exception to "one
connection", because HTTP/1.1 needs one for each concurrent call.
"""

import socket
import sys
from contextlib import contextmanager
from pathlib import Path
from shutil import which

import pytest

from rusd.testing.certificates import Authority
from rusd.testing.ports import free_ports
from tests.interop.conftest import ROOT, run
from tests.support import prepare
from tests.support.processes import Server, kind_under_test, started
from tests.support.tools import program
from tests.support.waiting import eventually

pytestmark = pytest.mark.interop

PASSED = ["large messages"]
DRIVER = Path(__file__).parent / "python" / "large_messages.py"
PYTHON_PACKAGES = {
    "aetcd": prepare.AETCD,
    "etcd3": prepare.RUSD_AND_ETCD3,
    "etcd3gw": prepare.RUSD_AND_ETCD3GW,
}

# On a busy machine, HAProxy 2.6 can end a connection that carries several large responses with
# INTERNAL_ERROR, also with a real etcd.  So each get has its own connection from HAProxy to the server.
HAPROXY = """
global
    maxconn 100
defaults
    mode http
    timeout connect 5m
    timeout client 5m
    timeout server 5m
listen etcd
    bind 127.0.0.1:{port} proto h2
    use_backend gets if {{ path_end /Range }}
    server member {target} proto h2
backend gets
    server member {target} proto h2 max-reuse 0
"""

NGINX = """
daemon off;
master_process off;
pid {folder}/nginx.pid;
events {{}}
http {{
    access_log off;
    client_body_temp_path {folder};
    fastcgi_temp_path {folder};
    proxy_temp_path {folder};
    scgi_temp_path {folder};
    uwsgi_temp_path {folder};
    client_max_body_size 0;
    server {{
        listen 127.0.0.1:{port} http2;
        location / {{ grpc_pass grpc://{target}; }}
    }}
}}
"""

PROXIES = {"haproxy": (HAPROXY, ["-db", "-f"]), "nginx": (NGINX, ["-e", "stderr", "-c"])}
"""The configuration of each proxy, and the arguments before the name of its file."""


def send_with(client, host, port):
    """Send the load, and return the checks that have passed."""
    url = f"http://{host}:{port}"
    if client == "clientv3":
        return run([prepare.go_program(prepare.GO_CLIENT), url, "large"])
    if client == "node":
        return run([program("node"), str(prepare.node_folder() / "large.cjs"), url])
    if client == "purerpc":
        return run([sys.executable, str(DRIVER), client, host, str(port)], extra={"PYTHONPATH": str(ROOT)})
    return run([str(prepare.python_with(PYTHON_PACKAGES[client])), str(DRIVER), client, host, str(port)])


@contextmanager
def proxy_for(server, name, folder):
    """Run the proxy ``name`` in front of ``server``, and yield its address."""

    def is_listening():
        assert process.poll() is None, f"{name} has exited"
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    (port,) = free_ports(1)
    template, arguments = PROXIES[name]
    folder.mkdir()
    (folder / "config").write_text(template.format(port=port, target=server.target, folder=folder))
    command = [which(name, path="/usr/sbin") or program(name), *arguments, folder / "config"]
    with started(command) as process:
        eventually(is_listening, f"{name} listens")
        yield "127.0.0.1", port
        process.terminate()


@pytest.mark.parametrize("client", ["clientv3", "node", "purerpc", *PYTHON_PACKAGES])
def test_a_client_sends_them(server, client):
    assert send_with(client, *server.host_and_port) == PASSED


def test_gos_http_client_sends_them_over_tls(tmp_path, go_client):
    authority = Authority(tmp_path)
    issued = authority.issue("server")
    flags = (f"--cert-file={issued.cert}", f"--key-file={issued.key}")
    with Server(kind_under_test(), tmp_path, flags, secure=True) as server:
        assert run([go_client, server.url, "large-json", str(authority.cert)]) == PASSED


@pytest.mark.parametrize("client", ["clientv3", "node", "aetcd"])
@pytest.mark.parametrize("proxy", PROXIES)
def test_a_proxy_forwards_them(server, tmp_path, proxy, client):
    with proxy_for(server, proxy, tmp_path / proxy) as address:
        assert send_with(client, *address) == PASSED
