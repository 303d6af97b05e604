"""``rusdutl migrate``: convert a stopped member's data directory from etcd's format to rusd's, or back.

The member keeps its identity, so it can be started with the same flags as before.

:mod:`rusd.etcd_files.stopped` describes which members can be converted.  The source is not modified.
"""

import contextlib
import os
import sys

from etcdpb import rusd_pb2
from rusd.base.steps import TimeBudget
from rusd.environment.disk import sync_all
from rusd.environment.read_only import ReadOnlyDisk
from rusd.etcd_files import backend
from rusd.etcd_files.bbolt import Writer
from rusd.etcd_files.database import open_database
from rusd.etcd_files.errors import RefusedError
from rusd.etcd_files.log import create_log
from rusd.etcd_files.stopped import read_member, require_single_member
from rusd.member.storage import DataDir
from rusd.member.storage.datadir import conversion_mark
from rusd.member.storage.recovery import is_own_log
from rusd.rusdutl.restore import require_new
from rusd.server.bootstrap.creating import continue_member, replay
from rusd.store.state import StateMachine
from rusd.store.state import snapshot as state_snapshot
from rusd.version import CLUSTER_VERSION

_STEP_RECORDS = 100_000


def migrate(data_dir: str, output_dir: str, *, wal_dir: str = "", timeout: float) -> str:
    """Convert ``data_dir`` from etcd's format to rusd's or vice versa, into the new directory ``output_dir``.

    Returns the target server's name, "etcd" or "rusd".  Raises the same errors as
    :func:`~rusd.rusdutl.restore.restore`.
    """
    logs = wal_dir or os.path.join(data_dir, "member", "wal")
    if not os.path.isdir(logs):
        raise RefusedError(f"{logs}: no such directory; use the --data-dir of a member that has run")
    if conversion_mark(ReadOnlyDisk(), logs):
        raise RefusedError(f"rusd was interrupted while converting {data_dir}; start rusd on it again")
    require_new(output_dir)
    if is_own_log(ReadOnlyDisk(), logs):
        _to_etcd(data_dir, wal_dir, output_dir)
        return "etcd"
    _to_rusd(data_dir, logs, output_dir, timeout)
    return "rusd"


def _to_rusd(data_dir: str, logs: str, output_dir: str, timeout: float) -> None:
    snapshots = os.path.join(data_dir, "member", "snap")
    with open_database(os.path.join(snapshots, "db"), timeout=timeout) as database:
        member = read_member(database, ReadOnlyDisk(), logs, snapshots=snapshots)
    continue_member(output_dir, member)
    for warning in member.warnings:
        sys.stderr.write(f"Warning: {warning}\n")


def _to_etcd(data_dir: str, wal_dir: str, output_dir: str) -> None:
    machine = StateMachine()
    with contextlib.closing(DataDir(ReadOnlyDisk(), data_dir, wal_directory=wal_dir or None)) as directory:
        stored = directory.open_member()
        with contextlib.closing(stored.wal):
            recovered = stored.recovered
            index = term = 0
            if stored.snapshot is not None:
                index, term = stored.snapshot.index, stored.snapshot.term
                with contextlib.closing(directory.read_snapshot(stored.snapshot)) as reader:
                    state_snapshot.load(machine, reader.header, reader.chunks())
            identity = rusd_pb2.Identity.FromString(recovered.identity)
            # A single member commits entries on its own, so apply all of them.
            replay(machine, recovered.entries)
            if recovered.entries:
                index, term = recovered.entries[-1].index, recovered.entries[-1].term
            term = max(term, recovered.hard_state.term)
    require_single_member([member.id for member in machine.members.all()], identity.member_id)
    voters = [identity.member_id]
    member = os.path.join(output_dir, "member")
    snapshots = os.path.join(member, "snap")
    for path in (output_dir, member, snapshots):
        if not os.path.exists(path):
            os.mkdir(path, mode=0o700)
    state = state_snapshot.cut(machine, index, term, voters, ())
    _write_database(os.path.join(snapshots, "db"), state)
    create_log(os.path.join(member, "wal"), identity, index, term, voters)


def _write_database(path: str, state: state_snapshot.Cut) -> None:
    writer, budget = Writer(), TimeBudget()
    steps = backend.write_steps(writer, state, CLUSTER_VERSION, budget)
    with open(path, "xb") as file:
        file.seek(writer.body_offset)
        is_done = False
        while not is_done:
            budget.left = _STEP_RECORDS
            is_done = next(steps, True) is True
            file.writelines(writer.take())
        meta_pages = writer.finish()
        file.writelines(writer.take())
        file.seek(0)
        file.write(meta_pages)
        file.flush()
        sync_all(file.fileno(), path)
