"""Snapshots between members: whole or not at all, and never faster than the slower of the two."""

from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from typing import Any

import pytest
import trio
import trio.testing

from rusd.member.peers import DataLoss, PeerError, snapshots
from rusd.member.peers.codec import Encoder
from rusd.member.peers.context import SNAPSHOT_PATH
from rusd.member.peers.service import MAX_INCOMING_SNAPSHOTS
from rusd.member.peers.snapshots import PIECE_BYTES
from rusd.raft import Configuration, Message, MessageType, Snapshot
from rusd.rpc.grpc import Code, StatusError

INSTALL = Message(
    type=MessageType.INSTALL_SNAPSHOT,
    from_=1,
    to=2,
    term=4,
    index=90,
    snapshot=Snapshot(100, 3, Configuration(frozenset({1, 2}))),
)


class Chunks:
    """Hands out chunks and counts how many were asked for."""

    def __init__(self, *chunks: bytes) -> None:
        self._chunks = list(chunks)
        self.asked = 0

    def __aiter__(self) -> AsyncIterator[bytes]:
        return self

    async def __anext__(self) -> bytes:
        await trio.lowlevel.checkpoint()
        if self.asked < len(self._chunks):
            self.asked += 1
            return self._chunks[self.asked - 1]
        raise StopAsyncIteration


async def test_a_snapshot_arrives_as_it_was_sent_chunk_by_chunk(kit: Any, autojump_clock: Any) -> None:
    sent = [b"a" * 10, b"b" * PIECE_BYTES, b"c" * (3 * PIECE_BYTES + 1), b"", b"d" * (2 * PIECE_BYTES)]
    async with kit.running() as cluster:
        a, b = await cluster.join(1, 2)
        await a.transport.send_snapshot(INSTALL, b"header", Chunks(*sent))
        assert b.inbox.snapshots == [(INSTALL, b"header", sent)]
        assert not b.inbox.messages
        await trio.sleep(5)
        assert b.server.connections == 2  # its connection is gone, and those for messages stay


@pytest.mark.parametrize("was_started", [True, False])
async def test_a_blank_member_accepts_no_snapshot_from_a_peer_that_refuses_it(
    kit: Any, autojump_clock: Any, was_started: bool
) -> None:
    async with kit.running() as cluster:
        a = await cluster.start(1, data_loss=DataLoss(has_started=lambda _member: was_started))
        b = await cluster.start(2, data_loss=DataLoss(is_blank=lambda: True))
        kit.introduce(a, b)
        await trio.sleep(1)
        with suppress(PeerError):
            await a.transport.send_snapshot(INSTALL, b"header", Chunks(b"data"))
        assert len(b.inbox.snapshots) == (0 if was_started else 1)


async def test_sending_does_not_finish_before_the_receiver_stores_the_snapshot(
    kit: Any, autojump_clock: Any
) -> None:
    stored = trio.Event()

    async def take(_message: Message, _header: bytes, chunks: AsyncIterator[bytes]) -> None:
        async for _ in chunks:
            pass
        await stored.wait()

    async with kit.running() as cluster:
        a, b = await cluster.join(1, 2)
        b.inbox.take_snapshot = take
        async with trio.open_nursery() as nursery:
            done = trio.Event()

            async def send() -> None:
                await a.transport.send_snapshot(INSTALL, b"", Chunks(b"x" * 100))
                done.set()

            nursery.start_soon(send)
            await trio.sleep(60)
            assert not done.is_set()
            stored.set()
            await done.wait()


async def test_chunks_are_requested_only_as_the_receiver_reads_them(kit: Any, autojump_clock: Any) -> None:
    taken = 0

    async def take(_message: Message, _header: bytes, chunks: AsyncIterator[bytes]) -> None:
        nonlocal taken
        async for chunk in chunks:
            taken += len(chunk)
            await trio.sleep(1)

    async with kit.running() as cluster:
        a, b = await cluster.join(1, 2)
        b.inbox.take_snapshot = take
        chunks = Chunks(*[bytes(1_000_000)] * 40)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(a.transport.send_snapshot, INSTALL, b"", chunks)
            await trio.sleep(9.5)
            assert 9 <= taken / 1_000_000 <= 10
            assert chunks.asked * 1_000_000 - taken < 8_000_000
        assert taken == 40_000_000


async def test_messages_continue_during_a_snapshot(kit: Any, autojump_clock: Any) -> None:
    async def take(_message: Message, _header: bytes, chunks: AsyncIterator[bytes]) -> None:
        await chunks.__anext__()
        await trio.sleep(8)
        async for _ in chunks:
            pass

    async with kit.running() as cluster:
        a, b = await cluster.join(1, 2)
        b.inbox.take_snapshot = take
        async with trio.open_nursery() as nursery:
            nursery.start_soon(a.transport.send_snapshot, INSTALL, b"", Chunks(*[bytes(1_000_000)] * 20))
            await trio.sleep(4)
            a.transport.send([kit.heartbeat(1, 2)])
            began = trio.current_time()
            await b.inbox.until(lambda: len(b.inbox.messages) == 1)
            assert trio.current_time() == began


async def refused(node: Any, chunks: AsyncIterator[bytes]) -> str:
    with pytest.raises(PeerError) as caught:
        await node.transport.send_snapshot(INSTALL, b"", chunks)
    return str(caught.value)


@pytest.mark.parametrize(
    ("error", "reason"),
    [
        (PeerError("not wanted: it is older than the log"), "not wanted: it is older than the log"),
        (RuntimeError("defect"), "RuntimeError"),
        (None, "before it had the whole snapshot"),
    ],
)
async def test_a_receiver_that_gives_up_fails_only_that_transfer(kit, autojump_clock, error, reason):
    async def take(*_: object) -> None:
        if error:
            raise error

    async with kit.running() as cluster:
        a, b = await cluster.join(1, 2)
        b.inbox.take_snapshot = take
        for _ in range(MAX_INCOMING_SNAPSHOTS + 1):  # each failure must free its slot
            chunks = Chunks(*[bytes(1_000_000)] * 100)
            assert reason in await refused(a, chunks)
            assert chunks.asked < 100
            assert a.transport.active_since(2) is not None
        b.inbox.take_snapshot = None
        await a.transport.send_snapshot(INSTALL, b"", Chunks(b"x"))
        assert b.inbox.snapshots == [(INSTALL, b"", [b"x"])]


async def test_a_failure_in_the_sender_leaves_no_complete_snapshot_at_the_receiver(
    kit: Any, autojump_clock: Any
) -> None:
    ends: list[str] = []
    begun = trio.Event()

    async def take(_message: Message, _header: bytes, chunks: AsyncIterator[bytes]) -> None:
        begun.set()
        try:
            async for _ in chunks:
                pass
        except BaseException as error:
            ends.append(type(error).__name__)
            raise

    async def broken() -> AsyncIterator[bytes]:
        yield b"x"
        await begun.wait()  # a call that ends at once may never reach the receiver
        raise OSError("disk")

    async with kit.running() as cluster:
        a, b = await cluster.join(1, 2)
        b.inbox.take_snapshot = take
        with pytest.raises(OSError, match="disk"):
            await a.transport.send_snapshot(INSTALL, b"", broken())
        await trio.sleep(1)
        assert len(ends) == 1
        assert ends[0] in ("PeerError", "Cancelled")


async def test_neither_side_waits_long_after_a_transfer_breaks(kit: Any, autojump_clock: Any) -> None:
    ended: list[float] = []

    async def take(_message: Message, _header: bytes, chunks: AsyncIterator[bytes]) -> None:
        try:
            async for _ in chunks:
                await trio.sleep(0.1)
        finally:
            ended.append(trio.current_time())

    async with kit.running() as cluster:
        a, b = await cluster.join(1, 2)
        b.inbox.take_snapshot = take

        async def breaking(how: Callable[[], None]) -> None:
            async with trio.open_nursery() as nursery:

                async def later() -> None:
                    await trio.sleep(2)
                    how()

                nursery.start_soon(later)
                began = trio.current_time()
                await refused(a, Chunks(*[bytes(1_000_000)] * 200))
                assert trio.current_time() - began < 2 + 6

        await breaking(lambda: cluster.network.reset_connections("n1", "n2"))
        await trio.sleep(1)
        assert len(ended) == 1
        await breaking(lambda: cluster.network.partition("n1", "n2"))
        await trio.sleep(10)
        assert len(ended) == 2
        assert ended[1] - ended[0] < 20
        cluster.network.heal()
        b.inbox.take_snapshot = None
        await a.until_active(b)
        await a.transport.send_snapshot(INSTALL, b"", Chunks(b"x"))
        assert len(b.inbox.snapshots) == 1


async def test_a_receiver_that_stops_reading_times_out(kit: Any, autojump_clock: Any) -> None:
    async def take(*_: object) -> None:
        await trio.sleep_forever()

    async with kit.running() as cluster:
        a, b = await cluster.join(1, 2)
        b.inbox.take_snapshot = take
        began = trio.current_time()
        assert "stopped reading" in await refused(a, Chunks(*[bytes(1_000_000)] * 50))
        assert trio.current_time() - began < 20
        assert "did not confirm" in await refused(a, Chunks(b"x"))


@pytest.mark.full
async def test_only_a_few_snapshots_are_received_at_a_time(kit: Any, autojump_clock: Any) -> None:
    async def take(*_: object) -> None:
        await trio.sleep(60)

    async with kit.running() as cluster:
        nodes = await cluster.join(1, 2, 3, 4)
        nodes[1].inbox.take_snapshot = take
        errors: list[str] = []

        async def send(node: Any) -> None:
            try:
                await node.transport.send_snapshot(INSTALL, b"", Chunks(b"x"))
            except PeerError as error:
                errors.append(str(error))

        async with trio.open_nursery() as nursery:
            for node in (nodes[0], nodes[2], nodes[3]):
                nursery.start_soon(send, node)
        assert errors == ["too many snapshots are being received"]


HEAD = Encoder().head(INSTALL, b"")
HEAD_WITH_HEARTBEAT = Encoder().head(INSTALL.replace(type=MessageType.HEARTBEAT), b"")
PIECE, _ = snapshots.Pieces(HEAD, piece_bytes=1).of(b"xy")


@pytest.mark.parametrize(
    ("payloads", "code", "problem"),
    [
        ([PIECE], Code.INVALID_ARGUMENT, "does not begin with its head"),
        ([HEAD[:5]], Code.INVALID_ARGUMENT, "incomplete"),
        ([HEAD_WITH_HEARTBEAT], Code.INVALID_ARGUMENT, "no INSTALL_SNAPSHOT"),
        ([HEAD, b""], Code.ABORTED, "malformed"),
        ([HEAD, PIECE[:5]], Code.ABORTED, "malformed"),
        ([HEAD, b"\x07" + PIECE[1:]], Code.ABORTED, "malformed"),
        ([HEAD, PIECE, snapshots.Pieces(HEAD).end()], Code.ABORTED, "malformed"),
        ([HEAD, snapshots.Pieces(b"other").end()], Code.ABORTED, "was lost"),
        ([HEAD, PIECE], Code.ABORTED, "stopped sending"),
    ],
)
async def test_a_malformed_or_unfinished_snapshot_is_refused(kit, autojump_clock, payloads, code, problem):
    async with kit.running() as cluster:
        a, b = await cluster.join(1, 2)
        channel = a.transport.channels[2].heartbeats
        async with channel.connect() as client, client.stream(SNAPSHOT_PATH, channel.metadata) as stream:
            for payload in payloads:
                await stream.send(payload)
            with pytest.raises(StatusError) as caught, trio.fail_after(15):
                await stream.receive()
        assert caught.value.code is code
        assert problem in caught.value.message
        assert not b.inbox.snapshots


async def test_sending_to_an_unreachable_peer_fails_immediately(kit: Any, autojump_clock: Any) -> None:
    async with kit.running() as cluster:
        a = await cluster.start(1)
        assert "is unknown" in await refused(a, Chunks())
        a.transport.set_members({2: ["http://127.0.0.1:4"]})
        assert "refused" in await refused(a, Chunks())
        a.transport.set_members({2: ["https://127.0.0.1:4"]})
        assert "TLS is not set up" in await refused(a, Chunks())


class _Sent:
    def __init__(self, payloads: list[bytes]) -> None:
        self._payloads = payloads

    async def next_payload(self) -> bytes:
        return self._payloads.pop(0)


@pytest.mark.parametrize("changed", [None, 0, 1, 2])
async def test_chunk_boundaries_are_checksummed_like_their_contents(changed: int | None) -> None:
    pieces = snapshots.Pieces(b"head", piece_bytes=2)
    payloads = [bytearray(piece) for chunk in (b"abcd", b"ef") for piece in pieces.of(chunk)]
    if changed is not None:
        payloads[changed][1] ^= 1
    sent = _Sent([*map(bytes, payloads), pieces.end()])
    chunks = snapshots.Chunks(sent, snapshots.Pieces(b"head").checksum)
    if changed is None:
        assert [chunk async for chunk in chunks] == [b"abcd", b"ef"]
        return
    with pytest.raises(PeerError, match="damaged or lost"):
        [chunk async for chunk in chunks]
