"""The harness of the flood tests: an attacker, a victim and a server, with real sockets and a manual clock.

In each test, one connection misbehaves while another keeps writing and reading.  The test passes if the first
is closed for the right reason and the second notices nothing.
"""

import os
import struct
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Any

import pytest
import trio

import rusd
from etcdpb import rpc_pb2
from rusd.rpc.grpc.budget import Budget
from rusd.testing import ListSink, ManualClock, local_config, make_environment
from tests.rpc.http2.conftest import FrameFactory
from tests.support.calls import Calls, connected
from tests.support.waiting import until

GIVE_UP_SECONDS = 120.0
FRAMES = FrameFactory()
PUT = "/etcdserverpb.KV/Put"
RANGE = "/etcdserverpb.KV/Range"
WATCH = "/etcdserverpb.Watch/Watch"


def request(path: str, *extra: tuple[bytes, bytes]) -> list[tuple[bytes, bytes]]:
    """Return the header fields of a call."""
    return [(name, path.encode() if name == b":path" else value) for name, value in FRAMES.request] + [*extra]


def message(request: Any, flag: int = 0) -> bytes:
    """Return a request with gRPC's message framing."""
    payload = request if isinstance(request, bytes) else request.SerializeToString()
    return struct.pack(">BI", flag, len(payload)) + payload


class Attacker:
    """A raw connection.  After the server closes it, sending does nothing and raises no error."""

    def __init__(self, stream: trio.SocketStream) -> None:
        self._stream = stream
        self.data = b""
        self.ended = False

    async def send(self, *parts: bytes) -> None:
        try:
            await self._stream.send_all(b"".join(parts))
        except trio.BrokenResourceError, trio.ClosedResourceError:
            self.ended = True

    def send_nowait(self, data: bytes) -> None:
        """Send a few bytes before any other task runs."""
        os.write(self._stream.socket.fileno(), data)

    async def repeat(self, frames: Iterable[bytes], *, batch: int = 50) -> None:
        """Send ``frames`` in batches, until they run out or the connection is closed."""
        part: list[bytes] = []
        for frame in frames:
            part.append(frame)
            if len(part) == batch:
                await self.send(*part)
                part.clear()
            if self.ended:
                return
        await self.send(*part)

    async def read(self) -> None:
        """Read and keep everything until the server has closed the connection."""
        try:
            while part := await self._stream.receive_some(65536):
                self.data += part
        except trio.BrokenResourceError, trio.ClosedResourceError:
            pass
        self.ended = True

    async def read_until(self, enough: Callable[[bytes], bool]) -> None:
        """Read until ``enough`` returns true for the bytes so far."""
        while not enough(self.data):
            part = await self._stream.receive_some(65536)
            assert part, "the server closed the connection"
            self.data += part

    def close(self) -> None:
        self._stream.socket.close()

    @property
    def goaway(self) -> tuple[int, str] | None:
        """The code and reason of the last GOAWAY."""
        whole, position = self.data, 0
        found = None
        while position + 9 <= len(whole):
            length = int.from_bytes(whole[position : position + 3], "big")
            payload = whole[position + 9 : position + 9 + length]
            if whole[position + 3] == 7:
                found = int.from_bytes(payload[4:8], "big"), payload[8:].decode()
            position += 9 + length
        return found


class Arena:
    """A running server and the means to attack it."""

    def __init__(self, server: rusd.Server, etcd: Calls, clock: ManualClock, sink: ListSink) -> None:
        self.server = server
        self.etcd = etcd
        self.clock = clock
        self.sink = sink
        self.calls = 0
        self.attackers: list[Attacker] = []

    @property
    def budget(self) -> Budget:
        """The server's memory budget for its clients."""
        return self._net.budget

    @property
    def connections(self) -> int:
        return self._net.connections

    @property
    def _net(self) -> Any:
        return self.server.components.client_servers[-1]

    async def connect(self, *settings: tuple[int, int], receive_buffer: int = 0) -> Attacker:
        """Open a connection, and send the preface and ``settings``."""
        attacker = await self.connect_raw(receive_buffer)
        await attacker.send(FRAMES.preface, FRAMES.settings(*settings), FRAMES.settings_ack())
        return attacker

    async def connect_raw(self, receive_buffer: int = 0) -> Attacker:
        """Open a connection and send nothing.  ``receive_buffer`` is the size of the kernel's buffer."""
        host, _, port = self.server.client_urls[0].removeprefix("http://").rpartition(":")
        sock = trio.socket.socket()
        if receive_buffer:
            sock.setsockopt(trio.socket.SOL_SOCKET, trio.socket.SO_RCVBUF, receive_buffer)
        await sock.connect((host, int(port)))
        self.attackers.append(Attacker(trio.SocketStream(sock)))
        return self.attackers[-1]

    async def run_victim(self) -> None:
        """Be the victim: write and read forever.  Every call must succeed."""
        while True:
            key = b"key-%d" % (self.calls % 100)
            await self.etcd.put(key, b"%d" % self.calls)
            assert await self.etcd.value(key) == b"%d" % self.calls
            self.calls += 1

    async def pass_time(self, seconds: float) -> None:
        """Advance the clock one second at a time, and let the victim make a call in between."""
        for _ in range(int(seconds)):
            before = self.calls
            self.clock.advance(1.0)
            while self.calls == before:
                await trio.lowlevel.checkpoint()

    async def under(self, attack: Callable[[], Awaitable[None]]) -> None:
        """Run ``attack`` while the victim makes calls, then let the victim make a few more."""
        with trio.fail_after(GIVE_UP_SECONDS):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self.run_victim)
                await attack()
                after = self.calls + 5
                while self.calls < after:
                    await trio.lowlevel.checkpoint()
                nursery.cancel_scope.cancel()

    async def gone(self) -> None:
        """Wait until only the victim's connection is left."""
        await self.until(lambda: self.connections <= 1)

    async def until(self, condition: Callable[[], bool]) -> None:
        """Let the other tasks run until ``condition`` holds."""
        with trio.fail_after(GIVE_UP_SECONDS):
            await until(condition, every=0)


MakeArena = Callable[..., AbstractAsyncContextManager[Arena]]


@asynccontextmanager
async def open_arena(**settings: Any) -> AsyncIterator[Arena]:
    clock, sink = ManualClock(), ListSink()
    environment = make_environment(clock=clock, log_sink=sink)
    async with (
        rusd.serve(local_config(**settings), environment) as server,
        connected(server, environment) as etcd,
    ):
        arena = Arena(server, etcd, clock, sink)
        await etcd.put(b"start", b"")
        try:
            yield arena
        finally:
            for attacker in arena.attackers:
                attacker.close()
    assert sink.events("connection failed") == []


@pytest.fixture
def arena() -> MakeArena:
    """``async with arena(flag=value) as arena:``"""
    return open_arena


def watch_create(key: bytes) -> bytes:
    """Return the first message of a watch stream."""
    create = rpc_pb2.WatchCreateRequest(key=key)
    return message(rpc_pb2.WatchRequest(create_request=create))
