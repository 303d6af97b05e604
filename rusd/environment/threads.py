"""Worker threads for calls that may block for long, such as syncs of files."""

from __future__ import annotations

import threading
from collections.abc import Callable
from queue import SimpleQueue
from typing import Protocol, TypeVar

import trio

T = TypeVar("T")

_MOST_THREADS = 16


class Threads(Protocol):
    """Runs blocking calls outside of the event loop."""

    async def run(self, function: Callable[..., T], *arguments: object) -> T:
        """Call ``function(*arguments)`` in a thread and return its result.

        A call can't be cancelled once it has begun.
        """


class WorkerThreads:
    """Runs calls in Trio's worker threads.  It has its own limit on the number of threads, so other code that
    uses many threads can't make these calls wait.
    """

    def __init__(self) -> None:
        self._limiter = trio.CapacityLimiter(_MOST_THREADS)

    async def run(self, function: Callable[..., T], *arguments: object) -> T:
        return await trio.to_thread.run_sync(function, *arguments, limiter=self._limiter)


class LimitedThreads:
    """Makes at most ``limit`` calls at once in other threads.  More calls wait for their turn.

    So the calls of clients, such as comparing passwords, can't keep files from being written.
    """

    def __init__(self, threads: Threads, limit: int) -> None:
        self._threads = threads
        self._turns = trio.Semaphore(limit)

    async def run(self, function: Callable[..., T], *arguments: object) -> T:
        async with self._turns:
            return await self._threads.run(function, *arguments)


class StandbyThread:
    """A thread for calls that usually return at once, but may hang.  It makes one call at a time.

    The event loop blocks for the usual time of a call, because that is cheaper than being woken through Trio.
    Make this object in the event loop, and end it with :meth:`aclose`.
    """

    def __init__(self, name: str) -> None:
        self._token = trio.lowlevel.current_trio_token()
        self._calls: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._returned = threading.Lock()  # released once for each call
        self._returned.acquire()
        self._error: BaseException | None = None
        self._is_calling = False
        self._wake: trio.Event | None = None  # what a task waits for, if one does
        self._thread = threading.Thread(target=self._serve, name=name, daemon=True)
        self._thread.start()

    def call(self, function: Callable[[], None], seconds: float) -> bool:
        """Call ``function`` in the thread, and block for at most ``seconds``.  Raises what it raises.

        Returns False if it is still running.  Then await :meth:`finish` before the next call.
        """
        self._is_calling = True
        self._calls.put(function)
        if not self._returned.acquire(True, seconds):
            return False
        self._is_calling = False
        self._raise_error()
        return True

    async def finish(self) -> None:
        """Wait for the call that was still running, even if cancelled.  Raises what it raises."""
        await self._wait()
        self._raise_error()

    async def aclose(self) -> None:
        """Wait for a call that is still running, even if cancelled, and end the thread."""
        await self._wait()
        self._calls.put(None)
        self._thread.join()

    async def _wait(self) -> None:
        # The event is made before the lock is tried, so that no wake-up is lost.  A wake-up can belong to the
        # previous call, so the lock is tried again after each.
        while self._is_calling:
            self._wake = trio.Event()
            if self._returned.acquire(False):
                self._is_calling, self._wake = False, None
            else:
                with trio.CancelScope(shield=True):
                    await self._wake.wait()

    def _raise_error(self) -> None:
        if self._error is not None:
            error, self._error = self._error, None
            raise error

    def _serve(self) -> None:
        while (function := self._calls.get()) is not None:
            try:
                function()
            except BaseException as error:
                self._error = error
            self._returned.release()
            if (wake := self._wake) is not None:
                self._token.run_sync_soon(wake.set)
