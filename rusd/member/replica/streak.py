"""Telling a steady stream of writes from single ones (sans-IO)."""

from __future__ import annotations


class Streak:
    """Counts the batches of the log that follow each other within ``gap_seconds``.

    The streak holds from ``length`` batches on.  Then the next write is probably near, and worth waiting for.
    """

    def __init__(self, length: int = 100, gap_seconds: float = 0.02) -> None:
        self._length = length
        self._gap_seconds = gap_seconds
        self._count = 0
        self._ends_at = 0.0

    def extend(self, now: float) -> None:
        """Count a batch."""
        self._count = self._count + 1 if now < self._ends_at else 1
        self._ends_at = now + self._gap_seconds

    def holds(self, now: float) -> bool:
        """Return whether the streak is long enough, and has not ended."""
        return self._count >= self._length and now < self._ends_at
