"""A call in the server's own process ends, and is counted, like the same call over gRPC."""

import contextlib
from functools import partial

import pytest
import trio
import trio.testing
from google.protobuf.wrappers_pb2 import StringValue

from rusd.base.histogram import Histogram
from rusd.rpc.grpc import Code, LongAnswer, PendingAnswer, StatusError
from rusd.rpc.grpc.server_call import SlowCalls
from rusd.rpc.net import ConnectionLimits, connect
from rusd.rpc.net.local_call import LocalCalls

LIMITS = ConnectionLimits(max_request_bytes=0)  # which allows 512 KiB
HI = StringValue(value="hi").SerializeToString()
CRASH = StringValue(value="crash").SerializeToString()
MANY = StringValue(value="30 " + "x" * 99_999).SerializeToString()  # "Down" repeats this 30 times
HEADERS = [(b"client-api-version", b"3.7"), (b"hasleader", b"true")]
BAD = "proto: cannot parse invalid wire-format data"


class Awaited(PendingAnswer):
    def give_up(self):
        self.fail(StatusError(Code.ABORTED, "given up"))


async def in_parts(out):
    await trio.sleep(2)
    out.begin(len(HI))
    for byte in HI:
        await out.send(bytes([byte]))


class World:
    """Makes calls on one of the two paths, and records what the server reports about them."""

    def __init__(self, running, service, is_local):
        self.server, self.service, self.is_local = running.server, service, is_local
        self.slow, self.unread, self.pending, self.client = [], [], Awaited(), None
        self.server.call_filter.on_unread = lambda call, error: self.unread.append((call.path, error.code))
        self.server.slow_calls = SlowCalls(1.5, lambda call, *more: self.slow.append((call.failure, *more)))
        self.local = LocalCalls(
            service.registry,
            clock=running.environment.clock,
            log=running.log,
            budget=self.server.budget,
            max_receive_bytes=LIMITS.max_receive_bytes,
            call_filter=self.server.call_filter,
            slow_calls=self.server.slow_calls,
        )
        service.registry.inline("/test.Test/Pending", StringValue, lambda *_: self.pending)
        service.registry.inline("/test.Test/Long", StringValue, lambda *_: LongAnswer(in_parts))
        service.registry.inline("/test.Test/Odd", StringValue, lambda *_: "text")
        service.registry.stream("/test.Test/Watch", StringValue, service.hang, open_ended=True)
        for method in service.registry.methods.values():
            method.counts.seconds = Histogram([1]), Histogram([1])

    def counts(self, name):
        return self.service.registry.methods[f"/test.Test/{name}".encode()].counts

    async def call(self, name, requests, timeout=None, meanwhile=lambda: None):
        """Return the responses and the status.  After two seconds, run ``meanwhile`` and begin to read.

        ``requests`` is bytes for a unary call, and a list for a stream.
        """
        start, responses = self._local if self.is_local else self._remote, []
        try:
            async with start(f"/test.Test/{name}", requests, timeout) as receive:
                await trio.sleep(2)
                meanwhile()
                with trio.fail_after(10):
                    while (response := await receive()) is not None:
                        responses.append(response)
        except StatusError as error:
            return responses, error.code, error.message
        finally:
            await trio.sleep(1)
            assert not self.local.open_calls and not self.local.timer.deadlines
            assert self.server.budget.calls.open == 0 and not self.server.budget.exceeds(0)
        return responses, Code.OK, ""

    @contextlib.asynccontextmanager
    async def _local(self, path, requests, timeout):
        async def next_request(rest):
            await trio.lowlevel.checkpoint()
            return next(rest, None)

        with contextlib.closing(self.local.begin(path, HEADERS, "client:1", timeout)) as call:
            if isinstance(requests, bytes):
                call.start_unary(requests)
            else:
                call.start_stream(partial(next_request, iter(requests)))
            yield call.next_response

    @contextlib.asynccontextmanager
    async def _remote(self, path, requests, timeout):
        async with self.client.stream(
            path, [(key.decode(), value) for key, value in HEADERS], timeout
        ) as call:
            for request in [requests] if isinstance(requests, bytes) else requests:
                call.send_nowait(request)
            call.end()
            yield call.receive


@pytest.fixture(params=["local", "gRPC"])
async def world(request, serve, service, network, trio_clock, nursery):
    assert isinstance(trio.lowlevel.current_clock(), trio.testing.MockClock)
    await trio.sleep(100)  # to a call, the time 0 means "not started"
    async with serve(service.registry, transport=network, clock=trio_clock, limits=LIMITS) as running:
        world = World(running, service, request.param == "local")
        await nursery.start(world.local.run)
        async with connect(running.environment, "localhost", running.port, running.log) as world.client:
            yield world


@pytest.mark.parametrize(
    ("name", "requests", "responses", "code", "text"),
    [
        *((name, HI, [HI], Code.OK, "") for name in ("Echo", "Task", "Long")),
        ("Both", [HI, CRASH], [HI, CRASH], Code.OK, ""),
        ("Down", [MANY], [MANY] * 30, Code.OK, ""),
        *((name, HI, [], Code.FAILED_PRECONDITION, "hi") for name in ("Fail", "FailTask")),
        ("FailStream", [HI], [HI], Code.FAILED_PRECONDITION, "hi"),
        *((name, CRASH, [], Code.UNKNOWN, "") for name in ("Fail", "FailTask", "Odd")),
        ("Echo", b"\xff", [], Code.INTERNAL, f"grpc: error unmarshalling request: {BAD}"),
        (
            "Both",
            [HI, b"\xff"],
            [HI],
            Code.INTERNAL,
            f"grpc: failed to unmarshal the received message: {BAD}",
        ),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
async def test_a_call_gets_its_responses_and_is_counted(
    world, name, requests, responses, code, text, autojump_clock
):
    for _ in range(2):
        *got, message = await world.call(name, requests, 60)
        assert got == [responses, code] and text in message

    counts, sent = world.counts(name), [requests] if isinstance(requests, bytes) else requests
    assert (counts.started, counts.ended[code], sum(counts.ended), counts.versions) == (2, 2, 2, {b"3.7": 2})
    assert (counts.received, counts.received_bytes) == (2 * len(sent), 2 * len(b"".join(sent)))
    if name != "Long":
        prefixes = 0 if isinstance(requests, bytes) else 5 * len(responses)
        assert counts.sent == 2 * len(responses)
        assert counts.sent_bytes == 2 * (len(b"".join(responses)) + prefixes)
    is_unread = requests == b"\xff"
    timed = 2 if isinstance(requests, bytes) and not is_unread else 0
    assert [sum(each.counts) for each in counts.seconds] == ([timed, 0] if code else [0, timed])
    assert world.slow == ([("", 2, len(HI), b"")] * 2 if name == "Long" else [])
    assert world.unread == ([("/test.Test/Echo", code)] * 2 if is_unread else [])


@pytest.mark.parametrize("is_early", [False, True])
@pytest.mark.parametrize("error", [None, StatusError(Code.NOT_FOUND, "gone")])
async def test_a_future_ends_its_call(world, error, is_early, autojump_clock):
    settle = partial(world.pending.fail, error) if error else partial(world.pending.settle, HI)
    if is_early:
        settle()

    assert await world.call("Pending", HI, meanwhile=settle) == (
        ([], Code.NOT_FOUND, "gone") if error else ([HI], Code.OK, "")
    )
    assert world.slow == ([] if is_early else [("gone", 2, 0, b"") if error else ("", 2, len(HI), HI)])


@pytest.mark.parametrize(("name", "requests"), [("Pending", HI), ("HangTask", HI), ("Hang", [])])
async def test_a_deadline_stops_the_work(world, name, requests, autojump_clock):
    assert (await world.call(name, requests, timeout=5))[:2] == ([], Code.DEADLINE_EXCEEDED)
    assert world.pending.settled if name == "Pending" else world.service.cancelled.is_set()
    assert not world.unread


async def test_a_stream_waits_for_its_reader(world, autojump_clock):
    sent = []
    await world.call("Down", [MANY], meanwhile=lambda: sent.append(world.counts("Down").sent))
    assert 0 < sent[0] < 30


async def test_streams_that_need_a_leader_end_without_one(world, autojump_clock):
    end = (world.local if world.is_local else world.server).end_leaderless
    assert await world.call("Hang", [], meanwhile=end) == ([], Code.UNAVAILABLE, "etcdserver: no leader")
    assert world.service.cancelled.is_set()
    assert (await world.call("HangTask", HI, 5, meanwhile=end))[1] is Code.DEADLINE_EXCEEDED


async def test_a_stopping_server_ends_open_ended_calls_and_refuses_new_ones(world, nursery, autojump_clock):
    deadline = trio.current_time() + 60
    drain = world.local.drain if world.is_local else partial(nursery.start_soon, world.server.drain, deadline)
    outcome = await world.call("Watch", [], meanwhile=drain)
    assert outcome == ([], Code.UNAVAILABLE, "etcdserver: server stopped")
    assert world.service.cancelled.is_set()
    assert (await world.call("Echo", HI))[1] is Code.UNAVAILABLE


async def test_a_refused_call_does_not_reach_its_handler(world, autojump_clock):
    too_large = "grpc: received message larger than max (524289 vs. 524288)"
    assert await world.call("Task", bytes(524_289)) == ([], Code.RESOURCE_EXHAUSTED, too_large)
    assert (await world.call("Task", bytes(524_288)))[1] is Code.INTERNAL
    assert (await world.call("Task", HI, timeout=0))[1] is Code.DEADLINE_EXCEEDED
    assert await world.call("No", HI) == ([], Code.UNIMPLEMENTED, "unknown method No for service test.Test")
    call_filter = world.server.call_filter
    call_filter.allowed_paths = frozenset([b"/test.Test/Up"])
    call_filter.refusal = lambda: StatusError(Code.UNAVAILABLE, "learner")
    assert await world.call("Echo", HI) == await world.call("Both", []) == ([], Code.UNAVAILABLE, "learner")
    assert (await world.call("Up", []))[1] is Code.OK
    call_filter.has_leader = lambda: False
    assert await world.call("Echo", HI) == ([], Code.UNAVAILABLE, "etcdserver: no leader")

    assert [call.path for call in world.service.calls] == ["/test.Test/Up"]
    for counts, calls, received in (world.counts("Echo"), 2, 2), (world.counts("Both"), 1, 0):
        assert (counts.started, counts.ended[Code.UNAVAILABLE], counts.received) == (calls, calls, received)
        assert counts.versions == {b"3.7": calls}


@pytest.mark.parametrize("world", ["local"], indirect=True)
async def test_unread_responses_count_until_their_call_is_evicted(world, autojump_clock):
    budget, evicted = world.server.budget, []
    budget.limit = 250_000
    world.pending.settle(MANY)
    calls = [world.local.begin("/test.Test/Pending", [], "client:1", None) for _ in range(4)]
    for call in calls:
        call.on_evicted = partial(evicted.append, call)
        call.start_unary(HI)

    assert evicted and evicted == [call for call in calls if call.is_evicted]
    assert budget.total == len(MANY) * (4 - len(evicted))
    with pytest.raises(StatusError, match="too much data"):
        await evicted[0].next_response()
    for call in calls:
        call.close()
    assert budget.total == 0
