"""Run the configuration file of the manual on rusd and on etcd."""

import re
import ssl
import subprocess
import sys
import time
from pathlib import Path
from socket import create_connection

import grpc
import pytest

from etcdpb import rpc_pb2
from rusd.testing.certificates import Authority
from rusd.testing.ports import free_ports
from tests.support.processes import READY_LINE, started
from tests.support.tools import etcd_binary

PAGE = Path(__file__).resolve().parents[2] / "docs" / "reference" / "configuration-file.md"
TIMEOUT_SECONDS = 60

pytestmark = [pytest.mark.full, pytest.mark.parametrize("server", ["rusd", "etcd"])]


def example() -> tuple[str, int, int]:
    """Return the page's file with free ports, and its ports for clients and for peers."""
    (text,) = re.findall(r"^```yaml\n(.*?)^```$", PAGE.read_text(), re.MULTILINE | re.DOTALL)
    client, peer = free_ports(2)
    return re.sub(r":23(79|80)\b", lambda port: f":{client if port[1] == '79' else peer}", text), client, peer


def command(server: str, folder: Path, text: str) -> list[str]:
    """Write the file, and return the command that starts the server with it in ``folder``."""
    (folder / "etcd.yaml").write_text(text)
    program = [sys.executable, "-m", "rusd"] if server == "rusd" else [str(etcd_binary())]
    return [*program, "--config-file", "etcd.yaml"]


def ask_without_certificate(folder: Path, port: int) -> bytes:
    """Return the start of a response over TLS, or empty bytes if the server refuses the client."""
    context = ssl.create_default_context(cafile=folder / "ca.crt")
    with (
        create_connection(("127.0.0.1", port), TIMEOUT_SECONDS) as plain,
        context.wrap_socket(plain, server_hostname="127.0.0.1") as secure,
    ):
        try:  # with TLS 1.3, the refusal arrives after the client's handshake
            secure.sendall(b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n")
            return secure.recv(100)
        except ssl.SSLError, ConnectionError:
            return b""


def seconds_until_progress(folder: Path, port: int) -> float:
    """Return how long a new watcher waits for its first progress notification."""
    files = [(folder / name).read_bytes() for name in ("ca.crt", "client.key", "client.crt")]
    with grpc.secure_channel(f"127.0.0.1:{port}", grpc.ssl_channel_credentials(*files)) as channel:
        watch = channel.stream_stream(
            "/etcdserverpb.Watch/Watch",
            rpc_pb2.WatchRequest.SerializeToString,
            rpc_pb2.WatchResponse.FromString,
        )
        request = rpc_pb2.WatchRequest(create_request={"key": b"k", "progress_notify": True})
        began = time.monotonic()
        responses = watch(iter([request]), timeout=TIMEOUT_SECONDS, wait_for_ready=True)
        assert next(responses).created
        progress = next(responses)
        assert not progress.canceled
        assert not progress.events
        return time.monotonic() - began


def test_tls_and_the_duration_take_effect(server: str, tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    authority.issue("server")
    authority.issue("client")
    text, client_port, peer_port = example()
    with started(command(server, tmp_path, text), cwd=tmp_path, stderr=subprocess.PIPE, text=True) as process:
        try:
            log = ""
            while READY_LINE not in log:
                log += (line := process.stderr.readline())
                assert line, log
            assert "unknown key" not in log
            assert re.search(r'"election-timeout": ?"(2s|2000ms)"', log)
            assert seconds_until_progress(tmp_path, client_port) > 0.9  # the default is ten minutes
            assert not ask_without_certificate(tmp_path, client_port)
            assert not ask_without_certificate(tmp_path, peer_port)
        finally:
            process.kill()


def test_a_duration_with_a_unit_is_refused(server: str, tmp_path: Path) -> None:
    text = example()[0].replace(": 1000000000", ": 1s")
    done = subprocess.run(
        command(server, tmp_path, text),
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=TIMEOUT_SECONDS,
        check=False,
    )
    assert done.returncode == 1
    assert "watch-progress-notify-interval" in done.stderr
