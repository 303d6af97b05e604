"""The Trio half: what reaches the disk before a caller is answered, inline and in a thread."""

import threading
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

import attrs
import pytest
import trio
import trio.testing

from etcdpb import rpc_pb2
from rusd.base.logs import make_logger
from rusd.config import validate
from rusd.environment import Hooks, RealDisk, RealFile, real_environment
from rusd.member.replica import (
    Core,
    Replica,
    RequestTimeoutError,
    StoppedError,
    SupersededError,
    SyncPolicy,
    WalFailedError,
)
from rusd.store.lease import LeaseNotFoundError
from rusd.store.state import RequestKind, StateMachine
from rusd.testing import (
    ApplyGate,
    FaultDisk,
    ListSink,
    ManualClock,
    MemoryDisk,
    local_config,
    make_environment,
)
from tests.support.disks import SmallDisk
from tests.support.stored_member import open_member
from tests.support.waiting import until

NEVER = 120.0
REQUEST_TIMEOUT = 7.0

all_paths = pytest.mark.parametrize(
    "path",
    [{}, {"wait": NEVER}, {"wait": 0.0}, {"inline": False}],
    ids=["event loop", "thread in time", "late thread", "slow disk"],
)
unwaited_paths = pytest.mark.parametrize(
    "path", [{"wait": 0.001}, {"inline": False}], ids=["fast disk that hangs", "slow disk"]
)


class Syncs(Hooks):
    """Counts syncs.  While closed, it blocks the ones that run in a thread."""

    def __init__(self) -> None:
        self.count = 0
        self.begun = threading.Event()
        self._open = threading.Event()
        self._open.set()

    def close(self) -> None:
        self.begun.clear()
        self._open.clear()

    def open(self) -> None:
        self._open.set()

    def before_sync(self, batch_number: int) -> None:
        self.count += 1
        assert batch_number == self.count
        self.begun.set()
        if not self._open.wait(NEVER):
            raise AssertionError("held back forever")


class Running:
    """A replica over a real log, with the outcomes of what was proposed to it."""

    def __init__(self, replica: Replica, machine: StateMachine, clock: ManualClock, sink: ListSink) -> None:
        self.replica = replica
        self.machine = machine
        self.clock = clock
        self.sink = sink
        self.slices = 0
        self.answered: list[int] = []
        self.errors: list[Exception] = []

    def put(self, number: int) -> None:
        def settle(_result: object, error: Exception | None) -> None:
            if error is None:
                self.answered.append(number)
            else:
                self.errors.append(error)

        request = rpc_pb2.PutRequest(key=b"%d" % number, value=b"v")
        self.replica.propose(RequestKind.PUT, request, settle)

    async def until(self, count: int) -> None:
        await until(lambda: len(self.answered) + len(self.errors) >= count, every=0.0005)


@asynccontextmanager
async def running(
    disk: Any,
    *,
    inline: bool = True,
    wait: float | None = None,
    hooks: Hooks | None = None,
    seed: int = 0,
    data_dir: str = "/data",
) -> AsyncIterator[Running]:
    clock, sink = ManualClock(), ListSink()
    environment = make_environment(clock=clock, disk=disk, hooks=hooks, log_sink=sink, seed=seed)
    environment = attrs.evolve(environment, log_write_wait=wait)
    log = make_logger(sink, clock)
    machine = StateMachine()
    member = open_member(validate(local_config(data_dir=data_dir), []), environment, machine, log)
    core = Core(member.node, machine, member=member.member_id, boot=seed)
    run: Running

    def after_apply() -> None:
        run.slices += 1

    replica = Replica(
        core,
        member.wal,
        environment,
        log,
        tick_interval=0.1,
        request_timeout=REQUEST_TIMEOUT,
        after_apply=after_apply,
        policy=SyncPolicy(allow_inline=inline),
    )
    run = Running(replica, machine, clock, sink)
    try:
        with trio.fail_after(NEVER):
            async with trio.open_nursery() as nursery:
                await nursery.start(replica.run)
                await replica.wait_for_leader()
                try:
                    yield run
                finally:
                    replica.stop()
                    nursery.cancel_scope.cancel()
    finally:
        member.close()


@all_paths
async def test_proposals_in_one_iteration_form_one_batch(path) -> None:
    hooks = Syncs()
    async with running(MemoryDisk(), **path, hooks=hooks) as run:
        before = hooks.count
        for number in range(100):
            run.put(number)
        await run.until(100)
        assert hooks.count == before + 1
        assert run.answered == list(range(100))


@unwaited_paths
async def test_proposals_during_a_sync_form_the_next_batch(path) -> None:
    hooks = Syncs()
    async with running(MemoryDisk(), **path, hooks=hooks) as run:
        hooks.close()
        run.put(0)
        await trio.to_thread.run_sync(hooks.begun.wait, NEVER)
        before = hooks.count
        for number in range(1, 200):
            run.put(number)
            if number % 20 == 0:
                await trio.testing.wait_all_tasks_blocked()
        assert run.answered == []  # one sync outstanding, and nothing is answered before it returns
        assert hooks.count == before
        hooks.open()
        await run.until(200)
        assert hooks.count == before + 1
        assert run.answered == list(range(200))


@all_paths
async def test_nothing_is_answered_before_it_is_on_disk(path) -> None:
    disk = MemoryDisk()
    async with running(disk, **path) as run:
        for number in range(30):
            run.put(number)
            await run.until(number + 1)
            after = disk.crash()
            recovered = StateMachine()
            config = validate(local_config(data_dir="/data"), [])
            environment = make_environment(disk=after)
            member = open_member(config, environment, recovered, make_logger(ListSink(), environment.clock))
            member.close()
            assert member.wal.last_index >= run.replica.core.applied_index


@all_paths
@pytest.mark.parametrize("operation", ["sync", "write"])
async def test_a_failed_write_or_sync_stops_the_replica_and_answers_no_caller(path, operation: Any) -> None:
    disk = FaultDisk(memory := MemoryDisk())
    run = None
    with pytest.RaisesGroup(WalFailedError, flatten_subgroups=True, allow_unwrapped=True):
        async with running(disk, **path) as run:
            for number in range(10):
                run.put(number)
            await run.until(10)
            for nth in range(1, 6):  # the first ones may hit zero-filling, which does no harm
                disk.fail(operation, nth)
            for number in range(10, 20):
                run.put(number)
            await trio.sleep_forever()
    assert run is not None
    assert run.answered == list(range(10))
    assert [event["level"] for event in run.sink.events() if event["level"] == "fatal"] == ["fatal"]
    async with running(memory.crash(), seed=1) as recovered:
        keys = [record.key for record in recovered.machine.store.range(b"\0", b"\0").records]
        assert set(keys) >= {b"%d" % number for number in range(10)}


@all_paths
async def test_after_a_restart_each_acknowledged_write_is_there_once(path) -> None:
    disk = MemoryDisk()
    for boot in range(4):
        async with running(disk, **path, seed=boot) as run:
            assert run.machine.store.current_revision == 1 + 25 * boot
            for number in range(25):
                run.put(number)
            await run.until(25)
            run.replica.core.check()
        disk = disk.crash()


async def test_the_event_loop_never_touches_the_log_of_a_disk_that_can_hang(monkeypatch, tmp_path) -> None:
    calls = set()

    def noting(name):
        method = getattr(RealFile, name)

        def call(*arguments):
            calls.add((name, threading.current_thread() is threading.main_thread()))
            return method(*arguments)

        return call

    monkeypatch.chdir(tmp_path)
    async with running(RealDisk(), wait=real_environment().log_write_wait, data_dir="data") as run:
        for name in ("write_at", "sync"):
            monkeypatch.setattr(RealFile, name, noting(name))
        for number in range(5):  # the first ones also prepare space
            run.put(number)
            await run.until(number + 1)
    assert calls == {("write_at", False), ("sync", False)}
    assert "rusd log writer" not in [thread.name for thread in threading.enumerate()]


@unwaited_paths
async def test_a_cancelled_replica_lets_a_started_write_finish(path) -> None:
    hooks, disk = Syncs(), MemoryDisk()
    async with trio.open_nursery() as nursery:
        async with running(disk, **path, hooks=hooks) as run:
            hooks.close()
            run.put(1)
            await trio.to_thread.run_sync(hooks.begun.wait, NEVER)
            nursery.start_soon(trio.to_thread.run_sync, hooks.open)
    assert [type(error) for error in run.errors] == [
        StoppedError
    ]  # the caller was told that the outcome is unknown
    async with running(disk.crash(), seed=1) as recovered:
        assert recovered.machine.store.get(b"1") is not None


async def test_a_stopped_replica_accepts_no_requests() -> None:
    async with running(MemoryDisk()) as run:
        run.replica.stop()
        with pytest.raises(StoppedError):
            run.put(1)
        with pytest.raises(StoppedError):
            await run.replica.wait_linearizable()


async def test_delayed_applies_delay_only_the_responses() -> None:
    gate = ApplyGate()
    async with running(MemoryDisk(), hooks=gate) as run:
        gate.close()
        run.put(1)
        await gate.waiting.wait()
        node = run.replica.core.node
        assert node.commit_index > run.replica.core.applied_index
        run.put(2)
        await trio.testing.wait_all_tasks_blocked()
        assert node.commit_index == run.replica.core.applied_index + 2
        gate.open()
        await run.until(2)


async def test_a_call_times_out() -> None:
    gate = ApplyGate()
    async with running(MemoryDisk(), hooks=gate) as run:
        gate.close()
        run.put(1)
        await gate.waiting.wait()
        for seconds in (0.5, REQUEST_TIMEOUT - 1, 1.0):
            assert run.errors == []
            run.clock.advance(seconds)
            await trio.testing.wait_all_tasks_blocked()
        assert [type(error) for error in run.errors] == [RequestTimeoutError]
        gate.open()


async def test_many_entries_are_applied_in_slices() -> None:
    async with running(MemoryDisk()) as run:
        before = run.slices
        for number in range(1000):
            run.put(number)
        await run.until(1000)
        assert run.slices - before >= 4


async def test_propose_and_wait_returns_the_result_or_raises_the_error() -> None:
    async with running(MemoryDisk()) as run:
        result: Any = await run.replica.propose_and_wait(RequestKind.PUT, rpc_pb2.PutRequest(key=b"k"))
        assert result.revision == 2
        with pytest.raises(LeaseNotFoundError):
            await run.replica.propose_and_wait(RequestKind.PUT, rpc_pb2.PutRequest(key=b"k", lease=5))
        with pytest.raises(SupersededError):
            await run.replica.propose_and_wait(RequestKind.PUT, rpc_pb2.PutRequest(key=b"k"), term=99)


async def test_a_disk_without_room_to_prepare_space_still_accepts_writes() -> None:
    disk = SmallDisk(MemoryDisk(), capacity=100_000)
    async with running(disk) as run:
        run.put(1)
        await run.until(1)
        assert run.answered == [1]
        assert "No space" in run.sink.events("failed to prepare space for the write-ahead log")[0]["error"]


@unwaited_paths
async def test_a_job_on_the_log_runs_between_batches(path) -> None:
    hooks = Syncs()
    async with running(MemoryDisk(), **path, hooks=hooks) as run:
        seen: list[tuple[int, int]] = []
        hooks.close()
        run.put(1)
        await trio.to_thread.run_sync(hooks.begun.wait, NEVER)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(
                run.replica.with_log, lambda wal: seen.append((wal.last_index, threading.get_ident()))
            )
            run.put(2)
            await trio.testing.wait_all_tasks_blocked()
            assert seen == []
            hooks.open()
        await run.until(2)
        assert seen[0][1] != threading.get_ident()
        with pytest.raises(OSError, match="no"):
            await run.replica.with_log(_fail)
        run.put(3)
        await run.until(3)  # a failed job does no harm


@pytest.mark.parametrize("path", [{"wait": 0.0}, {"inline": False}], ids=["late thread", "slow disk"])
async def test_a_job_on_the_log_runs_even_if_there_is_always_another_batch(path) -> None:
    hooks = AlwaysAnother()
    async with running(MemoryDisk(), **path, hooks=hooks) as run:
        hooks.put = run.put
        run.put(0)
        await run.until(2)
        await run.replica.with_log(lambda _: None)
        assert hooks.left
        await run.until(1 + AlwaysAnother.left)


class AlwaysAnother(Hooks):
    """During each sync, a client writes something more."""

    left = 100
    put: Callable[[int], None] | None = None

    def __init__(self) -> None:
        self._token = trio.lowlevel.current_trio_token()

    def before_sync(self, _batch_number: int) -> None:
        if self.put is not None and self.left:
            self.left -= 1
            trio.from_thread.run_sync(self.put, self.left + 1, trio_token=self._token)


async def test_nothing_is_applied_after_a_failure() -> None:
    answered: list[int] = []
    with pytest.raises(ExceptionGroup) as caught:
        await _fail_during_a_sync(answered)
    assert caught.group_contains(ValueError, match="could not be applied")
    assert answered == []


async def _fail_during_a_sync(answered: list[int]) -> None:
    hooks = Syncs()
    async with running(MemoryDisk(), inline=False, hooks=hooks) as run:
        run.answered = answered
        hooks.close()
        run.put(1)
        await trio.to_thread.run_sync(hooks.begun.wait, NEVER)
        run.replica._fail(ValueError("an entry could not be applied"))
        hooks.open()
        await trio.sleep_forever()


def _fail(_wal: object) -> None:
    raise OSError("no")
