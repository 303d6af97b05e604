"""The lab's clock, which can be slowed down or stopped."""

import math

import trio

from rusd.environment import Clock


class LabClock:
    """A :class:`~rusd.environment.Clock` that runs at ``speed`` times the speed of ``real``.

    All members share one clock, so slowing it down doesn't change their behaviour: no timeout expires early.
    """

    def __init__(self, real: Clock) -> None:
        self._real = real
        self._epoch = real.time() - real.monotonic()
        self._speed = 1.0
        self.running_speed = 1.0
        """The latest speed other than 0, at which the page's Play button continues."""
        self._lab_base = self._real_base = self._start = real.monotonic()
        self._changed = trio.Event()

    @property
    def speed(self) -> float:
        """The ratio of lab time to real time: 1 is normal, and 0 means that time is stopped."""
        return self._speed

    def set_speed(self, speed: float) -> None:
        """Change the speed.  Raises :class:`ValueError` unless it is between 0 and 1."""
        if not 0 <= speed <= 1:
            raise ValueError(f"the speed must be between 0 (stopped) and 1 (real time), not {speed:g}")
        self.running_speed = speed or self.running_speed
        self._move(self.monotonic(), speed)

    def advance(self, seconds: float) -> None:
        """Jump forward by ``seconds``."""
        self._move(self.monotonic() + seconds, self._speed)

    def _move(self, now: float, speed: float) -> None:
        self._lab_base, self._real_base = now, self._real.monotonic()
        self._speed = speed
        changed, self._changed = self._changed, trio.Event()
        changed.set()

    def monotonic(self) -> float:
        return self._lab_base + (self._real.monotonic() - self._real_base) * self._speed

    def time(self) -> float:
        return self._epoch + self.monotonic()

    @property
    def milliseconds(self) -> float:
        """The elapsed lab time in milliseconds."""
        return round((self.monotonic() - self._start) * 1000, 3)

    async def sleep_until(self, deadline: float) -> None:
        await trio.lowlevel.checkpoint()
        while (left := deadline - self.monotonic()) > 0:
            # Sleep at least a microsecond, because rounding can leave too little to move a simulated clock.
            with trio.move_on_after(max(left / self._speed, 1e-6) if self._speed else math.inf):
                await self._changed.wait()
