"""The tool's own watchers: they record what they receive, and resume where they stopped."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from random import Random

import trio

from chaos.clients.client import Address, Client, opened
from chaos.clients.stale_reads import serve_stale_reads
from chaos.clients.watching import Watcher
from chaos.history import Delivery, Recorder, Watch, WatchEnd
from chaos.model import Compact, Put, Range
from rusd.environment import Environment
from tests.chaos.served import served
from tests.support.waiting import until


@asynccontextmanager
async def connected() -> AsyncIterator[tuple[Environment, Address, Client, Client]]:
    """Start a server, and connect two clients to it."""
    async with (
        served() as (environment, address),
        opened([address], 0, environment) as one,
        opened([address], 0, environment) as other,
    ):
        yield environment, address, one, other


async def watch_until(watcher: Watcher, revision: int) -> None:
    """Watch until ``revision`` arrives."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(watcher.run)
        await until(lambda: watcher.next > revision)
        nursery.cancel_scope.cancel()


async def test_a_watcher_resumes_where_it_stopped(autojump_clock) -> None:
    async with connected() as (_, _, writer, client):
        recorder = Recorder(trio.current_time)
        watcher = Watcher("w", recorder, client)
        for value in ("1", "2"):
            await writer.send(Put("k", value))
        await watch_until(watcher, 3)
        await writer.send(Put("k", "3"))
        await watch_until(watcher, 4)
        received = [event.kv.value for one in recorder.history.of(Delivery) for event in one.events]
        assert received == ["1", "2", "3"]
        assert [watch.start for watch in recorder.history.of(Watch)] == [2, 4]
        assert [end.reason for end in recorder.history.of(WatchEnd)] == ["cancelled"] * 2


async def test_a_watcher_resumes_after_a_compaction(autojump_clock) -> None:
    async with connected() as (_, _, writer, client):
        for number in range(5):
            await writer.send(Put("k", str(number)))
        await writer.send(Compact(5))
        recorder = Recorder(trio.current_time)
        watcher = Watcher("w", recorder, client)
        await watch_until(watcher, 6)
        assert next(end.compacted for end in recorder.history.of(WatchEnd)) == 5
        received = [event.kv.mod for one in recorder.history.of(Delivery) for event in one.events]
        assert received == [5, 6]


async def test_a_watcher_receives_all_events_after_its_nap(autojump_clock) -> None:
    async with connected() as (_, _, writer, client):
        recorder = Recorder(trio.current_time)
        watcher = Watcher("w", recorder, client, nap=0.2)
        await writer.send(Put("k", "1"))
        await watch_until(watcher, 2)
        (watch,), (delivery,) = recorder.history.of(Watch), recorder.history.of(Delivery)
        assert [event.kv.value for event in delivery.events] == ["1"]
        assert delivery.at - watch.at >= 0.2


async def test_progress_is_recorded_and_used_as_a_bookmark_if_enabled(autojump_clock) -> None:
    async with connected() as (_, _, writer, client):
        recorder = Recorder(trio.current_time)
        await writer.send(Put("other", "x"))
        watcher = Watcher("w", recorder, client, key="k", end="", bookmarks=True)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(watcher.run)
            while watcher.next < 3:
                await watcher.ask_progress()
                await trio.sleep(0.001)
            nursery.cancel_scope.cancel()
        assert {(one.revision, one.events) for one in recorder.history.of(Delivery)} == {(2, ())}


async def test_an_impatient_watcher_requests_progress_before_its_first_event(autojump_clock) -> None:
    async with connected() as (_, _, writer, client):
        recorder = Recorder(trio.current_time)
        for value in ("1", "2"):
            await writer.send(Put("k", value))
        watcher = Watcher("w", recorder, client, bookmarks=True, impatient=True)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(watcher.run)
            await until(lambda: len(recorder.history.of(Delivery)) >= 2)
            nursery.cancel_scope.cancel()
        received = [(one.revision, len(one.events)) for one in recorder.history.of(Delivery)]
        assert received == [(3, 2), (3, 0)]  # the notification follows the events that it covers


async def test_the_stale_read_proxy_replays_old_reads_and_forwards_everything_else(autojump_clock) -> None:
    async with connected() as (environment, address, writer, _), trio.open_nursery() as nursery:
        port: int = await nursery.start(serve_stale_reads, environment, address, Random(1), 1.0)
        async with opened([Address("127.0.0.1", port)], 0, environment) as client:
            await client.send(Put("k", "old"))
            honest = await client.send(Range("k"))
            await writer.send(Put("k", "new"))
            assert await client.send(Range("k")) == honest
            fresh = await client.send(Range("k", serializable=True))
            assert fresh.revision == 3
            recorder = Recorder(trio.current_time)
            await watch_until(Watcher("w", recorder, client), 3)
            assert len(recorder.history.of(Delivery)) >= 1
        nursery.cancel_scope.cancel()
