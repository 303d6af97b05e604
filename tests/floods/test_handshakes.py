"""How 10,000 stalled TLS handshakes at a server process affect other clients.

The figures are printed (``pytest -s``).  The assertions leave a margin for a busy machine.
"""

import resource
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import grpc
import pytest

from etcdpb import rpc_pb2
from rusd.testing.certificates import Authority
from tests.floods.test_process import ROOT, forget_peak, p99, resident_kb
from tests.support.processes import Server, kind_under_test

pytestmark = pytest.mark.long

CONNECTIONS = 10_000
ATTACK_SECONDS = 8.0
CALLS_BEFORE = 5000
SLOWER = 3.0
SLOWER_ON_A_BUSY_MACHINE_SECONDS = 0.2
LARGEST_GROWTH_KB = 400 * 1024


def timed(action: Callable[[], object]) -> float:
    start = time.perf_counter()
    action()
    return time.perf_counter() - start


@pytest.mark.parametrize("curve", ["prime256v1", "secp384r1"])
def test_other_clients_hardly_notice_stalled_handshakes(tmp_path: Path, curve: str) -> None:
    """The client chooses the curve.  The second one costs OpenSSL 3.0 several times as much as the first."""
    if resource.getrlimit(resource.RLIMIT_NOFILE)[0] < CONNECTIONS + 200:
        pytest.skip("too few file descriptors are allowed")
    authority = Authority(tmp_path)
    issued = authority.issue("server")
    flags = [f"--cert-file={issued.cert}", f"--key-file={issued.key}"]
    with Server(kind_under_test(), tmp_path, flags, sync=False, secure=True) as server:
        host, port = server.host_and_port
        credentials = grpc.ssl_channel_credentials(authority.cert.read_bytes())
        with grpc.secure_channel(f"{host}:{port}", credentials) as channel:
            put = channel.unary_unary("/etcdserverpb.KV/Put")
            request = rpc_pb2.PutRequest(key=b"k", value=b"v").SerializeToString()
            before = [timed(lambda: put(request, timeout=60)) for _ in range(CALLS_BEFORE)]
            memory = resident_kb(server.pid)
            forget_peak(server.pid)
            command = [sys.executable, "-m", "tests.floods.stall", str(port), str(CONNECTIONS)]
            attacker = subprocess.Popen(
                [*command, str(ATTACK_SECONDS), curve],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
                cwd=ROOT,
            )
            assert attacker.stdout is not None
            assert attacker.stdin is not None
            assert attacker.stdout.readline() == "ready\n"
            attacker.stdin.write("go\n")
            attacker.stdin.flush()
            during = []
            while attacker.poll() is None:
                during.append(timed(lambda: put(request, timeout=60)))
            stalled = attacker.communicate()[0].strip()
            growth = resident_kb(server.pid, "VmHWM") - memory
            context = ssl.create_default_context(cafile=authority.cert)

            def connect() -> None:
                with socket.create_connection((host, port), timeout=60) as sock:
                    context.wrap_socket(sock, server_hostname="localhost").close()

            new = timed(connect)
    print(
        f"\n{curve}, {stalled} handshakes: "
        f"p99 {p99(before) * 1e3:.2f} ms before, {p99(during) * 1e3:.2f} during, "
        f"{len(during)} calls; memory {memory // 1024} MB + {growth // 1024}; new client {new * 1e3:.0f} ms"
    )
    assert growth < LARGEST_GROWTH_KB
    assert p99(during) < max(SLOWER * p99(before), SLOWER_ON_A_BUSY_MACHINE_SECONDS)
