"""Passes messages between the members of a test cluster without a task switch.

The members share an event loop, and a write takes three or four hops between them.  If each hop woke the
receiver's task, Trio's scheduler would take a sixth of the time (benchmark "kit").  So a poller that has
finished a batch also runs the batches of the pollers that it has sent something to.
"""

from collections.abc import Callable
from typing import Final, Protocol

import trio

_MAX_SECONDS: Final = 0.002
_MAX_BATCHES: Final = 16
"""The limits of one :meth:`MemoryBatches.run`.  Time alone won't do, because a test's clock may be frozen."""


class MemoryReader(Protocol):
    """A poller that watches channels in memory."""

    def read_memory(self) -> None:
        """Run one batch of read callbacks.  This must not raise."""

    def wake(self) -> None:
        """Wake a task that calls :meth:`MemoryBatches.run`."""


class MemoryBatches:
    """A queue of the pollers in one event loop whose channels in memory are readable."""

    def __init__(self) -> None:
        self._waiting: dict[MemoryReader, None] = {}
        self._is_running = False

    def add(self, reader: MemoryReader) -> None:
        """Queue a batch of ``reader``."""
        self._waiting[reader] = None
        if not self._is_running:
            reader.wake()

    def discard(self, reader: MemoryReader) -> None:
        """Forget a poller that has stopped."""
        self._waiting.pop(reader, None)

    def run(self, now: Callable[[], float], first: Callable[[], None] | None = None) -> None:
        """Run the batch ``first``, the queued batches, and those that they cause.

        At the limits, the rest is left to the pollers' own tasks.
        """
        waiting = self._waiting
        self._is_running = True
        end = now() + _MAX_SECONDS
        try:
            if first is not None:
                first()
            for _ in range(_MAX_BATCHES):
                if not waiting or now() > end:
                    break
                reader = next(iter(waiting))
                del waiting[reader]
                reader.read_memory()
        finally:
            self._is_running = False
            for reader in waiting:
                reader.wake()


_BATCHES: Final[trio.lowlevel.RunVar[MemoryBatches]] = trio.lowlevel.RunVar("rusd's memory batches")


def current_batches() -> MemoryBatches:
    """Return the queue of the current event loop."""
    try:
        return _BATCHES.get()
    except LookupError:
        _BATCHES.set(MemoryBatches())
        return _BATCHES.get()
