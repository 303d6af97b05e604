"""Worker threads for calls that may block for long, such as syncs of files."""

from __future__ import annotations

import os
import select
import threading
from collections.abc import Callable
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

    The two threads wake each other through pipes.  With a lock or a queue, the waking thread would still
    hold the GIL, so the other one would wake up only to wait again.
    """

    def __init__(self, name: str) -> None:
        self._called, self._call = os.pipe()  # one byte for each call
        self._returned, self._return = os.pipe()  # one byte when it has returned
        self._poll = select.poll()
        self._poll.register(self._returned, select.POLLIN)
        self._function: Callable[[], None] | None = None  # None between calls
        self._error: BaseException | None = None
        self._thread = threading.Thread(target=self._serve, name=name, daemon=True)
        self._thread.start()

    def call(self, function: Callable[[], None], seconds: float) -> bool:
        """Call ``function`` in the thread, and block for at most ``seconds``.  Raises what it raises.

        Returns False if it is still running.  Then await :meth:`finish` before the next call.
        """
        self._function = function
        os.write(self._call, b".")
        if not self._poll.poll(seconds * 1000):
            return False
        self._end_call()
        return True

    async def finish(self) -> None:
        """Wait for the call that was still running, even if cancelled.  Raises what it raises."""
        await self._wait()
        self._end_call()

    async def aclose(self) -> None:
        """Wait for a call that is still running, even if cancelled, and end the thread."""
        await self._wait()
        self._function = None
        os.write(self._call, b".")  # closing the pipe would not do, because a forked child may have it too
        self._thread.join()
        for descriptor in (self._called, self._call, self._returned, self._return):
            os.close(descriptor)

    async def _wait(self) -> None:
        if self._function is not None and not self._poll.poll(0):
            with trio.CancelScope(shield=True):
                await trio.lowlevel.wait_readable(self._returned)

    def _end_call(self) -> None:
        os.read(self._returned, 1)
        self._function = None
        if self._error is not None:
            error, self._error = self._error, None
            raise error

    def _serve(self) -> None:
        while os.read(self._called, 1) and self._function is not None:
            try:
                self._function()
            except BaseException as error:
                self._error = error
            os.write(self._return, b".")
