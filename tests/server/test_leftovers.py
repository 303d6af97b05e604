"""Nothing is left of a connection that has ended, in whatever state it was.

The garbage collector of a server process examines only young objects (:mod:`rusd.base.collector`), and
connections get old.  So the objects of a connection must not form cycles when it ends.  These tests run
without a garbage collector.
"""

import gc
import os
import struct
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
import trio

import rusd
from etcdpb import rpc_pb2, v3lock_pb2
from rusd.environment import RealClock
from rusd.rpc.grpc.client import ClientCall
from rusd.rpc.grpc.server_call import ServerCall
from rusd.rpc.net.grpc_connection import GrpcConnection
from rusd.rpc.net.http1 import HttpConnection
from rusd.testing import ListSink, local_config, make_environment
from tests.rpc.http2.conftest import FrameFactory
from tests.support.calls import connected

FRAMES = FrameFactory()
KEPT = (GrpcConnection, HttpConnection, ServerCall, ClientCall, trio.lowlevel.Task, trio.Nursery)
CONNECTIONS = 4
GIVE_UP_SECONDS = 120.0

Send = Callable[[bytes], Awaitable[None]]
Receive = Callable[[], Awaitable[bytes]]


def call(
    stream_id: int, path: str, request: Any = b"", *extra: tuple[bytes, bytes], end: bool = True
) -> bytes:
    """Return the frames of a call with one message."""
    payload = request if isinstance(request, bytes) else request.SerializeToString()
    fields = [(name, path.encode() if name == b":path" else value) for name, value in FRAMES.request]
    message = struct.pack(">BI", 0, len(payload)) + payload
    return FRAMES.headers(stream_id, [*fields, *extra]) + FRAMES.data(stream_id, message, end=end)


def opening(*settings: tuple[int, int]) -> bytes:
    return FRAMES.preface + FRAMES.settings(*settings) + FRAMES.settings_ack()


WATCH = "/etcdserverpb.Watch/Watch", rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"w"))
PUT = "/etcdserverpb.KV/Put", rpc_pb2.PutRequest(key=b"w", value=bytes(5000))
ALL = "/etcdserverpb.KV/Range", rpc_pb2.RangeRequest(key=b"l", range_end=b"m")
COMPACT = "/etcdserverpb.KV/Compact", rpc_pb2.CompactionRequest(revision=1000)
LOCK = "/v3lockpb.Lock/Lock", v3lock_pb2.LockRequest(name=b"l", lease=12345)


def post(path: str, body: bytes) -> bytes:
    return b"POST %s HTTP/1.1\r\nhost: x\r\ncontent-length: %d\r\n\r\n%s" % (path.encode(), len(body), body)


def web_socket(path: str, *messages: bytes) -> bytes:
    """Return a WebSocket request followed by short text messages, masked with zeros."""
    head = (
        b"GET %s HTTP/1.1\r\nhost: x\r\nconnection: Upgrade\r\nupgrade: websocket\r\n"
        b"sec-websocket-version: 13\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
    )
    frames = [bytes((0x81, 0x80 | len(message), 0, 0, 0, 0)) + message for message in messages]
    return head % path.encode() + b"".join(frames)


JSON_WATCH = b'{"create_request":{"key":"dw=="}}'

STATES: dict[str, tuple[bytes, bytes]] = {
    # The bytes that the client sends, and those that it waits for before it closes the connection.
    "idle": (opening(), FRAMES.settings_ack()),
    "in the middle of a request": (opening() + call(1, *PUT, end=False)[:4000], FRAMES.settings_ack()),
    "before its answer": (opening() + call(1, *PUT), b""),
    "with a watch": (opening() + call(1, *WATCH, end=False), b"\x18\x01"),
    "with a watch past its deadline": (
        opening() + call(1, *WATCH, (b"grpc-timeout", b"1m"), end=False),
        b"context deadline exceeded",
    ),
    "with a watch it has reset": (
        opening() + call(1, *WATCH, end=False) + FRAMES.rst_stream(1) + FRAMES.ping(),
        b"12345678",
    ),
    "with a keep-alive": (
        opening() + call(1, "/etcdserverpb.Lease/LeaseKeepAlive", b"\x08\x05", end=False),
        b"application/grpc",
    ),
    "before a window that is closed to a long answer": (
        opening((4, 0)) + call(1, *ALL) + call(3, *ALL),
        b"application/grpc",
    ),
    "in the middle of a snapshot": (
        opening((4, 100)) + call(1, "/etcdserverpb.Maintenance/Snapshot"),
        b"application/grpc",
    ),
    "with a lock that failed": (opening() + call(1, *LOCK), b"lease not found"),
    "with a compaction that failed": (opening() + call(1, *COMPACT), b"future revision"),
    "after a breach of protocol": (opening() + FRAMES.data(1, b"x"), b"idle stream"),
    "in HTTP/1.1": (b"GET /health HTTP/1.1\r\nhost: x\r\n\r\n", b"health"),
    "in the middle of HTTP/1.1": (
        b"POST /v3/kv/put HTTP/1.1\r\nhost: x\r\ncontent-length: 100\r\n\r\nabc",
        b"",
    ),
    "after a call in JSON": (post("/v3/kv/range", b'{"key":"dw=="}'), b"revision"),
    "after a call in JSON that failed": (post("/v3/kv/put", b"{}"), b"key is not provided"),
    "after malformed JSON": (post("/v3/kv/put", b'{"key":1}'), b"invalid value"),
    "with a watch in JSON": (post("/v3/watch", JSON_WATCH), b"created"),
    "with a watch in JSON before its first answer": (post("/v3/watch", b""), b""),
    "in the middle of a long answer in JSON": (
        post("/v3/kv/range", b'{"key":"bA==","range_end":"bQ=="}'),
        b"create_revision",
    ),
    "with a watch over a WebSocket": (web_socket("/v3/watch", JSON_WATCH), b"created"),
    "with malformed JSON over a WebSocket": (web_socket("/v3/watch", b"{"), b"unexpected EOF"),
    "with a call over a WebSocket": (web_socket("/v3/kv/range", b'{"key":"dw=="}'), b"revision"),
    "with a silent WebSocket": (web_socket("/v3/watch"), b"101"),
    "in bad HTTP/1.1": (b"nonsense\r\n\r\n", b"400"),
    "without a word": (b"", b""),
}


def leftovers() -> Counter[str]:
    """Count the objects and file descriptors that must not remain."""
    kinds = Counter(map(type, gc.get_objects()))
    found = Counter({kind.__qualname__: number for kind, number in kinds.items() if issubclass(kind, KEPT)})
    found["descriptors"] = len(os.listdir("/dev/fd"))
    return found


async def connect_and_close(port: int, said: bytes, awaited: bytes, *, rudely: bool) -> None:
    sock = trio.socket.socket()
    await sock.connect(("127.0.0.1", port))
    stream = trio.SocketStream(sock)
    await stream.send_all(said)
    heard = b""
    while awaited not in heard:
        part = await stream.receive_some(65536)
        assert part, f"{awaited!r} is not in {heard!r}"
        heard += part
    if rudely:
        sock.setsockopt(trio.socket.SOL_SOCKET, trio.socket.SO_LINGER, struct.pack("ii", 1, 0))
    sock.close()


@pytest.mark.usefixtures("no_collector")
@pytest.mark.parametrize("state", STATES)
@pytest.mark.parametrize(
    "rudely", [pytest.param(False, marks=pytest.mark.full), True], ids=["closed", "reset"]
)
async def test_nothing_is_left_of_a_closed_connection(state: str, rudely: bool) -> None:
    environment = make_environment(clock=RealClock(), log_sink=ListSink())
    async with rusd.serve(local_config(), environment) as server, connected(server, environment) as etcd:
        for number in range(20):
            await etcd.put(b"l%d" % number, bytes(100_000))
        port = int(server.client_urls[0].rpartition(":")[2])
        net: Any = server.components.client_servers[-1]
        gateway_calls: Any = server.components.gateway_calls

        async def rounds() -> Counter[str]:
            async with trio.open_nursery() as nursery:
                for _ in range(CONNECTIONS):
                    nursery.start_soon(lambda: connect_and_close(port, *STATES[state], rudely=rudely))
            while net.connections > 1 or gateway_calls.calls.open_calls:
                await trio.lowlevel.checkpoint()
            await trio.testing.wait_all_tasks_blocked()
            await etcd.put(b"w", b"")  # so that no task is still about to wake
            hub, store = server.components.context.hub, server.components.context.machine.store
            held = Counter(watch_streams=hub.stream_count, watchers=hub.watcher_count, pins=store.pins)
            return leftovers() + held + Counter(calls=net.budget.calls.open, bytes=net.budget.total)

        with trio.fail_after(GIVE_UP_SECONDS):
            before, after = await rounds(), await rounds()
            if (
                not after <= before
            ):  # Trio can keep the last task that waited for a socket, but not more each time
                before, after = after, await rounds()
        assert after <= before
        net.budget.check()
