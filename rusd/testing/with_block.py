"""Context manager support for test servers and clusters."""

from __future__ import annotations

from collections.abc import Callable
from types import TracebackType
from typing import Self, TypeVar

import trio

from rusd.testing.faulty import Faulty
from rusd.testing.patched_python import real_files

T = TypeVar("T")

__tracebackhide__ = True  # hide these frames, so that pytest points at the test


class WithBlock(Faulty):
    """A server or a cluster that runs for the duration of a ``with`` block.

    ``async with`` works too, under Trio and asyncio.
    """

    async def _open(self) -> None:
        """Start everything, and wait until it is serving clients."""
        raise NotImplementedError

    def _close(self) -> None:
        """Release the resources that the constructor and :meth:`_open` acquired."""
        self._loop.stop()

    def __enter__(self) -> Self:
        self._loop.start()
        try:
            with real_files():  # because startup imports modules
                self._loop.run(self._open)
        except BaseException:
            self._close()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._close()
        if kind is None:
            self.check_faults()

    async def __aenter__(self) -> Self:
        if trio.lowlevel.in_trio_task():  # saves importing asyncio, which takes 30 ms
            return await _in_thread(self.__enter__)
        import asyncio

        try:
            return await _in_thread(self.__enter__)
        except asyncio.CancelledError:
            self._close()  # because the server has started, and __aexit__ will not be called
            raise

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await _in_thread(lambda: self.__exit__(kind, error, trace))


async def _in_thread(function: Callable[[], T]) -> T:
    """Call ``function`` in a worker thread, under Trio or asyncio.

    The function runs to completion even if the caller is cancelled, so that no server is left running.
    """
    if trio.lowlevel.in_trio_task():
        with trio.CancelScope(shield=True):
            return await trio.to_thread.run_sync(function)
    import asyncio
    from concurrent.futures import ThreadPoolExecutor

    with ThreadPoolExecutor(1) as worker:  # the end of this block waits for the function
        return await asyncio.shield(asyncio.wrap_future(worker.submit(function)))
