"""The bugs in etcd 3.7.5 that rusd does not have, and the warning for each.

A program that is tested only on rusd could rely on a promise that etcd breaks.  So the server warns the first
time that a request could have triggered such a bug.  ``docs/reference/compatibility.md`` lists the bugs by
name.
"""

from collections.abc import Callable
from enum import Enum

lazy from rusd.base.logs import Logger

WARNING = "etcd 3.7.5 has a bug here that rusd does not have"


class EtcdBug(Enum):
    """A known etcd bug.  The value describes what etcd would do."""

    LOST_PLACE = "grant a lock or leadership to a caller whose key was deleted while it waited"
    SHARED_KEY = "delete the key of a lock or a leader, which another call with the same lease may hold"
    """In rusd, the second call writes the key again, which keeps it from being deleted."""
    LEFTOVER_KEY = "leave the key of a Lock or Campaign that has ended, so that it blocks other clients"
    STALE_COMPARISON = (
        "serve a transaction without operations from the member's local data, which can be stale"
    )
    LOWERED_PERMISSION = "keep the old permission for this range alongside the new one"
    """rusd revokes the range and grants it again, so the auth revision increases by two."""
    FORMER_ADMIN = "let a client who is not an administrator change the cluster through a lagging member"
    PUT_AFTER_DELETE = "lose a key that a transaction deletes and puts again, if that revision is compacted"
    KEPT_AFTER_DELETE = "crash if a transaction deletes a key, and then keeps its value or lease"
    """rusd refuses the transaction if both operations would run."""
    PARTIAL_REVISION = "send a watcher only some events of the compacted revision"
    """rusd cancels a watch on a key that has lost an event.  After a restart from a snapshot, this applies to
    every key that the revision changed after the first lost event.  The response's ``compact_revision`` is
    the next revision, which may not exist yet.
    """
    CHANGING_HASH = (
        "return a different hash than before the compaction, which can raise a false CORRUPT alarm"
    )
    FROZEN_HASH = "return the hash of an empty store, because revision 0 was compacted"
    FAILED_CANCEL = "report success, although the downgrade may not be cancelled"
    KEYS_ONLY_LEASE = "return 0 as the lease of each key in a range with keys_only"
    SORTED_STREAM = "leave out some keys of a sorted RangeStream, and send others twice"


class EtcdBugs:
    """Logs a warning the first time that a server avoids each etcd bug.  Calls ``observer`` every time."""

    def __init__(self, log: Logger, observer: Callable[[str], None] | None = None) -> None:
        self._log = log
        self._observer = observer
        self._logged: set[EtcdBug] = set()

    def avoided(self, bug: EtcdBug) -> None:
        """Report that a request could have triggered ``bug`` on etcd."""
        if self._observer is not None:
            self._observer(f"{bug.value} ({bug.name})")
        if bug not in self._logged:
            self._logged.add(bug)
            self._log.warn(WARNING, bug=bug.name, etcd_would=bug.value)
