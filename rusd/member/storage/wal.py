"""The write-ahead log: write batches, sync them, read entries back, and delete old segments.

The format of the files is described in :mod:`rusd.member.storage.batch` and
:mod:`rusd.member.storage.record`.  :mod:`rusd.member.storage.recovery` reads them after a restart.  The order
of the writes makes sure that a crash at any point leaves a log that can be read:

* A batch is written only after the one before it was synced.
* A new segment has a temporary name at first.  After its first batch was synced, the file is
  renamed, and the directory is synced.
* Segments are deleted one by one, oldest first.  The directory is synced after each, so that a
  crash never leaves a gap between segments.
* :func:`open` makes the log durable before it returns anything.  This is necessary after a killed
  process, because the page cache may have a batch that the disk doesn't have.  So the last batch is
  written again, everything after it is cut off, and file and directory are synced.

**Threads.**  Only one method may run at a time, with one exception: while :meth:`Wal.sync` runs in
a worker thread, the event loop may use :meth:`Wal.entries` and the properties.  In particular,
:meth:`Wal.prepare_space` must not run at the same time as :meth:`Wal.write`, because both write to
the space after the last batch.
"""

import contextlib
from collections.abc import Callable, Generator, Sequence

from rusd.base.values import frozen
from rusd.environment import Disk, DiskFile
from rusd.member.formats import format_of_entries, newest_format
from rusd.member.storage.batch import SECTOR_BYTES, SLICE_SECTORS, disk_size, encode_batch, encode_in_slices
from rusd.member.storage.errors import CorruptionError, WalFailedError
from rusd.member.storage.files import SegmentFiles, remove_leftovers
from rusd.member.storage.positions import BatchPosition, Span
from rusd.member.storage.record import (
    ENTRY_OVERHEAD_BYTES,
    MalformedPayloadError,
    Opening,
    SnapshotMarker,
    decode_entries,
    payload_parts,
    read_prefix,
)
from rusd.member.storage.recovery import MARKERS_KEPT, ScannedLog, scan, segment_names
from rusd.member.storage.segment import RESTORE_ADVICE, Segment, read_batches
from rusd.raft.messages import Entry, HardState

SEGMENT_BYTES = 64 * 1024 * 1024


@frozen
class Recovered:
    """The state recovered from the log at startup.  All of it is durable."""

    identity: bytes
    hard_state: HardState
    marker: SnapshotMarker | None  # the snapshot to load, or None to start with an empty state
    entries: Sequence[Entry]  # all entries after the snapshot


def create(
    disk: Disk,
    directory: str,
    identity: bytes,
    *,
    hard_state: HardState | None = None,
    entries: Sequence[Entry] = (),
    marker: SnapshotMarker | None = None,
    segment_bytes: int = SEGMENT_BYTES,
) -> Wal:
    """Create a log in ``directory`` and open it.  It is durable when this returns.

    ``identity`` is arbitrary data from the caller, which :func:`open` returns.  ``entries`` are the first
    entries.  A crash leaves either no log or one with all of them.  With a ``marker``, the log begins after
    that snapshot, whose file must be durable already.

    Raises :class:`FileExistsError` if there is a log, :class:`ValueError` if the indexes of
    ``entries`` have a gap, and :class:`OSError`.
    """
    first = marker.index + 1 if marker else 1
    if [entry.index for entry in entries] != list(range(first, first + len(entries))):
        raise ValueError(f"the first entries of this log must have the indexes {first}, {first + 1}, …")
    disk.make_directory(directory)
    if segment_names(disk, directory):
        raise FileExistsError(f"{directory}: a log already exists")
    remove_leftovers(disk, directory)
    log = ScannedLog(directory)
    log.identity = identity
    log.hard_state = hard_state or HardState()
    wal = Wal(log, SegmentFiles(disk, directory, segment_bytes))
    try:
        wal._append(log.hard_state, entries, marker=marker, resets_log=marker is not None, in_one=True)
        wal.sync()
    except BaseException:
        wal.close()
        raise
    return wal


def open(  # noqa: A001 - as wal.open(), which is how it is used
    disk: Disk,
    directory: str,
    *,
    is_usable: Callable[[SnapshotMarker], bool] | None = None,
    segment_bytes: int = SEGMENT_BYTES,
    with_entries: bool = True,
) -> tuple[Wal, Recovered]:
    """Open the log in ``directory``, and return it along with the recovered state.

    ``is_usable`` returns whether a marker's snapshot file exists and is intact.  It is called for the latest
    marker first, then for older ones if necessary.  By default, all snapshots are considered usable.

    If ``with_entries`` is false, ``Recovered.entries`` is empty.  The caller can then use :meth:`Wal.stream`,
    which doesn't need the memory for all entries.

    Raises :class:`OSError`, :class:`CorruptionError`, :class:`FormatError` or :class:`MissingSnapshotError`.
    The last three leave the files unchanged.
    """
    log = scan(disk, directory)
    marker = log.choose_marker(is_usable or (lambda _: True))
    return open_scanned(disk, log, marker, segment_bytes=segment_bytes, with_entries=with_entries)


def open_scanned(
    disk: Disk, log: ScannedLog, marker: SnapshotMarker | None, *, segment_bytes: int, with_entries: bool
) -> tuple[Wal, Recovered]:
    """Like :func:`open`, for a caller that has scanned the log and chosen the marker to replay it from."""
    directory = log.directory
    remove_leftovers(disk, directory)
    file = disk.open(log.path)
    files = SegmentFiles(disk, directory, segment_bytes, segments=log.segments, ends=log.ends, file=file)
    try:
        _make_durable(disk, file, log)
        wal = Wal(log, files)
        entries = wal.entries(marker.index + 1 if marker else 1, wal.last_index + 1) if with_entries else []
    except BaseException:
        files.close()
        raise
    return wal, Recovered(log.identity, log.hard_state, marker, entries)


class Wal:
    """An open log, as returned by :func:`create` or :func:`open`.

    Methods that access the disk may raise :class:`OSError`.  Once a write or sync fails, all later writes and
    syncs raise :class:`WalFailedError`.
    """

    def __init__(self, log: ScannedLog, files: SegmentFiles) -> None:
        self._files = files
        self._positions = log.positions
        self._markers = log.markers
        self._identity = log.identity
        self._hard_state = log.hard_state
        self._version = log.format_version
        self._newest_version = newest_format()
        self._number = log.next_number
        self._checksum = log.checksum
        self._is_synced = True
        self._is_failed = False
        self._bytes_written = 0

    # -- writing ------------------------------------------------------------------

    def write(self, hard_state: HardState | None, entries: Sequence[Entry]) -> None:
        """Append one batch.  It is durable after :meth:`sync`.

        ``hard_state=None`` means that the hard state has not changed.  The indexes of ``entries``
        must be consecutive.  They replace all entries from the first one's index on, which is at
        most ``last_index + 1``.  If nothing has changed, nothing is written.

        Replaced entries stay in the files: see :mod:`rusd.member.storage.record`.

        A batch that is too long for a segment is split, and its first part is synced here.

        Raises :class:`ValueError` if the indexes are wrong, :class:`RuntimeError` if the last batch
        is not synced yet, :class:`OSError` and :class:`WalFailedError`.
        """
        state = hard_state or self._hard_state
        if not entries:
            old = self._hard_state  # compared by field, because compiled code would compare the identity
            if (state.term, state.vote, state.commit) != (old.term, old.vote, old.commit):
                self._append(state, ())
            return
        first, last = entries[0].index, entries[-1].index
        if last - first != len(entries) - 1 or not 1 <= first <= self._positions.last_index + 1:
            raise ValueError(
                f"{len(entries)} entries with the indexes {first} to {last} "
                f"can't follow entry {self.last_index}"
            )
        self._append(state, entries)

    def mark_snapshot(
        self, marker: SnapshotMarker, hard_state: HardState | None = None, *, resets_log: bool = False
    ) -> None:
        """Append a marker, which says that the snapshot file up to ``marker.index`` is durable.

        The marker itself is durable after :meth:`sync`.  ``resets_log`` is for a snapshot that was
        received from another member.  It removes all entries, and the log continues at
        ``marker.index + 1``.

        Raises the same errors as :meth:`write`.
        """
        if marker.index < 1 or (marker.index > self.last_index and not resets_log):
            raise ValueError(
                f"the snapshot is at index {marker.index}, which is not in the log; "
                f"the log ends at {self.last_index}"
            )
        self._append(hard_state or self._hard_state, (), marker=marker, resets_log=resets_log)

    def sync(self) -> None:
        """Wait until the last batch is on stable storage.  This may be called in a worker thread.

        Raises :class:`OSError` or :class:`WalFailedError`.
        """
        if self._is_failed:
            raise _already_failed()
        if self._is_synced:
            return
        try:
            self._files.sync()
        except BaseException:
            self._is_failed = True
            raise
        self._is_synced = True

    def _append(
        self,
        state: HardState,
        entries: Sequence[Entry],
        *,
        marker: SnapshotMarker | None = None,
        resets_log: bool = False,
        in_one: bool = False,
    ) -> None:
        """Write one batch.  If it is too long for a segment, write two, unless ``in_one`` is set."""
        if self._is_failed:
            raise _already_failed()
        if not self._is_synced:
            raise RuntimeError("the last batch is not synced yet; call sync() first")
        parts = payload_parts(state, entries, marker=marker, resets_log=resets_log)
        size = _size_of(parts)
        files = self._files
        version = self._version
        if version < self._newest_version:
            version = max(version, format_of_entries(entries))
        # Newer content needs a segment of its own, because an older release reads the version at its start.
        opens_segment = files.tail + size > files.limit or not files.sequence or version > self._version
        if opens_segment:
            opening = Opening(files.sequence + 1, self.last_index, self._identity, tuple(self._markers))
            parts = payload_parts(state, entries, opening=opening, marker=marker, resets_log=resets_log)
            size = _size_of(parts)
            if size > files.limit and len(entries) > 1 and not in_one:
                self._append_halves(state, entries)
                return
        self._version = version
        position = self._write_batch(parts, size, opens_segment=opens_segment)
        self._hard_state = state
        if marker is not None:  # first, because the entries may be those after the snapshot
            self._note_marker(marker, resets_log=resets_log)
        if entries:
            self._positions.append(entries[0].index, len(entries), position)

    def _append_halves(self, state: HardState, entries: Sequence[Entry]) -> None:
        """Write the entries as two batches.

        There is no marker, because only :func:`create` writes one together with entries, and it
        asks for a single batch.
        """
        half = len(entries) // 2
        commit = min(state.commit, entries[half - 1].index)  # the log must have all committed entries
        self._append(HardState(state.term, state.vote, commit), entries[:half])
        self.sync()
        self._append(state, entries[half:])

    def _write_batch(self, parts: list[bytes], size: int, *, opens_segment: bool) -> BatchPosition:
        files, number, previous = self._files, self._number, self._checksum
        self._is_synced = False
        try:
            if opens_segment:
                files.begin(Segment(files.sequence + 1, self.last_index + 1))
            if size > SLICE_SECTORS * SECTOR_BYTES:
                checksum = encode_in_slices(number, previous, parts, self._version, files.write_ahead)
                position = files.advance(size)
            else:
                sectors, checksum = encode_batch(number, previous, b"".join(parts), self._version)
                position = files.append(sectors)
        except BaseException:
            self._is_failed = True
            raise
        self._bytes_written += size
        self._number += 1
        self._checksum = checksum
        return position

    def _note_marker(self, marker: SnapshotMarker, *, resets_log: bool) -> None:
        if resets_log:
            self._positions.reset(marker.index)
            self._markers.clear()
        self._markers.append(marker)
        del self._markers[:-MARKERS_KEPT]

    # -- space ------------------------------------------------------------------------

    def prepare_space(self) -> bool:
        """Zero-fill some space past the end of the log.  Return whether there is more to do.

        Call this once after each batch.  It writes 256 KiB, or nothing if the batch was larger than that.
        After an :class:`OSError`, the log still works, but syncs take longer.
        """
        return not self._is_failed and self._files.prepare()

    def release(self, index: int) -> None:
        """Delete the oldest segments that contain only entries below ``index``.

        Does nothing while there is an unsynced batch, because the segments may still be needed.  If it raises
        :class:`OSError`, the next call deletes the rest.
        """
        if self._is_failed or not self._is_synced:
            return
        while (oldest := self._files.oldest_sequences) is not None:
            own = self._positions.first_in(oldest[0])
            following = self._positions.first_in(oldest[1])
            if own != following and (following is None or following > index):
                return
            self._positions.drop_before(oldest[1])
            self._files.remove_oldest()

    # -- reading ----------------------------------------------------------------------

    def entries(self, low: int, high: int, max_bytes: int | None = None) -> list[Entry]:
        """Read the entries from ``low`` to ``high - 1`` from disk.

        ``max_bytes`` limits the size of the result, but at least one entry is always returned.

        Raises :class:`IndexError` if any of them is not in the log, :class:`CorruptionError` if they have
        changed on disk, or :class:`OSError`.
        """
        found: list[Entry] = []
        room = max_bytes
        with contextlib.closing(self.stream(low, high)) as entries:
            for entry in entries:
                if room is not None:
                    room -= len(entry.data) + ENTRY_OVERHEAD_BYTES
                    if room < 0 and found:
                        break
                found.append(entry)
        return found

    def stream(self, low: int, high: int) -> Generator[Entry]:
        """Like :meth:`entries`, but read one batch at a time.  Close the generator before the next write."""
        for span in self._positions.spans(low, high):
            with contextlib.closing(self._read_span(span)) as batches:
                for entries in batches:
                    yield from entries

    def _read_span(self, span: Span) -> Generator[list[Entry]]:
        low = span.low
        with self._files.reading(span.position.sequence) as (file, path, end):
            for offset, payload in read_batches(file, path, span.position.offset, end):
                prefix = read_prefix(payload, 0)
                first, following = prefix.first_index, prefix.first_index + prefix.entry_count
                if low >= following:
                    continue
                try:
                    entries = decode_entries(payload, prefix)
                except MalformedPayloadError as error:
                    raise CorruptionError(path, offset, str(error), RESTORE_ADVICE) from error
                yield entries[low - first : span.high - first]
                low = min(following, span.high)
                if low == span.high:
                    return

    # -- state ------------------------------------------------------------------------

    @property
    def first_index(self) -> int:
        """The index of the oldest entry, or ``last_index + 1`` if there is none."""
        return self._positions.first_index

    @property
    def last_index(self) -> int:
        """The index of the newest entry, which may not be synced yet."""
        return self._positions.last_index

    @property
    def hard_state(self) -> HardState:
        """The most recently written hard state."""
        return self._hard_state

    @property
    def identity(self) -> bytes:
        """The ``identity`` passed to :func:`create`."""
        return self._identity

    @property
    def format_version(self) -> int:
        """The newest format of any entry ever written to the log (:mod:`rusd.member.formats`)."""
        return self._version

    @property
    def markers(self) -> tuple[SnapshotMarker, ...]:
        """The latest snapshot markers in the log, oldest first."""
        return tuple(self._markers)

    @property
    def bytes_written(self) -> int:
        """The total size in bytes of the batches written since the log was opened."""
        return self._bytes_written

    def bytes_after(self, index: int) -> int:
        """Estimate how many log bytes a restart would read after loading a snapshot at ``index``."""
        if index >= self.last_index:
            return 0
        low = max(index + 1, self.first_index)
        return self._files.bytes_from(self._positions.spans(low, low + 1)[0].position)

    def close(self) -> None:
        """Close the files.  An unsynced batch may be lost."""
        self._is_failed = True
        self._files.close()

    def check(self) -> None:
        """Verify the invariants.  This reads all entries."""
        self._positions.check()
        self._files.check()
        held = range(self.first_index, self.last_index + 1)
        assert [entry.index for entry in self.entries(held.start, held.stop)] == list(held)


def _size_of(parts: list[bytes]) -> int:
    """Return how many bytes a batch with this payload takes on disk."""
    return disk_size(sum(map(len, parts)))


def _already_failed() -> WalFailedError:
    return WalFailedError("the log is closed, or an earlier write or sync failed")


def _make_durable(disk: Disk, file: DiskFile, log: ScannedLog) -> None:
    """Make the log on disk match the result of the scan, and sync it.

    After the process is killed, the page cache may have data that the disk doesn't have.  The same is true of
    file names, because the process may have ended after renaming a segment and before syncing the directory.

    Truncating the file removes a torn write.  When the file grows again, that space reads as zeros.
    Overwriting it with zeros instead could be interrupted by a crash, and leave new partial data for recovery
    to classify.
    """
    file.write_at(log.last_batch_at, log.last_batch)
    file.truncate(log.tail)
    file.sync()
    disk.sync_directory(log.directory)
