"""Errors raised when the store refuses a request.

They are raised before anything changes.  Clients see the messages in :mod:`rusd.api.services.errors` instead.
"""


class MvccError(Exception):
    """Base class for key-value store errors."""


class CompactedError(MvccError):
    """The requested revision has already been compacted, so it can't be read or compacted again."""

    def __init__(self, revision: int, compact_revision: int) -> None:
        super().__init__(f"revision {revision} is compacted, compacted revision is {compact_revision}")
        self.revision = revision
        self.compact_revision = compact_revision


class FutureRevisionError(MvccError):
    """The revision doesn't exist yet."""

    def __init__(self, revision: int, current_revision: int) -> None:
        super().__init__(f"revision {revision} is in the future, current revision is {current_revision}")
        self.revision = revision
        self.current_revision = current_revision


class KeyNotFoundError(MvccError):
    """A put with ``ignore_value`` or ``ignore_lease`` refers to a key that doesn't exist."""

    def __init__(self, key: bytes) -> None:
        super().__init__(f"no key {key!r}")
        self.key = key


class DiscardedError(Exception):
    """A store was read after a snapshot had replaced it.  This is a bug, because the reader must pin it."""


class SnapshotFormatError(MvccError):
    """The chunks given to a :class:`~rusd.store.mvcc.snapshot.Loader` are not a valid store dump."""
