"""Starting on an etcd data directory.  tests/interop/test_snapshots.py does the same with a real etcd."""

import contextlib
import errno
import fcntl
import itertools
import os
import shlex
import sys
from collections.abc import Iterator
from pathlib import Path

import google_crc32c
import pytest

from etcdpb import rpc_pb2
from rusd.base.logs import make_logger
from rusd.base.wire import varint
from rusd.environment import Disk, RealDisk
from rusd.environment.memory import MemoryDisk, disk_error
from rusd.etcd_files.log import read_log
from rusd.member.storage import FormatError, MissingLogError
from rusd.server.bootstrap.opening import LocalMember
from rusd.store.state import StateMachine
from rusd.store.state.snapshot import cut
from rusd.testing import FaultDisk, local_config, make_environment
from tests.etcd_files.directories import HASH_KV, everything_in, files_of, put_files
from tests.support.access import log_in
from tests.support.inprocess import running
from tests.support.stored_member import open_member

MEMBER = 0x8E9E05C52164694D
KEPT = "/data/member/before-rusd"


def start(disk: Disk, data_dir: object = "/data", wal_dir: str = "", **settings: object) -> LocalMember:
    """Open the member as a server does, and close it again."""
    environment = make_environment(disk=disk)
    config = local_config(data_dir=str(data_dir), wal_dir=wal_dir, **settings)
    log = make_logger(environment.log_sink, environment.clock)
    with contextlib.closing(open_member(config, environment, StateMachine(), log)) as member:
        return member


def disk_with(files: dict[str, bytes]) -> MemoryDisk:
    disk = MemoryDisk()
    put_files(disk, "/data", files)
    return disk


def has_files(disk: MemoryDisk, directory: str, files: dict[str, bytes]) -> bool:
    paths = {f"{directory}/{name}" if name[0] != "/" else name: content for name, content in files.items()}
    return all(disk.exists(path) and disk.open(path).read_at(0, 1 << 20) == paths[path] for path in paths)


async def test_a_stopped_etcd_is_converted_and_its_files_are_kept() -> None:
    disk = disk_with(files_of("stopped"))
    async with running(disk=disk) as etcd:
        assert etcd.server.member_id == MEMBER
        hashed = await etcd.call("Maintenance/HashKV", rpc_pb2.HashKVRequest())
        assert (hashed.hash, hashed.compact_revision) == (HASH_KV, 3)
        assert len((await etcd.call("Lease/LeaseLeases", rpc_pb2.LeaseLeasesRequest())).leases) == 1
        assert await etcd.put(b"k", b"later") == 6
        (line,) = (line for line in etcd.sink.lines if "converted etcd's data directory" in line)
    assert shlex.join(["etcd", f"--data-dir={KEPT}"]) in line
    assert "rusdutl migrate --data-dir=/data" in line
    assert has_files(disk, KEPT, files_of("stopped"))
    async with running(disk=disk.crash()) as etcd:
        assert await etcd.value(b"k") == b"later"
        assert not any("convert" in line for line in etcd.sink.lines)


@pytest.mark.parametrize(("name", "force"), [("stopped", False), ("auth", False), ("stopped", True)])
def test_a_converted_member_is_not_loaded_again_but_has_the_state_of_a_restart(
    name, force, monkeypatch
) -> None:
    def state_of(member: LocalMember) -> object:
        member.machine.check()
        with contextlib.closing(cut(member.machine, 1, 1, (), ())) as state:
            leased = {
                lease: sorted(member.machine.leases.keys(lease)) for lease in member.machine.leases.ids()
            }
            return (
                state.header,
                list(iter(state.dump.next_chunk, None)),
                leased,
                member.machine.bytes_in_use(),
            )

    disk = disk_with(files_of(name))
    with monkeypatch.context() as patched:
        patched.delattr("rusd.store.mvcc.snapshot._decode_records")
        converted = state_of(start(disk, force_new_cluster=force))
    assert converted == state_of(start(disk))


async def test_a_request_that_etcd_denied_stays_denied() -> None:
    async with running(disk=disk_with(files_of("auth"))) as etcd:
        root = await log_in(etcd, "root", "r")
        assert (await etcd.call("KV/Range", rpc_pb2.RangeRequest(key=b"k"), **root)).kvs[0].value == b"v"


@pytest.mark.parametrize(("name", "warns"), [("never-written", False), ("v2", True)])
async def test_only_v2_keys_are_left_out(name: str, *, warns: bool) -> None:
    async with running(disk=disk_with(files_of(name))) as etcd:
        await etcd.put(b"k")
        assert any("v2 API" in line for line in etcd.sink.lines) == warns


async def test_v2_keys_are_detected_if_only_a_snapshot_has_them() -> None:
    damaged = {f"member/snap/{9:016x}-{9:016x}.snap": b"\xff"}
    with_key = files_of("stopped") | files_of("v2-snapshot")
    for files, warns in (files_of("auth"), False), (with_key, True):
        async with running(disk=disk_with(files | damaged)) as etcd:
            assert any("v2 API" in line for line in etcd.sink.lines) == warns


async def test_the_last_member_continues_alone_with_its_whole_log_if_it_is_forced() -> None:
    disk = disk_with(files_of("last-of-three"))
    async with running(disk=disk, force_new_cluster=True) as etcd:
        assert [await etcd.value(key) for key in (b"k", b"uncommitted")] == [b"v", b"v"]
        assert await etcd.put(b"later") == 4
    members = start(disk.crash()).machine.members
    assert [(each.name, each.peer_urls) for each in members.all()] == [("a", ("http://127.0.0.1:12380",))]
    assert len(members.removed()) == 2
    assert has_files(disk, KEPT, files_of("last-of-three"))


@pytest.mark.parametrize("name", ["two-members", "restored-b", "restored-by-3.4", "stopped", "killed"])
def test_any_member_can_be_forced_to_continue_alone(name: str) -> None:
    member = start(disk_with(files_of(name)), force_new_cluster=True)
    assert [each.id for each in member.machine.members.voters()] == [member.member_id]
    assert member.node.configuration_at(member.snapshot_index).members == {member.member_id}


def test_forcing_does_not_drop_a_write_that_only_an_old_etcd_allows() -> None:
    with pytest.raises(FormatError, match="start it once with --force-new-cluster"):
        start(disk_with(files_of("killed-after-txn")), force_new_cluster=True)


def test_forcing_does_not_apply_entries_that_a_received_snapshot_replaced() -> None:
    """etcd records the snapshot in its log first, and can be killed before it replaces its database."""
    files = files_of("last-of-three")
    log = read_log("/data/member/wal", disk=disk_with(files))
    snapshot = bytes([0x08, log.last_index, 0x10, log.last_term + 1])
    checksum = varint(google_crc32c.value(snapshot))
    (name,) = (name for name in files if name.endswith(".wal"))
    content = files[name].rstrip(b"\0")
    content += bytes(-len(content) % 8)
    for record in (
        b"\x08\x04",
        b"\x08\x05\x10" + checksum + b"\x1a\x04" + snapshot,
    ):  # resets the checksum first
        content += len(record).to_bytes(8, "little") + record
    with pytest.raises(FormatError, match="start it once with --force-new-cluster"):
        start(disk_with(files | {name: content}), force_new_cluster=True)


def test_restored_members_begin_with_the_same_log_and_members() -> None:
    a, b, old = (start(disk_with(files_of(f"restored-{name}"))) for name in ("a", "b", "by-3.4"))
    assert a.member_id == old.member_id != b.member_id
    for member in a, b, old:
        assert (member.cluster_id, member.snapshot_index) == (a.cluster_id, 2)
        assert member.node.configuration_at(2).voters == {a.member_id, b.member_id}
        assert sorted(each.name for each in member.machine.members.all()) == ["a", "b"]


@pytest.mark.parametrize(
    ("name", "damaged", "reason"),
    [
        ("killed", "", "stop it with SIGTERM"),
        ("killed-after-txn", "", "was killed"),
        ("two-members", "", "has 2 members"),
        ("last-of-three", "", "has 3 members.*--force-new-cluster"),
        ("stopped", "snap/db", "not an etcd snapshot or database"),
        ("stopped", ".wal", "is damaged"),
    ],
)
def test_other_directories_are_refused_and_not_changed(
    name: str, damaged: str, reason: str, tmp_path: Path
) -> None:
    files = files_of(name)
    files |= {path: files[path][:30] for path in files if damaged and path.endswith(damaged)}
    put_files(RealDisk(fsync=False), tmp_path, files)
    before = everything_in(tmp_path)
    with pytest.raises(FormatError, match=f"belongs to etcd.*{reason}"):
        start(RealDisk(), tmp_path)
    assert everything_in(tmp_path) == before


@pytest.mark.parametrize("path", files_of("stopped"))
def test_each_of_etcds_locks_is_respected_and_held(path: str) -> None:
    class WatchedDisk(FaultDisk):
        def rename(self, source: str, target: str) -> None:
            with pytest.raises(BlockingIOError):
                self.lock(f"/data/{path}")
            super().rename(source, target)

    disk = WatchedDisk(disk_with(files_of("stopped")))
    with (
        contextlib.closing(disk.lock(f"/data/{path}")),
        pytest.raises(FormatError, match="stop that process first"),
    ):
        start(disk)
    assert not any(disk.counts.values())
    start(disk)
    assert disk.counts["rename"]


@pytest.mark.skipif(sys.platform != "linux", reason="etcd's locks differ on other systems")
@pytest.mark.parametrize("path", files_of("stopped"))
def test_any_lock_of_the_kind_that_etcd_takes_on_a_real_file_prevents_the_conversion(path, tmp_path) -> None:
    put_files(RealDisk(fsync=False), tmp_path, files_of("stopped"))
    with (tmp_path / path).open("rb") as file:
        if path.endswith(".wal"):
            fcntl.fcntl(file, fcntl.F_OFD_SETLK, fcntl.F_RDLCK.to_bytes(2, sys.byteorder) + bytes(62))
        else:
            fcntl.flock(file, fcntl.LOCK_SH)
        with pytest.raises(FormatError, match="stop that process first"):
            start(RealDisk(fsync=False), tmp_path)
    descriptors = len(os.listdir("/dev/fd"))
    start(RealDisk(fsync=False), tmp_path)
    assert len(os.listdir("/dev/fd")) <= descriptors


def test_a_conversion_that_ends_just_before_the_locks_are_taken_is_not_undone() -> None:
    memory = disk_with(files_of("stopped"))
    converted = []

    class Overtaken(FaultDisk):
        def lock(self, path: str):
            if path.endswith("/db") and not converted:
                converted.append(start(memory).member_id)
            return MemoryDisk().lock("/lock") if path.endswith(("/db", ".wal")) else super().lock(path)

    assert [start(Overtaken(memory)).member_id] == converted


# -- later uses of a converted directory --------------------------------------------------------


def empty(disk: MemoryDisk, *directories: str) -> None:
    """Delete the files in the directories, by default in ``snap`` and ``wal``."""
    for directory in directories or ("/data/member/snap", "/data/member/wal"):
        for name in disk.list_directory(directory):
            if not name.startswith("before-rusd"):
                disk.remove(f"{directory}/{name}")
        disk.sync_directory(directory)


@pytest.mark.parametrize("wal_dir", ["", "/logs"])
def test_a_member_starts_empty_whenever_snap_and_wal_are_emptied_but_not_without_its_log(
    wal_dir: str,
) -> None:
    before, after = layout(wal_dir)
    disk, logs = disk_with(before), wal_dir or "/data/member/wal"
    start(disk, wal_dir=wal_dir)
    for _ in range(2):
        empty(disk, logs)
        with pytest.raises(MissingLogError):
            start(disk, wal_dir=wal_dir)
        empty(disk, "/data/member/snap")
        member = start(disk, wal_dir=wal_dir)
        assert (member.is_new, member.machine.store.current_revision) == (True, 1)
        disk = disk.crash()
        assert not start(disk, wal_dir=wal_dir).is_new
    assert has_files(disk, KEPT, after)


def test_fixtures_can_be_put_back_and_each_is_kept_once(tmp_path: Path) -> None:
    disk, member = RealDisk(fsync=False), tmp_path / "member"
    for name in ("stopped", "stopped", "auth", "stopped", "auth"):
        for path in (*member.glob("snap/*"), *member.glob("wal/*")):
            path.unlink()
        put_files(disk, tmp_path, files_of(name))
        assert start(disk, tmp_path).machine.auth.enabled == (name == "auth")
    assert sorted(path.name for path in member.glob("before-rusd*")) == ["before-rusd", "before-rusd.2"]
    for folder, name in ("before-rusd", "stopped"), ("before-rusd.2", "auth"):
        assert {path: (member / folder / path).read_bytes() for path in files_of(name)} == files_of(name)


def test_a_fixture_mixed_with_rusds_files_is_refused() -> None:
    disk = disk_with(files_of("stopped"))
    start(disk)
    put_files(disk, "/data", files_of("auth"))
    with pytest.raises(FormatError, match="empty /data/member/snap and /data/member/wal"):
        start(disk)


def test_a_fixture_is_not_deleted_as_a_leftover_of_an_interrupted_conversion() -> None:
    disk = disk_with(files_of("auth") | {"member/wal/rusd-is-converting.wal": b""})
    put_files(disk, KEPT, files_of("stopped"))
    with pytest.raises(FormatError, match=r"delete /data/member/wal/rusd-is-converting\.wal"):
        start(disk)
    disk.remove("/data/member/wal/rusd-is-converting.wal")
    start(disk)
    assert has_files(disk, KEPT, files_of("stopped"))
    assert has_files(disk, f"{KEPT}.2", files_of("auth"))


@pytest.mark.parametrize("ending", ["wal.bak", "old.wal", "1.wal", "02.wal", "9999999999.wal"])
def test_a_renamed_marker_does_not_block_startup(ending: str) -> None:
    disk = disk_with(files_of("stopped"))
    member_id = start(disk).member_id
    put_files(disk, "/data", {f"member/wal/rusd-is-converting.{ending}": b""})
    assert start(disk).member_id == member_id
    assert has_files(disk, KEPT, files_of("stopped"))
    is_mark = ending[0].isdigit()
    assert disk.exists(f"/data/member/wal/rusd-is-converting.{ending}") != is_mark


def test_the_backup_folders_have_the_same_owner_and_mode_as_etcds(tmp_path: Path) -> None:
    put_files(RealDisk(fsync=False), tmp_path, files_of("stopped"))
    owner = (12345, 12346) if os.geteuid() == 0 else (os.geteuid(), os.getegid())
    for path in tmp_path.rglob("*"):
        os.chown(path, *owner)
        path.chmod(0o750)
    start(RealDisk(fsync=False), tmp_path)
    kept = tmp_path / "member/before-rusd"
    found = [path.stat() for path in (kept, *kept.rglob("*"))]
    assert {(each.st_uid, each.st_gid, each.st_mode & 0o777) for each in found} == {(*owner, 0o750)}


def test_a_file_in_both_places_of_an_interrupted_conversion_is_not_overwritten() -> None:
    files = files_of("stopped")
    (name,) = (name for name in files if name.endswith(".wal"))
    disk = disk_with(files | {"member/wal/rusd-is-converting.wal": b""})
    put_files(disk, KEPT, {name: b"another log"})
    with pytest.raises(FormatError, match=r"both .* have a file .*\.wal; move one of them away"):
        start(disk)
    assert has_files(disk, "/data", files)
    assert has_files(disk, KEPT, {name: b"another log"})


def test_a_backup_folder_that_is_a_symlink_keeps_its_targets_mode(tmp_path: Path) -> None:
    data, target = tmp_path / "data", tmp_path / "target"
    put_files(RealDisk(fsync=False), data, files_of("stopped"))
    target.mkdir()
    target.chmod(0o700)
    (data / "member").chmod(0o755)
    (data / "member/before-rusd").symlink_to(target)
    start(RealDisk(fsync=False), data)
    assert (target / "member/snap/db").read_bytes() == files_of("stopped")["member/snap/db"]
    assert target.stat().st_mode & 0o777 == 0o700


# -- crashes ------------------------------------------------------------------------------------


def layout(wal_dir: str) -> tuple[dict[str, bytes], dict[str, bytes]]:
    """Return the files before and after the conversion.  The snapshot has the same name as rusd's will."""
    files = files_of("restored-a") | {f"member/wal/{1:016x}-{3:016x}.wal": bytes(512)}
    if not wal_dir:
        return files, files
    return tuple(  # type: ignore[return-value]
        {path.replace("member/wal", logs): content for path, content in files.items()}
        for logs in (wal_dir, f"{wal_dir}/before-rusd")
    )


def interrupted(disk: MemoryDisk, wal_dir: str, **settings: object) -> Iterator[MemoryDisk]:
    """Yield the disk as it would be if the startup were killed at each of its changes."""
    for nth in itertools.count(1):
        faults = FaultDisk(memory := disk.copy())
        faults.stop_after(None, nth, written=100)
        with contextlib.suppress(OSError):
            start(faults, wal_dir=wal_dir, **settings)
        if not faults.is_stopped:
            assert nth > 20 or disk.exists("/data/member/lock")
            return
        yield memory


def check(disk: MemoryDisk, wal_dir: str) -> None:
    assert any(name.endswith(".wal") for name in disk.list_directory(wal_dir or "/data/member/wal"))
    member = start(disk, wal_dir=wal_dir)
    assert (member.machine.store.current_revision, member.is_new) == (5, False)
    assert has_files(disk.crash(), KEPT, layout(wal_dir)[1])
    assert len([name for name in disk.list_directory(member.data_dir.wal_directory) if ".wal" in name]) == 1


@pytest.mark.parametrize("wal_dir", ["", "/logs"])
def test_a_crash_at_any_step_loses_nothing(wal_dir: str) -> None:
    for disk in interrupted(disk_with(layout(wal_dir)[0]), wal_dir):
        unsynced = disk.unsynced()
        for kept in ([], unsynced, *([item] for item in unsynced[:3])):
            check(disk.crash(kept), wal_dir)


@pytest.mark.parametrize(
    "every", [pytest.param(6, marks=pytest.mark.full), pytest.param(1, marks=pytest.mark.long)]
)
def test_a_second_crash_during_the_repair_loses_nothing(every: int) -> None:
    for first in itertools.islice(interrupted(disk_with(layout("")[0]), ""), 0, None, every):
        for second in interrupted(first, ""):
            check(second.crash(), "")


@pytest.mark.full
@pytest.mark.parametrize(("name", "kept"), [("restored-a", f"{KEPT}.2"), ("stopped", KEPT)])
def test_a_crash_in_a_later_conversion_loses_nothing_of_either(name: str, kept: str) -> None:
    used = disk_with(files_of("stopped"))
    start(used)
    empty(used)
    put_files(used, "/data", files_of(name))
    for disk in interrupted(used, ""):
        for after in (disk.crash(), disk):
            assert start(after).machine.store.current_revision == 5
            assert has_files(after, KEPT, files_of("stopped"))
            assert has_files(after, kept, files_of(name))


def test_a_crash_in_a_forced_conversion_loses_nothing() -> None:
    for disk in interrupted(disk_with(files_of("last-of-three")), "", force_new_cluster=True):
        after = disk.crash()
        assert start(after, force_new_cluster=True).machine.store.current_revision == 3
        assert has_files(after, KEPT, files_of("last-of-three"))


def test_a_start_without_the_wal_dir_never_creates_an_empty_member() -> None:
    for disk in interrupted(disk_with(layout("/logs")[0]), "/logs"):
        with pytest.raises((FormatError, MissingLogError), match="--wal-dir"):
            start(disk.crash())


def test_after_a_full_disk_etcd_can_still_use_the_directory() -> None:
    memory = disk_with(files_of("restored-a"))
    disk = FaultDisk(memory)
    disk.fail("write", error=disk_error(errno.ENOSPC))
    with pytest.raises(OSError, match="No space left"):
        start(disk)
    assert has_files(memory, "/data", files_of("restored-a"))
    assert len(memory.list_directory("/data/member/wal")) == 1
