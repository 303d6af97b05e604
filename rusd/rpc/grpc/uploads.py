"""Limits how many large requests are received at a time, so that a thousand clients can send one together.

If the server read them all, it would need memory for all of them before the first was complete.  Instead, a
request waits with its first part unacknowledged, so HTTP/2's flow control holds back the rest.  Other calls
on its connection continue.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Final

NARROW_WINDOW: Final = 128 << 10
"""A stream window that keeps a waiting request small.  Requests that declare at most this size never wait."""

PATIENCE_CHECKS: Final = 40
"""For how many checks an admitted request keeps its share while others wait.

The share lapses at the next check.  That must be an odd number of checks after its admission, because odd
checks serve the back of the queue, and even ones serve the front.
"""


def needs_admission(received: int, size: int) -> bool:
    """Return whether a request of ``size`` bytes must be admitted before more than ``received`` are read.

    A request waits once half of the window has arrived, because the server would then send more credit.
    """
    return size > NARROW_WINDOW and received >= NARROW_WINDOW // 2


class Uploads:
    """Admits large requests while those in progress have less than ``limit`` bytes.

    The connections are served round-robin, and one that has a quarter of the limit gets no more.  After a
    call to ``on_waiting``, the owner must call :meth:`check` periodically, until that returns False.
    """

    def __init__(self, limit: int, on_waiting: Callable[[], None]) -> None:
        self.limit = limit
        self._on_waiting = on_waiting
        self._admitted: dict[tuple[object, object], tuple[int, int]] = {}
        """The size of each admitted request, and the value of ``_checks`` when it was admitted."""
        self._shares: Counter[object] = Counter()  # the admitted bytes of each connection
        self._total = 0
        self._waiting: dict[object, dict[object, tuple[int, Callable[[], None]]]] = {}
        self._checks = 0

    @property
    def has_waiters(self) -> bool:
        return bool(self._waiting)

    def enter(self, connection: object, request: object, size: int, resume: Callable[[], None]) -> None:
        """Call ``resume``, now or later, when the rest of a ``request`` of ``size`` bytes may be received."""
        self._waiting.setdefault(connection, {})[request] = (size, resume)
        self._admit_some()
        if self._waiting:
            self._on_waiting()

    def leave(self, connection: object, request: object) -> None:
        """End the wait of ``request``, or free its share.  Does nothing if it has neither."""
        if self._waiting.get(connection, {}).pop(request, None) and not self._waiting[connection]:
            del self._waiting[connection]
        self._take_share(connection, request)
        self._admit_some()

    def check(self) -> bool:
        """Take the shares from requests that have had them for too long.  Return whether any are waiting.

        Those requests continue, within the memory budget.
        """
        self._checks += bool(self._waiting)
        for key, (_, checks) in list(self._admitted.items()):
            if self._checks - checks > PATIENCE_CHECKS:
                self._take_share(*key)
        # The oldest waiters may have stalled too, but always serving the newest could starve them.
        self._admit_some(newest_first=self._checks % 2 == 1)
        return self.has_waiters

    def _take_share(self, connection: object, request: object) -> None:
        size, _ = self._admitted.pop((connection, request), (0, 0))
        self._total -= size
        self._shares[connection] -= size
        if not self._shares[connection]:
            del self._shares[connection]

    def _admit_some(self, *, newest_first: bool = False) -> None:
        while self._total < self.limit:
            order = reversed(self._waiting) if newest_first else iter(self._waiting)
            connection = next((each for each in order if self._shares[each] < self.limit // 4), None)
            if connection is None:
                return
            requests = self._waiting.pop(connection)
            request = next(iter(requests))
            size, resume = requests.pop(request)
            if requests:
                self._waiting[connection] = requests
            self._admitted[connection, request] = (size, self._checks)
            self._shares[connection] += size
            self._total += size
            resume()
