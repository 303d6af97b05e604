"""Distinguishing a steady stream of writes from isolated ones (sans-IO)."""


class Streak:
    """Counts consecutive log batches that are less than ``gap_seconds`` apart.

    After ``length`` such batches, the next write will probably arrive soon and is worth waiting for.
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
        """Return whether the streak is long enough and still going."""
        return self._count >= self._length and now < self._ends_at
