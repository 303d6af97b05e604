"""A segment file of the log: its name, and how to read its batches.

A segment has batches from its first byte on, and zeros after them.  It is created under a temporary
name and gets its final name when its first batch is synced.  So every segment with a final name has
an intact first batch.  A file is never used for a second segment.
"""

import re
from collections.abc import Iterator
from typing import NamedTuple

from rusd.environment import DiskFile
from rusd.member.storage.batch import batch_is_intact, payload_of, read_header
from rusd.member.storage.errors import CorruptionError

TEMPORARY_SUFFIX = ".tmp"
NEXT_SEGMENT_NAME = "next" + TEMPORARY_SUFFIX

RESTORE_ADVICE = (
    "nothing was changed; restore the data directory from a backup, or, if the other members have a quorum, "
    "remove this member from the cluster and add it again with an empty data directory"
)

_NAME = re.compile(r"([0-9a-f]{16})-([0-9a-f]{16})\.wal")
_WINDOW_BYTES = 1 << 20


class Segment(NamedTuple):
    """A segment file.

    ``first_index`` is the index of the first entry written after the segment was created.
    """

    sequence: int
    first_index: int

    @property
    def name(self) -> str:
        """The file name in etcd's WAL format: the sequence number and index in hexadecimal."""
        return f"{self.sequence:016x}-{self.first_index:016x}.wal"


def parse_name(name: str) -> Segment | None:
    """Parse a segment's file name.  Return ``None`` if it isn't one."""
    match = _NAME.fullmatch(name)
    return Segment(int(match[1], 16), int(match[2], 16)) if match else None


def read_batches(file: DiskFile, path: str, offset: int, end: int) -> Iterator[tuple[int, bytes]]:
    """Yield the offset and the payload of each batch between two batch boundaries, ``offset`` and ``end``.

    Raises :class:`CorruptionError` if a batch has changed since the log was opened.
    """
    window = _WINDOW_BYTES
    while offset < end:
        data = file.read_at(offset, min(window, end - offset))
        at, window = 0, _WINDOW_BYTES
        while at < len(data):
            header = read_header(data, at)
            if header is not None and len(data) < at + header.size <= end - offset:
                window = max(window, header.size)  # the next read begins at this batch, and has all of it
                break
            if header is None or not batch_is_intact(data, at, header):
                raise CorruptionError(
                    path, offset + at, "this batch has changed since the log was opened", RESTORE_ADVICE
                )
            yield offset + at, payload_of(data, at, header.length)
            at += header.size
        if not data:
            raise CorruptionError(path, offset, "the file was truncated", RESTORE_ADVICE)
        offset += at
