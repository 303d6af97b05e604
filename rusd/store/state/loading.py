"""Loads a snapshot alongside the live state, and then swaps it in atomically.

A snapshot from another member is loaded as it arrives.  So a bad snapshot is detected before anything depends
on it, and the state and the log can be replaced together, without yielding to the event loop.
"""

from itertools import islice
from typing import Any

from etcdpb import rusd_pb2
from rusd.base.sizes import SIZES, Sizes
from rusd.base.steps import Steps, TimeBudget
from rusd.store.lease import LeaseState, LeaseStore
from rusd.store.mvcc import Loader, Record, SnapshotFormatError, Store
from rusd.store.state.members import Member
lazy from rusd.store.state.machine import StateMachine


class Loading:
    """A snapshot that is being loaded.

    Call :meth:`feed` with each chunk, then :meth:`finish_steps`, then :meth:`adopt`.  Raises
    :class:`~google.protobuf.message.DecodeError` for a malformed ``header``.
    """

    def __init__(self, header: bytes, sizes: Sizes = SIZES) -> None:
        self._summary = rusd_pb2.SnapshotHeader.FromString(header)
        self._loader = Loader(sizes)
        self._store: Store | None = None
        self._leases = LeaseStore(sizes)

    @property
    def index_and_term(self) -> tuple[int, int]:
        """The index and term of the last entry included in the snapshot."""
        return self._summary.index, self._summary.term

    @property
    def configuration(self) -> tuple[frozenset[int], frozenset[int]]:
        """The voters and the learners as of that entry."""
        configuration = self._summary.configuration
        return frozenset(configuration.voters), frozenset(configuration.learners)

    def feed(self, chunk: bytes) -> None:
        """Load the next chunk.  Raises :class:`~rusd.store.mvcc.SnapshotFormatError`."""
        self._loader.feed(chunk)

    def add(self, records: list[Record]) -> None:
        """Like :meth:`feed`, for records that need no decoding."""
        self._loader.add(records)

    def take_keys_from(self, source: StateMachine) -> None:
        """Use the keys and leases of the machine from which the snapshot was just written.

        This replaces the calls of :meth:`feed` and :meth:`finish_steps`.  Don't use ``source`` afterwards.
        """
        self._store, self._leases = source.store, source.leases
        source.store, source.leases = Store(), LeaseStore()  # a reference cycle could keep `source` alive

    def finish_steps(self, budget: TimeBudget) -> Steps[None]:
        """Finish building the state after the last chunk has been loaded.

        Raises :class:`~rusd.store.mvcc.SnapshotFormatError` if the chunks don't match the header.
        """
        summary = self._summary
        store = yield from self._loader.finish_steps(budget)
        if (store.current_revision, store.compact_revision) != (
            summary.current_revision,
            summary.compact_revision,
        ):
            raise SnapshotFormatError("the snapshot's header and history have different revisions")
        leases = self._leases
        granted = iter(summary.leases)
        while page := list(islice(granted, budget.page)):
            leases.restore(LeaseState(lease.id, lease.ttl, lease.remaining_ttl) for lease in page)
            budget.left -= budget.page
            if budget.left <= 0:
                yield
        # A snapshot doesn't list each lease's keys, because every record contains its lease id.
        leased = iter(self._loader.leased.items())
        while pairs := list(islice(leased, budget.page)):
            for key, lease_id in pairs:
                if leases.exists(lease_id):
                    leases.attach(key, lease_id)
                else:
                    leases.missing.setdefault(lease_id, []).append(key)
            budget.left -= budget.page
            if budget.left <= 0:
                yield
        self._store = store

    def adopt(self, machine: StateMachine) -> tuple[Store, dict[Any, Any]]:
        """Replace the state of ``machine`` with the loaded snapshot.

        Returns the old store and leases.  The caller should free them in steps, because they can be large.
        """
        assert self._store is not None, "the snapshot is not loaded"
        former, machine.store = machine.store, self._store
        machine.store.continue_counts_of(former)
        leases = machine.leases.take_over(self._leases)
        cluster = self._summary.cluster
        machine.alarms.load((alarm.member_id, alarm.type) for alarm in cluster.alarms)
        machine.members.load(map(_member, cluster.members), cluster.removed_ids)
        for user in machine.auth.load(self._summary.auth):
            machine.observer.password_changed(user)
        machine.cluster_version = cluster.cluster_version
        machine.downgrade_target = cluster.downgrade.targetVersion if cluster.downgrade.enabled else ""
        return former, leases


def _member(message: rusd_pb2.Member) -> Member:
    return Member(
        id=message.id,
        peer_urls=tuple(message.peer_urls),
        name=message.name,
        client_urls=tuple(message.client_urls),
        is_learner=message.is_learner,
    )
