"""``rusdutl snapshot restore``: initialize a new cluster from a snapshot.

Each member restores the same file, with its own ``--name``.  The new members agree on their ids and their
first log entries, because both are derived from ``--initial-cluster`` and ``--initial-cluster-token``.
"""

import os
import sys

import attrs
import trio

from rusd import config
from rusd.base.logs import make_logger
from rusd.environment import LogOutputs, RealClock, SystemResolver
from rusd.etcd_files import backend
from rusd.etcd_files.database import open_database, read_backend
from rusd.etcd_files.errors import RefusedError
from rusd.member.storage import SnapshotMarker
from rusd.raft import Configuration
from rusd.server.bootstrap.addresses import Addresses
from rusd.server.bootstrap.creating import create_member, replay
from rusd.server.bootstrap.founding import found
from rusd.store.state import StateMachine
lazy from rusd.config import Config


@attrs.frozen
class RestoreOptions:
    """The options for ``snapshot restore``.  ``timeout`` is in seconds."""

    snapshot: str
    data_dir: str
    wal_dir: str
    name: str
    initial_cluster: str
    initial_cluster_token: str
    initial_advertise_peer_urls: str
    skip_hash_check: bool
    bump_revision: int
    mark_compacted: bool
    timeout: float


def restore(options: RestoreOptions) -> StateMachine:
    """Create a member's data directory, and return its state.

    Raises :class:`RefusedError`, :class:`~rusd.config.UsageError`,
    :class:`~rusd.etcd_files.bbolt.DatabaseError`, :class:`~rusd.member.storage.StorageError` and
    :class:`OSError`.
    """
    if bool(options.bump_revision) != options.mark_compacted:
        raise RefusedError("--bump-revision and --mark-compacted must be used together")
    if options.bump_revision < 0:
        raise RefusedError(f"--bump-revision must be positive, not {options.bump_revision}")
    member_config = _check_member(options)
    data_dir = options.data_dir or f"{options.name}.etcd"
    require_new(data_dir, options.wal_dir)
    machine = StateMachine()
    with open_database(
        options.snapshot, timeout=options.timeout, check_hash=not options.skip_hash_check
    ) as database:
        source = read_backend(database)
        for warning in backend.import_database(machine, source, bump_revision=options.bump_revision):
            sys.stderr.write(f"Warning: {warning}\n")
    new_member = found(member_config)
    machine.members.load((), ())
    configuration = replay(machine, new_member.entries) or Configuration()
    last = new_member.entries[-1]
    assert new_member.hard_state is not None
    marker = SnapshotMarker(last.index, last.term, configuration)
    create_member(
        data_dir,
        machine,
        new_member.identity,
        new_member.hard_state,
        marker,
        wal_directory=options.wal_dir or None,
    )
    return machine


def require_new(data_dir: str, wal_dir: str = "") -> None:
    """Raise :class:`RefusedError` unless ``data_dir`` is empty or missing, and ``wal_dir`` is missing."""
    if os.path.exists(data_dir) and not (os.path.isdir(data_dir) and not os.listdir(data_dir)):
        raise RefusedError(f'data-dir "{data_dir}" not empty or could not be read; choose a new one')
    if wal_dir and os.path.exists(wal_dir):
        raise RefusedError(f'wal-dir "{wal_dir}" exists; choose a new one')


def _check_member(options: RestoreOptions) -> Config:
    """Return the configuration of the new member, which must be in the initial cluster."""
    flags = ("name", "initial_cluster", "initial_cluster_token", "initial_advertise_peer_urls")
    arguments = [f"--{flag.replace('_', '-')}={getattr(options, flag)}" for flag in flags]
    member_config = config.parse(arguments, {}, lambda _: "").config
    own_urls = config.listed_members(member_config)[member_config.name]
    clock = RealClock()
    addresses = Addresses(SystemResolver(), clock, make_logger(LogOutputs(), clock, level="warn"))
    advertised = map(str, member_config.initial_advertise_peer_urls)
    difference = trio.run(addresses.difference, advertised, map(str, own_urls))
    if difference:
        raise config.mismatch(member_config, own_urls, difference)
    return member_config
