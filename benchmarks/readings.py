"""Readings, and how those of two servers are compared.

All ratios have the same meaning: **1 or more means that the second server is as good as the first
or better**.  For example, 2 is twice the rate, half the time or half the memory.
"""

import enum
import statistics
from collections.abc import Iterable, Sequence

import attrs


class Better(enum.Enum):
    """Whether higher or lower values are better."""

    HIGHER = "higher"
    LOWER = "lower"
    NEITHER = "neither"
    """The value is only informative."""


@attrs.frozen
class Reading:
    """One measured number, for one server in one alternation.

    ``table``, ``row`` and ``measure`` (the column) say where it is shown.  ``value`` is in
    ``unit``, or ``None`` if the server doesn't support the operation.
    """

    table: str
    row: str
    measure: str
    unit: str
    better: Better
    value: float | None

    @property
    def key(self) -> tuple[str, str, str]:
        """Identifies what was measured.  It is the same for all servers and alternations."""
        return self.table, self.row, self.measure


@attrs.frozen
class Ratio:
    """The second server compared with the first: median, lowest and highest ratio of all alternations."""

    median: float
    lowest: float
    highest: float


@attrs.define
class Series:
    """All readings of the same thing.

    ``values`` has a list for each server, with one value per alternation.
    """

    table: str
    row: str
    measure: str
    unit: str
    better: Better
    values: dict[str, list[float | None]] = attrs.Factory(dict)

    def median(self, subject: str) -> float | None:
        """Return the median for one server, or ``None`` if it has no values."""
        known = [value for value in self.values.get(subject, ()) if value is not None]
        return statistics.median(known) if known else None

    def ratio(self, first: str, second: str) -> Ratio | None:
        """Return the ratio between two servers, or ``None`` if there is none.

        It is first computed for each alternation, because machines become faster and slower over
        time.
        """
        pairs = zip(self.values.get(first, ()), self.values.get(second, ()), strict=False)
        ratios = [
            ratio
            for one, other in pairs
            if one is not None and other is not None
            if (ratio := quotient(one, other, self.better)) is not None
        ]
        if not ratios:
            return None
        return Ratio(statistics.median(ratios), min(ratios), max(ratios))


def quotient(first: float, second: float, better: Better) -> float | None:
    """Return how good ``second`` is compared with ``first``, or ``None`` if a ratio has no meaning."""
    if better is Better.LOWER:
        first, second = second, first
    if better is Better.NEITHER or first <= 0 or second <= 0:
        return None
    return second / first


def collect(readings: Iterable[tuple[str, int, Reading]]) -> list[Series]:
    """Group readings by what was measured, in the order in which they first appear.

    The input has tuples of a server's name, the number of the alternation (from 1), and the
    reading.  A missing alternation becomes ``None``, so that the others are still compared with the
    right partner.
    """
    found: dict[tuple[str, str, str], Series] = {}
    for subject, number, reading in readings:
        series = found.get(reading.key)
        if series is None:
            series = Series(reading.table, reading.row, reading.measure, reading.unit, reading.better)
            found[reading.key] = series
        values = series.values.setdefault(subject, [])
        values += [None] * (number - 1 - len(values))
        values.append(reading.value)
    return list(found.values())


def tables(series: Sequence[Series]) -> dict[str, list[Series]]:
    """Return the series of each table.  Both keep their order."""
    found: dict[str, list[Series]] = {}
    for one in series:
        found.setdefault(one.table, []).append(one)
    return found
