"""Members in one event loop, on a network in memory whose links a test can cut, stall and corrupt."""

import random
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from typing import Any

import attrs
import pytest
import trio

from rusd.base.logs import make_logger
from rusd.environment import Environment
from rusd.environment.memory_network import MemoryChannel
from rusd.member.peers import Identity, PeerTransport, Timing, peer_limits
from rusd.member.replica.forwarding import Forward
from rusd.raft import Entry, Message, MessageType
from rusd.rpc.grpc import Registry
from rusd.rpc.net import Flusher, HttpHandler, Server
from rusd.testing import ListSink, MemoryDisk, MemoryTransport, TrioClock
from tests.support.cluster import assert_no_bug
from tests.support.waiting import until

CLUSTER = 0xC1


class PeerNetwork(MemoryTransport):
    """The members' network.  It records connection attempts, and can leave them unanswered."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self.attempts: list[tuple[float, str, int]] = []  # when, from which member, to which port
        self._cut_links: set[tuple[str, str]] = set()
        self._silent: set[tuple[str, int]] = set()

    async def connect(self, host: str, port: int, *, machine: str = "") -> MemoryChannel:
        self.attempts.append((trio.current_time(), machine, port))
        if (machine, port) in self._silent:
            await trio.sleep_forever()
        return await super().connect(host, port, machine=machine)

    def hold(self, source: str, target: str) -> None:
        """Let nothing more through from one member to another."""
        self._cut_links.add((source, target))
        self.part(self._cut_links)

    def partition(self, one: str, other: str) -> None:
        """Let nothing more through between two members."""
        self.hold(one, other)
        self.hold(other, one)

    def swallow_connects(self, source: str, port: int) -> None:
        """Never answer attempts that a member begins before :meth:`heal`."""
        self._silent.add((source, port))

    def heal(self) -> None:
        self._cut_links.clear()
        self._silent.clear()
        super().heal()


class Inbox:
    """A replica that records what it receives."""

    def __init__(self) -> None:
        self.messages: list[Message] = []
        self.forwards: list[Forward] = []
        self.lost: list[int] = []
        self.snapshots: list[tuple[Message, bytes, list[bytes]]] = []
        self.changed = trio.lowlevel.ParkingLot()
        self.on_messages: Callable[[Sequence[Message]], None] = lambda _: None
        self.take_snapshot: Callable[..., Any] | None = None

    def receive(self, messages: Sequence[Message]) -> None:
        self.messages += messages
        self.on_messages(messages)
        self.changed.unpark_all()

    def receive_forward(self, forward: Forward) -> None:
        self.forwards.append(forward)
        self.changed.unpark_all()

    def unreachable(self, peer: int) -> None:
        self.lost.append(peer)
        self.changed.unpark_all()

    async def receive_snapshot(self, message: Message, header: bytes, chunks: AsyncIterator[bytes]) -> None:
        if self.take_snapshot is not None:
            await self.take_snapshot(message, header, chunks)
            return
        taken = [chunk async for chunk in chunks]
        self.snapshots.append((message, header, taken))

    async def until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            await self.changed.park()


@attrs.define
class Node:
    """A running member."""

    name: str
    id: int
    inbox: Inbox
    transport: PeerTransport
    server: Server
    sink: ListSink
    environment: Environment
    port: int
    scope: trio.CancelScope
    removed: set[int]
    told_removed: list[None]

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    def stop(self) -> None:
        self.scope.cancel()

    def logged(self, message: str) -> int:
        return len(self.sink.events(message))

    async def until_active(self, *others: Node) -> None:
        """Wait until ``others`` have accepted this member."""
        await until(lambda: all(self._is_let_in_by(other) for other in others))

    def _is_let_in_by(self, other: Node) -> bool:
        peer = self.transport.channels.get(other.id)
        return peer is not None and all(channel.is_accepted for channel in peer.channels)


class PeerCluster:
    """Creates members, which stop when the ``async with`` block ends."""

    def __init__(self, network: PeerNetwork, nursery: trio.Nursery) -> None:
        self.network = network
        self.sinks: list[ListSink] = []
        self._nursery = nursery

    async def start(
        self,
        number: int,
        *,
        cluster: int = CLUSTER,
        port: int = 0,
        urls: Sequence[str] | None = None,
        http: HttpHandler | None = None,
        calls: Any = None,
        timing: Timing = Timing(),  # noqa: B008
        limits: Any = None,
        **options: Any,
    ) -> Node:
        name = f"n{number}"
        sink = ListSink()
        self.sinks.append(sink)
        clock = TrioClock()
        environment = Environment(
            clock=clock,
            disk=MemoryDisk(),
            transport=self.network.machine(name),
            random=random.Random(number),
            log_sink=sink,
        )
        log = make_logger(sink, clock, level="debug")
        listener = await environment.transport.listen("127.0.0.1", port)
        port = listener.address[1]
        removed: set[int] = set()
        told: list[None] = []
        limits = limits or peer_limits(1572864, timing)
        transport = PeerTransport(
            environment,
            log,
            Identity(number, cluster, tuple(urls if urls is not None else [f"http://127.0.0.1:{port}"])),
            is_removed=removed.__contains__,
            on_removed=lambda: told.append(None),
            timing=timing,
            limits=limits,
            **options,
        )
        registry = Registry()
        transport.register(registry, calls)
        server = Server(registry, http, environment, log, limits, Flusher())
        inbox = Inbox()
        scope = trio.CancelScope()

        async def run(task_status: trio.TaskStatus[None]) -> None:
            with scope:
                async with trio.open_nursery() as nursery:
                    await nursery.start(server.serve, listener)
                    await nursery.start(transport.run, inbox)
                    task_status.started()

        await self._nursery.start(run)
        return Node(name, number, inbox, transport, server, sink, environment, port, scope, removed, told)

    async def join(self, *numbers: int, **options: Any) -> list[Node]:
        """Start these members and let them know each other."""
        nodes = [await self.start(number, **options) for number in numbers]
        introduce(*nodes)
        for node in nodes:
            await node.until_active(*[other for other in nodes if other is not node])
        return nodes


def introduce(*nodes: Node) -> None:
    """Tell each member about the others."""
    for node in nodes:
        node.transport.set_members({other.id: [other.url] for other in nodes})


@asynccontextmanager
async def running(**options: Any) -> AsyncIterator[PeerCluster]:
    with trio.fail_after(1000):
        async with trio.open_nursery() as nursery:
            cluster = PeerCluster(PeerNetwork(**options), nursery)
            yield cluster
            nursery.cancel_scope.cancel()
    assert_no_bug(line for sink in cluster.sinks for line in sink.lines)


def heartbeat(from_: int, to: int, index: int = 0, **fields: Any) -> Message:
    return Message(type=MessageType.HEARTBEAT, from_=from_, to=to, term=1, index=index, **fields)


def append(from_: int, to: int, index: int = 0, data: bytes = b"x", count: int = 1) -> Message:
    entries = [Entry(1, index + offset, data=data) for offset in range(1, count + 1)]
    return Message(
        type=MessageType.APPEND_ENTRIES,
        from_=from_,
        to=to,
        term=1,
        index=index,
        log_term=1,
        entries=entries or (),
        commit=0,
    )


class Kit:
    """What tests of this package use, by name: test modules don't import each other."""

    running = staticmethod(running)
    introduce = staticmethod(introduce)
    heartbeat = staticmethod(heartbeat)
    append = staticmethod(append)


@pytest.fixture
def kit() -> Kit:
    return Kit()
