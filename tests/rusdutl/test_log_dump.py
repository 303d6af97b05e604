"""``rusdutl wal dump`` while a server changes the log."""

import os
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from rusd.environment import RealDisk
from rusd.member.storage import CorruptionError, Wal, wal
from rusd.member.storage.batch import SECTOR_BYTES
from rusd.raft import Entry, EntryType
from rusd.rusdutl.log_dump import dump


@pytest.fixture
def log(tmp_path: Path) -> Iterator[Wal]:
    """A log in ``tmp_path`` with eight entries per segment.  The third segment has four."""
    with closing(
        wal.create(RealDisk(fsync=False), str(tmp_path), b"", segment_bytes=8 * SECTOR_BYTES)
    ) as log:
        append(log, 19)
        os.truncate(last_segment(tmp_path), 8 * SECTOR_BYTES)  # as a server does when it preallocates space
        yield log


def append(log: Wal, count: int) -> None:
    for _ in range(count):
        log.write(None, [Entry(1, log.last_index + 1, EntryType.NORMAL, b"")])
        log.sync()


def last_segment(folder: Path) -> Path:
    return max(folder.glob("*.wal"))


def indexes(folder: Path) -> list[int]:
    return [int(line.split()[1].rstrip(",")) for line in dump(str(folder)) if line.startswith("  entry")]


def before_call(patch: pytest.MonkeyPatch, name: str, number: int, act: Callable[[], None]) -> None:
    """Call ``act`` just before call number ``number`` of ``os.<name>``."""
    real, calls = getattr(os, name), iter(range(1_000_000))

    def call(*arguments):
        if next(calls) == number:
            act()
        return real(*arguments)

    patch.setattr(os, name, call)


@pytest.mark.parametrize("moment", [*(("open", n) for n in range(3)), *(("pread", n) for n in range(16))])
def test_a_log_that_grows_and_loses_old_segments_is_not_reported_as_damaged(
    log, tmp_path, monkeypatch, moment
) -> None:
    def go_on() -> None:
        append(log, 7)
        log.release(log.last_index)

    before_call(monkeypatch, *moment, go_on)
    found = indexes(tmp_path)
    assert found == list(range(found[0], found[-1] + 1))
    assert found[-1] >= 19


def test_a_batch_that_is_written_during_a_read_is_not_reported_as_damaged(log, tmp_path, monkeypatch) -> None:
    """The read passes a batch's position before the batch is written, and then sees the next batch."""
    real, inode, left = os.pread, last_segment(tmp_path).stat().st_ino, 2

    def read(fd: int, length: int, offset: int) -> bytes:
        nonlocal left
        data = real(fd, length, offset)
        if left and offset == 0 and length > SECTOR_BYTES and os.fstat(fd).st_ino == inode:
            left -= 1
            return data[: 2 * SECTOR_BYTES] + bytes(SECTOR_BYTES) + data[3 * SECTOR_BYTES :]
        return data

    monkeypatch.setattr(os, "pread", read)
    assert indexes(tmp_path) == list(range(1, 19))


@pytest.mark.parametrize("moment", range(14))
def test_a_restart_may_truncate_the_segment(log, tmp_path, monkeypatch, moment) -> None:
    before_call(monkeypatch, "pread", moment, lambda: os.truncate(last_segment(tmp_path), 4 * SECTOR_BYTES))
    assert indexes(tmp_path) == list(range(1, 20))


@pytest.mark.parametrize("batch", [1, 3])
def test_damage_is_reported_while_the_log_grows(log, tmp_path, monkeypatch, batch) -> None:
    with last_segment(tmp_path).open("r+b") as file:
        file.seek(batch * SECTOR_BYTES + 50)
        file.write(b"\xff")
    before_call(monkeypatch, "pread", 8, lambda: append(log, 2))
    with pytest.raises(CorruptionError, match="damaged"):
        indexes(tmp_path)


def test_a_missing_segment_is_reported(log, tmp_path) -> None:
    sorted(tmp_path.glob("*.wal"))[1].unlink()
    with pytest.raises(CorruptionError, match="a segment is missing"):
        indexes(tmp_path)
