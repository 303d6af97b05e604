"""Replacements for Trio's worker threads.

One runs each call in the event loop.  The other starts a new thread for each call, which ends with the call.
"""

import threading
from collections.abc import Callable
from concurrent.futures import Future

import trio


class InlineThreads:
    """A fake :class:`~rusd.environment.Threads` that runs each function directly in the event loop.

    Use it with Trio's mock clock.  That clock jumps ahead whenever no task can run, so it would also jump
    while a real thread was still working.

    ``seconds`` is a function that returns how long a call takes on Trio's clock.  The call is made at the end
    of that time.  Like a call in a thread, it can't be cancelled once it has begun.
    """

    def __init__(self, seconds: Callable[[], float] = lambda: 0.0) -> None:
        self._seconds = seconds

    async def run[T](self, function: Callable[..., T], *arguments: object) -> T:
        await trio.lowlevel.checkpoint()
        with trio.CancelScope(shield=True):
            await trio.sleep(self._seconds())
        return function(*arguments)


class EndingThreads:
    """A :class:`~rusd.environment.Threads` with a new thread for each call.

    Trio keeps its worker threads for ten seconds, so a test that checks for leaked threads would find them.
    """

    async def run[T](self, function: Callable[..., T], *arguments: object) -> T:
        await trio.lowlevel.checkpoint()
        token, done = trio.lowlevel.current_trio_token(), trio.Event()
        future: Future[T] = Future()

        def call() -> None:
            try:
                future.set_result(function(*arguments))
            except BaseException as error:
                future.set_exception(error)
            token.run_sync_soon(done.set)

        thread = threading.Thread(target=call, name="rusd worker", daemon=True)
        thread.start()
        with trio.CancelScope(shield=True):
            await done.wait()
        thread.join()
        return future.result()
