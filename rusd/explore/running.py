"""How ``etcd.explore`` finds the run that it belongs to.

A test may call it on any server, also one that it has made itself, and in any thread.  So this is a variable
of the process, in which only one test runs at a time.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from typing import Any

Explorer = Any
"""A ``Trial``, which is not imported here because every run of pytest loads this."""

_offers: list[Callable[[], Explorer]] = []


@contextlib.contextmanager
def offered(find: Callable[[], Explorer]) -> Iterator[None]:
    """Let ``find`` supply the trial during the ``with`` block."""
    _offers.append(find)
    try:
        yield
    finally:
        _offers.remove(find)


def find_trial() -> Explorer | None:
    """Return the trial of the running test, or None if nothing would repeat the test."""
    return _offers[-1]() if _offers else None
