"""Lets ``etcd.explore`` find the run that it belongs to.

A test may call ``explore`` from any thread and on any server, including one that it created itself.  The
current run is therefore stored in a global, which is safe because a process runs one test at a time.
"""

import contextlib
from collections.abc import Callable, Iterator
from typing import Any

Explorer = Any
"""A ``Trial``.  The class is not imported, because pytest loads this module every time it starts."""

_offers: list[Callable[[], Explorer]] = []
_announcers: list[Callable[[str], None]] = []


@contextlib.contextmanager
def offered(find: Callable[[], Explorer]) -> Iterator[None]:
    """Make :func:`find_trial` call ``find`` for the duration of the ``with`` block."""
    _offers.append(find)
    try:
        yield
    finally:
        _offers.remove(find)


def find_trial() -> Explorer | None:
    """Return the current test's ``Trial``, or None if the test is not under a runner that can repeat it."""
    return _offers[-1]() if _offers else None


@contextlib.contextmanager
def announcing_with(announce: Callable[[str], None]) -> Iterator[None]:
    """Make :func:`find_announcer` return ``announce`` for the duration of the ``with`` block."""
    _announcers.append(announce)
    try:
        yield
    finally:
        _announcers.remove(announce)


def find_announcer() -> Callable[[str], None] | None:
    """Return a function that prints a line past the test runner's output capture, or None outside pytest."""
    return _announcers[-1] if _announcers else None
