"""A read-only interface to the store's change history.

Records belong to the store.  They are never copied or changed here.
"""

from collections.abc import Sequence
from typing import Any, Protocol


class Record(Protocol):
    """A single change to a key."""

    @property
    def key(self) -> bytes:
        """The key that was put or deleted."""

    @property
    def create_revision(self) -> int:
        """The revision that created the key, or 0 if this change is a delete."""

    @property
    def mod_revision(self) -> int:
        """The revision of this change."""

    @property
    def sub(self) -> int:
        """This change's sequence number within its revision.  Later changes have higher numbers."""

    @property
    def tombstone(self) -> bool:
        """Whether this change is a delete."""

    @property
    def event_field(self) -> bytes:
        """The encoded ``kv`` field of an ``mvccpb.Event``: tag, length and ``mvccpb.KeyValue``."""


class History(Protocol):
    """All changes to a store since the last compaction, in order."""

    @property
    def current_revision(self) -> int:
        """The newest revision."""

    @property
    def compact_revision(self) -> int:
        """The oldest revision that can be read, or -1 if the store was never compacted."""

    @property
    def first_whole_revision(self) -> int:
        """The oldest revision that can be watched, because none of its changes was compacted."""

    def first_whole_revision_of(self, key: bytes, range_end: bytes, /) -> int:
        """Return the oldest valid start revision for a watch on the given range."""

    def changes_since(self, revision: int, sub: int, last_revision: int, limit: int, /) -> Sequence[Any]:
        """Return the next ``limit`` changes, starting with change ``sub`` of ``revision``.

        Returns fewer only if it reaches the end of ``last_revision``.
        """

    def previous(self, record: Any, /) -> Record | None:
        """Return the key's record at the previous revision, or None if it didn't exist or was compacted."""
