"""Reduce the server's size limits, so that a few keys exercise the code paths for millions."""

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

from sortedcontainers import SortedList

from rusd.base.sizes import Sizes
from rusd.environment import Hooks


class Scaled(Hooks):
    """Overrides a server's sizes: ``running(hooks=Scaled(page=20))``."""

    def __init__(self, **sizes: int) -> None:
        self._sizes = Sizes(**sizes)

    def choose_sizes(self, sizes: Sizes) -> Sizes:
        return self._sizes


@contextmanager
def short_sorted_lists(load: int) -> Iterator[None]:
    """Make sortedcontainers split its lists at about ``load`` items.  It has no parameter for that."""
    with patch.object(SortedList, "DEFAULT_LOAD_FACTOR", load):
        yield
