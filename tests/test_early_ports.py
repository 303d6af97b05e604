"""Under the name ``etcd``, the server lets clients connect while it is still being imported."""

import subprocess
import sys

import pytest

from rusd.early_ports import open_ports
from rusd.testing.ports import free_port
from tests.support.processes import started
from tests.test_cli import PORTS, environment

ETCD = """
import socket, sys, threading

def connect_at_import(event, arguments):
    if event == "import" and arguments[0] == "trio":
        client = socket.create_connection(("127.0.0.1", {port}), timeout=60)
        client.sendall(b"GET /version HTTP/1.0\\r\\n\\r\\n")
        threading.Thread(target=lambda: print(client.recv(100), flush=True)).start()

sys.addaudithook(connect_at_import)
from rusd.cli import main
main()
"""


def test_a_client_that_connects_before_the_imports_finish_is_served(tmp_path) -> None:
    port = free_port()
    (tmp_path / "etcd").write_text(ETCD.format(port=port))
    flags = [*PORTS, "--data-dir=:memory:", f"--listen-client-urls=http://localhost:{port}"]
    command = [sys.executable, tmp_path / "etcd", *flags, f"--advertise-client-urls=http://localhost:{port}"]
    with started(command, env=environment(), stdout=subprocess.PIPE) as process:
        assert b" 200 OK" in process.stdout.readline()
        process.kill()


@pytest.mark.parametrize(
    ("line", "is_opened"),
    [
        ("", True),
        ("-listen-client-urls unix://a:1,{url},{url} --heartbeat-interval=5", True),
        ("--listen-client-urls={url} --listen-client-urls=http://127.0.0.1:0", False),
        ("--config-file etcd.yaml", False),
        ("--socket-reuse-port", False),
        ("--help", False),
        ("gateway start", False),
    ],
)
def test_a_port_is_opened_only_if_the_server_will_use_it(line: str, is_opened: bool) -> None:
    port = free_port()
    url = f"http://127.0.0.1:{port}"
    opened = open_ports(line.format(url=url).split(), {"ETCD_LISTEN_CLIENT_URLS": url})
    for listener in opened.values():
        listener.close()
    assert list(opened) == [("127.0.0.1", port)] * is_opened
