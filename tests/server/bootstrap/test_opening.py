"""Opening a member's data directory."""

import itertools

import attrs
import pytest
import trio

from rusd.base.logs import make_logger
from rusd.environment.memory import MemoryDisk, MemoryFile
from rusd.server.bootstrap.opening import open_when_unlocked
from rusd.store.state import StateMachine
from rusd.testing import local_config, make_environment
from tests.support.inprocess import running
from tests.support.stored_member import open_member


async def test_the_environment_is_notified_once_the_state_is_loaded() -> None:
    """The garbage collector must not scan a large state, because that is slow."""
    disk = MemoryDisk()
    async with running(disk=disk, snapshot_count=5, log_level="info") as etcd:
        for _ in range(20):
            await etcd.put(b"k", b"v")
        await etcd.until_logged("saved snapshot")  # its file exists earlier, but a start would not use it
    machine = StateMachine()
    revisions: list[int] = []
    environment = attrs.evolve(
        make_environment(disk=disk.crash()),
        after_load=lambda: revisions.append(machine.store.current_revision),
    )
    log = make_logger(environment.log_sink, environment.clock)
    open_member(local_config(data_dir="/data"), environment, machine, log).close()
    assert len(revisions) == 1
    assert revisions[0] > 1


async def test_other_tasks_run_while_a_large_log_and_snapshot_are_read(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    disk, puts, value = MemoryDisk(can_crash=False), 40, bytes(256 << 10)
    async with running(disk=disk, snapshot_count=puts, log_level="info") as etcd:
        for _ in range(puts):
            await etcd.put(b"k", value)
        await etcd.until_logged("saved snapshot")
    bytes_per_slice, read_at = [0], MemoryFile.read_at

    def counted(file: MemoryFile, offset: int, length: int) -> bytes:
        data = read_at(file, offset, length)
        bytes_per_slice[-1] += len(data)
        return data

    monkeypatch.setattr(MemoryFile, "read_at", counted)
    environment = attrs.evolve(
        make_environment(disk=disk.copy()), shares_process=True, after_slice=lambda: bytes_per_slice.append(0)
    )
    log = make_logger(environment.log_sink, environment.clock)
    member = await open_when_unlocked(local_config(data_dir="/data"), environment, StateMachine(), log, None)
    member.close()
    assert member.snapshot_index >= puts
    assert max(bytes_per_slice) < puts * len(value) / 2 < sum(bytes_per_slice)
    assert bytes_per_slice.count(0) > 0.8 * len(bytes_per_slice)  # these iterations are left to other servers


@pytest.mark.parametrize("is_damaged", [False, True])
async def test_a_start_can_be_cancelled_after_each_step(is_damaged: bool) -> None:
    disk, puts, snapshots = MemoryDisk(can_crash=False), 5, "/data/member/snap"
    async with running(disk=disk, snapshot_count=puts, log_level="info") as etcd:
        for number in range(puts):
            await etcd.put(b"%d" % number, bytes(512 << 10))
        await etcd.until_logged("saved snapshot")
    if is_damaged:
        name = max(name for name in disk.list_directory(snapshots) if name.endswith("snap"))
        file = disk.open(f"{snapshots}/{name}")
        file.truncate(file.size() - 1)

    async def opens_within(steps: int) -> bool:
        machine, slices, scope = StateMachine(), itertools.count(1), trio.CancelScope()
        environment = attrs.evolve(
            make_environment(disk=disk), after_slice=lambda: scope.cancel() if next(slices) == steps else None
        )
        log = make_logger(environment.log_sink, environment.clock)
        with scope:
            member = await open_when_unlocked(local_config(data_dir="/data"), environment, machine, log, None)
            member.close()
            assert bool(member.snapshot_index) != is_damaged
        disk.lock("/data/member/lock").close()  # raises if the cancelled start kept the lock
        return not scope.cancelled_caught

    steps = 1
    while not await opens_within(steps):
        steps += 1
    assert steps > 3
    async with running(disk=disk) as etcd:
        assert etcd.server.components.context.machine.store.key_count == puts
