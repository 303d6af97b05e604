"""Pollers that read from channels in memory, as the members of a test cluster do."""

import socket
from functools import partial

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

import rusd
from rusd.base.logs import make_logger
from rusd.environment import SocketChannel
from rusd.environment.memory_network import MemoryTransport
from rusd.rpc.net import connect
from rusd.rpc.net.poller import Poller
from rusd.testing import MemoryDisk, local_config, make_environment
from rusd.testing.member_environment import MemberTransport, PausableChannel, Pause
from tests.support.channels import channel_pair


async def watch(nursery, channel, callback):
    """Have a new poller watch ``channel``.  Return the poller, and an event for the end of the watching."""
    poller, ended = Poller(), trio.Event()

    async def monitor():
        assert await poller.monitor(channel, callback)
        ended.set()

    nursery.start_soon(poller.run)
    await wait_all_tasks_blocked()
    nursery.start_soon(monitor)
    await wait_all_tasks_blocked()
    return poller, ended


def collect(channel, seen, limit=100):
    try:
        seen.append(channel.try_receive(limit))
    except OSError as error:
        seen.append(type(error))
        return False
    return bool(seen[-1])


async def count_down(nursery, start, on_hop):
    """Send a number back and forth between two pollers, which each subtract one."""

    def reply(channel):
        (number,) = channel.try_receive(100)
        on_hop()
        if number:
            channel.try_send(bytes([number - 1]))
        return True

    ends = channel_pair()
    for end in ends:
        await watch(nursery, end, partial(reply, end))
    ends[0].try_send(bytes([start]))


async def test_a_short_exchange_needs_no_task_switch(nursery):
    tasks = []
    await count_down(nursery, 7, lambda: tasks.append(trio.lowlevel.current_task()))
    await wait_all_tasks_blocked()
    assert tasks == 8 * tasks[:1]


async def test_a_long_exchange_lets_other_tasks_run(nursery):
    hops = []
    await count_down(nursery, 255, lambda: hops.append(1))
    for _ in range(3):
        await trio.lowlevel.checkpoint()
    assert 0 < len(hops) < 100
    await wait_all_tasks_blocked()
    assert len(hops) == 256


async def test_earlier_bytes_and_bytes_that_a_callback_left_are_read_before_the_end(nursery):
    ours, theirs = channel_pair()
    theirs.try_send(b"x" * 1000)
    theirs.close()
    seen = []
    _, ended = await watch(nursery, ours, partial(collect, ours, seen, 1))
    assert seen == [b"x"] * 1000 + [b""]
    assert ended.is_set()


async def connected(network):
    listener = await network.machine("a").listen("a", 1)
    theirs = await network.machine("b").connect("a", 1)
    return await listener.accept(), theirs


async def test_a_cut_link_holds_its_bytes_and_a_reset_is_noticed(nursery):
    network, seen = MemoryTransport(), []
    ours, theirs = await connected(network)
    await watch(nursery, ours, partial(collect, ours, seen))
    network.part([("b", "a")])
    theirs.try_send(b"held")
    await wait_all_tasks_blocked()
    assert seen == []
    network.heal()
    await wait_all_tasks_blocked()
    network.reset_connections("a", "b")
    await wait_all_tasks_blocked()
    assert seen == [b"held", ConnectionResetError]


async def test_a_forgotten_channel_gets_no_callback_for_bytes_that_were_reported(nursery):
    ours, theirs = channel_pair()
    seen = []
    poller, ended = await watch(nursery, ours, partial(collect, ours, seen))
    theirs.try_send(b"late")
    poller.forget(ours)
    await wait_all_tasks_blocked()
    assert (seen, ended.is_set()) == ([], True)


@pytest.mark.skipif("sys.platform != 'linux'")
async def test_a_socket_can_be_forgotten_while_its_member_is_paused(nursery):
    ours, theirs = socket.socketpair()
    with ours, theirs:
        pause = Pause()
        channel = PausableChannel(SocketChannel(ours, ("127.0.0.1", 1)), pause)
        poller, ended = await watch(nursery, channel, lambda: True)
        pause.begin()
        poller.forget(channel)
        await wait_all_tasks_blocked()
        assert ended.is_set()
        assert not await poller.monitor(channel, lambda: True)


async def test_a_request_to_a_paused_member_waits_without_keeping_the_poller_busy():
    pause, responses = Pause(), []
    environment = make_environment(disk=MemoryDisk(), transport=MemberTransport(MemoryTransport(), pause))
    log = make_logger(environment.log_sink, environment.clock)

    async def ask(client):
        responses.append(await client.unary("/etcdserverpb.Maintenance/Status", b""))

    async with rusd.serve(local_config(), environment) as server:
        port = int(str(server.client_urls[0]).rpartition(":")[2])
        async with connect(environment, "127.0.0.1", port, log) as client, trio.open_nursery() as nursery:
            await ask(client)
            pause.begin()
            nursery.start_soon(ask, client)
            await wait_all_tasks_blocked()
            assert len(responses) == 1
            pause.end()
    assert len(responses) == 2


class Batches:
    """An observer that records the end of each batch, where a replica would apply what it has received."""

    def __init__(self, seen):
        self.end_turns = partial(seen.append, "end")
        self.begin_turns = self.end_polling = lambda: None
        self.expects_peers = lambda: False


@pytest.mark.skipif("sys.platform != 'linux'")
async def test_a_peers_message_takes_effect_before_a_later_request_is_read(nursery):
    """Otherwise, a serializable read at a follower misses a write whose commit index has arrived there."""
    seen = []
    poller = Poller(Batches(seen))
    nursery.start_soon(poller.run)
    await wait_all_tasks_blocked()
    (from_peer, peer), (accepted, client) = channel_pair(), socket.socketpair()
    with accepted, client:
        from_client = SocketChannel(accepted, ("127.0.0.1", 1))
        for channel in (from_peer, from_client):
            nursery.start_soon(poller.monitor, channel, partial(collect, channel, seen))
        await wait_all_tasks_blocked()
        rounds = set()
        for _ in range(30):  # because Trio runs the poller's two tasks in random order
            seen.clear()
            peer.try_send(b"commit")
            client.send(b"read")
            await wait_all_tasks_blocked()
            rounds.add(tuple(seen[:3]))
        poller.forget(from_client)
    assert rounds == {(b"commit", "end", b"read")}


async def test_an_error_ends_its_own_poller_and_not_the_one_whose_task_ran_the_batch(nursery):
    (healthy, sender), (faulty, relay) = channel_pair(), channel_pair()
    _, ended = await watch(nursery, healthy, lambda: bool(relay.try_send(healthy.try_receive(100))))
    with pytest.RaisesGroup(ZeroDivisionError, flatten_subgroups=True):
        async with trio.open_nursery() as other_member:
            await watch(other_member, faulty, lambda: 1 / 0)
            sender.try_send(b"x")
    assert not ended.is_set()
