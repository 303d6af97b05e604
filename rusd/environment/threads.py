"""Worker threads for calls that may block for long, such as syncs of files."""

from __future__ import annotations

import select
import socket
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
    End the thread with :meth:`aclose`.

    The two threads wake each other through a pair of sockets, because sending releases the interpreter first.
    With a lock or a queue, the thread that is woken would fall asleep again to wait for the interpreter.
    """

    def __init__(self, name: str) -> None:
        self._near, self._far = socket.socketpair()
        for end in (self._near, self._far):
            end.settimeout(None)  # a program that embeds the server may have set a default
        self._function: Callable[[], None] | None = None  # set until the caller has seen the call return
        self._error: BaseException | None = None
        self._returns = select.poll()
        self._returns.register(self._near, select.POLLIN)
        self._thread = threading.Thread(target=self._serve, name=name, daemon=True)
        self._thread.start()

    def call(self, function: Callable[[], None], seconds: float) -> bool:
        """Call ``function`` in the thread, and block for at most ``seconds``.  Raises what it raises.

        Returns False if it is still running.  Then await :meth:`finish` before the next call.
        """
        self._function = function
        self._near.send(b"?")
        if not self._returns.poll(seconds * 1000):
            return False
        self._take_return()
        self._raise_error()
        return True

    async def finish(self) -> None:
        """Wait for the call that was still running, even if cancelled.  Raises what it raises."""
        await self._wait()
        self._raise_error()

    async def aclose(self) -> None:
        """Wait for a call that is still running, even if cancelled, and end the thread."""
        await self._wait()
        self._near.shutdown(socket.SHUT_WR)
        self._thread.join()
        self._near.close()
        self._far.close()

    async def _wait(self) -> None:
        if self._function is None:
            return
        if not self._returns.poll(0):
            with trio.CancelScope(shield=True):
                await trio.lowlevel.wait_readable(self._near)
        self._take_return()

    def _take_return(self) -> None:
        self._near.recv(1)
        self._function = None

    def _raise_error(self) -> None:
        if self._error is not None:
            error, self._error = self._error, None
            raise error

    def _serve(self) -> None:
        while self._far.recv(1):
            try:
                assert self._function is not None
                self._function()
            except BaseException as error:
                self._error = error
            self._far.send(b"!")


def processor_wait() -> float | None:
    """Return for how many seconds the calling thread has been ready to run, but has had no processor.

    Returns None if the system doesn't tell.  A call takes about 10 microseconds.
    """
    try:
        with open("/proc/thread-self/schedstat", "rb", buffering=0) as file:
            return int(file.read(100).split()[1]) / 1e9
    except OSError:
        return None
