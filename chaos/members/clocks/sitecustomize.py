"""Runs inside a member, and skews its clocks according to the file ``CHAOS_CLOCK`` (see ``__init__.py``)."""

import contextlib
import functools
import os
import threading
import time
from pathlib import Path

import trio

POLL_SECONDS = 0.05


class SkewedClock(trio.abc.Clock):
    """The clocks of this process.  Its monotonic clock never goes back."""

    def __init__(self, orders: Path) -> None:
        self._orders = orders
        self._real_monotonic, self._real_time = time.monotonic, time.time
        self._lock = threading.RLock()
        self._order = ""
        self._next_poll = 0.0
        # The current skew applies between these two real times.  _ahead carries over earlier skews.
        self._begin = self._end = 0.0
        self._ahead = 0.0
        self._rate = 1.0
        self._wall_jump = 0.0

    def monotonic(self) -> float:
        """A skewed replacement for :func:`time.monotonic`."""
        with self._lock:
            now = self._real_monotonic()
            return now + self._lead(now)

    def time(self) -> float:
        """A skewed replacement for :func:`time.time`."""
        with self._lock:
            now = self._real_monotonic()
            return self._real_time() + self._lead(now) + (self._wall_jump if now < self._end else 0.0)

    def start_clock(self) -> None:
        pass

    def current_time(self) -> float:
        return self.monotonic()

    def deadline_to_sleep_time(self, deadline: float) -> float:
        return min(POLL_SECONDS, (deadline - self.monotonic()) / max(1.0, self._rate))

    def _lead(self, now: float) -> float:
        """Return how far ahead the monotonic clock is at the real time ``now``, in seconds."""
        lead = self._ahead + (self._rate - 1) * (min(now, self._end) - self._begin)
        if now >= self._next_poll:
            self._next_poll = now + POLL_SECONDS
            with contextlib.suppress(OSError):  # no skew has been requested yet
                self._obey(self._orders.read_text(), now, lead)
        return lead

    def _obey(self, order: str, now: float, lead: float) -> None:
        end, rate, jump, wall_jump = map(float, order.split())
        if order != self._order and now < end:
            self._order, self._begin, self._end = order, now, end
            self._ahead, self._rate, self._wall_jump = lead + jump, rate, wall_jump
            self._orders.with_suffix(".obeyed").write_text(order)


def _install(orders: str) -> None:
    clock = SkewedClock(Path(orders))
    time.monotonic, time.time = clock.monotonic, clock.time
    trio.run = functools.partial(trio.run, clock=clock)  # type: ignore[assignment]


if __name__ == "sitecustomize" and "CHAOS_CLOCK" in os.environ:
    _install(os.environ["CHAOS_CLOCK"])
