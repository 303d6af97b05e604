"""Deadlines measured on the environment's clock, which may differ from Trio's."""

from collections.abc import Awaitable, Callable

import trio

lazy from rusd.environment import Clock


async def finish_by[T](clock: Clock, deadline: float, work: Callable[[], Awaitable[T]]) -> T:
    """Return the result of ``await work()``, or raise :class:`trio.TooSlowError` at ``deadline``.

    ``deadline`` is a ``clock.monotonic()`` time.  Exceptions from ``work`` propagate unwrapped, not in an
    exception group.
    """
    outcome: list[T] = []
    failure: list[Exception] = []

    async def run() -> None:
        try:
            outcome.append(await work())
        except Exception as error:
            failure.append(error)
        nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(run)
        await clock.sleep_until(deadline)
        nursery.cancel_scope.cancel()
    if failure:
        raise failure.pop()  # in the list, it would form a cycle with its traceback
    if not outcome:
        raise trio.TooSlowError
    return outcome[0]


async def rest(clock: Clock, seconds: float) -> None:
    """Sleep between two steps or retries of work that a client is waiting for.

    The sleep also times out on Trio's clock, because the work must continue while a test has frozen
    ``clock``.
    """
    with trio.move_on_after(seconds):
        await clock.sleep_until(clock.monotonic() + seconds)
        return
    await clock.sleep_until(clock.monotonic())  # if a test has paused this member, it stays paused
