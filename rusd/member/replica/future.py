"""Callbacks and futures that deliver the result of a proposal or a read."""

from collections.abc import Callable

import trio

Callback = Callable[[object, Exception | None], None]
"""Called once with the result: ``callback(result, None)`` or ``callback(None, error)``."""


class Future:
    """The result of a proposal or a read, for a task that wants to wait.

    Pass :meth:`settle` as the callback, and then call :meth:`wait`::

        future = Future()
        replica.propose(kind, request, future.settle)
        result = await future.wait()
    """

    def __init__(self) -> None:
        self._done = trio.Event()
        self._result: object = None
        self._error: Exception | None = None

    def settle(self, result: object, error: Exception | None) -> None:
        """Store the result or the error, and wake the waiting task."""
        self._result, self._error = result, error
        self._done.set()

    async def wait(self) -> object:
        """Wait for the result and return it, or raise the error.  Can be called only once."""
        await self._done.wait()
        if self._error is not None:
            try:
                raise self._error
            finally:
                # The error and its traceback would form a reference cycle.  It might never be freed, because
                # the server checks new objects for cycles only once (rusd.base.collector).
                self._error = None
        return self._result
