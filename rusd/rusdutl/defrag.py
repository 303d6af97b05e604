"""``rusdutl defrag``: replace a stopped member's snapshots and log with a single snapshot.

It takes the same steps as a running server, so an interruption loses no data.
"""

import contextlib
import os
import sys
import time

import attrs

from etcdpb import rusd_pb2
from rusd.base.printable import printable
from rusd.environment import RealDisk
from rusd.etcd_files.errors import RefusedError
from rusd.member.replica.applier import begins_pair
from rusd.member.storage import DataDir, DataDirLockedError, SnapshotMarker, SnapshotName
from rusd.member.storage.datadir import StoredMember, conversion_mark, noted_wal_directory
from rusd.member.storage.recovery import is_own_log
from rusd.raft import Configuration, EntryType
from rusd.server.bootstrap.creating import replay, write_snapshot
from rusd.store.state import StateMachine
from rusd.store.state import snapshot as state_snapshot

LOCK_POLL_SECONDS = 0.05


def defragment(path: str, wal_directory: str = "", *, timeout: float) -> None:
    """Defragment the data directory ``path``.  Waits up to ``timeout`` seconds for its lock; 0 means forever.

    ``wal_directory`` is the member's ``--wal-dir``, if it has one.

    Raises :class:`RefusedError`, :class:`~rusd.member.storage.StorageError` and :class:`OSError`.
    """
    disk = RealDisk()
    logs = wal_directory or os.path.join(path, "member", "wal")
    noted = noted_wal_directory(disk, path)
    if noted and not wal_directory and not (os.path.isdir(logs) and is_own_log(disk, logs)):
        # A copied data directory records the same log path, so following it could delete the original's log.
        raise RefusedError(
            f"{path} was used with a log in {noted}; pass that folder as --wal-dir, "
            "or its copy if this data directory is a copy"
        )
    if conversion_mark(disk, logs):
        raise RefusedError(f"rusd was interrupted while converting {path}; start rusd on it again")
    if os.path.isdir(logs) and is_own_log(disk, logs):
        with contextlib.closing(_lock(path, logs, timeout)) as directory:
            stored = directory.open_member(with_entries=False)
            with contextlib.closing(stored.wal):
                _write_snapshot(directory, stored)
                directory.prune(stored.wal, keep=1)
                for name in directory.snapshots():
                    directory.save_database_size(name, 0)
    elif os.path.exists(os.path.join(path, "member", "snap", "db")):
        sys.stderr.write(
            f"Warning: {printable(path)} is an etcd data directory, and stays unchanged until rusd converts "
            "it\n"
        )
    else:
        raise RefusedError(f"Failed to defragment etcd data[{path}] ({logs} has no rusd log)")


def _lock(path: str, logs: str, timeout: float) -> DataDir:
    deadline = time.monotonic() + timeout
    while True:
        try:
            return DataDir(RealDisk(), path, wal_directory=logs)
        except DataDirLockedError as error:
            if timeout and time.monotonic() > deadline:
                raise RefusedError(f"{error}; stop it first, or use 'etcdctl defrag'") from None
            time.sleep(LOCK_POLL_SECONDS)


def _write_snapshot(directory: DataDir, stored: StoredMember) -> None:
    """Write a snapshot that covers all entries known to be committed, unless one already does."""
    recovered, machine = stored.recovered, StateMachine()
    if stored.snapshot is not None:
        with contextlib.closing(directory.read_snapshot(stored.snapshot)) as reader:
            state_snapshot.load(machine, reader.header, reader.chunks())
    configuration = recovered.marker.configuration if recovered.marker else Configuration()
    member = rusd_pb2.Identity.FromString(recovered.identity).member_id
    marker = None
    first = stored.snapshot.index + 1 if stored.snapshot else 1
    with contextlib.closing(stored.wal.stream(first, stored.wal.last_index + 1)) as entries:
        for entry in entries:
            # The stored commit index lags behind, but a sole voter commits its entries on its own.
            is_sole_voter = configuration.voters == {member}
            is_certain = is_sole_voter and entry.type != EntryType.CONFIGURATION
            if entry.index > recovered.hard_state.commit and not is_certain:
                break
            # A snapshot must not end between the two entries that replace a permission.
            last_certain = stored.wal.last_index if is_sole_voter else recovered.hard_state.commit
            if entry.index == last_certain and begins_pair(entry):
                break
            configuration = replay(machine, [entry]) or configuration
            marker = SnapshotMarker(entry.index, entry.term, configuration)
    if marker is None:
        return
    write_snapshot(directory, machine, marker)
    with contextlib.closing(directory.read_snapshot(SnapshotName(marker.index, marker.term))) as reader:
        reader.verify()  # because all older data is about to be removed
    commit = max(recovered.hard_state.commit, marker.index)
    stored.wal.mark_snapshot(marker, attrs.evolve(recovered.hard_state, commit=commit))
    stored.wal.sync()
