"""The Watch service: what a client receives and when, and how its requests affect other clients."""

import contextlib
import itertools
from collections.abc import Callable
from typing import Any, cast

import pytest
import trio
import trio.testing

from etcdpb import kv_pb2, rpc_pb2
from etcdpb.rpc_pb2 import (
    CompactionRequest,
    RequestOp,
    TxnRequest,
    WatchCancelRequest,
    WatchCreateRequest,
    WatchProgressRequest,
    WatchRequest,
)
from rusd.api.services.watch import OpenStream, WatchService
from rusd.rpc.grpc import Call, Code, StatusError
from rusd.store.watch import WatchStream
from tests.support.calls import Stream
from tests.support.inprocess import Etcd, running
from tests.support.scale import Scaled

INTERVAL = 600.0
ALL = b"\0"


def create(key: bytes = b"k", range_end: bytes = b"", **fields: Any) -> WatchRequest:
    return WatchRequest(create_request=WatchCreateRequest(key=key, range_end=range_end, **fields))


def cancel(watch_id: int) -> WatchRequest:
    return WatchRequest(cancel_request=WatchCancelRequest(watch_id=watch_id))


PROGRESS = WatchRequest(progress_request=WatchProgressRequest())


async def watch(stream: Stream, *arguments: Any, **fields: Any) -> rpc_pb2.WatchResponse:
    """Create a watch and return the response."""
    await stream.send(create(*arguments, **fields))
    response: rpc_pb2.WatchResponse = await stream.receive()
    assert response.created
    return response


async def values(stream: Stream, count: int) -> list[bytes]:
    """Return the values of the next ``count`` events."""
    found: list[bytes] = []
    while len(found) < count:
        found += [event.kv.value for event in (await stream.receive()).events]
    return found


async def test_events_carry_the_revision_that_created_them() -> None:
    async with running() as etcd, etcd.open("Watch/Watch") as stream:
        answer = await watch(stream, prev_kv=True)
        assert (answer.watch_id, answer.header.revision) == (0, 1)
        await etcd.put(b"k", b"1")
        await etcd.put(b"other", b"x")
        await etcd.put(b"k", b"2")
        await etcd.delete(b"k")
        first, second, third = [await stream.receive() for _ in range(3)]
        assert [response.header.revision for response in (first, second, third)] == [2, 4, 5]
        assert first.header.member_id == etcd.server.member_id
        assert not first.events[0].HasField("prev_kv")
        assert second.events[0].prev_kv.value == b"1"
        deleted = third.events[0]
        assert deleted.type == kv_pb2.Event.DELETE
        assert (deleted.kv.key, deleted.kv.mod_revision, deleted.kv.version) == (b"k", 5, 0)
        assert deleted.prev_kv.value == b"2"


async def test_events_are_sent_together_with_the_response_to_their_write() -> None:
    async with running() as etcd, etcd.open("Watch/Watch") as stream:
        await watch(stream)
        await etcd.put(b"k", b"v")
        assert not await stream.is_silent()


@pytest.mark.full
async def test_a_watch_replays_history_and_then_continues_live() -> None:
    async with running() as etcd:
        for number in range(1500):
            await etcd.put(b"k", b"%d" % number)
        async with etcd.open("Watch/Watch") as stream:
            await watch(stream, start_revision=2)
            await etcd.put(b"k", b"1500")
            assert await values(stream, 1501) == [b"%d" % number for number in range(1501)]


async def test_a_watch_at_a_future_revision_waits_for_it() -> None:
    async with running() as etcd, etcd.open("Watch/Watch") as stream:
        await watch(stream, start_revision=4)
        await etcd.put(b"k", b"2")
        await etcd.put(b"k", b"3")
        assert await stream.is_silent()
        await etcd.put(b"k", b"4")
        assert await values(stream, 1) == [b"4"]


async def test_a_transaction_is_one_response() -> None:
    async with running() as etcd, etcd.open("Watch/Watch") as stream:
        await watch(stream, ALL, ALL)
        puts = [RequestOp(request_put=rpc_pb2.PutRequest(key=b"k%d" % number)) for number in range(5)]
        await etcd.call("KV/Txn", TxnRequest(success=puts))
        response = await stream.receive()
        assert [event.kv.key for event in response.events] == [b"k%d" % number for number in range(5)]
        assert {event.kv.mod_revision for event in response.events} == {2}


async def test_many_watches_share_a_stream_and_have_their_own_filters() -> None:
    async with running() as etcd, etcd.open("Watch/Watch") as stream:
        ids = {}
        for name, filters in (("all", []), ("puts", [1]), ("deletes", [0]), ("odd", [7])):
            ids[(await watch(stream, filters=filters)).watch_id] = name
        await etcd.put(b"k")
        await etcd.delete(b"k")
        seen = []
        for _ in range(6):
            response = await stream.receive()
            seen.append((ids[response.watch_id], response.events[0].type))
        assert sorted(seen) == [("all", 0), ("all", 1), ("deletes", 1), ("odd", 0), ("odd", 1), ("puts", 0)]
        assert await stream.is_silent()


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"start_revision": -1}, "etcdserver: mvcc: required revision has been compacted"),
        ({"range_end": b"a"}, "mvcc: watcher range is empty"),
        ({"watch_id": 5}, "mvcc: duplicate watch ID provided on the WatchStream"),
    ],
)
async def test_a_watch_that_is_refused_leaves_the_stream_open(fields: dict[str, Any], reason: str) -> None:
    async with running() as etcd, etcd.open("Watch/Watch") as stream:
        assert (await watch(stream, watch_id=5)).watch_id == 5
        refused = await watch(stream, **fields)
        assert (refused.canceled, refused.watch_id, refused.cancel_reason) == (True, -1, reason)
        await etcd.put(b"k", b"v")
        assert await values(stream, 1) == [b"v"]


async def test_a_cancelled_watch_is_confirmed_and_gets_no_more_events() -> None:
    async with running() as etcd, etcd.open("Watch/Watch") as stream:
        await watch(stream)
        await watch(stream, b"other")
        await stream.send(cancel(0))
        response = await stream.receive()
        assert (response.canceled, response.watch_id, response.cancel_reason) == (True, 0, "")
        await stream.send(cancel(0))  # no more
        await etcd.put(b"k")
        await etcd.put(b"other", b"v")
        assert await values(stream, 1) == [b"v"]


async def test_a_compaction_cancels_only_watches_that_need_older_history() -> None:
    async with running() as etcd:
        for _ in range(9):
            await etcd.put(b"k")
        await etcd.call("KV/Compact", CompactionRequest(revision=8))
        async with etcd.open("Watch/Watch") as stream:
            assert not (await watch(stream, start_revision=3)).canceled
            response = await stream.receive()
            assert (response.canceled, response.compact_revision, response.watch_id) == (True, 8, 0)
            assert (response.header.revision, response.cancel_reason) == (0, "")
            await watch(stream, start_revision=8)
            assert len((await stream.receive()).events) == 3


async def test_an_oversized_response_is_split_if_the_client_asked_for_that() -> None:
    async with running() as etcd, etcd.open("Watch/Watch") as stream:
        await watch(stream, ALL, ALL, fragment=True, prev_kv=True)
        await watch(stream, ALL, ALL, prev_kv=True)
        for version in range(2):
            puts = [
                RequestOp(request_put=rpc_pb2.PutRequest(key=b"%d" % number, value=b"%d" % version * 350_000))
                for number in range(4)
            ]
            await etcd.call("KV/Txn", TxnRequest(success=puts))
        parts: dict[int, list[tuple[int, bool]]] = {0: [], 1: []}
        while sum(count for kind in parts.values() for count, _ in kind) < 16:
            response = await stream.receive()
            parts[response.watch_id].append((len(response.events), response.fragment))
        assert parts[1] == [(4, False), (4, False)]
        assert parts[0][0] == (4, False)
        assert [fragment for _, fragment in parts[0][1:]] == [True] * (len(parts[0]) - 2) + [False]
        assert len(parts[0]) > 2


# -- progress ---------------------------------------------------------------------------------


async def test_a_progress_request_gets_one_response_for_the_stream() -> None:
    async with running() as etcd, etcd.open("Watch/Watch") as stream:
        await stream.send(PROGRESS)  # no watch yet, so no response
        await watch(stream)
        await watch(stream, b"other")
        await etcd.put(b"unseen")
        await stream.send(PROGRESS)
        response = await stream.receive()
        assert (response.watch_id, response.header.revision, len(response.events)) == (-1, 2, 0)
        assert await stream.is_silent()


async def test_a_progress_response_follows_the_events_that_it_covers() -> None:
    async with running() as etcd, etcd.open("Watch/Watch") as stream:
        await watch(stream)
        async with trio.open_nursery() as nursery:
            for number in range(20):
                nursery.start_soon(etcd.put, b"k", b"%d" % number)
            nursery.start_soon(stream.send, PROGRESS)
        last = 1
        while (response := await stream.receive()).events:
            last = response.header.revision
        assert response.header.revision == last


async def test_an_idle_watch_gets_periodic_progress_notifications() -> None:
    async with running() as etcd, etcd.open("Watch/Watch") as stream:
        await watch(stream, progress_notify=True)
        await watch(stream, b"silent")
        await etcd.put(b"other")
        await etcd.pass_time(INTERVAL * 0.99)
        assert await stream.is_silent()
        await etcd.pass_time(INTERVAL * 0.12)  # with the jitter
        response = await stream.receive()
        assert (response.watch_id, response.header.revision, len(response.events)) == (0, 2, 0)
        await etcd.pass_time(INTERVAL * 1.11)
        assert (await stream.receive()).watch_id == 0
        assert await stream.is_silent()


async def test_a_busy_watch_skips_one_progress_notification() -> None:
    async with running() as etcd, etcd.open("Watch/Watch") as stream:
        await watch(stream, progress_notify=True)
        await etcd.put(b"k")
        await stream.receive()
        await etcd.pass_time(INTERVAL * 1.11)
        assert await stream.is_silent()
        await etcd.pass_time(INTERVAL * 1.11)
        assert not (await stream.receive()).events


async def test_a_stream_that_opens_later_has_its_own_interval() -> None:
    async with running() as etcd, etcd.open("Watch/Watch") as first:
        await watch(first, progress_notify=True)
        await etcd.pass_time(INTERVAL * 0.5)
        async with etcd.open("Watch/Watch") as second:
            await watch(second, progress_notify=True)
            await etcd.pass_time(INTERVAL * 0.61)
            assert not (await first.receive()).events
            assert await second.is_silent()
            await etcd.pass_time(INTERVAL * 0.5)
            assert not (await second.receive()).events


async def test_the_flag_sets_the_progress_interval() -> None:
    async with running(watch_progress_notify_interval=1.0) as etcd, etcd.open("Watch/Watch") as stream:
        await watch(stream, progress_notify=True)
        await etcd.pass_time(1.11)
        assert not (await stream.receive()).events


# -- streams that end, and slow ones ---------------------------------------------------------------


async def test_a_client_that_stops_sending_requests_still_gets_events() -> None:
    async with running() as etcd, etcd.open("Watch/Watch") as stream:
        await watch(stream)
        stream.end()
        await trio.testing.wait_all_tasks_blocked()
        await etcd.put(b"k", b"v")
        assert await values(stream, 1) == [b"v"]


async def test_closing_a_stream_removes_its_watches() -> None:
    async with running() as etcd:
        for _ in range(3):
            async with etcd.open("Watch/Watch") as stream:
                await watch(stream)
                await watch(stream, start_revision=99)
            await trio.testing.wait_all_tasks_blocked()
        await etcd.put(b"k")  # no stream is left, which must not be a problem
        assert etcd.events() == []


async def test_empty_requests_are_ignored() -> None:
    async with running() as etcd, etcd.open("Watch/Watch") as stream:
        await stream.send(WatchRequest())
        await stream.send(cancel(77))
        assert (await watch(stream)).watch_id == 0


async def test_a_slow_watcher_loses_nothing_and_blocks_no_other_client() -> None:
    async with running() as etcd, etcd.open("Watch/Watch") as slow, etcd.open("Watch/Watch") as quick:
        await watch(slow)
        await watch(quick)
        for number in range(200):
            await etcd.put(b"k", b"%d" % number + b"." * 20_000)  # more than any window holds
            await values(quick, 1)
        expected = [b"%d" % number + b"." * 20_000 for number in range(200)]
        assert await values(slow, 200) == expected


@pytest.mark.full
async def test_a_client_that_sends_faster_than_it_reads_gets_every_response() -> None:
    async with running() as etcd, etcd.open("Watch/Watch") as stream:
        async with trio.open_nursery() as nursery:

            async def ask() -> None:
                for _ in range(5000):
                    await stream.send(create(start_revision=-1))

            nursery.start_soon(ask)
            for _ in range(5000):
                assert (await stream.receive()).canceled


# -- failures in one stream ------------------------------------------------------------------------


@pytest.fixture
def services(monkeypatch: pytest.MonkeyPatch) -> list[WatchService]:
    """The services created during the test, one for each server."""
    made = []
    original = WatchService.__init__

    def init(service: WatchService, *arguments: Any, **options: Any) -> None:
        original(service, *arguments, **options)
        made.append(service)

    monkeypatch.setattr(WatchService, "__init__", init)
    return made


def break_method(service: WatchService, monkeypatch: pytest.MonkeyPatch, method: str) -> WatchStream:
    """Make ``method`` raise for the stream that has a watch with id 13."""
    [victim] = [stream for stream in service.context.hub.streams if 13 in stream.watchers]
    original = getattr(WatchStream, method)

    def spoilt(stream: WatchStream, *arguments: Any) -> Any:
        if stream is victim:
            raise LookupError("a bug in the output")
        return original(stream, *arguments)

    monkeypatch.setattr(WatchStream, method, spoilt)
    return victim


async def assert_failed(etcd: Etcd, service: WatchService, stream: Stream) -> None:
    """Check that ``stream`` has ended with UNKNOWN and one log line, and that the hub has forgotten it."""
    with pytest.raises(StatusError) as caught:
        await stream.receive()
    assert caught.value.code is Code.UNKNOWN
    [event] = etcd.events()
    assert (event["level"], event["msg"]) == ("error", "watch stream failed")
    assert event["error"] == "a bug in the output"
    assert "LookupError" in event["stacktrace"]
    hub = service.context.hub
    hub.check()
    assert hub.stream_count == hub.watcher_count == 1


async def test_a_bug_in_one_streams_output_ends_only_that_stream(
    services: list[WatchService], monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running() as etcd, etcd.open("Watch/Watch") as broken, etcd.open("Watch/Watch") as sound:
        await watch(broken, watch_id=13)
        await watch(sound)
        break_method(services[0], monkeypatch, "pull")
        assert await etcd.put(b"k", b"1") == 2
        await assert_failed(etcd, services[0], broken)
        assert await etcd.put(b"k", b"2") == 3
        assert await values(sound, 2) == [b"1", b"2"]


async def test_a_stream_that_would_skip_an_event_ends_with_an_error_that_clients_retry(
    services: list[WatchService],
) -> None:
    async with running() as etcd, etcd.open("Watch/Watch") as stream:
        await watch(stream)
        await etcd.put(b"k", b"1")
        assert await values(stream, 1) == [b"1"]
        [opened] = services[0].context.hub.streams
        opened.watchers[0].last_hit = 3  # as if a delivery had been lost
        await etcd.put(b"k", b"2")
        with pytest.raises(StatusError) as caught:
            await stream.receive()
        assert caught.value.code is Code.UNAVAILABLE
        [event] = etcd.events()
        assert (event["level"], event["msg"]) == ("error", "watch stream failed")
        assert event["error"].startswith("watch 0 is at revision")
        async with etcd.open("Watch/Watch") as resumed:
            await watch(resumed, start_revision=3)
            assert await values(resumed, 1) == [b"2"]


@pytest.mark.parametrize("reserve_bytes", [1 << 30, 1 << 20])
async def test_a_paused_client_keeps_its_stream_whether_or_not_its_events_fit(reserve_bytes: int) -> None:
    hooks = Scaled(unsent_bytes=300_000, reserve_bytes=reserve_bytes)
    async with running(hooks=hooks) as etcd, etcd.open("Watch/Watch") as stream:
        await watch(stream)
        for _ in range(100):
            revision = await etcd.put(b"k", bytes(100_000))
        await etcd.call("KV/Compact", rpc_pb2.CompactionRequest(revision=revision))
        count = 0
        while count < 100 and not (response := await stream.receive()).canceled:
            count += len(response.events)
        assert (count == 100) == (reserve_bytes > 100 * 100_000)
        await watch(stream)


async def test_a_stream_that_fails_in_another_streams_handler_does_not_end_that_stream(
    services: list[WatchService], monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running() as etcd, etcd.open("Watch/Watch") as broken, etcd.open("Watch/Watch") as sound:
        await watch(broken, watch_id=13)
        victim = break_method(services[0], monkeypatch, "pull")
        victim.request_progress()  # now it is queued, and the other stream's request serves it
        await watch(sound)
        await assert_failed(etcd, services[0], broken)
        await etcd.put(b"k", b"v")
        assert await values(sound, 1) == [b"v"]


async def test_a_stream_that_failed_sends_nothing_more(
    services: list[WatchService], monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running() as etcd, etcd.open("Watch/Watch") as broken, etcd.open("Watch/Watch") as sound:
        await watch(broken, watch_id=13)
        await watch(sound)
        with monkeypatch.context() as patch:
            victim = break_method(services[0], patch, "pull")
            victim.request_progress()
            services[0].pump()
        victim.woken = False
        victim.request_progress()  # queues the stream again
        services[0].pump()  # the method works again, but events are missing, so nothing may be sent
        await assert_failed(etcd, services[0], broken)
        await etcd.put(b"k", b"v")
        assert await values(sound, 1) == [b"v"]


async def test_periodic_progress_that_fails_for_one_stream_still_reaches_the_others(
    services: list[WatchService], monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running() as etcd, etcd.open("Watch/Watch") as broken, etcd.open("Watch/Watch") as sound:
        await watch(broken, watch_id=13, progress_notify=True)
        await watch(sound, progress_notify=True)
        break_method(services[0], monkeypatch, "tick_progress")
        await etcd.pass_time(INTERVAL * 1.11)
        await assert_failed(etcd, services[0], broken)
        for _ in range(2):
            assert not (await sound.receive()).events
            await etcd.pass_time(INTERVAL * 1.11)


async def test_streams_that_must_wait_for_a_time_slice_get_all_events() -> None:
    async with running(hooks=Scaled(pump_microseconds=2)) as etcd, contextlib.AsyncExitStack() as stack:
        streams = [await stack.enter_async_context(etcd.open("Watch/Watch")) for _ in range(7)]
        for stream in streams:
            await watch(stream)
        for number in range(5):
            await etcd.put(b"k", b"%d" % number)
        for stream in streams:
            assert await values(stream, 5) == [b"0", b"1", b"2", b"3", b"4"]


async def test_a_burst_of_requests_is_answered_in_order_and_takes_several_passes(
    services: list[WatchService],
) -> None:
    async with running() as etcd, etcd.open("Watch/Watch") as stream, trio.open_nursery() as nursery:
        revision = await etcd.put(b"k", b"v")
        counts = [0]

        async def count_watchers() -> None:
            while counts[-1] < 300:
                await trio.lowlevel.checkpoint()
                counts.append(services[0].context.hub.watcher_count)

        nursery.start_soon(count_watchers)
        for number in range(1, 301):
            nursery.start_soon(stream.send, create(start_revision=revision, watch_id=number))
        responses = [await stream.receive() for _ in range(600)]
        for number in range(1, 301):
            own = [
                (response.created, len(response.events))
                for response in responses
                if response.watch_id == number
            ]
            assert own == [(True, 0), (False, 1)]
    assert max(after - before for before, after in itertools.pairwise(counts)) < 200


async def test_each_slow_progress_request_of_a_burst_has_its_own_time_slice(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    passes = 0
    carried_out: list[int] = []
    original = OpenStream._handle_request

    def handle_request(client: OpenStream, *arguments: Any) -> None:
        carried_out.append(passes)
        original(client, *arguments)

    hooks = Scaled(leaving_at_once=1)
    async with (
        running(hooks=hooks) as etcd,
        etcd.open("Watch/Watch") as stream,
        trio.open_nursery() as nursery,
    ):
        await watch(stream)
        await watch(stream)
        monkeypatch.setattr(OpenStream, "_handle_request", handle_request)
        for _ in range(20):
            nursery.start_soon(stream.send, PROGRESS)
        while len(carried_out) < 20:
            await trio.lowlevel.checkpoint()
            passes += 1
    assert max(map(carried_out.count, carried_out)) <= 2  # Trio runs the tasks of a pass in any order


class Draining:
    """Responses that can't accept another message until :meth:`drain`."""

    def __init__(self) -> None:
        self.writable = True
        self.may_batch = False
        self.told: Callable[[], None] = lambda: None
        self.turns = 0

    def send_many_nowait(self, _messages: Any) -> None:
        self.writable = False
        self.turns += 1

    def on_writable(self, callback: Any) -> None:
        self.told = callback

    def drain(self) -> None:
        if not self.writable:
            self.writable = True
            self.told()


@pytest.mark.full
async def test_streams_that_read_history_get_the_same_number_of_time_slices(
    services: list[WatchService],
) -> None:
    one_slice_per_pass = Scaled(pump_microseconds=1, catch_up_steps=100, batch_revisions=10)
    async with running(hooks=one_slice_per_pass) as etcd:
        for number in range(3000):
            await etcd.put(b"k", b"%d" % number)
        [service] = services
        outs = [Draining(), Draining()]
        clients = [(OpenStream(service, service.context, Call(), cast("Any", out)), out) for out in outs]
        for client, _ in clients:
            client.stream.create(b"k", start_revision=2)
        for _ in range(12):
            service.give_turns()
            for _, out in clients:
                out.drain()
        assert len(service.queue) == 2
        assert [out.turns for _, out in clients] == [6, 6]
        for client, _ in clients:
            client.stream.close()


# -- the memory limit for all watchers -----------------------------------------------------------

LONG_KEY = b"k" * 30_000


@pytest.mark.parametrize(
    ("settings", "is_refused"),
    [({}, True), ({"max_watch_bytes": 0}, False), ({"explicit": frozenset({"max-watch-bytes"})}, False)],
)
async def test_the_limit_follows_the_memory_unless_it_is_given(settings, is_refused) -> None:
    async with (
        running(hooks=Scaled(watcher_bytes=1000), **settings) as etcd,
        etcd.open("Watch/Watch") as stream,
    ):
        assert (await watch(stream, LONG_KEY)).canceled == is_refused


async def test_at_the_limit_a_new_watch_is_refused_and_the_others_continue() -> None:
    async with running(max_watch_bytes=100_000) as etcd, etcd.open("Watch/Watch") as stream:
        responses = [await watch(stream, LONG_KEY + b"%d" % number) for number in range(4)]
        assert [response.canceled for response in responses] == [False, False, False, True]
        assert "--max-watch-bytes" in responses[-1].cancel_reason
        await etcd.put(LONG_KEY + b"0")
        assert len((await stream.receive()).events) == 1
        await stream.send(cancel(0))
        assert (await stream.receive()).canceled
        assert not (await watch(stream, LONG_KEY)).canceled


async def test_the_largest_stream_is_closed_when_another_needs_the_memory() -> None:
    async with running(max_watch_bytes=100_000) as etcd:
        async with etcd.open("Watch/Watch") as greedy, etcd.open("Watch/Watch") as modest:
            for _ in range(3):
                await watch(greedy, LONG_KEY)
            assert not (await watch(modest, LONG_KEY)).canceled
            with pytest.raises(StatusError, match="--max-watch-bytes") as ended:
                await greedy.receive()
            assert ended.value.code == Code.RESOURCE_EXHAUSTED
            await etcd.put(LONG_KEY)
            assert len((await modest.receive()).events) == 1


async def test_a_closed_streams_watchers_are_removed_in_several_time_slices() -> None:
    async with running() as etcd:
        components = etcd.server.components
        hub, counts = components.context.hub, set()
        async with etcd.open("Watch/Watch") as stream:
            for number in range(1000):
                await watch(stream, b"%d" % number)
        while hub.stream_count:
            counts.add(hub.watcher_count)
            await trio.lowlevel.checkpoint()
        assert counts - {0, 1000}
        assert hub.watcher_count == components.services.watch.budget.total == 0


async def test_streams_share_the_memory_for_large_backlogs() -> None:
    async def first_response(stream: Stream) -> int:
        await watch(stream, start_revision=1)
        return len((await stream.receive()).events)

    async with running(hooks=Scaled(backlog_bytes=8 << 20)) as etcd:
        for _ in range(12):
            await etcd.put(b"k", bytes(500_000))
        async with etcd.open("Watch/Watch") as other:
            for _ in range(2):
                assert await first_response(other) == 12
            async with etcd.open("Watch/Watch") as unread:
                for _ in range(2):  # the client takes one message before the test asks for it
                    await unread.send(create(start_revision=1))
                    await trio.testing.wait_all_tasks_blocked()
                async with etcd.open("Watch/Watch") as crowded:
                    assert await first_response(crowded) < 12
            await trio.testing.wait_all_tasks_blocked()
            assert await first_response(other) == 12


@pytest.mark.parametrize("watches", [1, 50])
async def test_a_put_does_not_overtake_a_watch_on_its_connection(watches: int) -> None:
    async with running() as etcd:
        for _ in range(50 // watches):
            async with etcd.client.stream("/etcdserverpb.Watch/Watch") as stream:
                for number in range(watches):
                    stream.send_nowait(create(b"%d" % number).SerializeToString())
                    revision = await etcd.put(b"other")
                    created = rpc_pb2.WatchResponse.FromString(await stream.receive())
                    assert created.header.revision == revision - 1
