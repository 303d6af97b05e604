"""The JSON gateway, where no other server can be compared."""

from __future__ import annotations

import json
from base64 import b64encode
from contextlib import aclosing, nullcontext, suppress
from typing import Any

import pytest
import trio

from etcdpb.kv_pb2 import Event
from etcdpb.rpc_pb2 import LeaseKeepAliveRequest, WatchRequest, WatchResponse
from rusd.api.gateway import InternalCalls
from rusd.api.gateway.json_gateway import SMALL_REQUEST_BYTES, JsonGateway
from rusd.api.gateway.routes import MOST_VALUES
from rusd.base.logs import make_logger
from rusd.base.tasks.long_work import LongWork
from rusd.rpc.grpc import Call, Code, EndOfRequests, Registry, Requests, Responses, StatusError
from rusd.rpc.grpc.framing import piecewise
from rusd.rpc.net import ConnectionLimits, Flusher, HttpRequest, HttpResponse, Server
from rusd.testing import make_environment
from tests.support.http import ask
from tests.support.inprocess import running

TOO_MANY = f"the request has more than {MOST_VALUES} JSON values; send smaller ones, or raise --max-txn-ops"


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("/v3/lease/keepalive", b"{}" * (MOST_VALUES + 1)),
        ("/v3/kv/txn", b'{"compare":[%s{}]}' % (b"{}," * MOST_VALUES)),
        ("/v3/kv/put", b"[%s1]" % (b"1," * (MOST_VALUES + 1))),
    ],
)
async def test_a_request_that_would_take_seconds_to_read_is_refused(path: str, body: bytes) -> None:
    async with running() as etcd:
        answer = await ask(etcd.environment, etcd.server.client_urls[0], path, "POST", body)
        assert answer.status == 429
        assert TOO_MANY in answer.body


@pytest.mark.parametrize("raised", [{"max_txn_ops": 1000}, {"max_request_bytes": 4 << 20}])
async def test_the_limits_of_json_grow_with_those_of_requests(raised: Any) -> None:
    body = b'{"key":"aw==","unknown":[%s"%s"]}' % (b"null," * MOST_VALUES, b"x" * (4 << 20))
    async with running(**raised) as etcd:
        answer = await ask(etcd.environment, etcd.server.client_urls[0], "/v3/kv/put", "POST", body)
        assert answer.status == 200


@pytest.mark.parametrize(
    ("levels", "status", "text"),
    [(200, 200, '"succeeded":true'), (202, 400, "nested"), (5000, 400, "may be nested 610 levels deep")],
)
async def test_transactions_may_be_as_deep_as_over_grpc(levels: int, status: int, text: str) -> None:
    body = b'{"success":[{"request_txn":' * levels + b"{}" + b"}]}" * levels
    async with running(max_txn_ops=10_000) as etcd:
        answer = await ask(etcd.environment, etcd.server.client_urls[0], "/v3/kv/txn", "POST", body)
        assert answer.status == status
        assert text in answer.body


async def test_large_requests_are_read_like_small_ones() -> None:
    async with running() as etcd:
        url = etcd.server.client_urls[0]
        key, value = b64encode(b"k").decode(), b64encode(b"v" * SMALL_REQUEST_BYTES).decode()
        put = json.dumps({"key": key, "value": value}).encode()
        assert (await ask(etcd.environment, url, "/v3/kv/put", "POST", put)).status == 200
        answer = await ask(etcd.environment, url, "/v3/kv/range", "POST", b'{"key":"%s"}' % key.encode())
        assert json.loads(answer.body)["kvs"][0]["value"] == value
        wrong = await ask(etcd.environment, url, "/v3/kv/put", "POST", put[:-1] + b',"lease":"x"}')
        assert wrong.status == 400
        assert "invalid value for int64 field lease" in wrong.body


async def test_a_first_request_to_a_stopping_server_is_refused(nursery: trio.Nursery) -> None:
    environment = make_environment()
    log = make_logger(environment.log_sink, environment.clock)
    server = Server(Registry(), None, environment, log, ConnectionLimits(), Flusher())
    calls = InternalCalls(server, environment, log)
    await nursery.start(calls.run)
    await server.drain(environment.clock.monotonic())
    with pytest.raises(StatusError, match="server stopped"):
        async with calls.client():
            pass


@pytest.mark.full
async def test_answers_are_taken_before_the_server_has_read_all_requests(nursery: trio.Nursery) -> None:
    """It stops reading requests while too many answers wait."""
    padding = b"\x7a\xff\x3f" + bytes(8191)  # an unknown field

    async def answer_the_first(_: Call, requests: Requests, responses: Responses) -> None:
        with suppress(EndOfRequests):
            for _ in range(800):
                await requests.receive()
                await responses.send(padding)
            while True:
                await requests.receive()

    environment = make_environment()
    log = make_logger(environment.log_sink, environment.clock)
    registry = Registry()
    registry.stream("/etcdserverpb.Lease/LeaseKeepAlive", LeaseKeepAliveRequest, answer_the_first)
    calls = InternalCalls(
        Server(registry, None, environment, log, ConnectionLimits(), Flusher()), environment, log
    )
    await nursery.start(calls.run)
    gateway = JsonGateway(calls, LongWork(), environment.threads)
    body = b'{"ID":9223372036854775807}' * 45_000
    with trio.fail_after(120):
        response = await gateway(HttpRequest("POST", "/v3/lease/keepalive", [], body, "client"))
        assert isinstance(response, HttpResponse)
        assert not isinstance(response.body, bytes)
        async with aclosing(response.body) as parts:
            assert len([part async for part in parts]) == 800


async def test_a_stream_is_closed_if_its_request_is_cancelled_as_it_begins(nursery: trio.Nursery) -> None:
    scope, ended = trio.CancelScope(), trio.Event()

    async def answer_once(_: Call, requests: Requests, responses: Responses) -> None:
        try:
            await responses.send(b"")
            await trio.sleep_forever()
        finally:
            ended.set()

    async def cancel_after_the_answer() -> None:
        try:
            await trio.sleep_forever()
        finally:
            scope.cancel()

    environment = make_environment()
    log = make_logger(environment.log_sink, environment.clock)
    registry = Registry()
    registry.stream("/etcdserverpb.Lease/LeaseKeepAlive", LeaseKeepAliveRequest, answer_once)
    calls = InternalCalls(
        Server(registry, None, environment, log, ConnectionLimits(), Flusher()), environment, log
    )
    await nursery.start(calls.run)
    request = HttpRequest(
        "POST", "/v3/lease/keepalive", [], b"{}", "client", wait_closed=cancel_after_the_answer
    )
    with trio.fail_after(60):
        with scope:
            await JsonGateway(calls, LongWork(), environment.threads)(request)
        assert scope.cancelled_caught
        await ended.wait()


@pytest.mark.parametrize("is_whole", [True, False])
async def test_a_watch_response_in_pieces_is_one_line_or_ends_the_connection(
    nursery: trio.Nursery, is_whole: bool
) -> None:
    head = WatchResponse(watch_id=1).SerializeToString()
    piece = WatchResponse(events=[Event(type=Event.DELETE)] * 2).SerializeToString()

    async def watch(_: Call, __: Requests, responses: Responses) -> None:
        responses.send_many_nowait(piecewise([[head, piece, piece]])[: None if is_whole else 3])
        raise StatusError(Code.UNAVAILABLE, "stopped")

    environment = make_environment()
    log = make_logger(environment.log_sink, environment.clock)
    registry = Registry()
    registry.stream("/etcdserverpb.Watch/Watch", WatchRequest, watch)
    server = Server(registry, None, environment, log, ConnectionLimits(), Flusher())
    calls = InternalCalls(server, environment, log)
    await nursery.start(calls.run)
    gateway = JsonGateway(calls, LongWork(), environment.threads)
    response = await gateway(HttpRequest("POST", "/v3/watch", [], b"{}", "client"))
    assert isinstance(response, HttpResponse)
    assert not isinstance(response.body, bytes)
    async with aclosing(response.body) as body:
        with nullcontext() if is_whole else pytest.raises(ConnectionAbortedError):
            lines = b"".join([part async for part in body]).splitlines()
            assert json.loads(lines[0]) == {"result": {"watch_id": "1", "events": [{"type": "DELETE"}] * 4}}
