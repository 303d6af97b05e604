"""The task that reads for all idle connections."""

from __future__ import annotations

import contextlib
import os
import select
import socket
from collections import Counter
from collections.abc import Iterator
from functools import partial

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


async def test_a_turn_is_called_for_all_that_comes_until_it_declines(
    nursery: trio.Nursery, pairs: Pairs
) -> None:
    poller = Poller()
    nursery.start_soon(poller.run)
    channel, peer = pairs[0]
    seen: list[bytes | None] = []
    called = trio.Event()

    def turn() -> bool:
        seen.append(channel.try_receive(100))
        called.set()
        return seen[-1] != b"last"

    attended: list[bool] = []

    async def monitor() -> None:
        attended.append(await poller.monitor(channel, turn))

    nursery.start_soon(monitor)
    await wait_all_tasks_blocked()
    peer.send(b"first")
    await called.wait()
    assert (seen, attended) == ([b"first"], [])
    peer.send(b"last")
    with trio.fail_after(120):
        while not attended:
            await trio.lowlevel.checkpoint()
    peer.send(b"more")
    await wait_all_tasks_blocked(0.01)
    assert (seen, attended) == ([b"first", b"last"], [True])


async def test_a_channel_that_an_earlier_turn_closed_gets_no_turn(
    nursery: trio.Nursery, pairs: Pairs
) -> None:
    poller = Poller()
    nursery.start_soon(poller.run)
    turns: list[int] = []
    ended: list[int] = []

    async def monitor(mine: int) -> None:
        def turn() -> bool:
            turns.append(mine)
            other = pairs[1 - mine][0]
            poller.forget(other)
            other.close()
            poller.forget(pairs[mine][0])  # closing oneself and declining is one ending, not two
            pairs[mine][0].close()
            return False

        assert await poller.monitor(pairs[mine][0], turn)
        ended.append(mine)

    for _, peer in pairs:
        peer.send(b"x")
    with trio.fail_after(120):
        async with trio.open_nursery() as tasks:
            tasks.start_soon(monitor, 0)
            tasks.start_soon(monitor, 1)
    assert len(turns) == 1
    assert sorted(ended) == [0, 1]


async def test_a_cancelled_task_gets_no_more_turns(nursery: trio.Nursery, pairs: Pairs) -> None:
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
    transport = MemoryTransport()
    listener = await transport.listen("127.0.0.1", 0)
    channel = await transport.connect(*listener.address)
    assert not await poller.monitor(channel, lambda: pytest.fail("called"))


async def test_when_the_poller_ends_every_task_goes_on_by_itself(nursery: trio.Nursery, pairs: Pairs) -> None:
    poller = Poller()
    channel = pairs[0][0]
    async with trio.open_nursery() as running:
        running.start_soon(poller.run)
        await wait_all_tasks_blocked()
        nursery.start_soon(poller.monitor, channel, lambda: pytest.fail("called"))
        await wait_all_tasks_blocked()
        running.cancel_scope.cancel()
    assert not await poller.monitor(channel, lambda: pytest.fail("called"))


async def test_polling_is_given_up_where_nothing_comes(nursery: trio.Nursery, pairs: Pairs) -> None:
    poller = Poller()
    channel, peer = pairs[0]
    turns = 0

    def turn() -> bool:
        nonlocal turns
        turns += 1
        return channel.try_receive(1) != b"!"

    looks = Looks(poller)
    nursery.start_soon(poller.run)
    nursery.start_soon(poller.monitor, channel, turn)
    await wait_all_tasks_blocked()
    for number in range(1, 41):
        peer.send(b"x")
        with trio.fail_after(120):
            while turns < number:
                await trio.lowlevel.checkpoint()
        await wait_all_tasks_blocked()
    # Each wait in vain takes a hundred looks or so; of forty passes only five waited.
    assert 100 < looks.count < 40 * 100 / 4


async def test_a_rare_success_does_not_keep_up_the_polling(nursery, pairs, monkeypatch):
    channel, peer = pairs[0]
    turns, yields_after = [], set()

    def let_another_process_run():
        if len(turns) not in yields_after:
            yields_after.add(len(turns))
            if len(yields_after) % 3 == 0:  # every third try succeeds
                peer.send(b"x")

    def turn():
        turns.append(channel.try_receive(1))
        return True

    monkeypatch.setattr(os, "sched_yield", let_another_process_run)
    poller = Poller()
    nursery.start_soon(poller.run)
    nursery.start_soon(poller.monitor, channel, turn)
    for _ in range(100):
        peer.send(b"x")
        await wait_all_tasks_blocked()
    assert len(yields_after) < 20


@pytest.mark.parametrize(("turn_seconds", "max_turns"), [(0.0, 9), (0.0006, 4)])
async def test_other_tasks_run_while_a_lone_client_always_has_another_request(
    nursery: trio.Nursery, pairs: Pairs, turn_seconds: float, max_turns: int
) -> None:
    channel, peer = pairs[0]
    passes = 0
    turns: list[int] = []

    class Client:
        """Sends its next request after each batch."""

        def begin_turns(self) -> None: ...

        def end_turns(self) -> None:
            peer.send(b"x")

        def expects_peers(self):
            return False

        def end_polling(self): ...

    def turn() -> bool:
        channel.try_receive(1)
        turns.append(passes)
        return len(turns) < 200

    poller = Poller(Client(), now=lambda: len(turns) * turn_seconds)
    nursery.start_soon(poller.run)
    nursery.start_soon(poller.monitor, channel, turn)
    peer.send(b"x")
    while len(turns) < 200:
        await trio.lowlevel.checkpoint()
        passes += 1
    # Trio runs the tasks of a pass in random order, so two passes of the poller can have the same number.
    assert 1 < max(Counter(turns).values()) <= 2 * max_turns


@pytest.mark.parametrize("has_busy_neighbour", [False, True])
async def test_it_sleeps_in_its_own_epoll_only_while_no_other_task_has_work(
    nursery, pairs, monkeypatch, has_busy_neighbour
):
    channel, peer = pairs[0]
    done, story = trio.Event(), []

    class Epoll:
        def __init__(self, real=select.epoll):
            self._real = real()

        def __getattr__(self, name):
            return getattr(self._real, name)

        def poll(self, timeout, most):
            story.extend(["sleep"] * (timeout > 0))
            return self._real.poll(timeout, most)

    class Member:
        def begin_turns(self): ...

        def end_turns(self):
            peer.send(b"x")

        def expects_peers(self):
            return True

        def end_polling(self):
            story.append("end of pass")

    def turn():
        channel.try_receive(1)
        story.append("turn")
        if story.count("turn") == 100:
            done.set()
        return not done.is_set()

    monkeypatch.setattr(select, "epoll", Epoll)
    poller = Poller(Member())
    nursery.start_soon(poller.run)
    nursery.start_soon(poller.monitor, channel, turn)
    peer.send(b"x")
    while has_busy_neighbour and not done.is_set():
        await trio.lowlevel.checkpoint()
    await done.wait()
    assert ("sleep" in story) is not has_busy_neighbour
    assert story.count("end of pass") >= 10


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
            peer.send(b"x")  # the next request comes meanwhile, so the polling succeeds

    monkeypatch.setattr(os, "sched_yield", let_another_process_run)
    poller = Poller(now=lambda: yields * yield_seconds)
    nursery.start_soon(poller.run)
    nursery.start_soon(poller.monitor, channel, lambda: channel.try_receive(1) != b"!")
    peer.send(b"x")
    await wait_all_tasks_blocked()
    assert min(yields, 50) == expected


async def test_other_tasks_run_between_long_turns_and_every_channel_gets_its_turn(
    nursery: trio.Nursery, pairs: Pairs
) -> None:
    time = 0.0
    passes = 0
    turns: list[tuple[int, int]] = []
    enough = trio.Event()

    def turn(mine: int) -> bool:  # a long one, and there is more to read after it
        nonlocal time
        time += 1.0
        turns.append((mine, passes))
        if len(turns) == 8:
            enough.set()
        return len(turns) < 8

    async def count() -> None:
        nonlocal passes
        while True:
            await trio.lowlevel.checkpoint()
            passes += 1

    poller = Poller(now=lambda: time)
    for mine, (_, peer) in enumerate(pairs):
        peer.send(b"x")
        nursery.start_soon(poller.monitor, pairs[mine][0], lambda mine=mine: turn(mine))
    await wait_all_tasks_blocked()
    nursery.start_soon(count)
    nursery.start_soon(poller.run)
    with trio.fail_after(120):
        await enough.wait()
    assert [mine for mine, _ in turns[:8]] in ([0, 1] * 4, [1, 0] * 4)
    assert len({number for _, number in turns[:8]}) > 3  # in each pass of the event loop the order is another
    nursery.cancel_scope.cancel()


class Looks:
    """Counts how often the poller looks at its epoll."""

    def __init__(self, poller: Poller) -> None:
        self.count = 0
        self._epoll = poller._open()
        poller._epoll = self  # type: ignore[assignment]

    def poll(self, timeout: float, most: int) -> list[tuple[int, int]]:
        self.count += 1
        assert self._epoll is not None
        return self._epoll.poll(timeout, most)

    def __getattr__(self, name: str) -> object:
        return getattr(self._epoll, name)


async def test_connections_send_together_after_at_most_eight_turns(nursery: trio.Nursery) -> None:
    poller = Poller()
    happened: list[str] = []

    class Connection:
        def flush(self) -> None:
            happened.append("sent")

    def turn(channel: SocketChannel) -> bool:
        happened.append("turn")
        poller.flush_soon(Connection())
        return channel.try_receive(1) is None  # each connection has one turn

    sockets = [socket.socketpair() for _ in range(10)]
    with contextlib.ExitStack() as stack:
        for ours, theirs in sockets:
            stack.enter_context(theirs)
            channel = SocketChannel(ours, ("127.0.0.1", 1))
            stack.callback(channel.close)
            theirs.send(b"x")
            nursery.start_soon(poller.monitor, channel, partial(turn, channel))
        await wait_all_tasks_blocked()
        nursery.start_soon(poller.run)
        with trio.fail_after(120):
            while len(happened) < 20:
                await trio.lowlevel.checkpoint()
    assert happened == ["turn"] * 8 + ["sent"] * 8 + ["turn"] * 2 + ["sent"] * 2


@pytest.mark.parametrize(
    ("slow_step", "expected"),
    [
        ("none", "parse parse serve serve flush flush end"),
        ("serve", "parse parse serve flush end serve flush end"),
        ("parse", "parse end serve parse serve flush flush end"),
    ],
)
async def test_connections_are_served_together_until_the_time_is_up(nursery, pairs, slow_step, expected):
    story, done = [], trio.Event()

    class Connection:
        def __init__(self, channel):
            self.channel = channel

        def turn(self):
            assert self.channel.try_receive(1)
            story.append("parse")
            if not poller.serve_soon(self) and self.serve():
                poller.flush_soon(self)
            return True

        def serve(self):
            story.append("serve")
            return True

        def flush(self):
            story.append("flush")

    class Member:
        def begin_turns(self): ...

        def end_turns(self):
            story.append("end")

        def expects_peers(self):
            return False

        def end_polling(self):
            if story.count("flush") == 2:
                done.set()

    poller = Poller(Member(), now=lambda: float(story.count(slow_step)))
    for channel, peer in pairs:
        nursery.start_soon(poller.monitor, channel, Connection(channel).turn)
        peer.send(b"x")
    await wait_all_tasks_blocked()
    nursery.start_soon(poller.run)
    await done.wait()
    assert story == expected.split()
