"""Runs Trio in a background thread, for tests that use a different event loop or none."""

import contextlib
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from functools import partial
lazy import asyncio  # it takes a twelfth of the startup time of `rusd cluster`

import trio

from rusd.control.calls import InconclusiveError
from rusd.testing.patched_python import green_threads_problem

SIGNAL_SECONDS = 0.25
"""How often a blocked caller wakes up, so that Python can run signal handlers.

The system may deliver a signal to any thread, for example one that has just started a process.  That does not
wake the main thread, which is the only one that can raise :class:`KeyboardInterrupt`.
"""

__tracebackhide__ = True  # hide these frames, so that pytest points at the test


class EventLoop:
    """Runs Trio in a background thread between :meth:`start` and :meth:`stop`.

    Alternatively, :meth:`serve` uses the caller's event loop.  ``clock`` replaces Trio's default clock in the
    background thread.
    """

    def __init__(self, clock: trio.abc.Clock | None = None) -> None:
        self._clock = clock
        self._thread = threading.Thread(target=self._run, name="rusd", daemon=True)
        self._ready: Future[trio.lowlevel.TrioToken] = Future()
        self._nursery: trio.Nursery | None = None  # None while no task can be started

    @property
    def nursery(self) -> trio.Nursery:
        """The nursery for tasks that run until the loop stops.  They must handle all their own errors."""
        if self._nursery is None:
            raise RuntimeError("the event loop is not running")
        return self._nursery

    @property
    def is_running(self) -> bool:
        """Whether tasks can be started."""
        return self._nursery is not None

    def start(self) -> None:
        """Start the thread, and wait until other methods can be called.

        Raises :class:`RuntimeError` under eventlet's or gevent's monkey patches.
        """
        if problem := green_threads_problem():
            raise RuntimeError(problem)
        self._thread.start()
        self._ready.result()

    def stop(self) -> None:
        """Cancel all tasks, and wait for the thread to exit."""
        if self._thread.is_alive():
            with contextlib.suppress(trio.RunFinishedError):
                self._ready.result().run_sync_soon(self._cancel)
            self._thread.join()

    async def serve(self, main: Callable[[], Awaitable[None]]) -> None:
        """Run in the caller's event loop until ``main`` returns.  Errors are raised as an exception group."""
        async with trio.open_nursery() as self._nursery:
            self._ready.set_result(trio.lowlevel.current_trio_token())
            try:
                await main()
            finally:
                self._cancel()

    def run[T](self, function: Callable[..., Awaitable[T]], *arguments: object) -> T:
        """Call an async function in the loop, and return its result.  This blocks the calling thread.

        Raises the function's exception, and :class:`RuntimeError` if the loop is not running.
        """
        future = self._submit(partial(function, *arguments), trio.CancelScope())
        while not future.done():
            with contextlib.suppress(TimeoutError):
                future.exception(SIGNAL_SECONDS)
        return _result(future)

    async def run_async[T](self, function: Callable[..., Awaitable[T]], *arguments: object) -> T:
        """Like :meth:`run`, but for a caller in another asyncio or Trio event loop.

        If the caller is cancelled, so is the function.
        """
        scope = trio.CancelScope()
        future = self._submit(partial(function, *arguments), scope)
        try:
            await _wait_done(future)
        finally:
            with contextlib.suppress(trio.RunFinishedError):
                self._ready.result().run_sync_soon(scope.cancel)
        return _result(future)

    def _submit[T](self, function: Callable[[], Awaitable[T]], scope: trio.CancelScope) -> Future[T]:
        if not self._ready.done():
            raise RuntimeError("the server was not started; use it in a with statement")
        future: Future[T] = Future()

        async def call() -> None:
            with scope:
                try:
                    result = await function()
                except trio.Cancelled:
                    future.set_exception(RuntimeError("the server was stopped"))
                    raise
                except BaseException as error:
                    future.set_exception(error)
                else:
                    future.set_result(result)

        def begin() -> None:
            if self._nursery is None:
                future.set_exception(RuntimeError("the server was stopped"))
            else:
                self._nursery.start_soon(call)

        try:
            self._ready.result().run_sync_soon(begin)
        except trio.RunFinishedError:
            raise RuntimeError("the server was stopped") from None
        return future

    def wait[T](self, function: Callable[[], Awaitable[T]], awaitable_form: str) -> T:
        """Like :meth:`run`, but for a function that waits for clients.

        Blocking would stall any client in the caller's own event loop.  If the caller has one, the timeout
        message therefore suggests ``awaitable_form``, the name of the async equivalent.
        """
        try:
            return self.run(function)
        except (TimeoutError, InconclusiveError) as error:
            advice = f"\nThis wait blocked the test's event loop. Use `await {awaitable_form}(…)` instead."
            raise type(error)(f"{error}{advice if _is_in_event_loop() else ''}") from None

    def call[T](self, function: Callable[[], T]) -> T:
        """Like :meth:`run`, but for a synchronous function."""

        async def call() -> T:
            return function()

        return self.run(call)

    def _run(self) -> None:
        try:
            trio.run(self.serve, trio.sleep_forever, clock=self._clock)
        except BaseException as error:
            if not self._ready.done():
                self._ready.set_exception(error)
            raise

    def _cancel(self) -> None:
        if self._nursery is not None:
            self._nursery.cancel_scope.cancel()
            self._nursery = None


def _result[T](future: Future[T]) -> T:
    error = future.exception()
    if isinstance(error, ValueError | TypeError | TimeoutError | InconclusiveError):
        raise error.with_traceback(None)  # only the caller's code matters
    return future.result()


def _is_in_event_loop() -> bool:
    with contextlib.suppress(RuntimeError):
        return bool(trio.lowlevel.in_trio_task() or asyncio.get_running_loop())
    return False


async def _wait_done[T](future: Future[T]) -> None:
    """Wait under Trio or asyncio until another thread has completed ``future``."""
    done: trio.Event | asyncio.Event
    call_soon: Callable[[Callable[[], None]], object]
    if trio.lowlevel.in_trio_task():
        done, call_soon = trio.Event(), trio.lowlevel.current_trio_token().run_sync_soon
    else:
        done, call_soon = asyncio.Event(), asyncio.get_running_loop().call_soon_threadsafe

    def wake(_future: Future[T]) -> None:
        with contextlib.suppress(RuntimeError):  # the caller was cancelled, and its event loop has ended
            call_soon(done.set)

    future.add_done_callback(wake)
    await done.wait()
