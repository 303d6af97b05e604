"""The task that reads for all idle connections."""

import contextlib
import os
import select
import socket
from collections import Counter
from collections.abc import Iterator
from functools import partial
from itertools import pairwise

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from rusd.environment import SocketChannel
from rusd.rpc.net.poller import Poller
from rusd.testing import MemoryTransport

pytestmark = pytest.mark.skipif(not hasattr(select, "epoll"), reason="no epoll here")


@pytest.fixture
def pairs() -> Iterator[list[tuple[SocketChannel, socket.socket]]]:
    sockets = [socket.socketpair() for _ in range(2)]
    yield [(SocketChannel(ours, ("127.0.0.1", 1)), theirs) for ours, theirs in sockets]
    for ours, theirs in sockets:
        ours.close()
        theirs.close()


Pairs = list[tuple[SocketChannel, socket.socket]]


async def test_the_callback_runs_for_all_input_until_it_returns_false(
    nursery: trio.Nursery, pairs: Pairs
) -> None:
    poller = Poller()
    nursery.start_soon(poller.run)
    channel, peer = pairs[0]
    seen: list[bytes | None] = []
    called = trio.Event()

    def callback() -> bool:
        seen.append(channel.try_receive(100))
        called.set()
        return seen[-1] != b"last"

    results: list[bool] = []

    async def monitor() -> None:
        results.append(await poller.monitor(channel, callback))

    nursery.start_soon(monitor)
    await wait_all_tasks_blocked()
    peer.send(b"first")
    await called.wait()
    assert (seen, results) == ([b"first"], [])
    peer.send(b"last")
    with trio.fail_after(120):
        while not results:
            await trio.lowlevel.checkpoint()
    peer.send(b"more")
    await wait_all_tasks_blocked(0.01)
    assert (seen, results) == ([b"first", b"last"], [True])


async def test_a_channel_closed_by_an_earlier_callback_gets_no_callback(
    nursery: trio.Nursery, pairs: Pairs
) -> None:
    poller = Poller()
    nursery.start_soon(poller.run)
    callbacks: list[int] = []
    ended: list[int] = []

    async def monitor(mine: int) -> None:
        def callback() -> bool:
            callbacks.append(mine)
            other = pairs[1 - mine][0]
            poller.forget(other)
            other.close()
            poller.forget(pairs[mine][0])  # closing and returning False must wake the task only once
            pairs[mine][0].close()
            return False

        assert await poller.monitor(pairs[mine][0], callback)
        ended.append(mine)

    for _, peer in pairs:
        peer.send(b"x")
    with trio.fail_after(120):
        async with trio.open_nursery() as tasks:
            tasks.start_soon(monitor, 0)
            tasks.start_soon(monitor, 1)
    assert len(callbacks) == 1
    assert sorted(ended) == [0, 1]


async def test_a_cancelled_task_gets_no_more_callbacks(nursery: trio.Nursery, pairs: Pairs) -> None:
    poller = Poller()
    nursery.start_soon(poller.run)
    channel, peer = pairs[0]
    with trio.CancelScope() as scope:
        scope.cancel()
        await poller.monitor(channel, lambda: pytest.fail("called"))
    peer.send(b"x")
    await wait_all_tasks_blocked(0.01)
    assert channel.try_receive(10) == b"x"


async def test_without_a_descriptor_the_caller_waits_by_itself(nursery: trio.Nursery) -> None:
    poller = Poller()
    nursery.start_soon(poller.run)
    transport = MemoryTransport(latency=lambda: 1.0)
    listener = await transport.listen("127.0.0.1", 0)
    channel = await transport.connect(*listener.address)
    assert not await poller.monitor(channel, lambda: pytest.fail("called"))


async def test_when_the_poller_stops_every_task_continues_by_itself(
    nursery: trio.Nursery, pairs: Pairs
) -> None:
    poller = Poller()
    channel = pairs[0][0]
    async with trio.open_nursery() as running:
        running.start_soon(poller.run)
        await wait_all_tasks_blocked()
        nursery.start_soon(poller.monitor, channel, lambda: pytest.fail("called"))
        await wait_all_tasks_blocked()
        running.cancel_scope.cancel()
    assert not await poller.monitor(channel, lambda: pytest.fail("called"))


async def test_polling_backs_off_when_nothing_arrives(nursery: trio.Nursery, pairs: Pairs) -> None:
    poller = Poller()
    channel, peer = pairs[0]
    callbacks = 0

    def callback() -> bool:
        nonlocal callbacks
        callbacks += 1
        return channel.try_receive(1) != b"!"

    polls = PollCounter(poller)
    nursery.start_soon(poller.run)
    nursery.start_soon(poller.monitor, channel, callback)
    await wait_all_tasks_blocked()
    for number in range(1, 41):
        peer.send(b"x")
        with trio.fail_after(120):
            while callbacks < number:
                await trio.lowlevel.checkpoint()
        await wait_all_tasks_blocked()
    # Each failed busy-poll takes about a hundred polls.  Only five of the forty batches were followed by one.
    assert 100 < polls.count < 40 * 100 / 4


@pytest.mark.parametrize("busy_polls", [True, False])
async def test_busy_polling_can_be_turned_off(nursery, pairs, monkeypatch, busy_polls):
    (channel, peer), yields = pairs[0], []
    monkeypatch.setattr(os, "sched_yield", lambda: yields.append(1))
    poller = Poller(busy_polls=busy_polls)
    nursery.start_soon(poller.run)
    nursery.start_soon(poller.monitor, channel, lambda: bool(channel.try_receive(1)))
    peer.send(b"x")
    await wait_all_tasks_blocked()
    assert bool(yields) is busy_polls


async def test_a_rare_success_does_not_keep_up_the_polling(nursery, pairs, monkeypatch):
    channel, peer = pairs[0]
    callbacks, yields_after = [], set()

    def let_another_process_run():
        if len(callbacks) not in yields_after:
            yields_after.add(len(callbacks))
            if len(yields_after) % 3 == 0:  # every third try succeeds
                peer.send(b"x")

    def callback():
        callbacks.append(channel.try_receive(1))
        return True

    monkeypatch.setattr(os, "sched_yield", let_another_process_run)
    poller = Poller()
    nursery.start_soon(poller.run)
    nursery.start_soon(poller.monitor, channel, callback)
    for _ in range(100):
        peer.send(b"x")
        await wait_all_tasks_blocked()
    assert len(yields_after) < 20


@pytest.mark.parametrize(("callback_seconds", "max_callbacks"), [(0.0, 9), (0.0006, 4)])
async def test_other_tasks_run_while_a_lone_client_always_has_another_request(
    nursery: trio.Nursery, pairs: Pairs, callback_seconds: float, max_callbacks: int
) -> None:
    channel, peer = pairs[0]
    iterations = 0
    callbacks: list[int] = []

    class Client:
        """Sends its next request after each batch."""

        def begin_turns(self) -> None: ...

        def end_turns(self) -> None:
            peer.send(b"x")

        def expects_peers(self):
            return False

        def end_polling(self): ...

    def callback() -> bool:
        channel.try_receive(1)
        callbacks.append(iterations)
        return len(callbacks) < 200

    poller = Poller(Client(), now=lambda: len(callbacks) * callback_seconds)
    nursery.start_soon(poller.run)
    nursery.start_soon(poller.monitor, channel, callback)
    peer.send(b"x")
    while len(callbacks) < 200:
        await trio.lowlevel.checkpoint()
        iterations += 1
    # Trio runs an iteration's tasks in random order, so two runs of the poller can have the same number.
    assert 1 < max(Counter(callbacks).values()) <= 2 * max_callbacks


@pytest.mark.parametrize("has_busy_task", [False, True])
async def test_the_poller_blocks_in_its_epoll_only_while_no_other_task_has_work(
    nursery, pairs, monkeypatch, has_busy_task
):
    channel, peer = pairs[0]
    done, events = trio.Event(), []

    class Epoll:
        def __init__(self, real=select.epoll):
            self._real = real()

        def __getattr__(self, name):
            return getattr(self._real, name)

        def poll(self, timeout, max_events):
            events.extend(["sleep"] * (timeout > 0))
            return self._real.poll(timeout, max_events)

    class Member:
        def begin_turns(self): ...

        def end_turns(self):
            peer.send(b"x")

        def expects_peers(self):
            return True

        def end_polling(self):
            events.append("end of pass")

    def callback():
        channel.try_receive(1)
        events.append("read")
        if events.count("read") == 100:
            done.set()
        return not done.is_set()

    monkeypatch.setattr(select, "epoll", Epoll)
    poller = Poller(Member())
    nursery.start_soon(poller.run)
    nursery.start_soon(poller.monitor, channel, callback)
    peer.send(b"x")
    while has_busy_task and not done.is_set():
        await trio.lowlevel.checkpoint()
    await done.wait()
    assert ("sleep" in events) is not has_busy_task
    assert has_busy_task or ("sleep", "read") in pairwise(events), "input is read in the same pass"
    assert events.count("end of pass") >= 10


@pytest.mark.parametrize(("yield_seconds", "expected"), [(0.0001, 50), (0.003, 1)])
async def test_the_processor_is_not_yielded_again_to_a_process_that_keeps_it(
    nursery: trio.Nursery, pairs: Pairs, monkeypatch: pytest.MonkeyPatch, yield_seconds: float, expected: int
) -> None:
    channel, peer = pairs[0]
    yields = 0

    def let_another_process_run() -> None:
        nonlocal yields
        yields += 1
        if yields < 50:
            peer.send(b"x")  # the next request arrives meanwhile, so the polling succeeds

    monkeypatch.setattr(os, "sched_yield", let_another_process_run)
    poller = Poller(now=lambda: yields * yield_seconds)
    nursery.start_soon(poller.run)
    nursery.start_soon(poller.monitor, channel, lambda: channel.try_receive(1) != b"!")
    peer.send(b"x")
    await wait_all_tasks_blocked()
    assert min(yields, 50) == expected


async def test_other_tasks_run_between_long_callbacks_and_every_channel_is_read(
    nursery: trio.Nursery, pairs: Pairs
) -> None:
    time = 0.0
    iterations = 0
    callbacks: list[tuple[int, int]] = []
    enough = trio.Event()

    def callback(mine: int) -> bool:  # a long one, and there is more to read after it
        nonlocal time
        time += 1.0
        callbacks.append((mine, iterations))
        if len(callbacks) == 8:
            enough.set()
        return len(callbacks) < 8

    async def count() -> None:
        nonlocal iterations
        while True:
            await trio.lowlevel.checkpoint()
            iterations += 1

    poller = Poller(now=lambda: time)
    for mine, (_, peer) in enumerate(pairs):
        peer.send(b"x")
        nursery.start_soon(poller.monitor, pairs[mine][0], lambda mine=mine: callback(mine))
    await wait_all_tasks_blocked()
    nursery.start_soon(count)
    nursery.start_soon(poller.run)
    with trio.fail_after(120):
        await enough.wait()
    assert [mine for mine, _ in callbacks[:8]] in ([0, 1] * 4, [1, 0] * 4)
    assert len({number for _, number in callbacks[:8]}) > 3  # the order varies between iterations
    nursery.cancel_scope.cancel()


class PollCounter:
    """Counts how often the poller polls its epoll."""

    def __init__(self, poller: Poller) -> None:
        self.count = 0
        self._epoll = poller._open()
        poller._epoll = self  # type: ignore[assignment]

    def poll(self, timeout: float, max_events: int) -> list[tuple[int, int]]:
        self.count += 1
        assert self._epoll is not None
        return self._epoll.poll(timeout, max_events)

    def __getattr__(self, name: str) -> object:
        return getattr(self._epoll, name)


async def test_connections_send_together_after_at_most_eight_callbacks(nursery: trio.Nursery) -> None:
    poller = Poller()
    happened: list[str] = []

    class Connection:
        def flush(self) -> None:
            happened.append("sent")

    def callback(channel: SocketChannel) -> bool:
        happened.append("read")
        poller.flush_soon(Connection())
        return channel.try_receive(1) is None  # each connection gets one callback

    sockets = [socket.socketpair() for _ in range(10)]
    with contextlib.ExitStack() as stack:
        for ours, theirs in sockets:
            stack.enter_context(theirs)
            channel = SocketChannel(ours, ("127.0.0.1", 1))
            stack.callback(channel.close)
            theirs.send(b"x")
            nursery.start_soon(poller.monitor, channel, partial(callback, channel))
        await wait_all_tasks_blocked()
        nursery.start_soon(poller.run)
        with trio.fail_after(120):
            while len(happened) < 20:
                await trio.lowlevel.checkpoint()
    assert happened == ["read"] * 8 + ["sent"] * 8 + ["read"] * 2 + ["sent"] * 2


@pytest.mark.parametrize(
    ("slow_step", "expected"),
    [
        ("none", "parse parse serve serve flush flush end"),
        ("serve", "parse parse serve flush end serve flush end"),
        ("parse", "parse end serve parse serve flush flush end"),
    ],
)
async def test_connections_are_served_together_until_the_time_is_up(nursery, pairs, slow_step, expected):
    events, done = [], trio.Event()

    class Connection:
        def __init__(self, channel):
            self.channel = channel

        def callback(self):
            assert self.channel.try_receive(1)
            events.append("parse")
            if not poller.serve_soon(self) and self.serve():
                poller.flush_soon(self)
            return True

        def serve(self):
            events.append("serve")
            return True

        def flush(self):
            events.append("flush")

    class Member:
        def begin_turns(self): ...

        def end_turns(self):
            events.append("end")

        def expects_peers(self):
            return False

        def end_polling(self):
            if events.count("flush") == 2:
                done.set()

    poller = Poller(Member(), now=lambda: float(events.count(slow_step)))
    for channel, peer in pairs:
        nursery.start_soon(poller.monitor, channel, Connection(channel).callback)
        peer.send(b"x")
    await wait_all_tasks_blocked()
    nursery.start_soon(poller.run)
    await done.wait()
    assert events == expected.split()
