"""Histograms for the durations that the metrics report."""

from bisect import bisect_left
from collections.abc import Sequence


class Histogram:
    """Counts values in buckets.  ``limits`` are the buckets' inclusive upper bounds, in ascending order.

    The last entry of ``counts`` is for values above all bounds.
    """

    __slots__ = ("_lowest", "counts", "limits", "total")

    def __init__(self, limits: Sequence[float]) -> None:
        self.limits = limits
        self._lowest = limits[0]
        self.counts = [0] * (len(limits) + 1)
        self.total = 0.0

    def observe(self, value: float) -> None:
        """Add ``value`` to the histogram."""
        # Most values fall in the first bucket, and a binary search takes six times as long as this check.
        self.counts[0 if value <= self._lowest else bisect_left(self.limits, value)] += 1
        self.total += value

    def add(self, other: Histogram) -> None:
        """Merge ``other`` into this histogram.  Its bucket bounds must be a superset of this one's."""
        for number, count in enumerate(list(other.counts)):  # another thread may update them
            if count:
                is_above_all = number == len(other.limits)
                bucket = -1 if is_above_all else bisect_left(self.limits, other.limits[number])
                self.counts[bucket] += count
        self.total += other.total


def doubling(first: float, count: int) -> Sequence[float]:
    """Return ``count`` bucket bounds that start at ``first`` and double each time."""
    return [first * 2**number for number in range(count)]
