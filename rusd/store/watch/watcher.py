"""A single watch and its position in the history.

A watcher has no queue.  It tracks ``next``, the first revision that it has not been sent, and ``last_hit``,
the latest revision with a matching change.  Changes that don't match require no update.

A watcher is in one of these states:

* **live**: it is notified of new revisions as they appear.  If ``last_hit < next``, it is up to date.
  Otherwise, the changes from ``next`` to ``last_hit`` still have to be sent.
* **catching up**: the changes starting at ``next`` have to be read from the history.
* **overtaken**: a compaction removed changes that it still needed, and the client was notified.  Only its id
  remains in use.
* **cancelled**: it has been removed from its stream and the hub.
"""

from enum import Enum
from typing import TYPE_CHECKING, Final  # noqa: TID251

from rusd.store.watch.encoding import watch_id_field

if TYPE_CHECKING:
    from rusd.store.watch.stream import WatchStream

PUTS: Final = 1
DELETES: Final = 2


class WatcherState(Enum):
    """The state of a watcher, as explained at the top of this module."""

    LIVE = "live"
    CATCHING_UP = "catching up"
    OVERTAKEN = "overtaken"
    CANCELLED = "cancelled"


_LIVE: Final = WatcherState.LIVE  # saves two lookups


class Notify(Enum):
    """Whether a watcher gets periodic progress notifications, and whether the next one is skipped."""

    OFF = "off"
    DUE = "due"
    SKIP_ONE = "skip one"  # it was sent events since the last notification


class Watcher:
    """A single watch on a stream.  Only its stream's responder moves ``next``."""

    __slots__ = (
        "accepts",
        "buffered",
        "first_lost",
        "fragment",
        "id",
        "id_field",
        "key",
        "last_hit",
        "live_from",
        "next",
        "notify",
        "prev_kv",
        "range_end",
        "start",
        "state",
        "stream",
    )

    def __init__(  # noqa: PLR0917
        self, stream: WatchStream, watch_id: int, key: bytes, range_end: bytes, start: int, current: int
    ) -> None:
        self.stream = stream
        self.id = watch_id
        self.id_field = watch_id_field(watch_id)
        self.key = key
        self.range_end = range_end
        self.start = start  # as requested; 0 means the revision after `current`
        self.next = start or current + 1
        self.first_lost = 0  # the first delivery that its stream has dropped since it became live, if any
        self.last_hit = 0
        self.live_from = 0  # `next` when it last became live
        self.state = WatcherState.LIVE
        self.accepts = PUTS | DELETES
        self.notify = Notify.OFF
        self.prev_kv = False
        self.buffered = 0  # after falling behind: how many revisions etcd would still send one by one
        self.fragment = False

    def lose(self, revision: int) -> None:
        """Record that the delivery for ``revision`` was dropped, so that the catch-up includes it."""
        if self.needs(revision):
            self.first_lost = min(self.first_lost or revision, revision)

    def needs(self, revision: int) -> bool:
        """Return whether a delivery for ``revision`` must still be sent.

        The watcher may have been cancelled since, or have begun to read that revision from the history.
        """
        return self.state is _LIVE and self.next <= revision
