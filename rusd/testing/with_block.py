"""Context manager support for test servers and clusters."""

import os
import sys
from collections.abc import Callable
from types import FrameType, TracebackType
from typing import Self
lazy import asyncio
lazy from concurrent.futures import ThreadPoolExecutor

import trio

from rusd.base.lazy import hide_lazy_names
from rusd.control.status import FailureDetails
from rusd.testing.event_loop import EventLoop
from rusd.testing.faulty import Faulty, UnmetFaultError
from rusd.testing.patched_python import real_files
from rusd.testing.saved_pages import FOLDER_VARIABLE, PageFolder, describe_failure

__tracebackhide__ = True  # hide these frames, so that pytest points at the test


class WithBlock(Faulty):
    """A server or a cluster that runs for the duration of a ``with`` block.

    ``async with`` works too, under Trio and asyncio.
    """

    saves_page = True
    """Whether a block that fails saves the timeline page.  It is false if the block is not a test."""

    def saved_page(self, title: str, values: bool, since: int, failure: FailureDetails | None = None) -> str:
        """Return the timeline page as one HTML file.  After the block, the page has only the timeline."""

        async def render() -> str:
            routes = self.make_routes()
            return await routes.saved_page(title=title, values=values, since=since, failure=failure)

        if self._loop.is_running:
            return self._loop.run(render)
        loop = EventLoop()
        loop.start()
        try:
            return loop.run(render)
        finally:
            loop.stop()

    def _save_if_failed(self, error: BaseException | None, caller: FrameType) -> None:
        if error is None:
            try:
                self.check_faults()
            except UnmetFaultError as unmet:
                self._save_if_failed(unmet, caller)
                raise  # even if a client has triggered the fault while the page was being saved
        kind = type(error).__name__  # by name, because the test may use neither pytest nor unittest
        if error is not None and (kind == "Failed" or (isinstance(error, Exception) and kind != "SkipTest")):
            function = caller.f_code.co_name
            name = function if function.isidentifier() else os.path.basename(sys.argv[0])
            failure = describe_failure(error, caller.f_code.co_filename)
            sys.stderr.write(f"{PageFolder().save(self, name, failure=failure)}\n")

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
        hide_lazy_names()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            if self.saves_page and os.environ.get(FOLDER_VARIABLE):
                self._save_if_failed(error, trace.tb_frame if trace else sys._getframe(1))
        finally:
            self._close()
        if kind is None:
            self.check_faults()

    async def __aenter__(self) -> Self:
        if trio.lowlevel.in_trio_task():  # saves importing asyncio, which takes 30 ms
            return await _in_thread(self.__enter__)
        try:
            return await _in_thread(self.__enter__)
        except asyncio.CancelledError:
            self._close()  # because the server has started, and __aexit__ will not be called
            raise

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await _in_thread(lambda: self.__exit__(kind, error, trace))


async def _in_thread[T](function: Callable[[], T]) -> T:
    """Call ``function`` in a worker thread, under Trio or asyncio.

    The function runs to completion even if the caller is cancelled, so that no server is left running.
    """
    if trio.lowlevel.in_trio_task():
        with trio.CancelScope(shield=True):
            return await trio.to_thread.run_sync(function)
    with ThreadPoolExecutor(1) as worker:  # the end of this block waits for the function
        return await asyncio.shield(asyncio.wrap_future(worker.submit(function)))
