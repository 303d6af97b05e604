"""grpcio, grpc-go and grpc-js trigger no flood protection at ten times their usual load on one channel.

A small program in each language reads commands as JSON lines, and answers each with a line:

============  =========================================================================
``call``      start ``count`` unary calls of ``path``, which time out after ``seconds``
``listen``    start as many streams, which send ``request`` and read all responses
``converse``  start streams that send ``request`` again after each response
``abandon``   start streams, and cancel them before they have sent a message
``cancel``    cancel all calls
``wait``      wait for all calls, and count their status codes
============  =========================================================================
"""

import json
import os
import re
import signal
import subprocess
import sys
import time
import urllib.request
from base64 import b64encode
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from google.protobuf.message import Message

from etcdpb import rpc_pb2, v3lock_pb2
from rusd.rpc.grpc import Code
from rusd.testing.ports import free_ports
from tests.support.processes import Server, kind_under_test
from tests.support.tools import program

pytestmark = pytest.mark.interop

MANY = 3000
NEVER = 240.0

PUT = "/etcdserverpb.KV/Put"
RANGE = "/etcdserverpb.KV/Range"
WATCH = "/etcdserverpb.Watch/Watch"
LOCK = "/v3lockpb.Lock/Lock"
GRANT = "/etcdserverpb.Lease/LeaseGrant"
RENEW = "/etcdserverpb.Lease/LeaseKeepAlive"

SMALL_PUT = rpc_pb2.PutRequest(key=b"k", value=b"v")
WATCH_KEY = rpc_pb2.WatchRequest(create_request={"key": b"k"})


class Load:
    """The program that makes the calls."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process

    def start(self, kind: str, path: str, request: Message, count: int = 1, seconds: float = NEVER) -> None:
        encoded = b64encode(request.SerializeToString()).decode()
        self._order(do=kind, path=path, request=encoded, count=count, seconds=seconds)

    def call(self, path: str, request: Message, count: int = 1) -> None:
        """Make calls at the same time, which must all succeed."""
        self.start("call", path, request, count)
        assert self.wait() == {Code.OK: count}

    def cancel(self) -> dict[Code, int]:
        self._order(do="cancel")
        return self.wait()

    def wait(self) -> dict[Code, int]:
        return {Code(int(code)): count for code, count in self._order(do="wait").items()}

    def _order(self, **order: object) -> dict[str, int]:
        assert self._process.stdout is not None
        print(json.dumps(order), file=self._process.stdin, flush=True)
        return dict(json.loads(self._process.stdout.readline()))


@pytest.fixture(params=["grpcio", "go", "node"])
def load(request: pytest.FixtureRequest, server: Server) -> Iterator[Load]:
    """A connected client.  After the test, its connection must still be the first one."""
    if request.param == "go":
        command = [request.getfixturevalue("go_client"), server.url, "load"]
    elif request.param == "node":
        command = [program("node"), str(request.getfixturevalue("node_folder") / "load.cjs"), server.target]
    else:
        command = [sys.executable, str(Path(__file__).parent / "python" / "load.py"), server.target]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            client = Load(process)
            client.call(PUT, SMALL_PUT)
            yield client
            client.call(RANGE, rpc_pb2.RangeRequest(key=b"none", serializable=True))
        finally:
            process.kill()
    # Clients reconnect without telling their caller, so only the server knows.
    assert not re.findall(r".*ending a connection.*", server.log_path.read_text())


def wait_for_calls(server: Server, path: str, count: int, metric: str = "started") -> None:
    """Wait until the server's counter ``grpc_server_<metric>_total`` of ``path`` has reached ``count``."""
    pattern = rf'grpc_server_{metric}_total{{[^}}]*grpc_method="{path.rpartition("/")[2]}".*}} (\d+)'
    deadline = time.monotonic() + NEVER
    while time.monotonic() < deadline and "ending a connection" not in server.log_path.read_text():
        with urllib.request.urlopen(f"{server.url}/metrics", timeout=60) as response:
            if sum(map(int, re.findall(pattern, response.read().decode()))) >= count:
                return
        time.sleep(0.05)
    pytest.fail(f"fewer than {count} calls of {path}:\n{server.log_tail(3)}")


@contextmanager
def paused(server: Server) -> Iterator[None]:
    os.kill(server.pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(server.pid, signal.SIGCONT)


class TestLongRequestTimeout:
    @pytest.fixture
    def server(self, tmp_path: Path) -> Iterator[Server]:
        """Requests time out after 5 s plus twice the election timeout.  A busy machine can take over 7 s."""
        with Server(kind_under_test(), tmp_path, ["--election-timeout=50000"]) as server:
            yield server

    def test_calls_may_wait_for_a_lock_and_be_cancelled_together(self, server: Server, load: Load) -> None:
        for lease in (1, 2):
            load.call(GRANT, rpc_pb2.LeaseGrantRequest(ID=lease, TTL=600))
        load.call(LOCK, v3lock_pb2.LockRequest(name=b"lock", lease=1))
        load.start("call", LOCK, v3lock_pb2.LockRequest(name=b"lock", lease=2), MANY)
        wait_for_calls(server, LOCK, 1 + MANY, "msg_received")
        assert load.cancel() == {Code.CANCELLED: MANY}


class TestStrictFlags:
    @pytest.fixture
    def server(self, tmp_path: Path) -> Iterator[Server]:
        flags = [
            "--max-concurrent-streams=20",
            "--grpc-keepalive-interval=1s",
            "--grpc-keepalive-min-time=1h",
        ]
        with Server(kind_under_test(), tmp_path, flags, sync=False) as server:
            yield server

    def test_clients_may_have_more_calls_than_streams(self, server: Server, load: Load) -> None:
        load.call(PUT, SMALL_PUT, MANY)
        with paused(server):
            load.start("call", PUT, SMALL_PUT, MANY, seconds=1.0)
            assert load.wait() == {Code.DEADLINE_EXCEEDED: MANY}


class TestTwoMembers:
    @pytest.fixture
    def members(self, tmp_path: Path) -> Iterator[list[Server]]:
        urls = {name: f"http://127.0.0.1:{port}" for name, port in zip("ab", free_ports(2), strict=True)}
        cluster = ",".join(f"{name}={url}" for name, url in urls.items())
        members = []
        with ExitStack() as stack:
            for name, url in urls.items():
                (tmp_path / name).mkdir()
                flags = [f"--name={name}", f"--initial-cluster={cluster}"]
                flags += [f"--listen-peer-urls={url}", f"--initial-advertise-peer-urls={url}"]
                members.append(Server(kind_under_test(), tmp_path / name, flags, sync=False))
                members[-1].launch()
                stack.callback(members[-1].kill)
            for member in members:
                member.wait_until_ready()
            yield members

    @pytest.fixture
    def server(self, members: list[Server]) -> Server:
        return members[0]

    def test_calls_may_time_out_while_the_other_one_is_paused(
        self, members: list[Server], load: Load
    ) -> None:
        with paused(members[1]):
            load.start("call", PUT, SMALL_PUT, MANY, seconds=2.0)
            load.start("call", RANGE, rpc_pb2.RangeRequest(key=b"k"), MANY, seconds=2.0)
            assert set(load.wait()) <= {Code.DEADLINE_EXCEEDED, Code.UNAVAILABLE}

    @pytest.mark.long
    @pytest.mark.parametrize("keys", [1, 10], ids=["one value", "a range"])
    def test_clients_may_request_more_data_than_the_server_buffers(self, load: Load, keys: int) -> None:
        for number in range(keys):
            load.call(PUT, rpc_pb2.PutRequest(key=b"large%d" % number, value=bytes(1_100_000 // keys)))
        load.call(RANGE, rpc_pb2.RangeRequest(key=b"large", range_end=b"largf"), 600)


@pytest.mark.parametrize("size", [1, 10_000], ids=["small", "more than the window"])
def test_calls_may_time_out_while_the_server_is_paused(server: Server, load: Load, size: int) -> None:
    with paused(server):
        load.start("call", PUT, rpc_pb2.PutRequest(key=b"k", value=bytes(size)), MANY, seconds=1.0)
        assert load.wait() == {Code.DEADLINE_EXCEEDED: MANY}


def test_many_calls_may_be_refused_together(load: Load) -> None:
    load.start("call", "/no.Such/Method", rpc_pb2.PutRequest(value=bytes(2000)), MANY)
    assert load.wait() == {Code.UNIMPLEMENTED: MANY}


def test_many_writes_may_have_many_watch_streams(server: Server, load: Load) -> None:
    load.call(PUT, SMALL_PUT, MANY)
    load.start("listen", WATCH, WATCH_KEY, MANY)
    wait_for_calls(server, WATCH, MANY, "msg_sent")
    with urllib.request.urlopen(f"{server.url}/v3/kv/put", b'{"key": "aw=="}', timeout=60):
        wait_for_calls(server, WATCH, 2 * MANY, "msg_sent")
    assert load.cancel() == {Code.CANCELLED: MANY}


def test_streams_may_be_cancelled_before_their_first_message(load: Load) -> None:
    for _ in range(MANY // 10):
        load.start("abandon", WATCH, WATCH_KEY, 10)
        assert load.wait() == {Code.CANCELLED: 10}


def test_the_smallest_responses_may_be_acknowledged_one_by_one(server: Server, load: Load) -> None:
    load.start("converse", RENEW, rpc_pb2.LeaseKeepAliveRequest(ID=1))
    wait_for_calls(server, RENEW, MANY, "msg_sent")
    assert load.cancel() == {Code.CANCELLED: 1}


def test_large_writes_may_arrive_together(load: Load) -> None:
    load.call(PUT, rpc_pb2.PutRequest(key=b"k", value=bytes(1_000_000)), 100)
