"""A log is cut or changed at every byte: torn writes are dropped, and damage is refused."""

import functools
from collections.abc import Callable

import attrs
import pytest

from rusd.environment.memory import MemoryDisk
from rusd.member.storage import CorruptionError, FormatError, SnapshotMarker, wal
from rusd.member.storage.batch import CONTINUATION, END, MAGIC, SECTOR_BYTES, encode_batch, read_header
from rusd.member.storage.recovery import scan
from rusd.raft.messages import Entry, EntryType, HardState
from tests.support.payloads import encode_payload

DIRECTORY = "/wal"
LIMIT = 8 * SECTOR_BYTES

Row = tuple[int, bytes]
Offsets = Callable[..., list[int]]


@attrs.frozen
class Log:
    """The segment files of a log, and the batches of the last one."""

    files: dict[str, bytes]
    rows: list[Row]  # all entries
    batch_ends: list[tuple[int, int]]  # for each batch of the last segment: its end, and the entries so far

    @property
    def last(self) -> str:
        return max(self.files)


def make_log(tail: list[list[bytes]], fill: int = 0) -> Log:
    """Return a log with three segments, which have long runs of zeros and large entries.

    ``tail`` has the batches of the last segment.  ``fill`` zeros are written after the last batch
    of each segment, as for later use.
    """
    disk = MemoryDisk()
    log = wal.create(disk, DIRECTORY, b"identity", segment_bytes=LIMIT)
    rows: list[Row] = []
    ends: list[tuple[int, int]] = []

    def save(items: list[bytes]) -> None:
        first = len(rows) + 1
        log.write(
            HardState(1, 1, len(rows)),
            [Entry(1, first + i, EntryType.NORMAL, d) for i, d in enumerate(items)],
        )
        log.sync()
        rows.extend((first + i, item) for i, item in enumerate(items))

    save([b"a", b"", bytes(100)])
    save([bytes(1500)])
    log.mark_snapshot(SnapshotMarker(2, 1))
    log.sync()
    while len(disk.list_directory(DIRECTORY)) < 3:
        save([b"x" * 300 + bytes(500), b"y"])
    path = f"{DIRECTORY}/{disk.list_directory(DIRECTORY)[-1]}"
    file = disk.open(path)
    ends.append((file.size(), len(rows)))
    for items in tail:
        save(items)
        ends.append((file.size(), len(rows)))
    files = {}
    for name in disk.list_directory(DIRECTORY):
        opened = disk.open(f"{DIRECTORY}/{name}")
        files[name] = opened.read_at(0, opened.size()) + bytes(fill)
    assert len(files) == 3
    return Log(files, rows, ends)


LOGS = {
    "small": make_log([[b"one"], [b"two", b"three"]]),
    "zeros": make_log([[bytes(1200)]], fill=SECTOR_BYTES),
    "stamps": make_log([[END * 600]]),
    "exact": make_log([[bytes(483 - 37 - 13)], [b"z" * (483 - 37 - 13)]]),
}


def recover(log: Log, name: str, data: bytes) -> list[Row]:
    """Return the entries of ``log`` after the file ``name`` is replaced.

    The log is opened twice, because the first time must not change the result of the second.
    """
    disk = disk_with(log.files | {name: data})
    found = []
    for _ in range(2):
        opened, recovered = wal.open(disk, DIRECTORY, is_usable=lambda marker: False, segment_bytes=LIMIT)
        opened.close()
        found.append([(entry.index, entry.data) for entry in recovered.entries])
    assert found[0] == found[1]
    return found[0]


def refuses(log: Log, name: str, data: bytes) -> bool:
    try:
        recover(log, name, data)
    except CorruptionError, FormatError:
        return True
    return False


def refuses_byte(log: Log, disk: MemoryDisk, name: str, at: int, value: int) -> bool:
    """Return whether the log is refused after one byte is changed.

    ``disk`` has the files of ``log``.  If the log is refused, they are restored.
    """
    file = disk.open(f"{DIRECTORY}/{name}")
    file.write_at(at, bytes((value,)))
    try:
        wal.open(disk, DIRECTORY, is_usable=lambda marker: False, segment_bytes=LIMIT)
    except CorruptionError as error:
        path, offset = error.path, error.offset
    except FormatError:
        path, offset = f"{DIRECTORY}/{name}", 0
    else:
        return False
    assert path == f"{DIRECTORY}/{name}"
    assert 0 <= offset <= at, "the error must point at the damage, or before it"
    file.write_at(at, log.files[name][at : at + 1])
    return True


def disk_with(files: dict[str, bytes]) -> MemoryDisk:
    disk = MemoryDisk()
    disk.make_directory(DIRECTORY)
    for name, content in files.items():
        disk.open(f"{DIRECTORY}/{name}", create=True).write_at(0, content)
    return disk


@pytest.fixture(
    params=[pytest.param(37, id="some bytes"), pytest.param(1, id="all bytes", marks=pytest.mark.full)]
)
def offsets(request: pytest.FixtureRequest) -> Offsets:
    """A function like ``range``.  In the quick tests it leaves out most bytes in the middle of a sector."""
    borders = {0, 1, SECTOR_BYTES - 2, SECTOR_BYTES - 1}
    return lambda *ends: [
        at for at in range(*ends) if at % request.param == 0 or at % SECTOR_BYTES in borders
    ]


@pytest.mark.parametrize("kind", LOGS)
def test_a_cut_in_the_last_segment_keeps_every_complete_batch(kind: str, offsets: Offsets) -> None:
    log = LOGS[kind]
    data = log.files[log.last]
    opening_end = log.batch_ends[0][0]
    # A batch is complete without its last byte.  The padding before it is zeros, whether written or not.
    needed = {opening_end: log.batch_ends[0][1]}
    needed |= {len(data[: end - 1].rstrip(b"\0")): count for end, count in log.batch_ends[1:]}
    # All cuts in a run of zeros give the same file, once it is filled up with zeros.
    recover_once = functools.cache(functools.partial(recover, log, log.last))
    for cut in offsets(opening_end, len(data)):
        whole = max(count for bytes_needed, count in needed.items() if bytes_needed <= cut)
        for torn in (data[:cut], data[:cut].ljust(len(data), b"\0")):
            assert recover_once(torn) == log.rows[:whole], f"cut at {cut}"


@pytest.mark.parametrize("kind", ["small"])
def test_a_cut_before_the_last_batch_is_refused(kind: str, offsets: Offsets) -> None:
    log = LOGS[kind]
    for name, data in log.files.items():
        used = len(data.rstrip(b"\0")) if name != log.last else SECTOR_BYTES
        for cut in offsets(used):
            assert refuses(log, name, data[:cut]), f"{name} cut at {cut}"


@pytest.mark.parametrize("kind", LOGS)
def test_a_flipped_bit_anywhere_is_refused(kind: str, offsets: Offsets) -> None:
    log = LOGS[kind]
    disk = disk_with(log.files)
    for name, data in log.files.items():
        if kind != "small" and name != log.last and data == LOGS["small"].files[name]:
            continue  # the logs begin alike
        for at in offsets(len(data)):
            for mask in (0xFF, 1 << at % 8):
                assert refuses_byte(log, disk, name, at, data[at] ^ mask), f"{name}: flip at {at}"


@pytest.mark.parametrize("kind", LOGS)
def test_a_byte_that_becomes_zero_never_loses_an_entry(kind: str, offsets: Offsets) -> None:
    """Such a byte may look unwritten.  Then no acknowledged entry may be dropped with it."""
    log = LOGS[kind]
    name, data = log.last, log.files[log.last]
    assert recover(log, name, data) == log.rows  # for all bytes that have the value already
    disk = disk_with(log.files)
    for at in offsets(len(data)):
        values = (
            (0, MAGIC[0], CONTINUATION[0], END[0]) if at % SECTOR_BYTES in {0, SECTOR_BYTES - 1} else (0,)
        )
        for value in set(values) - {data[at]}:
            if not refuses_byte(log, disk, name, at, value):
                changed = data[:at] + bytes((value,)) + data[at + 1 :]
                assert recover(log, name, changed) == log.rows, f"{value} at {at}"
                disk = disk_with(log.files)


@pytest.mark.parametrize("kind", LOGS)
def test_an_empty_sector_before_a_later_batch_is_refused(kind: str) -> None:
    log = LOGS[kind]
    for name, data in log.files.items():
        end = len(data) if name != log.last else log.batch_ends[-2][0]
        for at in range(0, end, SECTOR_BYTES):
            if any(data[at : at + SECTOR_BYTES]):
                gone = data[:at] + bytes(SECTOR_BYTES) + data[at + SECTOR_BYTES :]
                assert refuses(log, name, gone), f"{name}: sector at {at}"


@pytest.mark.parametrize("sector", [0, 1, 2])
def test_a_batch_without_its_header_is_dropped_only_if_its_sectors_begin_like_a_torn_write(sector):
    log = LOGS["zeros"]
    start, kept = log.batch_ends[-2]
    data = bytearray(log.files[log.last])
    data[start : start + SECTOR_BYTES] = bytes(SECTOR_BYTES)
    mark = (CONTINUATION if sector else MAGIC)[0]
    for value in (1, mark - 1, mark + 1, 0xFF, mark):
        data[start + sector * SECTOR_BYTES] = value
        assert refuses(log, log.last, bytes(data)) == (value != mark), value
    assert recover(log, log.last, bytes(data)) == log.rows[:kept]


def swap(data: bytes) -> bytes:
    return (
        data[:SECTOR_BYTES]
        + data[2 * SECTOR_BYTES : 3 * SECTOR_BYTES]
        + data[SECTOR_BYTES : 2 * SECTOR_BYTES]
    )


def repeat_last(data: bytes) -> bytes:
    return data + data[-SECTOR_BYTES:]


def stray_bytes(data: bytes) -> bytes:
    return data + b"\0" * SECTOR_BYTES + b"hello".ljust(SECTOR_BYTES, b"\0")


def stray_bytes_after_a_torn_batch(data: bytes) -> bytes:
    """A torn batch doesn't explain sectors after its own end."""
    torn = data[:-1].rstrip(b"\0")[:-1]
    return torn.ljust(len(data), b"\0") + CONTINUATION * SECTOR_BYTES


@pytest.mark.parametrize("change", [swap, repeat_last, stray_bytes, stray_bytes_after_a_torn_batch])
def test_misplaced_sectors_are_refused(change: Callable[[bytes], bytes]) -> None:
    log = LOGS["small"]
    with pytest.raises(CorruptionError):
        recover(log, log.last, change(log.files[log.last]))


def test_the_error_says_where_the_damage_is_and_what_to_do() -> None:
    log = LOGS["small"]
    data = log.files[log.last]
    at = log.batch_ends[0][0]
    disk = disk_with(log.files)
    path = f"{DIRECTORY}/{log.last}"
    disk.open(path).write_at(at + 60, b"\xff")
    disk.open(f"{DIRECTORY}/next.tmp", create=True)
    with pytest.raises(
        CorruptionError, match=f"{log.last}: offset {at}: .* nothing was changed; restore"
    ) as caught:
        wal.open(disk, DIRECTORY, segment_bytes=LIMIT)
    assert (caught.value.path, caught.value.offset) == (path, at)
    assert disk.open(path).read_at(0, 1 << 20) == data[: at + 60] + b"\xff" + data[at + 61 :]
    assert disk.exists(f"{DIRECTORY}/next.tmp")


def test_an_empty_batch_is_refused() -> None:
    disk = MemoryDisk()
    wal.create(disk, DIRECTORY, b"identity").close()
    path = f"{DIRECTORY}/{disk.list_directory(DIRECTORY)[0]}"
    file = disk.open(path)
    header = read_header(file.read_at(0, file.size()))
    assert header is not None
    number, checksum, offset, empty_at = header.number, header.checksum, header.size, 0
    rows = [Entry(1, index, EntryType.NORMAL, b"x") for index in (1, 2)]
    for payload in (encode_payload(HardState(), rows[:1]), b"", encode_payload(HardState(), rows[1:])):
        number += 1
        batch, checksum = encode_batch(number, checksum, payload)
        file.write_at(offset, batch)
        empty_at = empty_at if payload else offset
        offset += len(batch)
    with pytest.raises(CorruptionError, match="unreadable batch") as caught:
        wal.open(disk, DIRECTORY)
    assert caught.value.offset == empty_at


def test_a_marker_after_the_end_of_the_log_is_refused() -> None:
    disk = MemoryDisk()
    wal.create(disk, DIRECTORY, b"identity").close()
    path = f"{DIRECTORY}/{disk.list_directory(DIRECTORY)[0]}"
    file = disk.open(path)
    header = read_header(file.read_at(0, file.size()))
    assert header is not None
    payload = encode_payload(HardState(), (), marker=SnapshotMarker(5, 1))
    file.write_at(header.size, encode_batch(header.number + 1, header.checksum, payload)[0])
    with pytest.raises(CorruptionError, match="newer than its last entry"):
        wal.open(disk, DIRECTORY)


@pytest.mark.parametrize("sectors", [1, 2, 3, 5])
@pytest.mark.parametrize("fill", [0, 4 * SECTOR_BYTES])
def test_a_scan_in_small_windows_gives_the_same_result_as_one_of_whole_segments(
    sectors: int, fill: int
) -> None:
    def verdict(files: dict[str, bytes], window_bytes: int) -> object:
        try:
            log = scan(disk_with(files), DIRECTORY, window_bytes=window_bytes)
        except (CorruptionError, FormatError) as error:
            return str(error)
        return log.ends, log.positions.last_index, log.last_batch_at, log.last_batch

    files = make_log([[b"x" * 1100], [b"y"]], fill).files
    for name, data in files.items():
        for at in range(SECTOR_BYTES - 1, len(data), SECTOR_BYTES):
            for changed in (data[:at], data[: at + 1], data[:at] + b"?" + data[at + 1 :]):
                variant = {**files, name: changed}
                assert verdict(variant, sectors * SECTOR_BYTES) == verdict(variant, 10 * LIMIT)
