"""Logs whose checksums are right but whose batches don't fit, and logs that change while they are read."""

import contextlib

import pytest

from rusd.environment.memory import MemoryDisk
from rusd.member.formats import newest_format
from rusd.member.storage import CorruptionError, wal
from rusd.member.storage.batch import SECTOR_BYTES, encode_batch
from rusd.member.storage.record import Opening
from rusd.member.storage.recovery import is_own_log, scan
from rusd.member.storage.segment import read_batches
from rusd.raft.messages import Entry, HardState
from tests.member.storage.test_damage import DIRECTORY, disk_with
from tests.support.payloads import encode_payload

FIRST, SECOND = (f"{sequence:016x}-{sequence:016x}.wal" for sequence in (1, 2))
PATH = f"{DIRECTORY}/{FIRST}"


def opening(sequence: int = 1, last_index: int = 0, identity: bytes = b"id") -> bytes:
    return encode_payload(HardState(), [], opening=Opening(sequence, last_index, identity, ()))


def entry(index: int, data: bytes = b"x") -> bytes:
    return encode_payload(HardState(1), [Entry(1, index, data=data)])


def chained(*payloads: bytes, version: int = 1) -> list[bytes]:
    """Return a batch for each payload, with the right numbers and checksums."""
    batches, checksum = [], 0
    for number, payload in enumerate(payloads, 1):
        batch, checksum = encode_batch(number, checksum, payload, version)
        batches.append(batch)
    return batches


def segment_of(*batches: bytes) -> MemoryDisk:
    return disk_with({FIRST: b"".join(batches)})


MISFITS = {
    "entries are missing": [opening(), entry(1), entry(3)],
    "a batch ends too early": [opening()[:-8]],
    "the first batch of the segment is missing": [entry(1)],
    "is in the middle of this one": [opening(), opening()],
    "the file was renamed; it contains segment 2": [opening(2)],
}


@pytest.mark.parametrize("problem", MISFITS)
def test_a_batch_that_does_not_fit_is_refused(problem: str) -> None:
    with pytest.raises(CorruptionError, match=problem):
        wal.open(segment_of(*chained(*MISFITS[problem])), DIRECTORY)


def test_an_entry_that_cannot_be_decoded_is_refused() -> None:
    with pytest.raises(CorruptionError) as caught:
        wal.open(segment_of(*chained(opening(), entry(1)[:-5])), DIRECTORY)
    assert (caught.value.path, caught.value.offset) == (PATH, SECTOR_BYTES)


@pytest.mark.parametrize(("last_index", "identity"), [(1, b"other"), (2, b"id")])
def test_a_segment_of_another_log_is_refused(last_index: int, identity: bytes) -> None:
    *first, second = chained(opening(), entry(1), opening(2, last_index, identity))
    with pytest.raises(CorruptionError, match="belongs to another log"):
        wal.open(disk_with({FIRST: b"".join(first), SECOND: second}), DIRECTORY)


def test_a_torn_batch_does_not_hide_that_the_one_before_is_missing() -> None:
    first, _, third = chained(opening(), entry(1), entry(2, b"x" * 1000))
    with pytest.raises(CorruptionError, match=r"found batch 3, .* expected batch 2"):
        wal.open(segment_of(first, third[:SECTOR_BYTES]), DIRECTORY)


def test_a_log_keeps_its_newer_format() -> None:
    disk = segment_of(*chained(opening(), version=newest_format()))
    log, _ = wal.open(disk, DIRECTORY)
    log.write(HardState(1), [Entry(1, 1)])
    log.sync()
    assert wal.open(disk.crash(), DIRECTORY)[0].format_version == newest_format()


def test_a_folder_without_segments_has_no_log() -> None:
    assert not is_own_log(disk_with({"notes.txt": b"RWB"}), DIRECTORY)


def test_a_file_that_shrinks_after_it_was_opened_is_reported() -> None:
    end = 2 * SECTOR_BYTES
    with contextlib.closing(segment_of(*chained(opening(), entry(1))).open(PATH)) as file:
        assert list(read_batches(file, PATH, 0, end)) == [(0, opening()), (SECTOR_BYTES, entry(1))]
        file.truncate(SECTOR_BYTES)
        with pytest.raises(CorruptionError, match="the file was truncated"):
            list(read_batches(file, PATH, 0, end))


# -- the log of a running server ------------------------------------------------------

START, LAST = chained(opening(), entry(1, b"x" * 1000))
HALF_COPIED = LAST[:600] + bytes(100) + LAST[700:]


def test_a_live_log_ends_before_a_batch_that_is_being_written() -> None:
    assert scan(segment_of(START, LAST[:SECTOR_BYTES]), DIRECTORY, is_live=True).positions.last_index == 0


def test_damage_that_stays_is_reported_in_a_live_log() -> None:
    with pytest.raises(CorruptionError):
        scan(segment_of(START, HALF_COPIED), DIRECTORY, is_live=True)


@pytest.mark.parametrize("reads", range(1, 6))
def test_a_read_that_overlaps_a_write_is_repeated(reads: int, monkeypatch: pytest.MonkeyPatch) -> None:
    disk = segment_of(START, HALF_COPIED)
    file = disk.open(PATH)
    read_at = type(file).read_at

    def read_and_then_finish_the_write(self, offset: int, size: int) -> bytes:
        nonlocal reads
        data = read_at(self, offset, size)
        if (reads := reads - 1) == 0:
            file.write_at(len(START), LAST)
        return data

    monkeypatch.setattr(type(file), "read_at", read_and_then_finish_the_write)
    assert scan(disk, DIRECTORY, is_live=True).positions.last_index == 1
