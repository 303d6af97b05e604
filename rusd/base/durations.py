"""Durations in Go's format: ``1h2m3.5s``, ``100ms``, ``0s``.

etcd uses them in flags, log lines and error messages.  The rules follow Go's ``time.ParseDuration`` and
``Duration.String``.  A duration is a 64-bit count of nanoseconds.
"""

import math
import re

NANOSECONDS_PER_SECOND = 1_000_000_000
MAXIMUM_NANOSECONDS = (1 << 63) - 1

_UNITS = {
    "ns": 1,
    "us": 1_000,
    "\u00b5s": 1_000,  # the micro sign
    "\u03bcs": 1_000,  # the Greek letter mu
    "ms": 1_000_000,
    "s": NANOSECONDS_PER_SECOND,
    "m": 60 * NANOSECONDS_PER_SECOND,
    "h": 3600 * NANOSECONDS_PER_SECOND,
}
_PART = re.compile(r"([0-9]*)(?:\.([0-9]*))?([^0-9.]*)")


def parse_duration(text: str) -> int:
    """Parse a Go duration into nanoseconds, rounded down to a whole number.

    Raises :class:`ValueError` with Go's message if ``text`` isn't a valid duration.
    """
    sign = -1 if text.startswith("-") else 1
    rest = text[1:] if text[:1] in ("-", "+") else text
    if rest == "0":
        return 0
    if not rest:
        raise ValueError(f'time: invalid duration "{text}"')
    total = 0
    while rest:
        part = _PART.match(rest)
        if part is None or not (part[1] or part[2]):
            raise ValueError(f'time: invalid duration "{text}"')
        if not part[3]:
            raise ValueError(f'time: missing unit in duration "{text}"')
        unit = _UNITS.get(part[3])
        if unit is None:
            raise ValueError(f'time: unknown unit "{part[3]}" in duration "{text}"')
        total += int(part[1] or 0) * unit + _fraction(part[2] or "", unit)
        rest = rest[part.end() :]
    if total > MAXIMUM_NANOSECONDS + (sign < 0):
        raise ValueError(f'time: invalid duration "{text}"')
    return sign * total


def parse_seconds(text: str) -> float:
    """Parse a duration from one of rusd's own flags into seconds: ``30``, ``30s``, ``5m`` or ``1h30m``.

    Raises :class:`ValueError` with a message that is worded to follow the flag's name.
    """
    try:
        value = float(text) if text[-1:] in "0123456789." else parse_duration(text) / NANOSECONDS_PER_SECOND
    except ValueError:
        value = math.nan
    if not math.isfinite(value):
        raise ValueError(f"must be a time such as 30, 30s or 5m, not {text!r}")
    return value


def _fraction(digits: str, unit: int) -> int:
    """Convert the fractional part of a duration to nanoseconds.

    ``digits`` are the digits after the decimal point, and ``unit`` is the unit's length in nanoseconds.  Like
    Go, this uses floats, so that ``0.33333333333333333h`` is exactly 20 minutes.
    """
    value, scale = 0, 1.0
    for digit in digits:
        if value > MAXIMUM_NANOSECONDS // 10:
            break
        value, scale = value * 10 + int(digit), scale * 10
    return int(float(value) * (float(unit) / scale))


def format_duration(nanoseconds: int) -> str:
    """Format a duration as Go does: ``0s``, ``1.5ms``, ``2h0m0s``."""
    sign = "-" if nanoseconds < 0 else ""
    rest = abs(nanoseconds)
    if rest == 0:
        return "0s"
    if rest < NANOSECONDS_PER_SECOND:
        name, unit = ("ns", 1) if rest < 1_000 else ("µs", 1_000) if rest < 1_000_000 else ("ms", 1_000_000)
        return f"{sign}{_decimal(rest, unit)}{name}"
    minutes, rest = divmod(rest, 60 * NANOSECONDS_PER_SECOND)
    hours, minutes = divmod(minutes, 60)
    seconds = _decimal(rest, NANOSECONDS_PER_SECOND)
    if hours:
        return f"{sign}{hours}h{minutes}m{seconds}s"
    if minutes:
        return f"{sign}{minutes}m{seconds}s"
    return f"{sign}{seconds}s"


def format_seconds(seconds: float) -> str:
    """Like :func:`format_duration`, for a duration in seconds."""
    return format_duration(round(seconds * NANOSECONDS_PER_SECOND))


def _decimal(value: int, unit: int) -> str:
    """Format ``value / unit`` exactly, without trailing zeros.  ``unit`` is a power of ten."""
    whole, fraction = divmod(value, unit)
    if not fraction:
        return str(whole)
    return f"{whole}.{fraction:0{len(str(unit)) - 1}d}".rstrip("0")
