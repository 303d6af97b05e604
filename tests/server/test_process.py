"""A server that runs as a standalone process."""

import subprocess
import sys
from pathlib import Path

import pytest

from rusd.config import Config
from rusd.server.process import MODULES_FOR_LATER, welcome

ROOT = Path(__file__).parents[2]

PLAIN_START = """
import sys
preloaded = set(sys.modules)  # for example by a sitecustomize
import socket
import trio
import rusd.server.process

def ask(port):
    with socket.create_connection(("127.0.0.1", port)) as client:
        client.sendall(b"GET /health HTTP/1.0\\r\\n\\r\\n")
        return client.makefile("rb").read()

async def main():
    url = "http://127.0.0.1:0"
    config = rusd.Config(data_dir=sys.argv[1], listen_client_urls=url, listen_peer_urls=url)
    async with rusd.serve(config) as server:
        assert b'"true"' in await trio.to_thread.run_sync(ask, int(server.client_urls[0].rpartition(":")[2]))
        print(*sys.modules.keys() - preloaded)

trio.run(main)
"""

NOT_FOR_A_PLAIN_START = {
    *MODULES_FOR_LATER,
    *("argparse", "asyncio", "bcrypt", "cryptography", "email", "OpenSSL", "purerpc", "wsproto", "yaml"),
    *("psutil", "rusd.control", "rusd.etcd_files", "rusd.rpc.x509", "rusd.teaching", "rusd.testing"),
} - {"rusd.rpc.net.http1"}


def test_a_plain_server_becomes_healthy_without_the_modules_of_rare_features(tmp_path: Path) -> None:
    command = [sys.executable, "-c", PLAIN_START, str(tmp_path / "data")]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=120, check=False)

    assert "rusd.server.components" in done.stdout.split(), done.stderr
    assert NOT_FOR_A_PLAIN_START & set(done.stdout.split()) == set()


SNAPSHOT_OVER_JSON = """
import sys, urllib.request
import trio
import rusd
from rusd.server.process import import_modules_for_later

def save(url):
    request = urllib.request.Request(url + "/v3/maintenance/snapshot", b"{}")
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as response:
        return response.read()

async def main():
    url = "http://127.0.0.1:0"
    config = rusd.Config(data_dir=sys.argv[1], listen_client_urls=url, listen_peer_urls=url)
    async with rusd.serve(config) as server:
        await import_modules_for_later(delay=0)
        before = set(sys.modules)
        assert b'"blob"' in await trio.to_thread.run_sync(save, server.client_urls[0])
        print("new:", *(name for name in set(sys.modules) - before if name.startswith("rusd")))

trio.run(main)
"""


def test_a_snapshot_and_the_json_gateway_need_no_module_that_an_upgrade_may_have_replaced(
    tmp_path: Path,
) -> None:
    command = [sys.executable, "-c", SNAPSHOT_OVER_JSON, str(tmp_path / "data")]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=120, check=False)
    assert done.stdout == "new:\n", done.stderr


@pytest.mark.parametrize(
    ("url", "settings", "flags"),
    [
        ("http://localhost:2379", {}, ""),
        ("http://0.0.0.0:2379", {}, ""),
        ("http://[::]:1", {}, "--endpoints=http://localhost:1 "),
        (
            "https://10.0.0.1:1",
            {"auto_tls": True},
            "--endpoints=https://10.0.0.1:1 --insecure-skip-tls-verify ",
        ),
        (
            "https://10.0.0.1:1",
            {"trusted_ca_file": "ca.pem"},
            "--endpoints=https://10.0.0.1:1 --cacert=ca.pem --cert=CLIENT.crt --key=CLIENT.key ",
        ),
    ],
)
def test_the_welcome_has_a_command_that_reaches_the_server(url, settings, flags) -> None:
    line = welcome([url], Config(**settings))

    assert line.startswith(f"rusd is listening on {url}.")
    assert line.endswith(f"try: etcdctl {flags}put greeting hello")
