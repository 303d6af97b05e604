"""Creates a member's data directory from an existing state machine, and replays log entries offline."""

import contextlib
from collections.abc import Iterable

from rusd.base.steps import ENDLESS, finish
from rusd.environment import Disk, RealDisk
from rusd.member.storage import DataDir, SnapshotMarker, SnapshotName
from rusd.raft import Configuration, Entry, EntryType, HardState, decode_configuration
from rusd.server.bootstrap.replaying import apply_steps
from rusd.store.state import StateMachine
from rusd.store.state import snapshot as state_snapshot
lazy from etcdpb import rusd_pb2
lazy from rusd.etcd_files.stopped import StoppedMember


def create_member(
    path: str,
    machine: StateMachine,
    identity: rusd_pb2.Identity,
    hard_state: HardState,
    marker: SnapshotMarker,
    *,
    wal_directory: str | None = None,
    disk: Disk | None = None,
) -> None:
    """Create a data directory for a member whose initial state is ``machine``.

    ``marker`` identifies the last log entry applied to that state.  Raises :class:`OSError` and
    :class:`~rusd.member.storage.StorageError`.
    """
    data_dir = DataDir(disk or RealDisk(), path, wal_directory=wal_directory)
    with contextlib.closing(data_dir):
        write_snapshot(data_dir, machine, marker)
        # Do this last, because the snapshot takes effect only once the log has a marker for it.
        data_dir.create_member(identity.SerializeToString(), hard_state=hard_state, marker=marker).close()


def write_snapshot(data_dir: DataDir, machine: StateMachine, marker: SnapshotMarker) -> None:
    """Write ``machine`` to a snapshot file.  ``marker`` identifies the last log entry applied to it."""
    configuration = marker.configuration
    state = state_snapshot.cut(
        machine, marker.index, marker.term, configuration.voters, configuration.learners
    )
    with contextlib.closing(state):
        writer = data_dir.write_snapshot(SnapshotName(marker.index, marker.term), state.header)
        try:
            while (chunk := state.dump.next_chunk()) is not None:
                if chunk:
                    writer.write(chunk)
            writer.finish()
        except BaseException:
            writer.abort()
            raise


def continue_member(
    path: str, member: StoppedMember, *, wal_directory: str | None = None, disk: Disk | None = None
) -> None:
    """Create a data directory that takes over from a stopped etcd member.  See :func:`create_member`."""
    voters = frozenset(each.id for each in member.machine.members.all())
    marker = SnapshotMarker(member.hard_state.commit, member.term, Configuration(voters))
    create_member(
        path,
        member.machine,
        member.identity,
        member.hard_state,
        marker,
        wal_directory=wal_directory,
        disk=disk,
    )


def replay(machine: StateMachine, entries: Iterable[Entry]) -> Configuration | None:
    """Apply the log ``entries``, and return the last cluster configuration among them, if any.

    Raises :class:`ValueError` if an entry is damaged.
    """
    configuration = None
    for entry in entries:
        if entry.type == EntryType.CONFIGURATION:
            configuration, _ = decode_configuration(entry.data)
        finish(apply_steps(machine, entry, ENDLESS))
    finish(machine.store.compaction_steps(ENDLESS))
    return configuration
