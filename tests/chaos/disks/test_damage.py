"""Which parts of a member's files are corrupted, and how the damage is repaired."""

import random
from pathlib import Path

import pytest

from chaos.disks.damage import LOG, SNAPSHOT, SNAPSHOT_END, damage
from rusd.environment import RealDisk
from rusd.member.storage import CorruptionError, wal
from rusd.member.storage.batch import SECTOR_BYTES
from rusd.raft import Entry


def rusd_log(folder: Path, batches: int) -> Path:
    """A segment whose batches have one sector each."""
    log = wal.create(RealDisk(fsync=False), str(folder / "member/wal"), b"identity")
    for index in range(1, batches):
        log.write(None, [Entry(1, index, data=b"some data")])
        log.sync()
    log.close()
    return next(folder.glob("member/wal/*.wal"))


def flipped_bits(before: bytes, after: bytes) -> int:
    return (int.from_bytes(before) ^ int.from_bytes(after)).bit_count()


def test_one_bit_before_the_last_batch_is_flipped_and_rusd_notices(tmp_path: Path) -> None:
    segment = rusd_log(tmp_path, 4)
    before = segment.read_bytes()
    for seed in range(40):
        done = damage(tmp_path, SNAPSHOT, random.Random(seed))  # there is no snapshot
        assert done is not None
        assert flipped_bits(before, segment.read_bytes()) == 1
        assert segment.read_bytes()[3 * SECTOR_BYTES :] == before[3 * SECTOR_BYTES :]
        with pytest.raises(CorruptionError):
            wal.open(RealDisk(fsync=False), str(segment.parent))
        assert done.is_unchanged()
        done.repair()
        assert segment.read_bytes() == before


def test_etcds_last_batch_is_never_damaged(tmp_path: Path) -> None:
    entry, state = ((8).to_bytes(8, "little") + bytes((8, kind)) + b"record" for kind in (2, 3))
    last = entry + entry + state + bytes(100)
    segment = tmp_path / "member/wal/0-0.wal"
    segment.parent.mkdir(parents=True)
    for seed in range(40):
        segment.write_bytes(state + entry + state + last)
        assert damage(tmp_path, LOG, random.Random(seed)) is not None
        assert segment.read_bytes().endswith(last)


def test_a_log_with_one_batch_is_left_alone(tmp_path: Path) -> None:
    assert damage(tmp_path, LOG, random.Random(1)) is None
    rusd_log(tmp_path, 1)
    assert damage(tmp_path, LOG, random.Random(1)) is None


@pytest.mark.parametrize("shape", [SNAPSHOT, SNAPSHOT_END])
def test_the_newest_snapshot_is_repaired_even_if_the_member_renamed_it(shape: str, tmp_path: Path) -> None:
    older, newest = tmp_path / "member/snap/1-1.snap", tmp_path / "member/snap/1-2.snap"
    older.parent.mkdir(parents=True)
    for path in (older, newest):
        path.write_bytes(b"content")
    done = damage(tmp_path, shape, random.Random(1))
    assert done is not None
    assert older.read_bytes() == b"content" != newest.read_bytes()
    newest.rename(f"{newest}.broken")
    done.repair()
    assert newest.read_bytes() == b"content"


def test_a_log_that_the_member_truncated_is_detected(tmp_path: Path) -> None:
    segment = rusd_log(tmp_path, 4)
    done = damage(tmp_path, LOG, random.Random(1))
    assert done is not None
    segment.write_bytes(segment.read_bytes()[:SECTOR_BYTES])
    assert not done.is_unchanged()


@pytest.mark.parametrize("is_flip_kept", [True, False])
def test_a_repair_keeps_the_members_later_writes(is_flip_kept: bool, tmp_path: Path) -> None:
    segment = rusd_log(tmp_path, 4)
    before = segment.read_bytes()
    done = damage(tmp_path, LOG, random.Random(1))
    assert done is not None
    kept = 3 * SECTOR_BYTES if is_flip_kept else 0
    segment.write_bytes(segment.read_bytes()[:kept] + b"synced later")
    assert done.repair() == is_flip_kept
    assert segment.read_bytes() == before[:kept] + b"synced later"
