"""Helpers that run several calls concurrently and collect their results."""

from collections.abc import Awaitable, Callable, Iterable

import trio


async def gather[T](calls: Iterable[Callable[[], Awaitable[T]]]) -> list[T]:
    """Run all ``calls`` concurrently, and return their results in the same order."""
    results: dict[int, T] = {}

    async def run(number: int, call: Callable[[], Awaitable[T]]) -> None:
        results[number] = await call()

    async with trio.open_nursery() as nursery:
        for number, call in enumerate(calls):
            nursery.start_soon(run, number, call)
    return [results[number] for number in sorted(results)]


async def first[T](calls: Iterable[Callable[[], Awaitable[T | None]]]) -> T | None:
    """Run all ``calls`` concurrently until one returns something other than ``None``.

    Return that result and cancel the other calls, or return ``None`` if there is no such result.
    """
    results: list[T] = []

    async def run(call: Callable[[], Awaitable[T | None]]) -> None:
        result = await call()
        if result is not None:
            results.append(result)
            nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        for call in calls:
            nursery.start_soon(run, call)
    return results[0] if results else None


async def wait_any(*waits: Callable[[], Awaitable[object]]) -> None:
    """Run all ``waits`` concurrently, and return when the first one does."""

    async def wait(one: Callable[[], Awaitable[object]]) -> None:
        await one()
        nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        for one in waits:
            nursery.start_soon(wait, one)


async def with_background[T](
    background: Callable[[], Awaitable[None]], work: Callable[[], Awaitable[T]]
) -> T:
    """Run ``background`` until ``work`` finishes, and return the result of ``work``.

    An exception from ``work`` propagates unwrapped, not in an exception group.
    """
    failure: Exception | None = None
    async with trio.open_nursery() as nursery:
        nursery.start_soon(background)
        try:
            result = await work()
        except Exception as error:
            failure = error
        nursery.cancel_scope.cancel()
    if failure is not None:
        try:
            raise failure
        finally:
            del failure  # its traceback refers to this frame, which would create a cycle
    return result
