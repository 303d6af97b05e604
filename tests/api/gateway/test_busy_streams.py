"""On every transport, streams keep up with the writers, and waiting calls are counted and end gradually."""

import json
import re
import ssl
from base64 import b64encode
from contextlib import asynccontextmanager
from unittest.mock import Mock

import pytest
import trio
from google.protobuf.json_format import ParseDict
from google.protobuf.message import Message

import rusd
from etcdpb.rpc_pb2 import DeleteRangeRequest, RangeRequest
from etcdpb.v3lock_pb2 import LockRequest
from rusd.api.gateway.paths import METHODS
from rusd.api.services.recipes import Followed
from rusd.base.tasks.paced_cancellation import Pacer
from rusd.control import ControlHooks, Faults
from rusd.environment import RealClock
from rusd.testing import ManualClock, local_config, make_environment
from tests.floods.conftest import FRAMES, message, request
from tests.floods.test_vanishing import post, websocket
from tests.support.calls import connected
from tests.support.iterations import counted_iterations

LEADER = b"name/1"
OBSERVE = "/v3/election/observe", {"name": b64encode(b"name").decode()}
WATCH = "/v3/watch", {"create_request": {"key": b64encode(LEADER).decode()}}
LOCK = "/v3/lock/lock", OBSERVE[1]
CAMPAIGN = "/v3/election/campaign", OBSERVE[1]
WINDOW = 1 << 30

full = pytest.mark.full  # the poller needs Linux, and TLS needs a new certificate


class Client:
    """Makes calls over one ``transport``.  With HTTP/2, they share a connection."""

    def __init__(self, server, transport):
        self.server, self.transport = server, transport
        self.sockets, self.stream, self.stream_ids = [], None, []
        self.window = WINDOW

    async def connect(self, protocol="h2"):
        is_secure = self.transport == "HTTP/2"
        url = next(url for url in self.server.client_urls if url.startswith("https") == is_secure)
        self.stream = await trio.open_tcp_stream("127.0.0.1", int(url.rpartition(":")[2]))
        self.sockets.append(self.stream.socket)
        if is_secure:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
            context.set_alpn_protocols([protocol])
            self.stream = trio.SSLStream(self.stream, context)

    async def call(self, path, fields):
        body = json.dumps(fields).encode()
        if encode := {"HTTP/1.1": post, "WebSocket": websocket}.get(self.transport):
            await self.connect()
            await self.stream.send_all(encode(path.encode(), body))
            return
        if self.stream is None:
            await self.connect()
            windows = FRAMES.settings((4, self.window)) + FRAMES.window_update(0, WINDOW)
            await self.stream.send_all(FRAMES.preface + windows)
        headers = [field for field in request(path) if field[0].startswith(b":")]
        if self.transport == "gRPC":
            headers, body = request(METHODS[path].path), message(ParseDict(fields, METHODS[path].request()))
        self.stream_ids.append(number := 2 * len(self.stream_ids) + 1)
        await self.stream.send_all(FRAMES.headers(number, headers) + FRAMES.data(number, body, end=True))

    async def wait_for_watchers(self, count):
        while self.server.components.context.hub.watcher_count != count:
            await trio.lowlevel.checkpoint()

    def close(self):
        for each in self.sockets:
            each.close()


@asynccontextmanager
async def serving(transport, settings=(), **parts):
    environment, settings = make_environment(clock=ManualClock(), **parts), dict(settings)
    if transport == "HTTP/2":
        settings |= {"auto_tls": True, "listen_client_urls": ("http://127.0.0.1:0", "https://127.0.0.1:0")}
    async with (
        rusd.serve(local_config(**settings), environment) as server,
        connected(server, environment) as etcd,
    ):
        client = Client(server, transport)
        try:
            with trio.fail_after(60):
                yield etcd, client
        finally:
            client.close()


def framed(transport, line):
    """Return ``line`` as a chunk, a message or a frame of its own."""
    if transport == "WebSocket":
        return b"\x81\x7e" + len(line).to_bytes(2) + line
    return (
        FRAMES.data(1, line + b"\n") if transport == "HTTP/2" else b"%x\r\n%b\n\r\n" % (len(line) + 1, line)
    )


@full
@pytest.mark.parametrize("call", [WATCH, OBSERVE], ids=["Watch", "Observe"])
@pytest.mark.parametrize("transport", ["HTTP/1.1", "HTTP/2", "WebSocket"])
async def test_a_stream_keeps_up_and_sends_each_response_separately(transport, call):
    async with serving(transport) as (etcd, client):
        await client.call(*call)
        await client.wait_for_watchers(1)
        async with trio.open_nursery() as nursery:
            for _ in range(100):
                nursery.start_soon(etcd.put, LEADER, b"")
        data = b""
        with counted_iterations() as iterations:
            while b'"version":"100"}' not in data:
                data += await client.stream.receive_some()
        assert len(iterations.steps) < 40
        assert re.findall(rb'"version":"(\d+)"', data) == [b"%d" % number for number in range(1, 101)]
        lines = re.findall(rb'\{"result":[ -~]*"version":"\d+"[]}]+', data)
        assert len(lines) == 100
        assert all(framed(transport, line) in data for line in lines)


@full
@pytest.mark.parametrize(
    ("transport", "call", "resets"),
    [
        ("HTTP/1.1", OBSERVE, False),
        ("HTTP/2", OBSERVE, False),
        ("HTTP/2", OBSERVE, True),
        ("HTTP/2", LOCK, False),
    ],
)
async def test_abandoned_calls_end_a_few_at_a_time(transport, call, resets):
    async with serving(transport) as (etcd, client):
        if call is LOCK:
            await etcd.put(LEADER, b"")
        for _ in range(250):
            await client.call(*call)
        await client.wait_for_watchers(250)
        with counted_iterations() as iterations:
            if resets:
                await client.stream.send_all(b"".join(FRAMES.rst_stream(each) for each in client.stream_ids))
            else:
                client.close()
            await client.wait_for_watchers(0)
        assert max(iterations.steps) < 200


@full
@pytest.mark.parametrize(
    ("transport", "call", "is_held"),
    [
        ("gRPC", LOCK, True),
        ("HTTP/2", CAMPAIGN, False),
        ("HTTP/1.1", LOCK, False),
        ("WebSocket", LOCK, False),
    ],
)
async def test_a_lock_is_not_granted_while_its_call_is_waiting_to_be_cancelled(transport, call, is_held):
    faults = Faults(RealClock())
    async with serving(transport, hooks=ControlHooks(faults)) as (etcd, client):
        await etcd.put(LEADER, b"")
        for _ in range(400):
            await client.call(OBSERVE[0], {"name": "eA=="})
        hold = faults.hold("Lock/Lock") if is_held else None
        await client.call(*call)
        if hold is not None:
            await hold.wait()
            hold.release()
        await client.wait_for_watchers(401)
        while not (entry := next((each for each in faults.timeline if each.is_waiting), None)):
            await trio.lowlevel.checkpoint()
        client.close()
        await etcd.call("KV/DeleteRange", DeleteRangeRequest(key=LEADER))
        granted = await etcd.call("Lock/Lock", LockRequest(name=b"name"))
        queue = await etcd.call("KV/Range", RangeRequest(key=b"name/", range_end=b"name0"))
        assert [each.key for each in queue.kvs] == [granted.key]
        assert (entry.gave_up, entry.error) == (True, None)


async def test_a_client_that_closes_its_sending_side_gets_the_rest_of_a_large_response():
    async with serving("HTTP/1.1") as (etcd, client):
        for key in (b"a", b"b", b"c"):
            await etcd.put(key, bytes(1_000_000))
        await client.call("/v3/kv/range", {"key": "AA==", "range_end": "AA=="})
        await client.stream.receive_some()
        await client.stream.send_eof()
        assert b"".join([data async for data in client.stream])[-19:] == b'"count":"3"}\r\n0\r\n\r\n'


@full
async def test_the_end_of_a_tls_stream_cancels_pipelined_calls_too():
    async with serving("HTTP/2") as (_, client):
        await client.connect("http/1.1")
        await client.stream.send_all(post(OBSERVE[0].encode(), b"{}") * 2)
        await client.wait_for_watchers(1)
        with client.sockets[0].dup() as still_open:
            await client.stream.aclose()
            while await still_open.recv(4096):
                pass
        await client.wait_for_watchers(0)


@full
async def test_watchers_inside_the_server_catch_up_a_few_at_a_time():
    async def follow(pacer):
        async with Followed(client.server.components.context, LEADER, b"", 1, pacer) as events:
            assert [(await events.next()).kv.version for _ in range(3)] == [1, 2, 3]

    async with serving("gRPC") as (etcd, client):
        for _ in range(3):
            await etcd.put(LEADER, b"")
        with counted_iterations() as iterations:
            async with trio.open_nursery() as nursery:
                for pacer in [Pacer()] * 100:
                    nursery.start_soon(follow, pacer)
        assert max(iterations.steps[2:]) < 40  # after the iteration that starts the tasks


@pytest.mark.parametrize("call", [LOCK, CAMPAIGN, OBSERVE], ids=["Lock", "Campaign", "Observe"])
@pytest.mark.parametrize(
    ("transport", "bytes_each"), [("gRPC", 10_000), pytest.param("HTTP/2", 20_000, marks=full)]
)
async def test_waiting_calls_count_towards_the_memory_limit_until_they_end(transport, bytes_each, call):
    async with serving(transport) as (etcd, client):
        await etcd.put(LEADER, b"")
        for _ in range(40):
            await client.call(*call)
        await client.wait_for_watchers(40)
        budget = client.server.components.client_servers[-1].budget
        assert budget.total > 40 * bytes_each
        await client.stream.send_all(b"".join(FRAMES.rst_stream(each) for each in client.stream_ids))
        await client.wait_for_watchers(0)
        budget.limit = 1
        empty = Mock(weigh=lambda: 0, unsent=lambda: 0, shared=list)
        budget.report(empty, 2)  # above its limit, the budget weighs every connection again
        assert (budget.total, budget.evicted) == (0, 0)


@pytest.mark.parametrize("call", [LOCK, CAMPAIGN, OBSERVE], ids=["Lock", "Campaign", "Observe"])
async def test_a_waiting_call_keeps_no_value_that_it_has_read(call):
    async with serving("gRPC") as (etcd, client):
        await etcd.grant(600, 2)
        for key in (LEADER, b"name/2"):
            await etcd.put(key, bytes(10_000))
        await client.call(call[0], call[1] if call is OBSERVE else {**call[1], "lease": 2})
        await client.wait_for_watchers(1)
        sizes = [
            value.ByteSize()
            for frame in frames_of(trio.lowlevel.current_root_task())
            for value in frame.f_locals.values()
            if isinstance(value, Message) and "services" in frame.f_code.co_filename
        ]
        assert max(sizes) < 1000


def frames_of(task):
    yield from (frame for frame, _ in task.iter_await_frames())
    for nursery in task.child_nurseries:
        for child in nursery.child_tasks:
            yield from frames_of(child)
