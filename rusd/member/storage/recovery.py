"""Read the log after a restart, and tell a torn write from damage.

This module changes nothing.  If the log is good, :mod:`rusd.member.storage.wal` continues it.

There are two possible reasons why a batch can't be read:

* It was cut short by a crash (a *torn write*).  It was never acknowledged, and is dropped.
* It was complete, and was damaged later.  It may have been acknowledged, so the server must not
  start without it.

These rules tell the two apart.  Let *n* be the first batch that is not intact:

* If there is an intact header of a later batch anywhere after it, this is **damage**.  Batch *n+1*
  is written only after the sync of *n* has returned, so *n* was complete once.
* Otherwise *n* is the last batch.  A crash can lose any of its sectors, and the last one that it
  keeps may be incomplete.  The missing parts read as zeros.  If there are such zeros, this is a
  **torn write**.  If all sectors are there and only the checksum is wrong, this is **damage**.
* A sector is written from front to back, so even an incomplete one begins with the right byte.  Any
  other data after the last batch is **damage**.
* Only the last segment can end with a torn write.  A segment is begun after all batches of the
  previous one were synced.

A tool may also scan the log of a running server.  Then batch *n* can be completed, and followed by others,
between two reads or during one.  That looks like damage, but an intact batch never changes.  So *n* is
damaged only if it is still not intact when it is read again.
"""

import contextlib
import posixpath
from collections.abc import Callable

from rusd.base.steps import BYTES_PER_RECORD, ENDLESS, Steps, TimeBudget, finish
from rusd.environment import Disk, DiskFile
from rusd.member.formats import newest_format
from rusd.member.storage.batch import (
    CONTINUATION,
    END,
    FORMAT_VERSION,
    HEADER_BYTES,
    MAGIC,
    MAGIC_NAME,
    SECTOR_BYTES,
    Header,
    batch_is_intact,
    body_is_intact,
    has_unwritten_part,
    is_zero,
    other_version,
    payload_of,
    read_header,
    written_sectors,
)
from rusd.member.storage.errors import (
    CorruptionError,
    FormatError,
    MissingSnapshotError,
    require_known_format,
)
from rusd.member.storage.positions import BatchPosition, Positions
from rusd.member.storage.record import (
    PREFIX_BYTES,
    MalformedPayloadError,
    Opening,
    SnapshotMarker,
    decode_contents,
    read_prefix,
)
from rusd.member.storage.segment import RESTORE_ADVICE, Segment, parse_name
from rusd.raft.messages import HardState

_STRAY_DATA = "there is data after the last batch that the log didn't write"

WINDOW_BYTES = 512 * 1024
"""How much of a segment is read at a time.

Each window reuses the previous one's memory.  Reading whole segments makes a scan take five times as long,
because of page faults (benchmark "growth").
"""

_READS_OF_LIVE_END = 3

_BATCH_COST = 2
"""The cost of checking a small batch, in records (:mod:`rusd.base.steps`)."""

MARKERS_KEPT = 4
"""How many snapshot markers the log keeps.

Only two snapshot files are kept, so a marker is never dropped before its file.
"""


class ScannedLog:
    """The result of a scan.  The entries themselves stay in the files."""

    def __init__(self, directory: str) -> None:
        self.directory = directory
        self.segments: list[Segment] = []
        self.ends: dict[int, int] = {}  # sequence number of a segment → offset where its batches end
        self.positions = Positions()
        self.markers: list[SnapshotMarker] = []
        self.identity = b""
        self.hard_state = HardState()
        self.format_version = FORMAT_VERSION  # of the last segment
        self.next_number = 1
        self.checksum = 0  # the checksum of the last batch
        self.last_batch_at = 0  # the offset of the last batch in the last segment
        self.last_batch = b""  # the sectors of the last batch, with its last byte restored
        self.tail = 0  # the offset where the batches of the last segment end

    @property
    def path(self) -> str:
        """The path of the last segment."""
        return f"{self.directory}/{self.segments[-1].name}"

    def replayable_markers(self) -> list[SnapshotMarker]:
        """Return the markers that the log can be replayed from, latest first."""
        return [marker for marker in reversed(self.markers) if self.positions.first_index <= marker.index + 1]

    def choose_marker(self, is_usable: Callable[[SnapshotMarker], bool]) -> SnapshotMarker | None:
        """Return the latest marker with a usable snapshot that the log can be replayed from.

        Returns ``None`` if no snapshot is needed because the log goes back to the first entry.  Raises
        :class:`MissingSnapshotError` if the state can't be restored.
        """
        first = self.positions.first_index
        for marker in self.replayable_markers():
            if is_usable(marker):
                return marker
        if first == 1:
            return None
        wanted = ", ".join(f"{marker.term:016x}-{marker.index:016x}" for marker in self.markers) or "none"
        raise MissingSnapshotError(
            f"{self.directory}: the log begins at index {first}, and there is no usable snapshot of the "
            f"entries before it (snapshots recorded in the log: {wanted}); {RESTORE_ADVICE}"
        )


def segment_names(disk: Disk, directory: str) -> list[Segment]:
    """Return the segments in ``directory``, oldest first."""
    found = (parse_name(name) for name in disk.list_directory(directory))
    return sorted(segment for segment in found if segment is not None)


def is_own_log(disk: Disk, directory: str) -> bool:
    """Return whether ``directory`` contains a log written by rusd, in any format version."""
    segments = segment_names(disk, directory)
    if not segments:
        return False
    with contextlib.closing(disk.open(posixpath.join(directory, segments[0].name))) as file:
        return file.read_at(0, len(MAGIC_NAME)) == MAGIC_NAME


def scan(
    disk: Disk, directory: str, *, window_bytes: int = WINDOW_BYTES, is_live: bool = False
) -> ScannedLog:
    """Read and verify the whole log.

    ``window_bytes`` must be a multiple of the sector size.  If ``is_live`` is true, a server may still be
    appending, and the result may omit the newest batches.  Raises :class:`CorruptionError`,
    :class:`FormatError` or :class:`OSError`.
    """
    return finish(scan_steps(disk, directory, ENDLESS, window_bytes=window_bytes, is_live=is_live))


def scan_steps(
    disk: Disk, directory: str, budget: TimeBudget, *, window_bytes: int = WINDOW_BYTES, is_live: bool = False
) -> Steps[ScannedLog]:
    """Like :func:`scan`, but in steps."""
    log = ScannedLog(directory)
    segments = segment_names(disk, directory)
    if not segments:
        raise FormatError(f"{directory}: no log in this directory")
    for segment in segments:
        _check_follows(log, segment)
        log.segments.append(segment)
        with contextlib.closing(disk.open(log.path)) as file:
            is_last = segment is segments[-1]
            yield from _segment_steps(log, file, window_bytes, budget, is_last=is_last, is_live=is_live)
        log.ends[segment.sequence] = log.tail
    if any(marker.index > log.positions.last_index for marker in log.markers):
        raise _corruption(log, log.tail, "the log records a snapshot that is newer than its last entry")
    return log


def _check_follows(log: ScannedLog, segment: Segment) -> None:
    if not log.segments:
        return
    before = log.segments[-1]
    if segment.sequence != before.sequence + 1:
        problem = f"a segment is missing between {before.name} and {segment.name}"
        raise CorruptionError(log.path, log.tail, problem, RESTORE_ADVICE)


def _read(file: DiskFile, offset: int, length: int) -> bytes:
    """Read up to ``length`` bytes, padding the file's last sector with zeros."""
    data = file.read_at(offset, max(0, min(length, file.size() - offset)))
    return data + bytes(-len(data) % SECTOR_BYTES)


def _segment_steps(
    log: ScannedLog, file: DiskFile, window_bytes: int, budget: TimeBudget, *, is_last: bool, is_live: bool
) -> Steps[None]:
    first_sector = _read(file, 0, SECTOR_BYTES)
    version = other_version(first_sector)
    if version is not None:
        require_known_format(log.path, "log", version, newest_format())
        log.format_version = version
    yield from _intact_batch_steps(log, file, window_bytes, budget)
    if log.tail == 0:
        raise _bad_start(log, first_sector)
    if not _has_only_zeros(file, log.tail, window_bytes):
        if not is_last:
            problem = "this batch is damaged, but was complete once, because there is a later segment"
            raise _corruption(log, log.tail, problem)
        if is_live:
            _scan_live_end(log, file)
        else:
            _scan_end(log, _read_end(file, log.tail))
    if is_last:
        _keep_last_batch(log, file)


def _intact_batch_steps(
    log: ScannedLog, file: DiskFile, window_bytes: int, budget: TimeBudget
) -> Steps[None]:
    """Add a segment's batches until one is not intact, and leave ``log.tail`` at that batch's offset."""
    log.tail = 0
    wanted = window_bytes
    while True:
        data = _read(file, log.tail, wanted)
        at = 0
        while (header := read_header(data, at)) is not None and batch_is_intact(data, at, header):
            _add_batch(log, data, at, header)
            size = header.size
            at += size
            if budget.spend(_BATCH_COST + size // BYTES_PER_RECORD):
                yield
        size = SECTOR_BYTES if header is None else header.size
        if len(data) < wanted or at + size <= len(data):  # the end of the window is not the reason
            return
        wanted = max(window_bytes, size)


def _has_only_zeros(file: DiskFile, offset: int, window_bytes: int) -> bool:
    return all(is_zero(_read(file, at, window_bytes)) for at in range(offset, file.size(), window_bytes))


def _bad_start(log: ScannedLog, data: bytes) -> Exception:
    matching = sum(a == b for a, b in zip(data, MAGIC, strict=False))
    # If only one byte of MAGIC is wrong, this is a damaged rusd log, not another program's file.
    if matching < len(MAGIC) - 1 and not is_zero(data[:SECTOR_BYTES]):
        return FormatError(f"{log.path}: this is not a rusd log; rusd can't use an etcd data directory")
    return _corruption(log, 0, "the first batch of the segment is damaged")


# -- intact batches -----------------------------------------------------------------


def _add_batch(log: ScannedLog, data: bytes, at: int, header: Header) -> None:
    """Add an intact batch to the scan result.

    The batch starts at offset ``log.tail`` of the segment, which is offset ``at`` of ``data``.  Most batches
    have only entries, and for those it is enough to read the prefix.
    """
    offset = log.tail
    if header.length < PREFIX_BYTES:
        raise _corruption(log, offset, "unreadable batch: it is too short")
    prefix = read_prefix(data, at + HEADER_BYTES)
    opens_log = offset == 0 and len(log.segments) == 1
    if not opens_log and (header.number, header.previous) != (log.next_number, log.checksum):
        raise _corruption(
            log,
            offset,
            f"found batch {header.number}, which doesn't continue the log; expected batch {log.next_number}",
        )
    if prefix.flags or offset == 0:
        _add_opening_and_marker(log, payload_of(data, at, header.length), offset)
    if prefix.entry_count:
        position = BatchPosition(log.segments[-1].sequence, offset)
        try:
            log.positions.append(prefix.first_index, prefix.entry_count, position)
        except ValueError as error:
            raise _corruption(log, offset, f"entries are missing: {error}") from error
    log.hard_state = HardState(prefix.term, prefix.vote, prefix.commit)
    log.next_number = header.number + 1
    log.checksum = header.checksum
    log.last_batch_at = offset
    log.tail = offset + header.size


def _add_opening_and_marker(log: ScannedLog, payload: bytes, offset: int) -> None:
    """Process a batch's optional parts: the opening of a segment, or a snapshot marker."""
    try:
        contents = decode_contents(payload)
    except MalformedPayloadError as error:
        raise _corruption(log, offset, f"unreadable batch: {error}") from error
    if (contents.opening is not None) != (offset == 0):
        problem = (
            "the first batch of the segment is missing"
            if offset == 0
            else "the first batch of a segment is in the middle of this one"
        )
        raise _corruption(log, offset, problem)
    if contents.opening is not None:
        _add_opening(log, contents.opening)
    if contents.marker is None:
        return
    if contents.resets_log:
        log.positions.reset(contents.marker.index)
        log.markers.clear()
    log.markers.append(contents.marker)
    del log.markers[:-MARKERS_KEPT]


def _add_opening(log: ScannedLog, opening: Opening) -> None:
    if opening.sequence != log.segments[-1].sequence:
        problem = f"the file was renamed; it contains segment {opening.sequence}"
        raise _corruption(log, 0, problem)
    if len(log.segments) == 1:
        log.identity = opening.identity
        log.positions = Positions(opening.last_index)
        log.markers = list(opening.markers)
    elif (opening.identity, opening.last_index) != (log.identity, log.positions.last_index):
        raise _corruption(log, 0, "the segment belongs to another log")


# -- the end of the last segment ------------------------------------------------------


def _read_end(file: DiskFile, tail: int) -> bytes:
    """Read a segment from ``tail`` on, without most of its trailing zeros, which can take 64 MiB."""
    for start in reversed(range(tail, file.size(), WINDOW_BYTES)):
        if not is_zero(_read(file, start, WINDOW_BYTES)):
            return _read(file, tail, start + WINDOW_BYTES - tail)
    return b""


def _scan_end(log: ScannedLog, data: bytes) -> None:
    """Check ``data``, the bytes after the intact batches, for a torn write or damage."""
    header = read_header(data)
    if _last_batch_is_complete(log, data, log.tail, header):
        assert header is not None
        _add_batch(log, data.ljust(header.size, b"\0"), 0, header)


def _scan_live_end(log: ScannedLog, file: DiskFile) -> None:
    """Check the end of a segment that a server may be writing.  Only persistent damage is reported."""
    for reads_left in reversed(range(_READS_OF_LIVE_END)):
        data = _read_end(file, log.tail)
        header = read_header(data)
        if header is not None and batch_is_intact(data, 0, header):
            _add_batch(log, data, 0, header)  # the scan ends here, because the server may never pause
            return
        try:
            _scan_end(log, data)
        except CorruptionError:
            if not reads_left:
                raise
        else:
            return


def _last_batch_is_complete(log: ScannedLog, data: bytes, tail: int, header: Header | None) -> bool:
    """Return whether there is one more complete batch at ``tail``, missing only its last byte.

    Otherwise ``data``, which starts at ``tail``, is a torn write that can be dropped.  Raises
    :class:`CorruptionError`.
    """
    written = list(written_sectors(data, 0))
    for at in written:
        later = read_header(data, at) if at else None
        if later is not None:
            problem = (
                "this batch is damaged, but was complete once, "
                f"because batch {later.number} follows it at offset {tail + at}"
            )
            raise _corruption(log, tail, problem)
    if header is not None:
        return _batch_is_complete(log, data, tail, header)
    _check_torn_header(log, data, tail, written)
    return False


def _batch_is_complete(log: ScannedLog, data: bytes, tail: int, header: Header) -> bool:
    """Return whether the last batch, whose ``header`` is intact, is complete except for its last byte.

    If not, it is a torn write.  Raises :class:`CorruptionError` if it was damaged after being fully written.
    """
    if (header.number, header.previous) != (log.next_number, log.checksum):
        problem = (
            f"found batch {header.number}, which doesn't continue the log; expected batch {log.next_number}"
        )
        raise _corruption(log, tail, problem)
    beyond = next(written_sectors(data, header.size), None)
    if beyond is not None:
        raise _corruption(log, tail + beyond, _STRAY_DATA)
    batch = data[: header.size].ljust(header.size, b"\0")
    if batch[-1] == 0 and body_is_intact(batch, 0, header):
        return True
    if not has_unwritten_part(batch):
        raise _corruption(log, tail, f"batch {header.number} is damaged: its checksum is wrong")
    return False


def _check_torn_header(log: ScannedLog, data: bytes, tail: int, written: list[int]) -> None:
    """Raise :class:`CorruptionError` unless a torn write explains the data after ``tail``.

    There is no intact header at ``tail``.  ``written`` has the offsets in ``data`` of the sectors that
    aren't empty.
    """
    for at in written:
        if at:
            if data[at : at + 1] != CONTINUATION:
                raise _corruption(log, tail + at, _STRAY_DATA)
        elif data[at] != MAGIC[0] or not is_zero(data[at + HEADER_BYTES : at + SECTOR_BYTES]):
            raise _corruption(log, tail, "the header of this batch is damaged")


def _keep_last_batch(log: ScannedLog, file: DiskFile) -> None:
    """Save the last batch's sectors in ``log.last_batch``, restoring the final byte if it is missing."""
    size = log.tail - log.last_batch_at
    log.last_batch = _read(file, log.last_batch_at, size).ljust(size, b"\0")[:-1] + END


def _corruption(log: ScannedLog, offset: int, problem: str) -> CorruptionError:
    return CorruptionError(log.path, offset, problem, RESTORE_ADVICE)
