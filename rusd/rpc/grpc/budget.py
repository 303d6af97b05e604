"""A server-wide limit on the memory that connections use on behalf of their clients.

A connection's *weight* is its estimated memory use: unsent responses, the requests of open calls, and a fixed
charge for each stream that outlives its call.  A connection reports its weight each time it grows by
``grain_bytes``, so the total is approximate.  Before the budget acts, it measures all connections again.

1. When unsent responses take two thirds of the limit, the budget is *full*.  New responses then wait for
   room, unless they are small.  After five seconds without room, the stalled connections are closed.
2. Large requests share a twelfth of the limit, and wait to be admitted (:mod:`rusd.rpc.grpc.uploads`).
3. Above the limit, the connections that buffer the most are closed.  Only work that never waits gets
   that far, such as a flood of small calls whose responses are never read.

The number of open calls is limited separately, because a new call can be rejected without affecting others.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence, Sized
from typing import Final, Protocol

from rusd.rpc.grpc.bounds import BOUNDS, Bounds
from rusd.rpc.grpc.uploads import Uploads
from rusd.rpc.http2 import Sender

DEFAULT_MAX_CALLS: Final = 120_000
"""The default limit on open calls.

jetcd opens one per watch, and a large service can have 100,000 watches.
"""

PATIENCE_CHECKS: Final = 50
"""The number of checks without room after which stalled connections are closed.

A stall is measured in checks, so that a pause of this member doesn't count against its clients.
"""

_STALLED_FRACTION: Final = 16
"""A connection has stalled if it reads less than 1/16 of its unsent responses in ``PATIENCE_CHECKS``."""

_ALWAYS_ALLOWED_CALLS: Final = 8
_SHARES_OF_RESERVE: Final = 16


class CallLimit:
    """Counts the open calls of all connections, and decides which connections may open more.

    Once ``limit`` calls are open, new calls draw on a reserve of another 25 %.  A connection may then open a
    call only if its number of open calls is less than a sixteenth of the unused reserve.  This rejects the
    connections with the most calls first, and keeps the total bounded.  Each connection is always allowed a
    few calls, because the number of connections is limited too.
    """

    __slots__ = ("limit", "open")

    def __init__(self, limit: int = DEFAULT_MAX_CALLS) -> None:
        self.limit = limit
        self.open = 0

    def allows(self, calls_of_connection: int) -> bool:
        """Return whether a connection with this many open calls may open another."""
        if self.open < self.limit or calls_of_connection < _ALWAYS_ALLOWED_CALLS:
            return True
        unused_reserve = self.limit + self.limit // 4 - self.open
        return calls_of_connection < unused_reserve // _SHARES_OF_RESERVE


class Holdings:
    """Tracks how many bytes a server connection keeps in memory for its client.

    ``grew`` is called when the total has grown by ``grain_bytes`` since the last :meth:`weigh`.  ``calls`` is
    the connection's collection of open calls.
    """

    __slots__ = (
        "_calls",
        "_grain_bytes",
        "_grain_streams",
        "_grew",
        "_sender",
        "_stream_bytes",
        "_weighed",
        "max_partial",
        "max_streams",
        "partial",
        "reserved",
    )

    def __init__(
        self, sender: Sender, grew: Callable[[], None], bounds: Bounds = BOUNDS, calls: Sized = ()
    ) -> None:
        self._calls = calls
        self._stream_bytes = bounds.stream_bytes
        self._grain_bytes = bounds.grain_bytes
        self._grain_streams = bounds.grain_bytes // bounds.stream_bytes
        self._sender = sender
        self._grew = grew
        self.partial = 0
        """The total size of the requests that are partly received, or whose calls are still open."""
        self.reserved = 0
        """The memory that the responses which are sent in parts may queue."""
        self.max_partial = bounds.grain_bytes
        """When :attr:`partial` reaches this value, :meth:`check_growth` must be called."""
        self._weighed = 0
        self.max_streams = self._grain_streams
        """When the number of open streams exceeds this value, :meth:`check_growth` must be called."""

    def weigh(self) -> int:
        """Return the current memory use in bytes, and measure future growth from that value."""
        self.max_streams = len(self._sender.streams) + self._grain_streams
        self.max_partial = self.partial + self._grain_bytes
        self._weighed = self._weight()
        return self._weighed

    def _weight(self) -> int:
        without_call = max(0, len(self._sender.streams) - len(self._calls))
        return (
            max(self._sender.unsent_bytes, self.reserved) + self.partial + self._stream_bytes * without_call
        )

    def change_partial(self, change: int) -> None:
        """Add ``change``, which may be negative, to the bytes held for unfinished requests."""
        self.partial += change
        if change > 0:
            self.check_growth()

    def check_growth(self) -> None:
        """Call ``grew`` if the memory use or the number of streams has passed its reporting threshold."""
        room = self._weighed + self._grain_bytes - self._weight()
        self.max_partial = self.partial + room
        if room <= 0 or len(self._sender.streams) > self.max_streams:
            self._grew()


class Holder(Protocol):
    """The interface that a :class:`Budget` uses to measure and evict a connection."""

    def weigh(self) -> int:
        """Return the current memory use in bytes, and measure future growth from that value."""

    def largest(self) -> int:
        """Return the size of the largest buffered response, in bytes."""

    def unsent(self) -> int:
        """Return the part of the memory use that is freed when the client reads."""

    def sent(self) -> int:
        """Return the number of bytes written to the socket so far."""

    def shared(self) -> Sequence[memoryview]:
        """Return the large unsent buffers that other connections may hold too."""

    def evict(self) -> None:
        """Drop all buffers and close the connection, because the server is over its memory budget."""


class Budget:
    """Limits the total memory use of all connections to ``limit`` bytes, and open calls to ``max_calls``.

    Work waits only if ``on_full`` is given.  After a call to it, the owner must call :meth:`resume_some`
    periodically, until that returns False.
    """

    def __init__(
        self, limit: int, max_calls: int = DEFAULT_MAX_CALLS, *, on_full: Callable[[], None] | None = None
    ) -> None:
        self.limit = limit
        self.calls = CallLimit(max_calls)
        self.evicted = 0
        """How many connections have been closed for using too much memory."""
        self.is_full = False
        """Whether responses have to wait, unless they are small."""
        self.uploads = None if on_full is None else Uploads(limit // 12, on_full)
        self._on_full = on_full
        self._reported: dict[Holder, int] = {}
        self._unsent: dict[Holder, int] = {}  # only if work can wait
        self._sum = self._unsent_sum = 0
        self._waiting: dict[Callable[[], None], int] = {}  # the size of each waiting response, in order
        self._checks = 0  # how many checks in a row have found waiting responses and no room
        self._sent: dict[Holder, int] = {}  # at the first of these checks

    @property
    def total(self) -> int:
        """The total memory use that the connections last reported, in bytes."""
        return self._sum

    def report(self, holder: Holder, weight: int) -> None:
        """Record that ``holder`` now uses ``weight`` bytes.  This may evict it or other connections."""
        self._sum += weight - self._reported.get(holder, 0)
        self._reported[holder] = weight
        if self._on_full is not None:
            unsent = holder.unsent()
            self._unsent_sum += unsent - self._unsent.get(holder, 0)
            self._unsent[holder] = unsent
            if not self.is_full and self._unsent_sum > self._full_bytes():
                self._measure()
                self.is_full = self._unsent_sum > self._roomy_bytes()
                self._on_full()
        if self._sum > self.limit:
            self._make_room()

    def forget(self, holder: Holder) -> None:
        """Remove a closed connection from the total."""
        self._sum -= self._reported.pop(holder, 0)
        self._unsent_sum -= self._unsent.pop(holder, 0)
        self._sent.pop(holder, 0)

    def _full_bytes(self) -> int:
        return self.limit * 2 // 3

    def _roomy_bytes(self) -> int:
        """Return the unsent bytes at which a full budget has room again.  The gap keeps measurements rare."""
        return self._full_bytes() * 7 // 8

    def _measure(self) -> None:
        """Weigh all connections.  A buffer that several of them hold counts only for the first."""
        for holder in self._reported:
            self._reported[holder] = holder.weigh()
        seen: set[int] = set()
        for holder in self._unsent:
            self._unsent[holder] = holder.unsent()
            for view in holder.shared():
                if id(view.obj) in seen:
                    self._reported[holder] -= len(view)
                    self._unsent[holder] -= len(view)
                seen.add(id(view.obj))
        self._sum, self._unsent_sum = sum(self._reported.values()), sum(self._unsent.values())

    def _make_room(self) -> None:
        self._measure()
        while self._sum > self.limit:
            heaviest = max(self._reported, key=self._reported.__getitem__)
            if self._sum - heaviest.largest() <= self.limit:  # a single response may be of any size
                return
            self._evict(heaviest)

    def _evict(self, holder: Holder) -> None:
        self.forget(holder)
        self.evicted += 1
        holder.evict()

    # -- waiting for room ----------------------------------------------------------------

    def wait(self, resume: Callable[[], None], size: int) -> None:
        """Call ``resume`` when there is room for ``size`` bytes.  The budget must be full."""
        self._waiting[resume] = size

    def stop_waiting(self, resume: Callable[[], None]) -> None:
        """Undo :meth:`wait`, unless ``resume`` has been called."""
        self._waiting.pop(resume, 0)

    def resume_some(self) -> bool:
        """Resume waiting work if there is room.  Return whether further checks are needed."""
        if self.is_full or self._waiting:
            self._check_responses()
        return (self.uploads is not None and self.uploads.check()) or self.is_full or bool(self._waiting)

    def _check_responses(self) -> None:
        self._measure()
        if self._unsent_sum > self._roomy_bytes() and self._checks < PATIENCE_CHECKS:
            if not self._checks:
                self._sent = {holder: holder.sent() for holder in self._unsent}
            self._checks = self._checks + 1 if self._waiting else 0
            self.is_full = True  # so that new responses don't overtake the waiting ones
            return
        evicted = self.evicted
        if self._waiting and self._unsent_sum > self._roomy_bytes():
            self._evict_stalled(self._roomy_bytes() - sum(self._waiting.values()))
        self.is_full, self._checks = False, 0
        # New responses compete for the room before the resumed ones have used it, so hand out only a part.
        room = min(self._full_bytes() - self._unsent_sum, self._full_bytes() // 4)
        # After an eviction, serve the newest first, because older waiters may have stalled too.
        for resume in list(self._waiting if self.evicted == evicted else reversed(self._waiting)):
            room -= self._waiting.pop(resume)
            resume()
            if room <= 0:  # the first is resumed even without room, so that no client can block the others
                break

    def _evict_stalled(self, target_bytes: int) -> None:
        for holder in sorted(self._sent, key=self._unsent.__getitem__, reverse=True):
            unsent = self._unsent.get(holder, 0)
            has_stalled = (holder.sent() - self._sent.get(holder, 0)) * _STALLED_FRACTION < unsent
            if has_stalled and unsent >= BOUNDS.grain_bytes and self._unsent_sum > target_bytes:
                self._evict(holder)

    def check(self) -> None:
        """Assert that the cached total is correct."""
        assert self._sum == sum(self._reported.values())
