"""A server-wide limit on the memory that connections use on behalf of their clients.

A connection's *weight* is its estimated memory use: unsent responses, the requests of open
calls, and a fixed charge for each stream that outlives its call.  A connection reports its weight each time
it grows by ``grain_bytes``, so the total is approximate.  Before the budget acts, it measures all connections
again.

1. Above two thirds of the limit, the budget is *full*.  New large responses and requests wait for room, and
   small ones don't.  So any number of clients can be served, if they read.
2. If work has waited for five seconds without room, the connections that have stalled are closed.
3. Above the limit, the connections that buffer the most are closed.  Only what can't wait gets that far, such
   as a flood of small calls whose responses are never read.

The number of open calls is limited separately, because a new call can be rejected without affecting others.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence, Sized
from typing import Final, Protocol

from rusd.rpc.grpc.bounds import BOUNDS, Bounds
from rusd.rpc.http2 import Sender

DEFAULT_MAX_CALLS: Final = 120_000
"""The default limit on open calls.

jetcd opens one per watch, and a large service can have 100,000 watches.
"""

PATIENCE_CHECKS: Final = 50
"""How many checks work waits before stalled connections are closed.

A stall is measured in checks, so that a pause of this member doesn't count against its clients.
"""

_STALLED_FRACTION: Final = 16
"""A connection has stalled if it transfers less than 1/16 of its weight during those checks."""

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
        "expected",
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
        self.expected = 0
        """How many bytes of the partly received requests have yet to arrive.  They are not in the weight."""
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

    def transferred(self) -> int:
        """Return the number of bytes sent and received so far."""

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
        """Whether large work has to wait."""
        self._on_full = on_full
        self._reported: dict[Holder, int] = {}
        self._sum = 0
        self._waiting: dict[Callable[[], None], int] = {}  # the size of each waiting piece of work, in order
        self._checks = 0  # how many checks in a row have found waiting work and no room
        self._transferred: dict[Holder, int] = {}  # at the first of these checks

    @property
    def total(self) -> int:
        """The total memory use that the connections last reported, in bytes."""
        return self._sum

    def report(self, holder: Holder, weight: int) -> None:
        """Record that ``holder`` now uses ``weight`` bytes.  This may evict it or other connections."""
        self._sum += weight - self._reported.get(holder, 0)
        self._reported[holder] = weight
        if self._sum > self.limit:
            self._make_room()
        if self._on_full is not None and not self.is_full and self._sum > self._full_bytes():
            self._measure()
            if self._sum > self._roomy_bytes():
                self.is_full = True
                self._on_full()

    def forget(self, holder: Holder) -> None:
        """Remove a closed connection from the total."""
        self._sum -= self._reported.pop(holder, 0)
        self._transferred.pop(holder, 0)

    def has_share(self, holder: Holder) -> bool:
        """Return whether ``holder`` was using a significant amount of memory when it was last measured."""
        return self._reported.get(holder, 0) >= BOUNDS.grain_bytes

    def _full_bytes(self) -> int:
        return self.limit * 2 // 3

    def _roomy_bytes(self) -> int:
        """Return the total at which a full budget has room again.  The gap keeps measurements rare."""
        return self._full_bytes() * 7 // 8

    def _measure(self) -> None:
        """Weigh all connections.  A buffer that several of them hold counts only for the first."""
        seen: set[int] = set()
        for holder in self._reported:
            weight = holder.weigh()
            for view in () if self._on_full is None else holder.shared():
                if id(view.obj) in seen:
                    weight -= len(view)
                seen.add(id(view.obj))
            self._reported[holder] = weight
        self._sum = sum(self._reported.values())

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
        """Resume waiting work, oldest first, if there is room.  Return whether further checks are needed."""
        self._measure()
        if self._sum > self._roomy_bytes() and self._checks < PATIENCE_CHECKS:
            if not self._waiting or not self._checks:
                self._transferred = {holder: holder.transferred() for holder in self._reported}
            self._checks = self._checks + 1 if self._waiting else 0
            return True
        is_overdue = self._sum > self._roomy_bytes()
        if is_overdue:
            self._evict_stalled()
        self.is_full, self._checks = False, 0
        # New work competes for the room before the resumed work has used it, so hand out only a part.
        room = min(self._full_bytes() - self._sum, self._full_bytes() // 4)
        # Behind stalled clients, more of their kind are likely to wait.  The newest work then goes first.
        for resume in list(reversed(self._waiting) if is_overdue else self._waiting):
            room -= self._waiting.pop(resume, 0)
            resume()
            if room <= 0:  # the first is resumed even without room, so that no client can block the others
                break
        return self.is_full or bool(self._waiting)

    def _evict_stalled(self) -> None:
        wanted = sum(self._waiting.values())
        for holder in sorted(self._transferred, key=self._reported.__getitem__, reverse=True):
            progress = holder.transferred() - self._transferred.get(holder, 0)
            has_stalled = self.has_share(holder) and progress * _STALLED_FRACTION < self._reported[holder]
            if has_stalled and wanted and self._sum + wanted > self._roomy_bytes():
                self._evict(holder)

    def check(self) -> None:
        """Assert that the cached total is correct."""
        assert self._sum == sum(self._reported.values())
