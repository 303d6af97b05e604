"""Crash points for a member that shares its process and its event loop with other members.

Such a member can neither exit nor block the event loop.  A sleep is simulated by pausing the member, so that
it sends nothing.  A crash pauses and cancels it, and every later crash point raises an exception until the
member has stopped.
"""

import contextlib
from collections.abc import Callable

import trio

from rusd.control.crash_points import CrashPoints
from rusd.testing.event_loop import EventLoop


class CrashedError(Exception):
    """Raised to abort the remaining work of a member that has crashed at a crash point."""


class Crashes:
    """One member's crash points.  The ``halt`` callback immediately pauses and cancels its server.

    Only :meth:`reach` may be called outside ``loop``.
    """

    def __init__(self, loop: EventLoop, halt: Callable[[], None]) -> None:
        self._loop = loop
        self._halt = halt
        self._points = CrashPoints(self._die, self._sleep)
        self._set_paused: Callable[[bool], None] = lambda _paused: None
        self._awake_at: float | None = None
        self._is_held = False
        self._is_used = False  # whether a crash or a sleep was ever planned
        self.planned: dict[str, bool] = {}
        """Maps each point where a crash is planned to whether that crash includes a power loss."""
        self.died_at = ""
        """The point where the member crashed, or "" if it hasn't crashed since it last started."""
        self.has_lost_power = False

    def crash_at(self, point: str, skip: int, *, power_loss: bool) -> None:
        """Plan a crash at ``point``.  Raises :class:`ValueError` for invalid arguments."""
        self._is_used = True
        self._points.crash_at(point, skip)
        self.planned[point] = power_loss

    def sleep_at(
        self, point: str, seconds: float, skip: int, times: int | None, set_paused: Callable[[bool], None]
    ) -> None:
        """Plan a sleep at ``point``, using ``set_paused`` to pause and resume the member.

        Raises :class:`ValueError` for invalid arguments.
        """
        self._is_used = True
        self._points.sleep_at(point, seconds, skip, times)
        self._set_paused = set_paused
        self.planned.pop(point, None)

    def describe(self) -> list[str]:
        """Describe the planned crashes and sleeps, and the current sleep."""
        return self._points.describe() + ([] if self._awake_at is None else ["asleep at a crash point"])

    def clear(self) -> None:
        """Drop all planned crashes and sleeps, and wake the member if it is sleeping."""
        self._points.clear()
        self.planned.clear()
        self._end_sleep()

    def hold(self, is_held: bool) -> None:
        """Record that the test paused or resumed the member, so that a sleep doesn't override that."""
        self._is_held, self._awake_at = is_held, None

    def started(self) -> None:
        """Reset the crash and sleep state when the member starts."""
        self.hold(False)
        self.died_at, self.has_lost_power = "", False

    def reach(self, point: str) -> None:
        """The environment's ``crash_point`` hook.  Raises :class:`CrashedError` once the member crashed."""
        if not self._is_used:  # a write passes about 50 points in a cluster
            return
        if not self.died_at:
            self._points.reach(point)
        if self.died_at:
            raise CrashedError(f"the member crashed at the crash point {self.died_at}")

    def _die(self, point: str) -> None:
        def die() -> None:
            self.died_at, self.has_lost_power = point, self.planned.pop(point, False)
            self._halt()

        self._in_loop(die)

    def _sleep(self, seconds: float) -> None:
        def sleep() -> None:
            if self._is_held:
                return
            self._awake_at = trio.current_time() + seconds
            self._set_paused(True)
            self._loop.nursery.start_soon(self._wake, self._awake_at, name="end a sleep at a crash point")

        self._in_loop(sleep)

    async def _wake(self, at: float) -> None:
        await trio.sleep_until(at)
        if at == self._awake_at:
            self._end_sleep()

    def _end_sleep(self) -> None:
        if self._awake_at is not None:
            self._awake_at = None
            self._set_paused(False)

    def _in_loop(self, function: Callable[[], None]) -> None:
        if trio.lowlevel.in_trio_task():
            function()
            return
        with contextlib.suppress(RuntimeError):  # the event loop is being stopped, together with the member
            self._loop.call(function)
