"""Which peers a member accepts, and what it tells the ones that it rejects."""

from collections.abc import AsyncIterator
from typing import Any

import pytest
import trio

from rusd.base.logs import make_logger
from rusd.member.peers.identity import MISMATCH_TEXT, REMOVED_TEXT
from rusd.raft import Message, MessageType
from rusd.rpc.grpc import StatusError
from rusd.rpc.net import connect
from rusd.testing.network.sender import Head, read_head
from tests.support.waiting import until


class Endless:
    """Chunks that never arrive."""

    def __aiter__(self) -> AsyncIterator[bytes]:
        return self

    async def __anext__(self) -> bytes:
        await trio.sleep_forever()
        raise AssertionError


async def test_another_cluster_is_refused_with_a_throttled_warning(kit: Any, autojump_clock: Any) -> None:
    async with kit.running() as cluster:
        a = await cluster.start(1)
        b = await cluster.start(2, cluster=0xC2)
        kit.introduce(a, b)
        await trio.sleep(100)
        assert a.transport.active_since(2) is None
        a.transport.send([kit.heartbeat(1, 2)])
        await trio.sleep(1)
        assert not b.inbox.messages
        refusals = b.sink.events("request cluster ID mismatch")
        assert a.sink.events("failed to reach the peer")[0]["error"] == MISMATCH_TEXT
        assert refusals[0]["remote-peer-cluster-id"] == "c1"
        assert 2 <= len(refusals) <= 21
        assert 2 <= a.logged("failed to reach the peer") <= 21


async def test_an_address_that_is_now_another_members_is_refused(kit: Any, autojump_clock: Any) -> None:
    async with kit.running() as cluster:
        a = await cluster.start(1)
        b = await cluster.start(3)
        a.transport.set_members({2: [b.url]})
        a.transport.send([kit.heartbeat(1, 2)])
        await trio.sleep(1)
        assert a.transport.active_since(2) is None
        assert not b.inbox.messages


async def test_a_removed_member_is_told_so_on_its_open_stream_and_on_every_new_one(
    kit: Any, autojump_clock: Any
) -> None:
    async with kit.running() as cluster:
        a, b = await cluster.join(1, 2)
        a.removed.add(2)
        a.transport.set_members({})
        await b.inbox.until(lambda: 1 in b.inbox.lost)
        assert b.told_removed
        await trio.sleep(20)
        assert len(b.told_removed) > 2
        assert a.logged("rejected stream from remote peer because it was removed")
        assert not any(REMOVED_TEXT in line for line in a.sink.lines)
        assert a.transport.active_since(2) is None


async def test_a_removed_member_is_not_called_back_like_an_unknown_peer(
    kit: Any, autojump_clock: Any
) -> None:
    async with kit.running() as cluster:
        a = await cluster.start(1)
        b = await cluster.start(2)
        b.transport.set_members({1: [a.url]})
        await a.until_active(b)
        a.removed.add(2)
        a.transport.set_members({})
        await trio.sleep(1)
        attempts = [attempt for attempt in cluster.network.attempts if attempt[1] == "n1"]
        await trio.sleep(20)
        assert attempts == [attempt for attempt in cluster.network.attempts if attempt[1] == "n1"]


async def test_a_tls_peer_is_never_sent_plain_text(kit: Any, autojump_clock: Any) -> None:
    async with kit.running() as cluster:
        a, b = await cluster.start(1), await cluster.start(2)
        a.transport.set_members({2: [b.url.replace("http:", "https:")]})
        await trio.sleep(10)
        assert not [attempt for attempt in cluster.network.attempts if attempt[1] == "n1"]
        assert "TLS is not set up" in a.sink.events("failed to reach the peer")[0]["error"]


async def test_the_first_bytes_of_every_connection_name_the_sender_to_a_proxy(
    kit: Any, autojump_clock: Any
) -> None:
    async with kit.running() as cluster:
        a = await cluster.start(0xA1)
        listener = await a.environment.transport.listen("127.0.0.1", 0)
        a.transport.set_members({2: [f"http://127.0.0.1:{listener.address[1]}"]})
        channel = await listener.accept()
        await channel.wait_readable()
        assert read_head(channel.try_receive(100_000)) == Head(complete=True, sender="a1")
        channel.close()
        async with trio.open_nursery() as nursery:
            message = Message(type=MessageType.INSTALL_SNAPSHOT, from_=0xA1, to=2, term=1)
            nursery.start_soon(a.transport.send_snapshot, message, b"", Endless())
            for _ in range(3):  # two streams of messages and a snapshot, in any order
                channel = await listener.accept()
                await channel.wait_readable()
                assert read_head(channel.try_receive(100_000)).sender == "a1"
            nursery.cancel_scope.cancel()
        listener.close()


async def until_disconnected(node, other):
    await until(lambda: node.transport.channels[other.id].disconnections)


async def test_messages_in_responses_are_refused_unless_they_were_requested(kit, autojump_clock, monkeypatch):
    """With a revocation list, a member accepts messages only from callers, whose certificates it checks."""
    monkeypatch.setattr("rusd.member.peers.service.offered_way_back", lambda _call: False)
    async with kit.running() as cluster:
        a, b = (
            await cluster.start(1, takes_answers=False, urls=["http://127.0.0.1:1"]),
            await cluster.start(2),
        )
        a.transport.set_members({2: [b.url]})
        await trio.sleep(1)
        b.transport.send([kit.heartbeat(2, 1)])
        await trio.sleep(1)
        # Either stream, because b can send back on both, and uses the one that was opened last.
        assert a.logged("lost TCP streaming connection with remote peer") == 1
        assert not a.inbox.messages


async def test_a_malformed_message_ends_the_stream_and_is_not_delivered(
    kit: Any, autojump_clock: Any
) -> None:
    async with kit.running() as cluster:
        a, b = await cluster.join(1, 2)
        a.transport.channels[2].heartbeats.send(b"\x01garbage")
        await until_disconnected(a, b)
        assert not b.inbox.messages
        assert b.logged("a peer sent a malformed message") == 1
        await a.until_active(b)
        a.transport.send([kit.heartbeat(1, 2)])
        await b.inbox.until(lambda: len(b.inbox.messages) == 1)


async def test_a_bug_in_the_inbox_ends_only_that_stream(kit: Any, autojump_clock: Any) -> None:
    async with kit.running() as cluster:
        a, b, c = await cluster.join(1, 2, 3)

        def fail(_: object) -> None:
            b.inbox.on_messages = lambda _: None
            raise RuntimeError("defect")

        b.inbox.on_messages = fail
        a.transport.send([kit.heartbeat(1, 2)])
        await until_disconnected(a, b)
        assert b.logged("handler failed") == 1
        assert c.transport.active_since(2) is not None
        await a.until_active(b)


async def test_an_unidentified_client_is_refused_for_every_method(kit: Any, autojump_clock: Any) -> None:
    async def never(*_: object) -> bytes:
        raise AssertionError("this must not be reached")

    async with kit.running() as cluster:
        a = await cluster.start(1, calls={"Never": never})
        log = make_logger(a.sink, a.environment.clock)
        async with connect(a.environment, "127.0.0.1", a.port, log) as client:
            for method in ("Messages", "Snapshot", "Never"):
                for metadata in ((), (("x-server-from", b"zz"),), (("x-server-from", b"1" * 99),)):
                    async with client.stream(f"/rusdpb.Peer/{method}", metadata) as stream:
                        await stream.send(b"")
                        with pytest.raises(StatusError, match="incompatible server version"):
                            await stream.receive()


@pytest.mark.parametrize(("scheme", "is_reached"), [("http", True), ("https", False)])
async def test_a_peer_with_an_outdated_url_is_reached_at_its_advertised_one_unless_that_drops_tls(
    scheme: str, is_reached: bool, kit: Any, autojump_clock: Any
) -> None:
    """A new member that replays a long log knows only the URL that the leader had at first."""
    async with kit.running() as cluster:
        new, leader = await cluster.start(1), await cluster.start(2)
        new.transport.set_members({2: [f"{scheme}://127.0.0.1:1"]})
        leader.transport.set_members({1: [new.url]})
        await trio.sleep(5)
        assert (("n1", leader.port) in {attempt[1:] for attempt in cluster.network.attempts}) == is_reached
        assert new.transport.can_talk_to(2)  # if necessary, in the responses to the leader's calls
