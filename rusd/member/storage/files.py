"""The segment files of an open log.

This module appends bytes, starts new files and removes old ones.  It knows what is durable, but not
what the bytes mean.
"""

import contextlib
from collections.abc import Iterator
from typing import Final

from rusd.environment import Disk, DiskFile
from rusd.member.storage.batch import SECTOR_BYTES
from rusd.member.storage.positions import BatchPosition
from rusd.member.storage.segment import NEXT_SEGMENT_NAME, TEMPORARY_SUFFIX, Segment
from rusd.member.storage.space import FILL_STEP_BYTES, NEXT_SEGMENT_FILL_BYTES, fill_goal, wants_next_segment

_ZEROS: Final = bytes(FILL_STEP_BYTES)


class SegmentFiles:
    """The segment files of one log.  Every method may raise :class:`OSError`.

    ``ends`` maps the sequence number of a segment to the offset where its batches end.  ``file`` is
    the last segment's open file.  A new log has no segments and no file, and starts with :meth:`begin`.
    """

    def __init__(
        self,
        disk: Disk,
        directory: str,
        limit: int,
        *,
        segments: list[Segment] | None = None,
        ends: dict[int, int] | None = None,
        file: DiskFile | None = None,
    ) -> None:
        self._disk = disk
        self._directory = directory
        self.limit = limit  # the maximum length of a segment in bytes
        self._segments = segments or []
        self._ends = ends or {}
        self._file = file
        self.tail = self._ends[self._segments[-1].sequence] if self._segments else 0
        self._filled = self.tail  # the file is written up to this offset: batches, then zeros
        self._batch_bytes = 0  # the size of the last batch
        self._next: DiskFile | None = None  # the file for the next segment, prepared in advance
        self._next_filled = 0
        self.is_published = True  # whether the last segment's final name is durable
        self._has_unsynced_removal = False

    @property
    def sequence(self) -> int:
        """The sequence number of the last segment, or 0 if there is none."""
        return self._segments[-1].sequence if self._segments else 0

    @property
    def oldest_sequences(self) -> tuple[int, int] | None:
        """The sequence numbers of the two oldest segments.

        ``None`` if the oldest can't be removed, because no later segment is durable yet.
        """
        if len(self._segments) < 2 or (len(self._segments) == 2 and not self.is_published):
            return None
        return self._segments[0].sequence, self._segments[1].sequence

    def append(self, sectors: bytes) -> BatchPosition:
        """Append ``sectors`` to the log, and return their position."""
        self.write_ahead(0, sectors)
        return self.advance(len(sectors))

    def write_ahead(self, offset: int, sectors: bytes) -> None:
        """Write part of a batch ``offset`` bytes past the end of the log.  See :meth:`advance`."""
        assert self._file is not None
        self._file.write_at(self.tail + offset, sectors)

    def advance(self, size: int) -> BatchPosition:
        """Advance the end of the log past a just-written batch of ``size`` bytes, and return its position."""
        at = self.tail
        self.tail = at + size
        self._batch_bytes = size
        return BatchPosition(self._segments[-1].sequence, at)

    def sync(self) -> None:
        """Make all appended bytes durable.  A new segment then gets its final name."""
        assert self._file is not None
        self._file.sync()
        if self.is_published:
            return
        self._disk.rename(self._path_of(NEXT_SEGMENT_NAME), self._path_of(self._segments[-1].name))
        self._disk.sync_directory(self._directory)
        self.is_published = True

    def begin(self, segment: Segment) -> None:
        """Continue the log in a new file, which gets its final name in :meth:`sync`.

        All batches of the previous segment must have been synced.
        """
        file = self._next or self._make_next()
        if self._file is not None:
            self._file.close()
            self._ends[self.sequence] = self.tail
        self._segments.append(segment)
        self._file, self._next = file, None
        self.tail, self._filled = 0, self._next_filled
        self.is_published = False

    def prepare(self) -> bool:
        """Zero-fill some space past the end of the log.  Return whether there is more to do.

        See :mod:`rusd.member.storage.space`.
        """
        if self._batch_bytes > FILL_STEP_BYTES or not self._disk.wants_space_prepared:
            return False
        assert self._file is not None
        self._filled = max(self._filled, self.tail)
        if self._filled < (goal := fill_goal(self.tail, self.limit)):
            self._filled += _fill(self._file, self._filled, min(goal, self._filled + FILL_STEP_BYTES))
            return True
        if not wants_next_segment(self.tail, self.limit):
            return False
        if self._next is None:
            self._next = self._make_next()
            return True
        if self._next_filled < (goal := min(NEXT_SEGMENT_FILL_BYTES, self.limit)):
            end = min(goal, self._next_filled + FILL_STEP_BYTES)
            self._next_filled += _fill(self._next, self._next_filled, end)
            return True
        return False

    def remove_oldest(self) -> None:
        """Remove the oldest segment, and wait until the removal is durable.

        Otherwise a crash could bring this segment back after the next one is gone.
        """
        oldest = self._segments[0]
        if self._has_unsynced_removal:
            self._sync_removal()
        self._disk.remove(self._path_of(oldest.name))
        self._has_unsynced_removal = True
        del self._segments[0], self._ends[oldest.sequence]
        self._sync_removal()

    @contextlib.contextmanager
    def reading(self, sequence: int) -> Iterator[tuple[DiskFile, str, int]]:
        """Yield a segment's open file, its path, and the offset where its batches end."""
        segment = self._segments[sequence - self._segments[0].sequence]
        path = self._path_of(segment.name)
        if segment is self._segments[-1]:
            assert self._file is not None
            yield self._file, path, self.tail
            return
        with contextlib.closing(self._disk.open(path)) as file:
            yield file, path, self._ends[sequence]

    def bytes_from(self, position: BatchPosition) -> int:
        """Return the total size in bytes of the batches from ``position`` to the end of the log."""
        full = sum(self._ends[s.sequence] for s in self._segments[:-1] if s.sequence >= position.sequence)
        return full + self.tail - position.offset

    def close(self) -> None:
        """Close the open files."""
        for file in (self._file, self._next):
            if file is not None:
                file.close()

    def check(self) -> None:
        """Verify that the segments are consecutive and end on sector boundaries."""
        sequences = [segment.sequence for segment in self._segments]
        assert sequences == list(range(sequences[0], sequences[-1] + 1))
        assert set(sequences[:-1]) <= set(self._ends) <= set(sequences)
        assert self.tail % SECTOR_BYTES == 0
        assert self._file is not None
        assert self.tail <= self._file.size()

    def _sync_removal(self) -> None:
        self._disk.sync_directory(self._directory)
        self._has_unsynced_removal = False

    def _make_next(self) -> DiskFile:
        path = self._path_of(NEXT_SEGMENT_NAME)
        if self._disk.exists(path):  # an earlier attempt failed
            self._disk.remove(path)
        self._next_filled = 0
        return self._disk.open(path, create=True)

    def _path_of(self, name: str) -> str:
        return f"{self._directory}/{name}"


def remove_leftovers(disk: Disk, directory: str) -> None:
    """Remove any unused preallocated segment or incomplete snapshots left by an earlier process."""
    for name in disk.list_directory(directory):
        if name.endswith(TEMPORARY_SUFFIX):
            disk.remove(f"{directory}/{name}")


def _fill(file: DiskFile, start: int, end: int) -> int:
    """Write zeros from ``start`` to ``end``, and return the number of bytes written."""
    file.write_at(start, _ZEROS[: end - start])
    return end - start
