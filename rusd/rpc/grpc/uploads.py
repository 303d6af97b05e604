"""Makes large requests take turns, so that a thousand clients can send one at the same time.

If the server read them all together, it would need memory for all of them before the first was complete.
Instead, a request waits with its first part unacknowledged, so HTTP/2's flow control holds back the rest.
Other calls on its connection continue.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from rusd.rpc.http2 import Connection

NARROW_WINDOW: Final = 128 << 10
"""A stream window that keeps a waiting request small.  Requests up to this size never wait."""

PATIENCE_CHECKS: Final = 50
"""How many checks work waits before stalled clients lose their shares.

A stall is measured in checks, so that a pause of this member doesn't count against its clients.
"""


class Uploads:
    """Admits large requests while those in progress have less than ``limit`` bytes.

    After a call to ``on_waiting``, the owner must call :meth:`check` periodically, until that returns False.
    """

    def __init__(self, limit: int, on_waiting: Callable[[], None]) -> None:
        self.limit = limit
        self._on_waiting = on_waiting
        self._admitted: dict[object, int] = {}
        self._admitted_bytes = 0
        self._waiting: dict[object, tuple[int, Callable[[], None]]] = {}
        self._checks = self._released_bytes = 0  # since the last check that found progress

    def enter(self, owner: object, size: int, resume: Callable[[], None]) -> None:
        """Call ``resume``, now or later, when ``owner`` may receive a request of ``size`` bytes."""
        self._waiting[owner] = (size, resume)
        self._admit_some()
        if self._waiting:
            self._on_waiting()

    def leave(self, owner: object) -> None:
        """End the wait of ``owner``, or free its share.  Does nothing if it has neither."""
        self._waiting.pop(owner, None)
        size = self._admitted.pop(owner, 0)
        self._admitted_bytes -= size
        self._released_bytes += size
        self._admit_some()

    def check(self) -> bool:
        """Take the shares from requests that block others for too long.  Return whether any are waiting."""
        self._checks += 1
        if self._released_bytes >= self.limit // 8 or not self._waiting:
            self._checks = self._released_bytes = 0
        elif self._checks > PATIENCE_CHECKS:
            self._admitted.clear()  # they may continue, within the limit of the memory budget
            self._admitted_bytes = self._checks = self._released_bytes = 0
            self._admit_some(is_newest_first=True)  # because older waiters may have stalled too
        return bool(self._waiting)

    def _admit_some(self, *, is_newest_first: bool = False) -> None:
        while self._waiting and self._admitted_bytes < self.limit:
            owner = next(reversed(self._waiting) if is_newest_first else iter(self._waiting))
            size, resume = self._waiting.pop(owner)
            self._admitted[owner] = size
            self._admitted_bytes += size
            resume()


class Upload:
    """The flow control of a large request of ``size`` bytes on a stream.  ``wrote`` schedules a flush."""

    def __init__(self, http2: Connection, stream_id: int, size: int, wrote: Callable[[], None]) -> None:
        self.is_waiting = True
        self._http2 = http2
        self._stream_id = stream_id
        self._size = size
        self._wrote = wrote
        self._withheld = 0

    def acknowledge(self, length: int) -> None:
        """Give the client credit for ``length`` received bytes, as soon as the request is admitted."""
        self._withheld += length
        if not self.is_waiting:
            self._http2.acknowledge(self._stream_id, self._withheld)
            self._withheld = 0

    def resume(self) -> None:
        """Let the client send the whole request."""
        self.is_waiting = False
        self._http2.widen_window(self._stream_id, self._size)
        self.acknowledge(0)
        self._wrote()
