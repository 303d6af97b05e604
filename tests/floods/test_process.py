"""Run each attack on a server process for a few seconds, and measure another client and the memory.

The figures are printed (``pytest -s``).  The assertions leave a margin for a busy machine.
"""

import json
import shlex
import socket
import subprocess
import sys
import time
from base64 import b64encode
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest

from etcdpb import rpc_pb2
from tests.floods.attack import HOARDERS
from tests.floods.test_frames import ATTACKS
from tests.floods.test_vanishing import post
from tests.support.client import Client
from tests.support.processes import Server

pytestmark = pytest.mark.long

ATTACK_SECONDS = 3.0
ATTACKERS = 2
CALLS_BEFORE = 400
LIMIT_BYTES = 256 << 20
LARGEST_GROWTH_KB = 3 * LIMIT_BYTES // 1024
SLOWER = 3.0
SLOWER_ON_A_BUSY_MACHINE_SECONDS = 0.2
ROOT = Path(__file__).resolve().parents[2]


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with Server(
        "rusd", tmp_path_factory.mktemp("floods"), [f"--max-buffered-bytes={LIMIT_BYTES}"], sync=False
    ) as server:
        yield server


@pytest.mark.parametrize("name", [*ATTACKS, *HOARDERS])
def test_another_client_hardly_notices_and_memory_stays_bounded(server: Server, name: str) -> None:
    client = Client(server.target)
    try:
        put(client, b"large", bytes(500_000))
        before = [timed_put(client) for _ in range(CALLS_BEFORE)]
        memory = resident_kb(server.pid)
        forget_peak(server.pid)
        attackers = [start_attacker(name, server) for _ in range(ATTACKERS)]
        for attacker in attackers:
            assert attacker.stdin is not None
            attacker.stdin.write("go\n")
            attacker.stdin.flush()
        during = []
        end = time.monotonic() + ATTACK_SECONDS
        while time.monotonic() < end:
            during.append(timed_put(client))
        highest = resident_kb(server.pid, "VmHWM")
        reports = [json.loads(attacker.communicate(timeout=60)[0].splitlines()[-1]) for attacker in attackers]
        after = [timed_put(client) for _ in range(CALLS_BEFORE)]
    finally:
        client.close()
    print(
        f"\n{name}: p99 {p99(before) * 1e3:.1f} ms before, {p99(during) * 1e3:.1f} during, "
        f"{p99(after) * 1e3:.1f} after; {len(during)} calls; memory {memory // 1024} MB + "
        f"{(highest - memory) // 1024}; {sum(report['connections'] for report in reports)} connections"
    )
    assert server.running
    assert highest - memory < LARGEST_GROWTH_KB
    assert p99(during) < max(SLOWER * p99(before), SLOWER_ON_A_BUSY_MACHINE_SECONDS)


def test_the_default_limit_fits_into_a_limited_address_space(tmp_path: Path) -> None:
    limited = tmp_path / "limited"
    limited.write_text(f'#!/bin/sh\nulimit -v {4 << 20}\nexec {shlex.quote(sys.executable)} -m rusd "$@"\n')
    limited.chmod(0o755)
    with Server(str(limited), tmp_path, sync=False) as server, ExitStack() as stack:
        opening, *requests = HOARDERS["requests that never end"]()
        for _ in range(8):  # 9.5 GB in total
            connection = stack.enter_context(socket.create_connection(server.host_and_port))
            with suppress(ConnectionError):
                for data in (opening, *requests):
                    connection.sendall(data)
        put(stack.enter_context(closing(Client(server.target))), b"large", bytes(1_000_000))
        print(f"peak memory: {resident_kb(server.pid, 'VmHWM') // 1024} MB")
        assert f"{1 << 30} bytes for all clients" in server.log_path.read_text()


def test_paused_watchers_do_not_exhaust_a_small_machine(tmp_path: Path) -> None:
    limited = tmp_path / "limited"
    limited.write_text(f'#!/bin/sh\nulimit -v {512 << 10}\nexec {shlex.quote(sys.executable)} -m rusd "$@"\n')
    limited.chmod(0o755)
    with Server(str(limited), tmp_path, sync=False) as server, ExitStack() as stack:
        client, keys = stack.enter_context(closing(Client(server.target))), [b"a", b"b", b"c", b"d"]
        for key in keys:
            watcher = stack.enter_context(socket.create_connection(server.host_and_port))
            watcher.sendall(post(b"/v3/watch", b'{"create_request":{"key":"%b"}}' % b64encode(key)))
            assert watcher.recv(1)
        for revision in range(5, 500, 4):
            for key in keys:
                put(client, key, bytes(1_400_000))
            client.ok("KV/Compact", rpc_pb2.CompactionRequest(revision=revision))
        assert "MemoryError" not in server.log_path.read_text()


def start_attacker(name: str, server: Server) -> subprocess.Popen[str]:
    command = [sys.executable, "-m", "tests.floods.attack", name, str(server.host_and_port[1])]
    attacker = subprocess.Popen(
        [*command, str(ATTACK_SECONDS)], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd=ROOT
    )
    assert attacker.stdout is not None
    assert attacker.stdout.readline() == "ready\n"
    return attacker


def put(client: Client, key: bytes, value: bytes) -> None:
    client.ok("KV/Put", rpc_pb2.PutRequest(key=key, value=value))


def timed_put(client: Client) -> float:
    start = time.perf_counter()
    put(client, b"key", b"value")
    return time.perf_counter() - start


def p99(times: list[float]) -> float:
    return sorted(times)[len(times) * 99 // 100]


def resident_kb(pid: int, what: str = "VmRSS") -> int:
    """Return a process's resident memory in kB: the current value, or the peak for ``VmHWM``."""
    for line in Path(f"/proc/{pid}/status").read_text().splitlines():
        if line.startswith(f"{what}:"):
            return int(line.split()[1])
    raise AssertionError(f"no {what}")


def forget_peak(pid: int) -> None:
    """Reset a process's peak memory to its current value."""
    Path(f"/proc/{pid}/clear_refs").write_text("5")
