"""The size of etcd's database file, which grows with the state but shrinks only by a defragmentation."""

from collections.abc import Callable


class DatabaseSize:
    """The peak of ``bytes_in_use()`` since the last defragmentation.

    Writes don't have to update it.  It is enough to call :meth:`measure` whenever the state may shrink.
    """

    def __init__(self, bytes_in_use: Callable[[], int]) -> None:
        self._bytes_in_use = bytes_in_use
        self._peak = 0  # since the latest defragmentation began
        self._earlier_peak = 0  # before that, or 0 if that defragmentation has finished

    @property
    def has_freed_space(self) -> bool:
        """Whether the state is smaller than it was at its peak."""
        return max(self._peak, self._earlier_peak) > self._bytes_in_use()

    def measure(self) -> int:
        """Record the state's current size, and return the peak, in bytes."""
        in_use = self._bytes_in_use()
        if in_use > self._peak:  # noqa: PLR1730 - each write comes here, and max() takes twice as long
            self._peak = in_use
        return self._peak if self._peak > self._earlier_peak else self._earlier_peak

    def grow_to(self, size: int) -> None:
        """Raise the peak to at least ``size`` bytes."""
        self._peak = max(self._peak, size)

    def begin_defragmentation(self) -> None:
        """Start tracking a new peak.  The old one still counts, because the defragmentation may fail."""
        self._earlier_peak, self._peak = self.measure(), 0

    def finish_defragmentation(self) -> None:
        """Forget the peak from before :meth:`begin_defragmentation`."""
        self._earlier_peak = 0
