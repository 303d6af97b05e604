"""Messages and snapshots for a member that the leader can't call at its first URL, or not at all."""

from contextlib import asynccontextmanager

import pytest
import trio

from rusd.member.formats import FormatAgreement
from rusd.member.peers import DataLoss, PeerError
from rusd.member.peers.context import FETCH_PATH
from rusd.raft import Configuration, Message, MessageType, Snapshot

INSTALL = Message(
    type=MessageType.INSTALL_SNAPSHOT,
    from_=1,
    to=2,
    term=4,
    index=90,
    snapshot=Snapshot(100, 3, Configuration(frozenset({1, 2}))),
)
CLOSED = "http://127.0.0.1:1"


class Chunks:
    def __init__(self, count):
        self.left = count

    def __aiter__(self):
        return self

    async def __anext__(self):
        await trio.lowlevel.checkpoint()
        if not self.left:
            raise StopAsyncIteration
        self.left -= 1
        return bytes(1_000_000)


@asynccontextmanager
async def behind_a_firewall(kit, *, leader_is_old=False, **network):
    """Yield a leader, and a member that gets its messages only as responses."""
    async with kit.running(**network) as cluster:
        leader, member = await cluster.start(1), await cluster.start(2, urls=[CLOSED])
        if leader_is_old:
            del leader.server.registry.methods[FETCH_PATH.encode()]
        leader.transport.set_members({2: [CLOSED]})
        member.transport.set_members({1: [leader.url]})
        await trio.sleep(1)
        leader.transport.send([kit.heartbeat(1, 2)])
        await trio.sleep(15)
        assert member.inbox.messages
        yield leader, member


async def test_a_member_that_cannot_be_called_gets_one_snapshot_after_the_other(kit, autojump_clock):
    async with behind_a_firewall(kit) as (leader, member):
        for _ in range(2):
            await leader.transport.send_snapshot(INSTALL, b"header", Chunks(10))
            await trio.sleep(1)
        assert member.inbox.snapshots == [(INSTALL, b"header", [bytes(1_000_000)] * 10)] * 2


@pytest.mark.full
async def test_the_leader_buffers_little_and_waits_for_a_slow_member(kit, autojump_clock):
    chunks, ahead = Chunks(40), []

    async def take(_message, _header, arriving):
        taken = 0
        async for _ in arriving:
            taken += 1
            ahead.append(40 - chunks.left - taken)
            await trio.sleep(1)

    async with behind_a_firewall(kit) as (leader, member):
        member.inbox.take_snapshot = take
        await leader.transport.send_snapshot(INSTALL, b"", chunks)
    assert len(ahead) == 40
    assert max(ahead) <= 8


async def test_a_piece_may_take_longer_than_all_timeouts_while_it_is_arriving(kit, autojump_clock):
    async with behind_a_firewall(kit, bandwidth=lambda: 30_000) as (leader, member):
        await leader.transport.send_snapshot(INSTALL, b"", Chunks(1))
        assert len(member.inbox.snapshots) == 1


async def test_the_leader_learns_why_the_member_refuses_a_snapshot(kit, autojump_clock):
    async def refuse(*_):
        raise PeerError("the disk is full")

    async with behind_a_firewall(kit) as (leader, member):
        member.inbox.take_snapshot = refuse
        with pytest.raises(PeerError, match="the disk is full"):
            await leader.transport.send_snapshot(INSTALL, b"", Chunks(40))
        member.inbox.take_snapshot = None
        await trio.sleep(1)
        await leader.transport.send_snapshot(INSTALL, b"", Chunks(1))
        assert len(member.inbox.snapshots) == 1


async def test_a_member_that_dies_during_the_snapshot_does_not_count_as_having_it(kit, autojump_clock):
    async with behind_a_firewall(kit) as (leader, member):

        async def die(_message, _header, chunks):
            await anext(chunks)
            member.stop()
            await trio.sleep_forever()

        member.inbox.take_snapshot = die
        with pytest.raises(PeerError):
            await leader.transport.send_snapshot(INSTALL, b"", Chunks(2))


async def test_the_leader_forgets_the_call_of_a_member_that_has_stopped(kit, autojump_clock):
    async with behind_a_firewall(kit) as (leader, member):
        member.stop()
        await trio.sleep(1)
        with pytest.raises(PeerError, match="refused"):
            await leader.transport.send_snapshot(INSTALL, b"", Chunks(1))


@pytest.mark.parametrize(
    ("is_blank", "uses", "is_delivered"), [(False, 2, True), (False, 3, False), (True, 1, False)]
)
async def test_a_response_is_checked_like_a_call(kit, autojump_clock, is_blank, uses, is_delivered):
    ours, theirs = FormatAgreement(newest=2), FormatAgreement(newest=3)
    has_lost_data = False  # until the stream is open
    async with kit.running() as cluster:
        leader = await cluster.start(1, formats=theirs, data_loss=DataLoss(is_blank=lambda: has_lost_data))
        member = await cluster.start(
            2, urls=[CLOSED], formats=ours, data_loss=DataLoss(has_started=lambda peer: peer == 1)
        )
        member.transport.set_members({1: [leader.url]})
        await trio.sleep(1)
        theirs.use(uses)
        has_lost_data = is_blank
        for index in range(3):
            leader.transport.send([kit.heartbeat(1, 2, index)])
        await trio.sleep(1)
        assert len(member.inbox.messages) == (3 if is_delivered else 0)
        assert member.logged("rejected a peer") == (0 if is_delivered else 1)
        assert member.transport.can_talk_to(1) == is_delivered
        assert ours.in_use == (2 if is_delivered else 1)
        assert ours.peers_without(3, [1]) == ([] if is_delivered else [1])
        leader.stop()
        await trio.sleep(1)
        assert ours.peers_without(3, [1]) == [1]  # it may come back with an older release


async def test_a_malformed_response_ends_the_stream(kit, autojump_clock):
    async with behind_a_firewall(kit) as (leader, member):
        leader.transport.channels[2].best_stream(for_entries=False).send(b"\x01garbage")
        await trio.sleep(1)
        assert member.transport.channels[1].disconnections == 1
        assert "incomplete" in member.transport.channels[1].heartbeats.last_error
        assert len(member.inbox.messages) == 1


async def test_with_an_older_leader_the_member_logs_advice_once(kit, autojump_clock):
    async with behind_a_firewall(kit, leader_is_old=True) as (_, member):
        assert sum("open its peer port" in event["msg"] for event in member.sink.events()) == 1


async def test_a_snapshot_uses_the_working_url_after_another_is_put_before_it(kit, autojump_clock):
    async with kit.running() as cluster:
        leader, member = await cluster.join(1, 2)
        leader.transport.set_members({2: [CLOSED, member.url]})
        await leader.transport.send_snapshot(INSTALL, b"", Chunks(1))
        assert len(member.inbox.snapshots) == 1
