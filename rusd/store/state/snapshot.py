"""Writes the replicated state as a header and a stream of chunks.

:func:`cut` captures the state as of the last applied entry.  It copies the small parts immediately.  The
leases and the key history can be large, so they are read in slices while later entries are applied.  The
chunks hold the history, and the header (a ``SnapshotHeader``) holds the rest.
"""

from collections.abc import Iterable
from typing import cast

from etcdpb import rusd_pb2
from rusd.base.steps import ENDLESS, Steps, TimeBudget, finish
from rusd.base.values import frozen
from rusd.base.wire import LENGTH_DELIMITED, length_delimited, tag
from rusd.store.lease import LeaseCut, LeaseState
from rusd.store.mvcc import Dump
from rusd.store.state.loading import Loading
from rusd.store.state.machine import StateMachine
lazy from etcdpb import rpc_pb2

_LEASES = tag(5, LENGTH_DELIMITED)  # of SnapshotHeader


@frozen
class Cut:
    """A view of the state as of one log entry.  It must be closed, because it blocks compactions.

    ``summary`` holds everything except the keys and leases.
    """

    dump: Dump
    summary: rusd_pb2.SnapshotHeader
    leases: LeaseCut

    @property
    def header(self) -> bytes:
        """The encoded ``SnapshotHeader``.  For a large state, use :meth:`header_steps`."""
        return finish(self.header_steps(ENDLESS))

    def header_steps(self, budget: TimeBudget) -> Steps[bytes]:
        """Encode the ``SnapshotHeader``, in steps."""
        leases = yield from self.leases.steps(budget)
        parts = [self.summary.SerializeToString(deterministic=True)]
        for start in range(0, len(leases), budget.page):
            # Protobuf allows fields in any order.
            parts += map(_lease_field, leases[start : start + budget.page])
            budget.left -= budget.page
            if budget.left <= 0:
                yield
        return b"".join(parts)

    def close(self) -> None:
        """Unpin the history, so that compactions can continue."""
        self.dump.close()
        self.leases.close()


def cut(machine: StateMachine, index: int, term: int, voters: Iterable[int], learners: Iterable[int]) -> Cut:
    """Capture the current state for a snapshot.  ``index`` and ``term`` identify the last applied entry."""
    dump = machine.store.dump()
    small = rusd_pb2.SnapshotHeader(
        index=index,
        term=term,
        configuration=rusd_pb2.Configuration(voters=sorted(voters), learners=sorted(learners)),
        cluster=_cluster_state(machine),
        current_revision=dump.current_revision,
        compact_revision=dump.compact_revision,
        auth=machine.auth.state(),
    )
    return Cut(dump, small, machine.leases.cut())


def load(machine: StateMachine, header: bytes, chunks: Iterable[bytes]) -> None:
    """Replace the state of ``machine`` with a snapshot.

    Raises :class:`~rusd.store.mvcc.SnapshotFormatError` if the chunks don't match the header, and
    :class:`~google.protobuf.message.DecodeError` for a malformed header.
    """
    loading = Loading(header, machine.sizes)
    for chunk in chunks:
        loading.feed(chunk)
    finish(loading.finish_steps(TimeBudget(sizes=machine.sizes)))
    loading.adopt(machine)


def _lease_field(lease: LeaseState) -> bytes:
    message = rusd_pb2.Lease(id=lease.lease_id, ttl=lease.ttl, remaining_ttl=lease.remaining)
    return length_delimited(_LEASES, message.SerializeToString())


def _cluster_state(machine: StateMachine) -> rusd_pb2.ClusterState:
    state = rusd_pb2.ClusterState(
        members=[
            rusd_pb2.Member(
                id=member.id,
                name=member.name,
                peer_urls=member.peer_urls,
                client_urls=member.client_urls,
                is_learner=member.is_learner,
            )
            for member in machine.members.all()
        ],
        removed_ids=machine.members.removed(),
        cluster_version=machine.cluster_version,
        alarms=[
            rusd_pb2.Alarm(member_id=member, type=cast("rpc_pb2.AlarmType", alarm))
            for member, alarm in machine.alarms.active()
        ],
    )
    if machine.downgrade_target:
        state.downgrade.enabled, state.downgrade.targetVersion = True, machine.downgrade_target
    return state
