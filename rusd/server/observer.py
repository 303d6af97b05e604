"""Callbacks that run when the replica applies entries.

:class:`ServerObserver` is called for each state change, and :class:`ApplyFollower` after each batch of
entries.  Both run synchronously in the event loop, so they must return quickly.
"""

from collections.abc import Callable, Sequence
from typing import Final

from google.protobuf.message import Message

from rusd.api.services import Context, Quota
from rusd.api.services.watch import WatchService
from rusd.base.logs import Logger
from rusd.base.steps import Steps, TimeBudget
from rusd.environment import Clock
from rusd.member.replica import Replica, Snapshotter
from rusd.rpc.net import Flusher
from rusd.server.background.compaction import Compactor
from rusd.server.background.leases import LeaseExpiry
from rusd.server.logins import Logins
from rusd.store.lease import Lessor
from rusd.store.mvcc import Compaction, Record
from rusd.store.state import Member, Observer, RequestKind, StateMachine
from rusd.store.watch import WatchHub
from rusd.version import ETCD_VERSION, storage_version

LEARNER_PATHS = frozenset(
    {b"/etcdserverpb.KV/Range", b"/etcdserverpb.Maintenance/Status", b"/etcdserverpb.Maintenance/Snapshot"}
)
"""The gRPC methods that a learner accepts.  Range requests must be serializable."""

_MAX_LAG_FOR_WATCHERS: Final = 500
"""A follower slows down for its watchers only while it has at most this many unapplied entries.

A leader that applies slowly also slows the writers.  A follower doesn't, so its lag would grow without limit.
"""


class ServerObserver(Observer):
    """Forwards state machine changes to watches, leases, quota and compaction, and logs the rest."""

    def __init__(
        self,
        machine: StateMachine,
        *,
        hub: WatchHub,
        lessor: Lessor,
        quota: Quota,
        compactor: Compactor,
        logins: Logins,
        clock: Clock,
        log: Logger,
        on_lease_end: Callable[[int, int], None] | None = None,
        replica: Replica | None = None,
    ) -> None:
        self._machine = machine
        self._replica = replica
        self._on_lease_end = on_lease_end
        self.hub = hub
        self.lessor = lessor
        self.quota = quota
        self.compactor = compactor
        self.logins = logins
        self._clock = clock
        self._log = log.of_module(__name__)

    def revision_published(self, revision: int, records: Sequence[Record]) -> int | None:
        cost, replica = self.hub.publish(revision, records), self._replica
        if cost and replica is not None and not replica.is_leader:
            return cost if replica.core.unapplied <= _MAX_LAG_FOR_WATCHERS else 0
        return cost

    def is_long(self, changes: int) -> bool:
        return self.hub.is_long(changes)

    def revision_steps(
        self, revision: int, records: Sequence[Record], budget: TimeBudget
    ) -> Steps[Callable[[], None]]:
        return self.hub.publish_steps(revision, records, budget)

    def access_changed(self, kind: RequestKind, request: Message) -> None:
        self.logins.access_changed(kind, request)

    def password_changed(self, user: str) -> None:
        self.logins.password_changed(user)

    def history_compacted(self, job: Compaction) -> None:
        self.quota.limit_garbage(self._machine.store.bytes_compacted)
        self.hub.compacted(job.revision)
        self.compactor.add(job)

    def state_replaced(self) -> None:
        self.hub.history_replaced(self._machine.store)
        self.lessor.demote()  # because only a follower receives a snapshot
        self.quota.defragment()
        self.logins.state_replaced()

    def lease_granted(self, lease_id: int, ttl: int) -> None:
        self.lessor.on_granted(lease_id, self._clock.monotonic())

    def lease_revoked(self, lease_id: int) -> None:
        self.lessor.on_revoked(lease_id)
        if self._on_lease_end is not None:
            self._on_lease_end(lease_id, self._machine.store.current_revision)

    def lease_checkpointed(self, lease_id: int, remaining_ttl: int) -> None:
        self.lessor.on_checkpointed(lease_id, self._clock.monotonic())

    def member_added(self, member: Member) -> None:
        self._log.info(
            "added member",
            added_peer_id=f"{member.id:x}",
            added_peer_peer_urls=member.peer_urls,
            added_peer_is_learner=member.is_learner,
        )

    def member_removed(self, member_id: int) -> None:
        self._log.info("removed member", removed_remote_peer_id=f"{member_id:x}")

    def member_promoted(self, member: Member) -> None:
        self._log.info("promote member", promoted_member_id=f"{member.id:x}")

    def member_updated(self, member: Member) -> None:
        self._log.info(
            "updated member",
            updated_remote_peer_id=f"{member.id:x}",
            updated_remote_peer_urls=member.peer_urls,
            updated_remote_peer_is_learner=member.is_learner,
        )

    def cluster_version_changed(self, version: str, before: str) -> None:
        short = version.rpartition(".")[0]
        if before:
            was = before.rpartition(".")[0]
            self._log.info("updated cluster version", **{"from": was, "to": short})
        else:
            self._log.info("set initial cluster version", cluster_version=short)
        self._log.info("enabled capabilities for version", cluster_version=short)
        if storage := storage_version(version):
            self._log.info("updated storage version", new_storage_version=storage)

    def ready_to_downgrade(self, target: str) -> None:
        self._log.info("The server is ready to downgrade", target_version=target, server_version=ETCD_VERSION)


class ApplyFollower:
    """Sends watch events and responses after each batch of applied entries, and reacts to cluster changes."""

    def __init__(
        self,
        context: Context,
        watch: WatchService,
        flusher: Flusher,
        snapshotter: Snapshotter,
        lease_expiry: LeaseExpiry,
    ) -> None:
        self._context = context
        self._own_id = context.header.member_id
        self._replica = context.replica
        self._members = context.machine.members
        self._members_version = -1
        self._call_filter = context.call_filter
        self._watch = watch
        self._flusher = flusher
        self._snapshotter = snapshotter
        self._lease_expiry = lease_expiry
        self._compact_revision = 0

    def entries_applied(self) -> None:
        """Flush watch events and responses together, then handle leadership and membership changes."""
        self._watch.pump()
        self._flusher.flush()
        self._snapshotter.entries_applied()
        self._lease_expiry.follow_leadership()
        self._context.check_applied_writes()
        if self._context.machine.store.compact_revision != self._compact_revision:
            self._compact_revision = self._context.machine.store.compact_revision
            self._context.note_compaction()
        if self._members.version != self._members_version:
            self._members_changed()

    def _members_changed(self) -> None:
        self._members_version = self._members.version
        is_learner = self._members.is_learner(self._own_id)
        self._call_filter.allowed_paths = LEARNER_PATHS if is_learner else None
        self._replica.members_changed()
