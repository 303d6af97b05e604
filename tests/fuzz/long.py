"""Drive long responses step by step without Trio, so that anything can happen between two steps."""

import types
from collections.abc import Awaitable, Callable, Generator, MutableSet
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Any

import trio

from rusd.base.steps import Steps, TimeBudget
from rusd.base.tasks.long_work import LongWork
from rusd.rpc.grpc import LongAnswer, StatusError


@types.coroutine
def pause() -> Generator[None]:
    """Yield to the code that drives the coroutine."""
    yield


class HandWork(LongWork):
    """A ``LongWork`` that needs no tasks, because each wait is a :func:`pause`."""

    def turn(self) -> AbstractAsyncContextManager[None]:
        return _Slot()

    def collecting(self, size: int) -> AbstractAsyncContextManager[None]:
        return nullcontext()

    async def run[T](self, steps: Steps[T], budget: TimeBudget) -> T:
        try:
            while True:
                await pause()
                budget.left = self.sizes.turn_records
                try:
                    next(steps)
                except StopIteration as stop:
                    return stop.value  # type: ignore[no-any-return]
        finally:
            steps.close()

    def discard(self, collection: list[Any] | dict[Any, Any] | MutableSet[Any]) -> None:
        collection.clear()  # immediately, to catch any code that still uses it


class _Slot(AbstractAsyncContextManager[None]):
    async def __aenter__(self) -> None:
        await pause()

    async def __aexit__(self, *_exception: object) -> None:
        pass


class Parts:
    """Collects the parts of a response.  Each send awaits ``wait()``."""

    def __init__(self, wait: Callable[[], Awaitable[None]]) -> None:
        self._wait = wait
        self.size: int | None = None
        self.data = b""

    def keep(self, size: int) -> None:
        pass

    def begin(self, size: int) -> None:
        assert self.size is None, "begun twice"
        self.size = size

    async def send(self, part: bytes) -> None:
        assert self.size is not None, "a part before the beginning"
        self.data += part
        assert len(self.data) <= self.size, "more than was announced"
        await self._wait()

    def whole(self) -> bytes:
        """Return the complete response, which must have the announced size."""
        assert self.size == len(self.data), "less than was announced"
        return self.data


class LongJob:
    """A long response in progress.  ``done`` is called with its bytes, or ``failed`` with its error."""

    def __init__(
        self, answer: LongAnswer, done: Callable[[bytes], object], failed: Callable[[StatusError], object]
    ) -> None:
        self._parts = Parts(pause)
        self._coroutine: Any = answer.send(self._parts)
        self._done = done
        self._failed = failed

    def step(self) -> bool:
        """Run to the next pause, and return whether the response is finished."""
        try:
            self._coroutine.send(None)
        except StopIteration:
            self._done(self._parts.whole())
        except StatusError as error:
            assert self._parts.size is None, "failed although it had begun"
            self._failed(error)
        else:
            return False
        return True

    def cancel(self) -> None:
        """Abandon the response, as when its client disconnects."""
        self._coroutine.close()


async def send_whole(answer: LongAnswer) -> bytes:
    """Collect a whole long response under Trio."""
    parts = Parts(trio.lowlevel.checkpoint)
    await answer.send(parts)
    return parts.whole()
