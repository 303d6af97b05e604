"""Members that reach each other: messages, forwards, calls, and what happens when the network fails."""

from typing import Any

import pytest
import trio

from rusd.member.formats import FormatAgreement
from rusd.member.peers import PeerError
from rusd.member.replica.forwarding import Forward
from rusd.raft import EntryType, Message, MessageType
from rusd.rpc.grpc import Code, StatusError
from rusd.store.state import Member
from tests.support.task_order import seed_task_order


async def test_messages_arrive_whole_and_in_order(kit: Any, autojump_clock: Any) -> None:
    async with kit.running() as cluster:
        a, b, c = await cluster.join(1, 2, 3)
        sent = [
            kit.append(1, 2, 7),
            kit.append(1, 2, 8, count=0),
            kit.heartbeat(1, 3),
            kit.heartbeat(1, 3, 2),
        ]
        a.transport.send(sent)
        await b.inbox.until(lambda: len(b.inbox.messages) == 2)
        await c.inbox.until(lambda: len(c.inbox.messages) == 2)
        assert b.inbox.messages == sent[:2]
        assert c.inbox.messages == sent[2:]
        assert not a.inbox.lost


async def test_an_acknowledgement_is_repeated_only_after_a_while(kit, autojump_clock):
    def response(index, **fields):
        return Message(type=MessageType.APPEND_RESPONSE, from_=1, to=2, term=1, index=index, **fields)

    async with kit.running() as cluster:
        a, b = await cluster.join(1, 2)
        a.transport.send([response(5), response(5), response(6), response(6, reject=True), response(6)])
        await trio.sleep(0.1)
        a.transport.send([response(6)])
        await trio.sleep(0.1)
        assert b.inbox.messages == [response(5), response(6), response(6, reject=True), response(6)]


async def test_messages_are_sent_in_the_same_event_loop_iteration(kit: Any, autojump_clock: Any) -> None:
    async with kit.running() as cluster:
        a, b = await cluster.join(1, 2)
        before = b.server.connections
        a.transport.send([kit.heartbeat(1, 2)])
        await trio.lowlevel.checkpoint()  # the reader's only chance to run
        await trio.lowlevel.checkpoint()
        await trio.lowlevel.checkpoint()
        assert len(b.inbox.messages) == 1
        assert b.server.connections == before == 2


async def test_forwards_arrive_once_with_their_senders_id(kit: Any, autojump_clock: Any) -> None:
    async with kit.running() as cluster:
        a, b = await cluster.join(1, 2)
        a.transport.forward(
            [Forward(1, 2, EntryType.NORMAL, b"write"), Forward(1, 2, EntryType.CONFIGURATION, b"")]
        )
        await b.inbox.until(lambda: len(b.inbox.forwards) == 2)
        assert b.inbox.forwards == [
            Forward(1, 2, EntryType.NORMAL, b"write"),
            Forward(1, 2, EntryType.CONFIGURATION, b""),
        ]


async def test_forwards_that_cannot_be_sent_are_returned(kit: Any, autojump_clock: Any) -> None:
    async with kit.running() as cluster:
        a, b = await cluster.join(1, 2)
        there, nobody = Forward(1, 2, EntryType.NORMAL, b"write"), Forward(1, 9, EntryType.NORMAL, b"write")
        assert a.transport.forward([there, nobody]) == [nobody]
        await b.inbox.until(lambda: len(b.inbox.forwards) == 1)


async def test_undeliverable_appends_are_reported_but_heartbeats_are_not(
    kit: Any, autojump_clock: Any
) -> None:
    async with kit.running() as cluster:
        a = await cluster.start(1)
        a.transport.send([kit.heartbeat(1, 9)])
        assert not a.inbox.lost
        a.transport.send([kit.append(1, 9), kit.append(1, 9, 1)])
        assert a.inbox.lost == [9]


async def test_large_appends_arrive_in_several_parts(kit: Any, autojump_clock: Any) -> None:
    async with kit.running() as cluster:
        a, b = await cluster.join(1, 2)
        sent = [kit.append(1, 2, index, bytes(700_000)) for index in range(20)]
        a.transport.send(sent)
        await b.inbox.until(lambda: len(b.inbox.messages) == 20)
        assert b.inbox.messages == sent


async def test_an_append_larger_than_the_queue_limit_is_still_sent(kit: Any, autojump_clock: Any) -> None:
    async with kit.running() as cluster:
        a, b = await cluster.join(1, 2)
        sent = kit.append(1, 2, 1, bytes(40_000_000))
        a.transport.send([sent])
        await b.inbox.until(lambda: len(b.inbox.messages) == 1)
        assert b.inbox.messages == [sent]
        assert not a.inbox.lost


async def test_a_lost_connection_is_reported_and_restored_within_a_heartbeat_or_two(
    kit: Any, autojump_clock: Any
) -> None:
    async with kit.running() as cluster:
        a, b = await cluster.join(1, 2)
        began = trio.current_time()
        cluster.network.reset_connections("n1", "n2")
        await a.inbox.until(lambda: 2 in a.inbox.lost)
        assert a.logged("peer became inactive (message send to peer failed)") == 1
        await a.until_active(b)
        assert trio.current_time() - began < 0.2
        a.transport.send([kit.heartbeat(1, 2, 5)])
        await b.inbox.until(lambda: b.inbox.messages[-1:] == [kit.heartbeat(1, 2, 5)])


async def test_a_restarted_peer_is_reached_at_once_because_it_calls_first(
    kit: Any, autojump_clock: Any
) -> None:
    async with kit.running() as cluster:
        a, b = await cluster.join(1, 2)
        b.stop()
        await trio.sleep(60)
        assert a.transport.active_since(2) is None
        attempts = len(cluster.network.attempts)
        assert attempts < 2 * (60 / 0.25 + 20)
        assert a.logged("failed to reach the peer") <= 60 / 5 + 2
        began = trio.current_time()
        b = await cluster.start(2, port=b.port)
        b.transport.set_members({1: [a.url]})
        await b.until_active(a)
        await a.until_active(b)
        assert trio.current_time() - began < 0.1


async def test_a_silent_network_is_noticed_and_messages_flow_soon_after_it_recovers(
    kit: Any, autojump_clock: Any
) -> None:
    async with kit.running() as cluster:
        a, b = await cluster.join(1, 2)
        cluster.network.partition("n1", "n2")
        began = trio.current_time()
        await a.inbox.until(lambda: 2 in a.inbox.lost)
        assert 4 < trio.current_time() - began < 6
        await trio.sleep(600)
        cluster.network.heal()
        began = trio.current_time()
        await a.until_active(b)
        await b.until_active(a)
        assert trio.current_time() - began < 0.2
        await trio.sleep(10)
        assert a.server.connections == b.server.connections == 2  # the old ones are gone, on both sides


async def test_one_way_silence_is_noticed_by_both(kit: Any, autojump_clock: Any) -> None:
    async with kit.running() as cluster:
        a, b = await cluster.join(1, 2)
        cluster.network.hold("n1", "n2")
        await trio.sleep(8)
        assert a.transport.active_since(2) is None
        assert b.transport.active_since(1) is None


async def test_a_peer_that_reads_nothing_costs_a_bounded_amount_of_memory(
    kit: Any, autojump_clock: Any
) -> None:
    async with kit.running() as cluster:
        a, _ = await cluster.join(1, 2)
        cluster.network.hold("n1", "n2")
        peak = 0
        for index in range(200):
            a.transport.send([kit.append(1, 2, index, bytes(1_000_000))])
            peak = max(peak, a.transport.held_bytes)
        assert 30_000_000 < peak < 34_000_000
        assert a.inbox.lost.count(2) > 150
        dropped = a.transport.channels[2].dropped
        a.transport.send([kit.heartbeat(1, 2)])
        assert a.transport.channels[2].dropped == dropped
        await trio.sleep(10)
        assert a.transport.held_bytes == 0  # disconnected, and its queue is dropped


async def test_a_peer_that_moves_is_followed(kit: Any, autojump_clock: Any) -> None:
    async with kit.running() as cluster:
        a, b = await cluster.join(1, 2)
        b.stop()
        await trio.sleep(1)
        b = await cluster.start(2)
        a.transport.set_members({2: ["http://127.0.0.1:1", b.url]})
        began = trio.current_time()
        await a.until_active(b)
        assert trio.current_time() - began < 0.5
        a.transport.send([kit.heartbeat(1, 2, 3)])
        await b.inbox.until(lambda: b.inbox.messages == [kit.heartbeat(1, 2, 3)])


@pytest.mark.parametrize("there", ["nothing", "another member", "a silent host"])
async def test_a_working_stream_is_kept_until_the_peer_answers_at_its_new_url(there, kit, autojump_clock):
    async with kit.running() as cluster:
        a, b = await cluster.join(1, 2)
        if there == "another member":
            other = await cluster.start(3, port=40000)
        elif there == "a silent host":
            cluster.network.swallow_connects("n1", 40000)
        a.transport.set_members({2: ["http://127.0.0.1:1", "http://127.0.0.1:40000"]})
        await trio.sleep(20)
        a.transport.send([kit.append(1, 2)])
        await b.inbox.until(lambda: b.inbox.messages == [kit.append(1, 2)])
        assert a.transport.channels[2].disconnections == 0
        assert a.logged("keeping the connection to an old peer URL")

        if there == "another member":
            other.stop()
            await trio.sleep(1)
        cluster.network.heal()
        moved = await cluster.start(2, port=40000)
        await trio.sleep(5)
        a.transport.send([kit.append(1, 2, 1), kit.heartbeat(1, 2)])
        await moved.inbox.until(lambda: len(moved.inbox.messages) == 2)


async def test_a_url_that_is_changed_back_costs_no_further_connection(kit, autojump_clock):
    async with kit.running() as cluster:
        a, b = await cluster.join(1, 2)
        a.transport.set_members({2: ["http://127.0.0.1:1"]})
        await trio.sleep(5)
        a.transport.set_members({2: [b.url]})
        await trio.sleep(0.1)
        attempts = len(cluster.network.attempts)
        await trio.sleep(20)
        assert len(cluster.network.attempts) == attempts
        assert a.transport.channels[2].disconnections == 0


async def test_an_old_url_is_not_called_again_when_its_stream_breaks(kit, autojump_clock):
    async with kit.running() as cluster:
        a, b = await cluster.join(1, 2)
        a.transport.set_members({2: [b.url.replace("http:", "https:")]})
        cluster.network.attempts.clear()
        cluster.network.reset_connections("n1", "n2")
        await trio.sleep(20)
        assert {name for _, name, _ in cluster.network.attempts} == {"n2"}


async def test_fetched_members_are_called_whatever_an_old_log_says_until_they_are_removed(
    kit, autojump_clock
):
    async with kit.running() as cluster:
        leader = await cluster.start(1)
        new = await cluster.start(2, urls=["http://127.0.0.1:1"], fetched_members={1: [leader.url]})
        for old_list in ({}, {1: ["http://127.0.0.1:2"]}, {}):
            new.transport.set_members(old_list)
            cluster.network.reset_connections("n1", "n2")
            await trio.sleep(1)
            assert new.transport.active_since(1) is not None
        assert 2 not in {port for _, _, port in cluster.network.attempts}
        new.removed.add(1)
        new.transport.set_members({})
        assert not new.transport.channels


async def test_a_former_member_is_not_reached(kit: Any, autojump_clock: Any) -> None:
    async with kit.running() as cluster:
        a, b, c = await cluster.join(1, 2, 3)
        a.transport.set_members({3: [c.url]})
        a.transport.send([kit.heartbeat(1, 2), kit.heartbeat(1, 3)])
        await c.inbox.until(lambda: len(c.inbox.messages) == 1)
        await trio.sleep(5)
        assert b.inbox.messages == []
        assert a.transport.active_since(2) is None


async def test_the_members_may_be_known_before_anything_runs(kit: Any, autojump_clock: Any) -> None:
    async with kit.running() as cluster:
        a = await cluster.start(1)
        a.transport.set_members({1: [a.url], 2: ["http://127.0.0.1:40000"]})
        b = await cluster.start(2, port=40000)
        b.transport.set_members({1: [a.url]})
        await a.until_active(b)


async def test_an_unknown_peer_is_reached_at_its_advertised_url(kit: Any, autojump_clock: Any) -> None:
    async with kit.running() as cluster:
        a = await cluster.start(1)
        b = await cluster.start(2)
        b.transport.set_members({1: [a.url]})
        await b.until_active(a)
        await a.until_active(b)
        a.transport.send([kit.heartbeat(1, 2)])
        await b.inbox.until(lambda: len(b.inbox.messages) == 1)
        b.stop()
        await trio.sleep(5)
        a.transport.send([kit.append(1, 2)])
        attempts = len(cluster.network.attempts)
        await trio.sleep(60)
        assert len(cluster.network.attempts) == attempts  # forgotten with its last stream


async def test_a_member_advertises_its_listed_url_if_its_flag_is_outdated(kit, autojump_clock):
    listed = {2: Member(2, ("http://127.0.0.1:40000",))}
    async with kit.running() as cluster:
        a = await cluster.start(1)
        b = await cluster.start(2, port=40000, urls=["http://127.0.0.1:1"], member_of=listed.get)
        b.transport.set_members({1: [a.url]})
        with trio.fail_after(1):
            await a.until_active(b)


async def test_entries_use_the_stream_for_heartbeats_while_their_own_cannot_be_opened(kit, autojump_clock):
    async with kit.running() as cluster:
        a, b = await cluster.start(1), await cluster.start(2)
        a.transport.set_members({2: [b.url]})
        cluster.network.swallow_connects("n2", a.port)
        await a.until_active(b)
        cluster.network.swallow_connects("n1", b.port)
        a.transport.channels[2].entries.send(b"malformed")  # so that the peer ends this stream
        await trio.sleep(10)
        a.transport.send([kit.append(1, 2)])
        await trio.sleep(0.1)
        assert b.inbox.messages == [kit.append(1, 2)]


@pytest.mark.parametrize("reads", [1, 2])
async def test_after_a_new_format_is_used_only_peers_that_read_it_get_messages(kit, autojump_clock, reads):
    ours, theirs = FormatAgreement(newest=2), FormatAgreement(newest=reads)
    async with kit.running() as cluster:
        a, b = await cluster.start(1, formats=ours), await cluster.start(2, formats=theirs)
        kit.introduce(a, b)
        await a.until_active(b)
        ours.use(2)
        for index in range(2):
            a.transport.send([kit.append(1, 2, index)])
            await trio.sleep(1)
        assert 2 in a.inbox.lost  # the first append, because its stream named the old format
        assert b.inbox.messages == ([kit.append(1, 2, 1)] if reads == 2 else [])
        assert theirs.in_use == reads


async def test_goaway_makes_a_peer_close_its_connection(kit: Any, autojump_clock: Any) -> None:
    async with kit.running() as cluster:
        a, b = await cluster.join(1, 2)
        began = trio.current_time()
        await b.server.drain(trio.current_time() + 60)
        assert trio.current_time() - began < 1
        assert a.transport.active_since(2) is None


# -- calls --------------------------------------------------------------------------------


async def test_a_call_is_answered_by_the_peers_handler(kit: Any, autojump_clock: Any) -> None:
    async def reverse(sender: int, payload: bytes) -> bytes:
        return b"%d:" % sender + payload[::-1]

    async with kit.running() as cluster:
        a, _ = await cluster.join(1, 2, calls={"Reverse": reverse})
        assert await a.transport.call(2, "Reverse", b"abc", 5) == b"1:cba"
        assert await a.transport.call(2, "Reverse", b"", 5) == b"1:"


async def test_a_handlers_status_reaches_the_caller_and_other_failures_are_peer_errors(
    kit: Any, autojump_clock: Any
) -> None:
    async def refuse(_: int, payload: bytes) -> bytes:
        raise StatusError(Code.UNAVAILABLE, "etcdserver: no leader")

    async def hang(*_: object) -> bytes:
        await trio.sleep_forever()
        return b""

    async with kit.running() as cluster:
        a, b = await cluster.join(1, 2, calls={"Refuse": refuse, "Hang": hang})
        with pytest.raises(StatusError, match="no leader") as caught:
            await a.transport.call(2, "Refuse", b"", 5)
        assert caught.value.code is Code.UNAVAILABLE
        began = trio.current_time()
        with pytest.raises(PeerError, match=r"did not respond|deadline"):
            await a.transport.call(2, "Hang", b"", 3)
        assert trio.current_time() - began == pytest.approx(3)
        with pytest.raises(PeerError, match="is unknown"):
            await a.transport.call(7, "Hang", b"", 3)
        b.stop()
        await a.inbox.until(lambda: 2 in a.inbox.lost)
        with pytest.raises(PeerError, match="did not respond"):
            await a.transport.call(2, "Refuse", b"", 3)


async def test_a_call_waits_for_a_peer_that_comes_back_in_time(kit: Any, autojump_clock: Any) -> None:
    async def echo(_: int, payload: bytes) -> bytes:
        return payload

    async with kit.running() as cluster:
        a, b = await cluster.join(1, 2, calls={"Echo": echo})
        b.stop()
        await a.inbox.until(lambda: 2 in a.inbox.lost)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(lambda: cluster.start(2, port=b.port, calls={"Echo": echo}))
            assert await a.transport.call(2, "Echo", b"there", 5) == b"there"


@pytest.mark.parametrize("seed", range(8))
async def test_a_rejected_member_finds_out_before_its_open_calls_fail(
    seed: int, kit: Any, autojump_clock: Any, monkeypatch: Any
) -> None:
    seed_task_order(seed, monkeypatch)
    asked = trio.Event()

    async def hang(*_: object) -> bytes:
        asked.set()
        await trio.sleep_forever()
        return b""

    async with kit.running() as cluster:
        a, b = await cluster.join(1, 2, calls={"Hang": hang})

        async def remove() -> None:
            await asked.wait()
            b.removed.add(1)
            b.transport.set_members({})

        async with trio.open_nursery() as nursery:
            nursery.start_soon(remove)
            with pytest.raises(PeerError):
                await a.transport.call(2, "Hang", b"", 5)
            assert a.told_removed
