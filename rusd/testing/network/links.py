"""The rules that currently apply to the network between the members.

This module has no sockets.  The proxy forwards each direction of a connection with a :class:`Flow`.  Faults
add and remove rules, and several rules can be active at the same time.
"""

import math
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress

import attrs
import trio

PIECE_BYTES = 64 * 1024
PACKET_BYTES = 4096
"""The chunk size used to share a link's ``bandwidth`` limit among its connections."""
WINDOW_BYTES = 16 * 1024 * 1024
_OVERHEAD_BYTES = 128  # the memory that a queued piece needs besides its data
BROKEN = (OSError, trio.BrokenResourceError, trio.ClosedResourceError)
"""The exceptions that a stream raises when its connection is gone."""

Way = tuple[int, int]
"""A directed link, as a pair of member indexes: (sender, receiver)."""


@attrs.frozen(eq=False)
class Rule:
    """A rule that blocks, delays or throttles the data on a link.

    If ``hold`` is true, no data passes until the rule is removed.  All waiting data is then delivered, as TCP
    does after a brief network outage.  ``delay`` is the latency of each byte, in seconds.  ``rate`` limits
    each connection, and ``bandwidth`` limits all connections together.  Both are in bytes per second, and 0
    means no limit.  The effects of several rules add up.
    """

    hold: bool = False
    delay: float = 0.0
    rate: float = 0.0
    bandwidth: float = 0.0


class Link:
    """The connection from one member to another, in one direction."""

    def __init__(self) -> None:
        self._rules: list[Rule] = []
        self._changed = trio.Event()
        self._held: dict[trio.CancelScope, float] = {}
        """The chunks of data that are being held back, each with its arrival time."""
        self._busy_until = -math.inf
        self.passed = 0
        """The number of bytes that have crossed the link."""

    @property
    def held(self) -> bool:
        """Whether the link is blocked."""
        return any(rule.hold for rule in self._rules)

    @property
    def delay(self) -> float:
        """The latency, in seconds."""
        return sum(rule.delay for rule in self._rules)

    @property
    def piece_bytes(self) -> int:
        """The maximum number of bytes that a connection may send in one chunk."""
        return PACKET_BYTES if any(rule.bandwidth for rule in self._rules) else PIECE_BYTES

    def add(self, rule: Rule) -> None:
        """Activate ``rule``."""
        self._rules.append(rule)

    def remove(self, rule: Rule) -> None:
        """Remove ``rule``, and release the data that it was delaying or holding back."""
        if rule in self._rules:
            self._rules.remove(rule)
        self._changed.set()
        self._changed = trio.Event()

    def drip(self, before: float = math.inf) -> int:
        """Release the chunks currently held back, but not the data queued behind them.  Return how many.

        Chunks that arrived at or after the Trio time ``before`` stay blocked.
        """
        pieces = [piece for piece, since in self._held.items() if since < before]
        for piece in pieces:
            piece.cancel()
        return len(pieces)

    async def departure(self, size: int) -> float:
        """Wait until the link is free to send ``size`` bytes.  Return the time at which sending finishes."""
        seconds = sum(size / rule.bandwidth for rule in self._rules if rule.bandwidth)
        if not seconds:
            return trio.current_time()
        begins = max(self._busy_until, trio.current_time())
        self._busy_until = begins + seconds
        await trio.sleep_until(begins)
        return begins + seconds

    async def arrival(self, sent_at: float) -> None:
        """Wait until data sent at the Trio time ``sent_at`` would arrive, given the link's delay."""
        await self._wait_until(lambda: sent_at + self.delay)

    async def passage(self, size: int, sent_at: float | None = None) -> None:
        """Wait until ``size`` bytes may pass.  ``sent_at`` is their Trio send time, and defaults to now."""
        await self.arrival(trio.current_time() if sent_at is None else sent_at)
        arrived = trio.current_time()
        await self._wait_until(lambda: arrived + sum(size / rule.rate for rule in self._rules if rule.rate))
        if self.held:
            with trio.CancelScope() as piece:
                self._held[piece] = trio.current_time()
                try:
                    while self.held:
                        await self._changed.wait()
                finally:
                    del self._held[piece]
        self.passed += size

    async def _wait_until(self, deadline: Callable[[], float]) -> None:
        """Wait for a deadline that moves when the rules change."""
        while trio.current_time() < deadline():
            with trio.move_on_at(deadline()):
                await self._changed.wait()


class Flow:
    """One direction of one connection, which forwards data from ``receive`` to ``send``.

    It keeps reading while earlier data is delayed, because the delay would otherwise limit the bandwidth.
    Like TCP, it applies backpressure when ``window_bytes`` are in flight.
    """

    def __init__(
        self,
        link: Link,
        receive: Callable[[int], Awaitable[bytes]],
        send: Callable[[bytes], Awaitable[None]],
        window_bytes: int = WINDOW_BYTES,
    ) -> None:
        self._link, self._receive, self._send = link, receive, send
        self._window_bytes = window_bytes
        self._bytes_in_flight = 0
        self._enter, self._leave = trio.open_memory_channel[tuple[float, bytes]](math.inf)
        self._delivered = trio.lowlevel.ParkingLot()

    async def run(self, head: bytes | None = None) -> bool:
        """Forward ``head``, and then all further data.  Return False if either stream broke."""
        has_eof = False
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._deliver, nursery.cancel_scope)
            with self._enter, suppress(*BROKEN):
                if head is not None:
                    await self._enqueue(head)
                while piece := await self._receive(self._link.piece_bytes):
                    await self._enqueue(piece)
                has_eof = True
            await self._link.arrival(trio.current_time())  # the end of the stream is delayed too
        return has_eof and not nursery.cancel_scope.cancel_called

    async def _enqueue(self, piece: bytes) -> None:
        self._enter.send_nowait((await self._link.departure(len(piece)), piece))
        self._bytes_in_flight += len(piece) + _OVERHEAD_BYTES
        # Only a delayed link that is not cut reads ahead, so that the sender soon notices other faults.
        while self._bytes_in_flight > (self._window_bytes if self._link.delay and not self._link.held else 0):
            await self._delivered.park()

    async def _deliver(self, flow: trio.CancelScope) -> None:
        try:
            async for sent_at, piece in self._leave:
                await self._link.passage(len(piece), sent_at)
                await self._send(piece)
                self._bytes_in_flight -= len(piece) + _OVERHEAD_BYTES
                self._delivered.unpark()
        except BROKEN:
            flow.cancel()


class Network:
    """The links between all members.

    Connections with an unknown sender (None) also get links, but no rules apply to them.
    """

    def __init__(self) -> None:
        self._links: dict[tuple[int | None, int | None], Link] = {}
        self._observers: list[Callable[[tuple[Way, ...]], None]] = []

    def observe(self, on_change: Callable[[tuple[Way, ...]], None]) -> None:
        """Call ``on_change`` with all blocked links whenever a fault blocks or unblocks any."""
        self._observers.append(on_change)

    def link(self, sender: int | None, receiver: int | None) -> Link:
        """Return the link from ``sender`` to ``receiver``."""
        return self._links.setdefault((sender, receiver), Link())

    def add(self, ways: Iterable[Way], rule: Rule) -> None:
        """Activate ``rule`` on all links in ``ways``."""
        for sender, receiver in ways:
            self.link(sender, receiver).add(rule)
        self._notify(rule)

    def remove(self, ways: Iterable[Way], rule: Rule) -> None:
        """Remove ``rule`` from all links in ``ways``."""
        for sender, receiver in ways:
            self.link(sender, receiver).remove(rule)
        self._notify(rule)

    def _notify(self, rule: Rule) -> None:
        if not rule.hold:
            return
        cut = sorted(
            (sender, receiver)
            for (sender, receiver), link in self._links.items()
            if link.held and sender is not None and receiver is not None
        )
        for on_change in self._observers:
            on_change(tuple(cut))
