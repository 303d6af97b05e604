"""Snapshot files: writing and reading, damage at every byte, and crashes at every step."""

import contextlib

import google_crc32c
import pytest

from rusd.environment.memory import MemoryDisk
from rusd.member.storage import CorruptionError, FormatError, SnapshotName, SnapshotReader, SnapshotWriter
from rusd.member.storage.snapshot import CHUNK_BYTES, list_snapshots
from rusd.testing.fault_disk import DiskStoppedError, FaultDisk

DIRECTORY = "/snap"
NAME = SnapshotName(index=300, term=7)


def new_disk() -> MemoryDisk:
    disk = MemoryDisk()
    disk.make_directory(DIRECTORY)
    return disk


def write(disk: MemoryDisk | FaultDisk, chunks: list[bytes], header: bytes = b"header") -> SnapshotWriter:
    writer = SnapshotWriter(disk, DIRECTORY, NAME, header)
    for chunk in chunks:
        writer.write(chunk)
    writer.finish()
    return writer


def read(disk: MemoryDisk, name: SnapshotName = NAME) -> tuple[bytes, list[bytes]]:
    with contextlib.closing(SnapshotReader(disk, DIRECTORY, name)) as reader:
        return reader.header, list(reader.chunks())


@pytest.mark.parametrize(
    "chunks",
    [[], [b"a"], [b"a", b"bc", bytes(1000)], [bytes(CHUNK_BYTES)] * 3, [b"x" * (3 * CHUNK_BYTES), b"y"]],
    ids=["empty", "one", "few", "full", "large"],
)
def test_the_reader_returns_the_written_chunks(chunks: list[bytes]) -> None:
    disk = new_disk()
    writer = write(disk, chunks)
    assert writer.bytes_written == sum(map(len, chunks))
    after = disk.crash()
    assert after.list_directory(DIRECTORY) == ["0000000000000007-000000000000012c.snap"]
    assert read(after) == (b"header", chunks)
    assert list_snapshots(after, DIRECTORY) == [NAME]


def test_syncs_between_chunks_change_nothing() -> None:
    disk = new_disk()
    writer = SnapshotWriter(disk, DIRECTORY, NAME)
    for chunk in (b"a", b"b", b"c"):
        writer.write(chunk)
        writer.sync()
    writer.finish()
    assert read(disk) == (b"", [b"a", b"b", b"c"])


@pytest.mark.parametrize("mask", [0xFF, 0x01, 0x80])
def test_a_flipped_bit_anywhere_is_refused(mask: int) -> None:
    disk = new_disk()
    path = write(disk, [b"a" * 50, bytes(50), b"c"]).path
    file = disk.open(path)
    data = file.read_at(0, file.size())
    for at in range(len(data)):
        file.write_at(at, bytes((data[at] ^ mask,)))
        with pytest.raises((CorruptionError, FormatError)) as caught:
            read(disk)
        assert path in str(caught.value)
        assert isinstance(caught.value, FormatError) or 0 <= caught.value.offset <= len(data)
        file.write_at(at, data[at : at + 1])
    assert read(disk) == (b"header", [b"a" * 50, bytes(50), b"c"])


def test_a_file_of_the_wrong_length_is_refused() -> None:
    disk = new_disk()
    file = disk.open(write(disk, [b"a" * 50, bytes(50)]).path)
    data = file.read_at(0, file.size())
    for cut in range(len(data)):
        file.truncate(cut)
        with pytest.raises(CorruptionError):
            read(disk)
        file.write_at(0, data)
    file.write_at(len(data), b"\0")
    with pytest.raises(CorruptionError, match="after the footer"):
        read(disk)


def test_a_missing_repeated_or_moved_chunk_is_refused() -> None:
    chunks = [b"a" * 20, b"b" * 20, b"c" * 20]
    disk = new_disk()
    file = disk.open(write(disk, chunks, header=b"").path)
    data = file.read_at(0, file.size())
    start, size = 36, 28
    a, b, c = (data[start + i * size : start + (i + 1) * size] for i in range(3))
    assert data == data[:start] + a + b + c + data[start + 3 * size :]
    for body in (a + c, a + b, b + c, a + a + b + c, b + a + c):
        file.truncate(0)
        file.write_at(0, data[:start] + body + data[start + 3 * size :])
        with pytest.raises(CorruptionError):
            read(disk)


def test_a_renamed_file_is_refused() -> None:
    disk = new_disk()
    other = SnapshotName(index=301, term=7)
    disk.rename(write(disk, [b"a"]).path, f"{DIRECTORY}/{other.name}")
    with pytest.raises(CorruptionError, match="the file was renamed"):
        read(disk, other)


def test_the_error_for_another_version_names_it() -> None:
    disk = new_disk()
    file = disk.open(write(disk, [], header=b"").path)
    start = file.read_at(0, 8) + (2).to_bytes(4, "little") + file.read_at(12, 20)
    file.write_at(0, start + google_crc32c.value(start).to_bytes(4, "little"))
    with pytest.raises(FormatError, match="version 2, and this rusd reads only version 1"):
        read(disk)


def test_empty_chunks_are_refused() -> None:
    writer = SnapshotWriter(new_disk(), DIRECTORY, NAME)
    with pytest.raises(ValueError, match="not 0"):
        writer.write(b"")


def test_a_crash_at_any_step_leaves_no_file_or_a_complete_one() -> None:
    chunks = [b"a" * CHUNK_BYTES, b"b" * 700]
    stop, is_done = 0, False
    while not is_done:
        stop += 1
        disk = new_disk()
        faults = FaultDisk(disk)
        faults.stop_after(None, stop, written=600)
        with contextlib.suppress(DiskStoppedError):
            write(faults, chunks)
        is_done = not faults.is_stopped
        items = disk.unsynced()
        for kept in ([], items, items[:1], items[:2], items[1:], items[::2], items[1::2]):
            after = disk.crash(kept)
            for name in list_snapshots(after, DIRECTORY):
                assert read(after, name) == (b"header", chunks)
    assert stop > 5


def test_a_failed_snapshot_can_be_aborted_and_written_again() -> None:
    disk = new_disk()
    for operation in ("create", "write", "sync", "rename", "sync_directory"):
        faults = FaultDisk(disk)
        faults.fail(operation)
        with pytest.raises(OSError, match="Input/output"):
            write_or_abort(faults)
        assert not [name for name in disk.list_directory(DIRECTORY) if name.endswith(".tmp")]
        write(disk, [b"again"])
        assert read(disk)[1] == [b"again"]


def write_or_abort(disk: FaultDisk) -> None:
    writer = SnapshotWriter(disk, DIRECTORY, NAME)
    try:
        writer.write(b"a")
        writer.finish()
    finally:
        writer.abort()


def test_abort_removes_an_unfinished_file_but_not_a_finished_one() -> None:
    disk = new_disk()
    writer = SnapshotWriter(disk, DIRECTORY, NAME)
    writer.write(b"a" * CHUNK_BYTES)
    writer.abort()
    assert disk.list_directory(DIRECTORY) == []
    with pytest.raises(ValueError, match="was aborted"):
        writer.finish()
    write(disk, [b"b"]).abort()
    assert read(disk)[1] == [b"b"]


def test_a_writer_replaces_the_longer_file_of_an_unfinished_one() -> None:
    disk = new_disk()
    SnapshotWriter(disk, DIRECTORY, NAME).write(bytes(2 * CHUNK_BYTES))
    write(disk, [b"a"])
    assert read(disk) == (b"header", [b"a"])
    assert disk.list_directory(DIRECTORY) == [NAME.name]
    with contextlib.closing(SnapshotReader(disk, DIRECTORY, NAME)) as reader:
        assert 0 < reader.size < CHUNK_BYTES
