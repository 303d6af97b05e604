"""Warnings about slow requests."""

import contextlib
import tracemalloc
from types import SimpleNamespace
from typing import Any

import pytest
import trio

import rusd
from etcdpb import rpc_pb2
from etcdpb.rpc_pb2 import (
    Compare,
    DeleteRangeRequest,
    LeaseGrantRequest,
    PutRequest,
    RangeRequest,
    RangeResponse,
    RequestOp,
    TxnRequest,
)
from rusd.base.logs import make_logger
from rusd.base.steps import Steps, TimeBudget, finish
from rusd.rpc.grpc import StatusError
from rusd.server.slow_requests import log_slow_calls, summary
from rusd.server.timed_machine import TimedMachine
from rusd.store.auth.tokens import Identity
from rusd.store.state import NoSpaceError, RequestKind
from rusd.testing import ApplyGate, ListSink, ManualClock, local_config, make_environment
from tests.support.calls import connected
from tests.support.inprocess import Etcd, running
from tests.support.requests import decoded

MESSAGE = "apply request took too long"


class SlowMachine:
    """A state machine in which a request's lease id is the number of seconds that it takes."""

    def __init__(self, clock: ManualClock) -> None:
        self._clock = clock

    def apply(
        self, kind: RequestKind, request: Any, budget: TimeBudget, identity: Identity | None = None
    ) -> object:
        if kind is RequestKind.TXN:
            return self._steps(is_refused=bool(request.success))
        self._clock.advance(request.lease)
        if request.value == b"refused":
            raise NoSpaceError
        return "done"

    def _steps(self, is_refused: bool) -> Steps[str]:
        for _ in range(3):
            self._clock.advance(1)
            yield
        if is_refused:
            raise NoSpaceError
        return "done in steps"

    def check_configuration(self, data: bytes) -> None:
        raise AssertionError("not called")

    def apply_configuration(self, data: bytes) -> object:
        return data


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock()


@pytest.fixture
def sink() -> ListSink:
    return ListSink()


@pytest.fixture
def machine(clock: ManualClock, sink: ListSink) -> TimedMachine:
    return TimedMachine(SlowMachine(clock), make_logger(sink, clock), clock.monotonic, limit=2)


def put(machine: TimedMachine, seconds: int, value: bytes = b"secret") -> object:
    return machine.apply(
        RequestKind.PUT, decoded(PutRequest(key=b"k", value=value, lease=seconds)), TimeBudget()
    )


def test_a_request_over_the_limit_is_logged_without_its_value(machine: TimedMachine, sink: ListSink) -> None:
    assert put(machine, 2) == "done"
    assert sink.lines == []
    assert put(machine, 3) == "done"
    (line,) = sink.events(MESSAGE)
    assert line["level"] == "warn"
    assert (line["took"], line["expected-duration"], line["prefix"]) == ("3s", "2s", "")
    assert line["request"] == 'put:{key:"k" value_size:6 lease:3}'
    assert "error" not in line


def test_a_refused_request_is_logged_with_its_error(machine: TimedMachine, sink: ListSink) -> None:
    with pytest.raises(NoSpaceError):
        put(machine, 1, b"refused")
    (line,) = sink.events()
    assert (line["msg"], line["took"]) == ("failed to apply request", "1s")
    assert line["request"] == 'put:{key:"k" value_size:7 lease:1}'
    assert line["error"] == "etcdserver: mvcc: database space exceeded"
    with pytest.raises(NoSpaceError):
        put(machine, 3, b"refused")
    (line,) = sink.events(MESSAGE)
    assert line["error"] == "etcdserver: mvcc: database space exceeded"


def test_a_request_that_is_applied_in_steps_is_timed_until_its_last_step(
    machine: TimedMachine, sink: ListSink
) -> None:
    steps: Any = machine.apply(RequestKind.TXN, decoded(TxnRequest()), TimeBudget())
    assert sink.lines == []
    assert finish(steps) == "done in steps"
    (line,) = sink.events(MESSAGE)
    assert (line["took"], line["request"]) == ("3s", "txn:{}")
    refused = decoded(TxnRequest(success=[{"request_put": {"key": b"k"}}]))
    with pytest.raises(NoSpaceError):
        finish(machine.apply(RequestKind.TXN, refused, TimeBudget()))
    assert (machine.slow, set(machine.seconds)) == (2, {(RequestKind.TXN, True), (RequestKind.TXN, False)})


def test_a_write_between_the_two_limits_is_not_formatted(clock: ManualClock, sink: ListSink) -> None:
    """Formatting takes longer than the write, so a busy server would fall further behind."""
    slow_calls = log_slow_calls(make_logger(sink, clock), clock, limit=3, read_limit=1)
    request = decoded(PutRequest(key=b"k"))
    request.encoded = b"not to be decoded"
    call: Any = SimpleNamespace(failure="", request=request, peer="", path="/etcdserverpb.KV/Put")
    slow_calls.report(call, 2, 10, b"")
    assert sink.lines == []


def test_a_summary_names_everything_but_values() -> None:
    inner = TxnRequest(
        compare=[Compare(target=Compare.VALUE, key=b"\xffk", value=b"vv")],
        success=[RequestOp(request_put=PutRequest(key=b"a", value=b"secret", prev_kv=True))],
        failure=[RequestOp(request_delete_range=DeleteRangeRequest(key=b"b"))] * 2,
    )
    assert summary(TxnRequest(success=[RequestOp(request_txn=inner)])) == (
        'success:{request_txn:{compare:{target:VALUE key:"\\\\xffk" value_size:2} '
        'success:{request_put:{key:"a" value_size:6 prev_kv:true}} '
        'failure:{request_delete_range:{key:"b"}} failure:{request_delete_range:{key:"b"}}}}'
    )
    assert summary(LeaseGrantRequest(TTL=5)) == "TTL:5"


def test_a_summary_of_a_huge_request_is_truncated() -> None:
    put = RequestOp(request_put=PutRequest(key=b"k" * 100))
    text = summary(TxnRequest(success=[put] * 10_000))
    assert text.startswith('success:{request_put:{key:"kkk')
    assert len(text) < 5000


def test_a_summary_of_a_huge_key_reads_only_its_beginning() -> None:
    request = PutRequest(key=b"\xff" * 1_000_000)
    tracemalloc.start()
    try:
        text = summary(request)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert text.endswith("...")
    assert peak < 2_000_000, "the key itself takes a million bytes, and its escaped text eight"


# -- calls -----------------------------------------------------------------------------------------


def test_the_response_to_a_slow_read_is_decoded_once(
    clock: ManualClock, sink: ListSink, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Decoding a large response blocks the event loop for a long time."""
    responses = []

    def decode(data: bytes) -> RangeResponse:
        responses.append(data)
        return RangeResponse.FromString(data)

    monkeypatch.setattr(rpc_pb2, "RangeResponse", SimpleNamespace(FromString=decode))
    response = RangeResponse(kvs=[{"key": b"k"}], count=7).SerializeToString()
    request = decoded(RangeRequest(key=b"k"))
    call: Any = SimpleNamespace(failure="", request=request, peer="10.0.0.1:5", path="/etcdserverpb.KV/Range")
    slow_calls = log_slow_calls(make_logger(sink, clock), clock, limit=1, read_limit=1)
    slow_calls.report(call, 2.0, len(response), response)
    assert responses == [response]
    (read,), (stats,) = sink.events(MESSAGE), sink.events("request stats")
    assert read["response"] == f"range_response_count:1 size:{len(response)}"
    assert stats["response count"] == 7


async def slow_put(etcd: Etcd, gate: ApplyGate, seconds: float, **options: Any) -> None:
    """Put a key, and make the call take the given number of seconds."""

    async def put() -> None:
        with contextlib.suppress(StatusError):
            await etcd.call("KV/Put", PutRequest(key=b"k", value=b"secret"), **options)

    gate.close()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(put)
        await gate.waiting.wait()
        await etcd.pass_time(seconds)
        gate.open()


async def test_a_call_over_the_limit_is_logged_with_its_request() -> None:
    gate = ApplyGate()
    async with running(hooks=gate, warning_unary_request_duration=2) as etcd:
        await slow_put(etcd, gate, 2)
        assert etcd.sink.events("request stats") == []
        await slow_put(etcd, gate, 3)
        (line,) = etcd.sink.events("request stats")
        assert line.pop("remote").startswith("127.0.0.1:")
        assert line.pop("response size") > 0
        del line["ts"], line["caller"]
        assert line == {
            "level": "warn",
            "msg": "request stats",
            "start time": "2023-11-14T22:13:22.000000Z",
            "time spent": "3s",
            "response type": "/etcdserverpb.KV/Put",
            "request count": 1,
            "request size": 11,
            "response count": 0,
            "request content": 'key:"k" value_size:6',
        }


async def test_a_call_that_the_client_cancels_is_logged_too() -> None:
    gate = ApplyGate()
    async with running(hooks=gate, warning_unary_request_duration=2) as etcd:
        await slow_put(etcd, gate, 3, timeout=2.5)
        (line,) = etcd.sink.events("request stats")
        assert (line["time spent"], line["response size"]) == ("3s", 0)


async def test_reads_are_logged_as_slow_requests_and_as_slow_calls() -> None:
    """With a limit of 0, every read is slow."""
    sink = ListSink()
    config = local_config(warning_apply_duration=1e-9, warning_unary_request_duration=1e-9)
    environment = make_environment(log_sink=sink)
    async with rusd.serve(config, environment) as server, connected(server, environment) as etcd:
        await etcd.put(b"k", b"secret")
        assert 'put:{key:"k" value_size:6}' in [line["request"] for line in sink.events(MESSAGE)]
        for call, request, prefix in (
            ("KV/Range", RangeRequest(key=b"k"), "read-only range "),
            (
                "KV/Txn",
                TxnRequest(success=[RequestOp(request_range=RangeRequest(key=b"k"))]),
                "read-only txn ",
            ),
        ):
            sink.lines.clear()
            await etcd.call(call, request)
            (read,), (stats,) = sink.events(MESSAGE), sink.events("request stats")
            assert read["prefix"] == prefix
            assert read["request"] == stats["request content"] == summary(request)
        sink.lines.clear()
        await etcd.members()
        (stats,) = sink.events("request stats")
        assert (stats["request count"], stats["response size"], stats["request content"]) == (-1, -1, "")


async def test_a_response_sent_in_parts_is_measured_when_it_begins() -> None:
    """How fast a client reads says nothing about the server."""
    async with running(warning_unary_request_duration=2, log_level="debug") as etcd:
        for number in range(20):
            await etcd.put(b"%d" % number, bytes(100_000))
        etcd.sink.lines.clear()
        response = await etcd.get(b"0", b"\xff")
        (line,) = etcd.sink.events("request stats")
        assert line["level"] == "debug"
        assert (line["response count"], line["response size"]) == (-1, response.ByteSize())
