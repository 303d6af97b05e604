"""Worker threads for calls that may block for a long time, such as fsync."""

import os
import select
import threading
from collections.abc import Callable
from typing import Protocol, cast

import trio

_MAX_THREADS = 16


class Threads(Protocol):
    """Runs blocking calls outside of the event loop."""

    async def run[T](self, function: Callable[..., T], *arguments: object) -> T:
        """Call ``function(*arguments)`` in a thread and return its result.

        A call can't be cancelled once it has begun.
        """


class WorkerThreads:
    """Runs calls in Trio's worker threads.  It has its own limit of 16 threads, so other code that uses many
    threads can't delay these calls.
    """

    def __init__(self) -> None:
        self._limiter = trio.CapacityLimiter(_MAX_THREADS)

    async def run[T](self, function: Callable[..., T], *arguments: object) -> T:
        # An exception that Trio brings back from a thread is part of a reference cycle.
        errors: list[Exception] = []
        result = await trio.to_thread.run_sync(_catch, errors, function, arguments, limiter=self._limiter)
        if errors:
            raise errors.pop()
        return cast("T", result)


def _catch(errors: list[Exception], function: Callable[..., object], arguments: tuple[object, ...]) -> object:
    try:
        return function(*arguments)
    except Exception as error:
        errors.append(error)
        return None


class LimitedThreads:
    """Runs at most ``limit`` concurrent calls on ``threads``.  Further calls wait.

    This keeps client-triggered work, such as password checks, from starving file writes.
    """

    def __init__(self, threads: Threads, limit: int) -> None:
        self._threads = threads
        self._slots = trio.Semaphore(limit)

    async def run[T](self, function: Callable[..., T], *arguments: object) -> T:
        async with self._slots:
            return await self._threads.run(function, *arguments)


class StandbyThread:
    """A dedicated thread for calls that usually return quickly, but may hang.  It runs one call at a time.

    The event loop blocks for the typical duration of a call, because that is cheaper than being woken through
    Trio.  Create this object in the event loop, and close it with :meth:`aclose`.

    The two threads wake each other through pipes.  With a lock or a queue, the waking thread would still hold
    the GIL, so the other one would wake up only to wait again.
    """

    def __init__(self, name: str) -> None:
        self._called, self._call = os.pipe()  # one byte for each call
        self._returned, self._return = os.pipe()  # one byte for each completed call
        self._poll = select.poll()
        self._poll.register(self._returned, select.POLLIN)
        self._function: Callable[[], None] | None = None  # None between calls
        self._error: BaseException | None = None
        self._thread = threading.Thread(target=self._serve, name=name, daemon=True)
        self._thread.start()

    def call(self, function: Callable[[], None], seconds: float) -> bool:
        """Call ``function`` in the thread, and block for at most ``seconds``.  Its exceptions are re-raised.

        Returns False if the function is still running, or if ``seconds`` is 0.  In that case, :meth:`finish`
        must return before the next call.
        """
        self._function = function
        os.write(self._call, b".")
        if not seconds or not self._poll.poll(seconds * 1000):
            return False
        self._end_call()
        return True

    async def finish(self) -> None:
        """Wait for a call to finish after :meth:`call` returned False.  Its exceptions are re-raised.

        A task can start waiting before the call is made, so that it is woken only once per call.
        """
        await trio.lowlevel.wait_readable(self._returned)
        while not self._poll.poll(0):  # spurious wakeup from a call that finished in time
            await trio.lowlevel.wait_readable(self._returned)
        self._end_call()

    async def aclose(self) -> None:
        """Stop the thread.

        First wait for any running call, even if cancelled, and re-raise its exception.
        """
        try:
            if self._function is not None:
                with trio.CancelScope(shield=True):
                    await self.finish()
        finally:
            # Closing the pipe would not stop the thread, because a forked child may also hold it open.
            os.write(self._call, b".")
            self._thread.join()
            for descriptor in (self._called, self._call, self._returned, self._return):
                os.close(descriptor)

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
