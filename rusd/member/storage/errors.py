"""Storage exceptions.  Disk failures raise :class:`OSError` instead."""

from rusd.member.formats import FIRST_FORMAT


class StorageError(Exception):
    """The base class for all exceptions in this package."""


class CorruptionError(StorageError):
    """A file is damaged in a way that a crash can't explain.  The file was not changed.

    ``path`` and ``offset`` (in bytes) say where the damage is.  ``advice`` says what the operator
    can do about it.
    """

    def __init__(self, path: str, offset: int, problem: str, advice: str) -> None:
        super().__init__(f"{path}: offset {offset}: {problem}; {advice}")
        self.path = path
        self.offset = offset
        self.problem = problem
        self.advice = advice


class FormatError(StorageError):
    """The files belong to another program, or to a version of rusd that this one can't read."""


class MissingSnapshotError(StorageError):
    """The beginning of the log was deleted, and there is no intact snapshot to replace it."""


class MissingLogError(StorageError):
    """The log is missing from the expected directory, but the member is known to have a log or snapshots."""


class DataDirLockedError(StorageError):
    """Another process is using the data directory."""


class WalFailedError(StorageError):
    """The log no longer accepts writes, because it is closed or an earlier write or sync failed.

    After a failed sync, the disk's contents are unknown.  The operating system may even report the next sync
    as successful despite losing data.  So the process must exit rather than retry; after a restart, it reads
    what is really there.
    """


def require_known_format(path: str, content: str, version: int, newest: int) -> None:
    """Raise :class:`FormatError` if ``version`` is unsupported.  ``content`` names the kind of file."""
    if not FIRST_FORMAT <= version <= newest:
        known = f"version {newest}" if newest == FIRST_FORMAT else f"versions {FIRST_FORMAT} to {newest}"
        raise FormatError(
            f"{path}: the {content} has format version {version}, and this rusd reads only {known}; "
            "start the version of rusd that wrote it"
        )
