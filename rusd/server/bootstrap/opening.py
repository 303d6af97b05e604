"""Opens a member's data directory, and creates it on first startup.

A new member determines its identity (:mod:`rusd.server.bootstrap.founding`) and persists it together with its
first log entries.  It is then opened like any other member: the newest snapshot is loaded, and the log
entries after it are replayed (:mod:`rusd.server.bootstrap.replaying`).  An etcd data directory is converted
first (:mod:`rusd.server.bootstrap.conversion`).
"""

import contextlib
import posixpath
from collections.abc import Sequence
from typing import cast

import attrs
from google.protobuf.message import DecodeError

from etcdpb import rusd_pb2
from rusd.base.steps import Steps, TimeBudget
from rusd.base.tasks.long_work import LongWork
from rusd.base.tasks.timeouts import rest
from rusd.base.values import frozen
from rusd.member.storage import DataDirLockedError, StorageError
from rusd.member.storage.datadir import KEPT_DIRECTORY, DataDir, conversion_mark
from rusd.member.storage.recovery import is_own_log, segment_names
from rusd.raft import Log, Node, ReplicationLimits
from rusd.server.bootstrap.force_new_cluster import sole_member_entries
from rusd.server.bootstrap.founding import found
from rusd.server.bootstrap.replaying import replay_steps
from rusd.store.mvcc import SnapshotFormatError
from rusd.store.state import StateMachine
from rusd.store.state.loading import Loading
lazy from rusd.base.logs import Logger
lazy from rusd.config import Config
lazy from rusd.environment import Disk, Environment
lazy from rusd.etcd_files.stopped import StoppedMember
lazy from rusd.member.storage import Recovered, SnapshotName, Wal
lazy from rusd.member.storage.datadir import StoredMember
lazy from rusd.server.bootstrap.conversion import Conversion
lazy from rusd.server.bootstrap.founding import NewMember
lazy from rusd.store.state import Member

_MEMORY_DIRECTORY = "/member"
"""The data directory's path on an in-memory disk, which has no working directory."""

_PLACEHOLDER = "rusd-has-a-log"
"""The name of a file that keeps ``member/snap`` from being empty.

In a data directory that has a ``before-rusd`` backup, an empty ``member/snap`` means that the user deleted
the member.  A member that is then recreated there has no snapshot yet, so it gets this file instead.
"""

_ITERATIONS_PER_CALL = 8
"""How many event loop iterations another server needs to accept a connection and answer a call.

If a large entry were replayed in each iteration, the call would wait for eight entries instead of one.
"""

LOCK_POLL_SECONDS = 0.05
LOCK_REPORT_SECONDS = 10.0
"""How long to wait for the data directory's lock before logging a warning, as etcd does."""


@frozen
class LocalMember:
    """This server's member, ready to run: its data directory, log, Raft node and state.

    If the member is still joining, ``fetched_members`` is the member list that it fetched from its peers.
    ``snapshot_bytes`` is the size of the keys and their history at ``snapshot_index``.
    """

    member_id: int
    cluster_id: int
    data_dir: DataDir
    wal: Wal
    node: Node
    machine: StateMachine
    snapshot_index: int
    is_new: bool
    fetched_members: Sequence[Member] = ()
    snapshot_bytes: int | None = None

    @property
    def was_interrupted_while_joining(self) -> bool:
        """Whether this member restarted before it received the log entry that adds it to the cluster."""
        is_named = self.member_id in self.node.configuration.members
        return not (self.is_new or is_named or self.machine.members.is_removed(self.member_id))

    def close(self) -> None:
        """Close the files and unlock the data directory."""
        self.wal.close()
        self.data_dir.close()


def has_member(config: Config, environment: Environment) -> bool:
    """Return whether the configured data directory already contains a member."""
    disk, logs = environment.disk, _logs(config)
    return (disk.exists(logs) and bool(segment_names(disk, logs))) or _has_etcd_files(config, disk)


async def open_when_unlocked(
    config: Config,
    environment: Environment,
    machine: StateMachine,
    log: Logger,
    new_member: NewMember | None,
) -> LocalMember:
    """Run :func:`open_steps` while other tasks run, and wait until no other process uses the directory.

    For example, a server that is shutting down holds the directory until its clients' calls have finished.
    """
    clock = environment.clock
    start = clock.monotonic()
    reported = False
    work, budget = LongWork(environment.after_slice, machine.sizes), TimeBudget(0, machine.sizes)
    while True:
        try:
            steps = open_steps(config, environment, machine, log, new_member, budget=budget)
            return await work.run(_spaced(steps) if environment.shares_process else steps, budget)
        except DataDirLockedError as error:
            waited = clock.monotonic() - start
            if waited >= LOCK_REPORT_SECONDS and not reported:
                reported = True
                log.warn("waiting for the data directory lock", error=error, took=f"{waited:.3f}s")
        await rest(clock, LOCK_POLL_SECONDS)


def _spaced(steps: Steps[LocalMember]) -> Steps[LocalMember]:
    """Pause for several event loop iterations after each step."""
    with contextlib.closing(steps):
        while True:
            try:
                next(steps)
            except StopIteration as stop:
                return cast("LocalMember", stop.value)
            for _ in range(_ITERATIONS_PER_CALL):
                yield


def open_steps(
    config: Config,
    environment: Environment,
    machine: StateMachine,
    log: Logger,
    new_member: NewMember | None,
    *,
    budget: TimeBudget,
) -> Steps[LocalMember]:
    """Open the member in the configured data directory, creating it first if necessary.

    It is created from ``new_member``, or by default as an initial member of the cluster in ``config``.
    Raises :class:`~rusd.member.storage.StorageError`, :class:`~rusd.config.UsageError` and :class:`OSError`.
    """
    disk, converted = environment.disk, None
    if _has_etcd_files(config, disk):
        conversion = Conversion(disk, _directory(config), config.wal_dir, log)
        converted = conversion.run(force_new_cluster=config.force_new_cluster, sizes=machine.sizes)
    if new_member is None and not has_member(config, environment):
        new_member = found(config)  # before anything is created, because it may raise
    data_dir = DataDir(disk, _directory(config), wal_directory=config.wal_dir or None)
    try:
        is_new = not data_dir.has_member
        is_emptied = _was_converted(config, disk) and not disk.list_directory(data_dir.snapshot_directory)
        if is_new:
            assert new_member is not None
            if is_emptied:
                data_dir.forget_log()
            # All in one batch, so that a crash leaves either no member or a complete one.
            data_dir.create_member(
                new_member.identity.SerializeToString(),
                hard_state=new_member.hard_state,
                entries=new_member.entries,
            ).close()
        opened = yield from data_dir.open_member_steps(budget)
    except BaseException:
        data_dir.close()
        raise
    try:
        if is_emptied:
            disk.open(f"{data_dir.snapshot_directory}/{_PLACEHOLDER}", create=True).close()
            disk.sync_directory(data_dir.snapshot_directory)
        for problem in opened.skipped:
            log.warn("skipped a snapshot that can't be used", error=problem)
        if not is_new:
            _log_restart(config, opened.recovered, log)
        if opened.snapshot is not None:
            log.info("Recovering from snapshot backend", snapshot_index=opened.snapshot.index)
            yield from _snapshot_steps(data_dir, opened.snapshot, machine, converted, budget)
        member = yield from _load_steps(
            config, environment, data_dir, opened, machine, is_new=is_new, budget=budget
        )
        return attrs.evolve(member, fetched_members=new_member.members) if is_new and new_member else member
    except BaseException:
        opened.wal.close()
        data_dir.close()
        raise


def _directory(config: Config) -> str:
    return _MEMORY_DIRECTORY if config.in_memory else config.directory


def _logs(config: Config) -> str:
    return config.wal_dir or posixpath.join(_directory(config), "member", "wal")


def _has_etcd_files(config: Config, disk: Disk) -> bool:
    """Return whether the data directory contains etcd files that have not been fully converted."""
    snapshots, logs = posixpath.join(_directory(config), "member", "snap"), _logs(config)
    if conversion_mark(disk, logs):
        return True
    # A marker in ``snapshots`` indicates a conversion whose log is in a different --wal-dir.
    has_signs = disk.exists(f"{snapshots}/db") or bool(conversion_mark(disk, snapshots))
    return has_signs and not (disk.exists(logs) and is_own_log(disk, logs))


def _was_converted(config: Config, disk: Disk) -> bool:
    names = disk.list_directory(posixpath.join(_directory(config), "member"))
    return any(name.startswith(KEPT_DIRECTORY) for name in names)


def _load_steps(
    config: Config,
    environment: Environment,
    data_dir: DataDir,
    opened: StoredMember,
    machine: StateMachine,
    *,
    is_new: bool,
    budget: TimeBudget,
) -> Steps[LocalMember]:
    identity = rusd_pb2.Identity.FromString(opened.recovered.identity)
    environment.after_load()
    snapshot_bytes = machine.store.bytes_retained
    max_entries = max(1, config.snapshot_catchup_entries)
    recovered, applied = yield from replay_steps(
        machine, opened.wal, opened.recovered, budget, max_entries=max_entries
    )
    if config.force_new_cluster and not is_new:
        recovered = _remove_other_members(identity.member_id, opened.wal, recovered)
    base = recovered.marker
    assert base is not None
    node = environment.hooks.choose_node(Node)(
        identity.member_id,
        Log(recovered.entries, base_index=base.index, base_term=base.term, max_entries=max_entries),
        recovered.hard_state,
        base.configuration,
        applied=applied,
        random=environment.random,
        election_ticks=config.election_ticks,
        pre_vote=config.pre_vote,
        limits=ReplicationLimits(
            uncommitted_bytes=machine.sizes.uncommitted_bytes, kept_bytes=machine.sizes.kept_log_bytes
        ),
    )
    return LocalMember(
        member_id=identity.member_id,
        cluster_id=identity.cluster_id,
        data_dir=data_dir,
        wal=opened.wal,
        node=node,
        machine=machine,
        snapshot_index=opened.snapshot.index if opened.snapshot else 0,
        snapshot_bytes=snapshot_bytes,
        is_new=is_new,
    )


def _snapshot_steps(
    data_dir: DataDir,
    name: SnapshotName,
    machine: StateMachine,
    converted: StoppedMember | None,
    budget: TimeBudget,
) -> Steps[None]:
    with contextlib.closing(data_dir.read_snapshot(name)) as reader:
        try:
            loading = Loading(reader.header, machine.sizes)
            if converted is not None and converted.hard_state.commit == name.index:
                loading.take_keys_from(converted.machine)
            else:
                for chunk in reader.chunks():
                    loading.feed(chunk)
                    if budget.spend(machine.sizes.chunk_records):
                        yield
                yield from loading.finish_steps(budget)
            loading.adopt(machine)
        except (SnapshotFormatError, DecodeError) as error:  # despite valid checksums
            raise StorageError(f"{reader.path}: {error}") from error
    machine.database_size.grow_to(data_dir.database_size(name))


def _log_restart(config: Config, recovered: Recovered, log: Logger) -> None:
    identity = rusd_pb2.Identity.FromString(recovered.identity)
    log.info(
        "forcing restart member" if config.force_new_cluster else "restarting local member",
        cluster_id=f"{identity.cluster_id:x}",
        local_member_id=f"{identity.member_id:x}",
        commit_index=recovered.hard_state.commit,
    )


def _remove_other_members(member_id: int, wal: Wal, recovered: Recovered) -> Recovered:
    """Durably append the entries for ``--force-new-cluster``, and return the log that includes them."""
    hard_state, forged = sole_member_entries(member_id, recovered)
    wal.write(hard_state, forged)
    wal.sync()
    return attrs.evolve(recovered, hard_state=hard_state, entries=[*recovered.entries, *forged])
