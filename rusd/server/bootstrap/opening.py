"""Opens a member's data directory, and creates it on first startup.

A new member determines its identity (:mod:`rusd.server.bootstrap.founding`) and persists it together with its
first log entries.  It is then opened like any other member: the newest snapshot is loaded, and the log
entries after it are passed to Raft.  An etcd data directory is converted first
(:mod:`rusd.server.bootstrap.conversion`).
"""

from __future__ import annotations

import contextlib
import posixpath
from typing import TYPE_CHECKING

import attrs
from google.protobuf.message import DecodeError

from etcdpb import rusd_pb2
from rusd.base.tasks.timeouts import rest
from rusd.base.values import frozen
from rusd.member.storage import DataDirLockedError, StorageError
from rusd.member.storage.datadir import KEPT_DIRECTORY, DataDir, conversion_mark
from rusd.member.storage.recovery import is_own_log, segment_names
from rusd.raft import Configuration, Log, Node
from rusd.server.bootstrap.force_new_cluster import sole_member_entries
from rusd.server.bootstrap.founding import found
from rusd.store.mvcc import SnapshotFormatError
from rusd.store.state import StateMachine
from rusd.store.state import snapshot as state_snapshot

if TYPE_CHECKING:
    from collections.abc import Sequence

    from rusd.base.logs import Logger
    from rusd.config import Config
    from rusd.environment import Disk, Environment
    from rusd.member.storage import Wal
    from rusd.member.storage.datadir import StoredMember
    from rusd.server.bootstrap.founding import NewMember
    from rusd.store.state import Member

_MEMORY_DIRECTORY = "/member"
"""The data directory's path on an in-memory disk, which has no working directory."""

_PLACEHOLDER = "rusd-has-a-log"
"""The name of a file that keeps ``member/snap`` from being empty.

In a data directory that has a ``before-rusd`` backup, an empty ``member/snap`` means that the user deleted
the member.  A member that is then recreated there has no snapshot yet, so it gets this file instead.
"""

LOCK_POLL_SECONDS = 0.05
LOCK_REPORT_SECONDS = 10.0
"""How long to wait for the data directory's lock before logging a warning, as etcd does."""


@frozen
class LocalMember:
    """This server's member, ready to run: its data directory, log, Raft node and state.

    If the member is still joining, ``fetched_members`` is the member list that it fetched from its peers.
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
    """Call :func:`open_member` as soon as no other process is using the data directory.

    For example, a server that is shutting down holds the directory until its clients' calls have finished.
    """
    clock = environment.clock
    start = clock.monotonic()
    reported = False
    while True:
        try:
            return open_member(config, environment, machine, log, new_member)
        except DataDirLockedError as error:
            waited = clock.monotonic() - start
            if waited >= LOCK_REPORT_SECONDS and not reported:
                reported = True
                log.warn("waiting for the data directory lock", error=error, took=f"{waited:.3f}s")
        await rest(clock, LOCK_POLL_SECONDS)


def open_member(
    config: Config,
    environment: Environment,
    machine: StateMachine,
    log: Logger,
    new_member: NewMember | None = None,
) -> LocalMember:
    """Open the member in the configured data directory, creating it first if necessary.

    It is created from ``new_member``, or by default as an initial member of the cluster in ``config``.
    Raises :class:`~rusd.member.storage.StorageError`, :class:`~rusd.config.UsageError` and :class:`OSError`.
    """
    disk = environment.disk
    if _has_etcd_files(config, disk):
        from rusd.server.bootstrap.conversion import Conversion

        conversion = Conversion(disk, _directory(config), config.wal_dir, log)
        conversion.run(force_new_cluster=config.force_new_cluster)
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
        opened = data_dir.open_member()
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
            opened = _restarted(config, opened, log)
        member = _load(config, environment, data_dir, opened, machine, is_new=is_new)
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


def _load(
    config: Config,
    environment: Environment,
    data_dir: DataDir,
    opened: StoredMember,
    machine: StateMachine,
    *,
    is_new: bool,
) -> LocalMember:
    recovered = opened.recovered
    identity = rusd_pb2.Identity.FromString(recovered.identity)
    index = term = 0
    configuration = Configuration()
    if opened.snapshot is not None and recovered.marker is not None:
        index, term = recovered.marker.index, recovered.marker.term
        configuration = recovered.marker.configuration
        with contextlib.closing(data_dir.read_snapshot(opened.snapshot)) as reader:
            try:
                state_snapshot.load(machine, reader.header, reader.chunks())
            except (SnapshotFormatError, DecodeError) as error:  # despite valid checksums
                raise StorageError(f"{reader.path}: {error}") from error
    node = environment.hooks.choose_node(Node)(
        identity.member_id,
        Log(
            recovered.entries,
            base_index=index,
            base_term=term,
            max_entries=max(1, config.snapshot_catchup_entries),
        ),
        recovered.hard_state,
        configuration,
        applied=index,
        random=environment.random,
        election_ticks=config.election_ticks,
        pre_vote=config.pre_vote,
    )
    environment.after_load()
    return LocalMember(
        member_id=identity.member_id,
        cluster_id=identity.cluster_id,
        data_dir=data_dir,
        wal=opened.wal,
        node=node,
        machine=machine,
        snapshot_index=index,
        is_new=is_new,
    )


def _restarted(config: Config, opened: StoredMember, log: Logger) -> StoredMember:
    """Log the restart and return ``opened``.

    With ``--force-new-cluster``, durably remove all other members.
    """
    recovered = opened.recovered
    identity = rusd_pb2.Identity.FromString(recovered.identity)
    log.info(
        "forcing restart member" if config.force_new_cluster else "restarting local member",
        cluster_id=f"{identity.cluster_id:x}",
        local_member_id=f"{identity.member_id:x}",
        commit_index=recovered.hard_state.commit,
    )
    if not config.force_new_cluster:
        return opened
    hard_state, forged = sole_member_entries(identity.member_id, recovered)
    opened.wal.write(hard_state, forged)
    opened.wal.sync()
    recovered = attrs.evolve(recovered, hard_state=hard_state, entries=[*recovered.entries, *forged])
    return attrs.evolve(opened, recovered=recovered)
