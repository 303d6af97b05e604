"""The replicated state machine: keys, leases, alarms, members, and users with their permissions.

The state is a deterministic function of the log: applying an entry uses no clock and no random numbers.  So
members that have applied the same entries have the same state.  The rest of the server learns of changes
through :class:`Observer`.  For example, watchers get new revisions, and the leader's timers get new leases.

Large requests are applied in steps, because one long step would block the event loop.  Readers see the old
state until the request is complete, and then all of its changes at once.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from google.protobuf.message import Message

from etcdpb import rpc_pb2, rusd_pb2
from rusd.base.sizes import SIZES, Sizes
from rusd.base.steps import ENDLESS, Steps, TimeBudget, discard_steps, start
from rusd.base.values import frozen
from rusd.store.auth.store import AuthStore
from rusd.store.auth.tokens import Identity
from rusd.store.lease import LeaseNotFoundError, LeaseStore
from rusd.store.mvcc import (
    Changes,
    Compaction,
    DeleteResult,
    Record,
    Store,
    WriteTransaction,
    apply_put,
    delete_steps,
    txn_steps,
)
from rusd.store.mvcc.garbage import is_too_much
from rusd.store.mvcc.keys import FROM_KEY
from rusd.store.mvcc.operations import PutResult, TxnResult, apply_short_branch, is_short, keys_compare
from rusd.store.mvcc.requests import DeleteRangeRequest, PutRequest, TxnRequest, WideTxn, pieces
from rusd.store.state.alarms import Alarms
from rusd.store.state.authorization import Authorization
from rusd.store.state.database_size import DatabaseSize
from rusd.store.state.errors import CorruptError, MemberNotLearnerError, NoSpaceError
from rusd.store.state.members import Member, Members, withdraws_vote
from rusd.store.state.proposal import AnyRequest, RequestKind

# Reads don't go through the log, so they are allowed.
_REFUSED_WHEN_CORRUPT = frozenset(
    {
        RequestKind.PUT,
        RequestKind.DELETE_RANGE,
        RequestKind.TXN,
        RequestKind.COMPACT,
        RequestKind.LEASE_GRANT,
        RequestKind.LEASE_REVOKE,
    }
)

_ADDITIONS = frozenset(
    {
        rusd_pb2.ConfigurationChange.ADD_MEMBER,
        rusd_pb2.ConfigurationChange.ADD_LEARNER,
        rusd_pb2.ConfigurationChange.ADD_CANDIDATE,
    }
)

_MAX_CHANGES_WITH_MISSING_LEASE: Final = 500
"""A larger transaction can't keep a missing lease, because the logs of 0.11.0 can contain such a refusal."""


class Observer:
    """Notified synchronously of state changes.  The methods do nothing; override the ones you need."""

    def revision_published(self, revision: int, records: Sequence[Record]) -> int | None:
        """Called when ``revision`` becomes readable.  ``records`` are its changes.

        May return the cost of the work that this causes, in records, which is charged to the time budget.
        """
        return 0

    def is_long(self, changes: int) -> bool:
        """Return whether a revision with this number of changes requires :meth:`revision_steps`."""
        return False

    def revision_steps(
        self, revision: int, records: Sequence[Record], budget: TimeBudget
    ) -> Steps[Callable[[], object]]:
        """Called before a ``revision`` with many ``records`` is published.

        Prepare for it in steps, and return a callback.  The callback is called instead of
        :meth:`revision_published`, as soon as the revision becomes readable.
        """
        yield from ()
        return lambda: self.revision_published(revision, records)

    def history_compacted(self, job: Compaction) -> None:
        """Revisions below ``job.revision`` are no longer readable.  ``job`` will remove them."""

    def state_replaced(self) -> None:
        """A snapshot from another member has replaced the store, the leases and the members."""

    def lease_granted(self, lease_id: int, ttl: int) -> None:
        """A lease was granted.  ``ttl`` is in seconds."""

    def lease_revoked(self, lease_id: int) -> None:
        """A lease was revoked, and its keys were deleted."""

    def lease_checkpointed(self, lease_id: int, remaining_ttl: int) -> None:
        """The leader has recorded how long a lease has left, in seconds."""

    def cluster_version_changed(self, version: str, before: str) -> None:
        """The cluster has a new version.  ``before`` is the old one, or "" if there was none."""

    def ready_to_downgrade(self, target: str) -> None:
        """The cluster version now matches the downgrade target, so older servers can join."""

    def member_added(self, member: Member) -> None:
        """A member was added."""

    def member_removed(self, member_id: int) -> None:
        """A member was removed."""

    def member_promoted(self, member: Member) -> None:
        """A learner was promoted to a voter."""

    def member_updated(self, member: Member) -> None:
        """A member's peer URLs changed."""

    def member_published(self, member: Member) -> None:
        """A member has published its name and client URLs."""

    def access_changed(self, kind: RequestKind, request: Message) -> None:
        """A change to users, roles or permissions was applied, or a user logged in."""

    def password_changed(self, user: str) -> None:
        """A snapshot shows that a user's tokens may be invalid, for example because of a new password."""


@frozen
class GrantResult:
    """The result of a lease grant.  ``ttl`` is in seconds."""

    lease_id: int
    ttl: int


@frozen
class AlarmResult:
    """The alarms that were listed or changed, as pairs of member id and alarm type."""

    alarms: tuple[tuple[int, int], ...]


class StateMachine:
    """The replicated state of one member.

    ``max_learners`` limits how many learners this member adds as leader.  None means no limit.  It isn't
    checked when an entry is applied, because members may have different limits.
    """

    def __init__(
        self, observer: Observer | None = None, *, max_learners: int | None = None, sizes: Sizes = SIZES
    ) -> None:
        self.sizes = sizes
        self._max_learners = max_learners
        self.observer = observer or Observer()
        self.store = Store(sizes)
        self.leases = LeaseStore(sizes)
        self.alarms = Alarms()
        self.members = Members()
        self.auth = AuthStore()
        self.authorization = Authorization(self.auth, self.leases)
        self.database_size = DatabaseSize(self.bytes_in_use)
        self.cluster_version = ""
        self.downgrade_target = ""
        """The target version of the current downgrade, such as "3.6.0", or "" if none is enabled."""
        handlers: dict[RequestKind, Callable[..., object]] = {
            RequestKind.PUT: self._put,
            RequestKind.DELETE_RANGE: self._delete_range,
            RequestKind.TXN: self._txn,
            RequestKind.COMPACT: self._compact,
            RequestKind.LEASE_GRANT: self._lease_grant,
            RequestKind.LEASE_REVOKE: self._lease_revoke,
            RequestKind.LEASE_CHECKPOINT: self._lease_checkpoint,
            RequestKind.ALARM: self._alarm,
            RequestKind.CLUSTER_VERSION: self._set_cluster_version,
            RequestKind.MEMBER_ATTRIBUTES: self._set_member_attributes,
            RequestKind.MEMBER_UPDATE: self._update_member,
            RequestKind.DOWNGRADE: self._set_downgrade,
        }
        for kind, change in self._access_changes().items():
            handlers[kind] = partial(self._change_access, kind, change)
        self._handlers = handlers

    def apply(
        self,
        kind: RequestKind,
        request: AnyRequest,
        budget: TimeBudget = ENDLESS,
        identity: Identity | None = None,
    ) -> object:
        """Apply one request from the log, and return its result.

        ``identity`` is the user who sent the request, or None if the client wasn't logged in.

        If the request needs more time than ``budget`` allows, this returns a generator of steps instead.
        The caller runs the generator until it returns the result, and refills the budget before
        each step.  No other request may be applied until then.

        Raises one of :data:`rusd.store.state.STATE_ERRORS`, here or in a step, if the state refuses the
        request.  In that case, the state is unchanged.
        """
        if self.alarms.corrupt or self.alarms.nospace:
            self.check_alarms(kind, request)
        if isinstance(request, WideTxn):
            return start(self._wide_txn_steps(request, budget, identity))
        if self.auth.enabled:
            self.authorization.check(kind, request, identity)
        return self._handlers[kind](request, budget)

    def check_alarms(self, kind: RequestKind, request: AnyRequest) -> None:
        """Raise :class:`CorruptError` or :class:`NoSpaceError` if an alarm forbids a request."""
        if self.alarms.corrupt and kind in _REFUSED_WHEN_CORRUPT:
            raise CorruptError
        if self.alarms.nospace and _adds_data(kind, request):
            raise NoSpaceError

    def check_configuration(self, data: bytes) -> None:
        """Raise a :class:`MemberError` if a ``ConfigurationChange`` is impossible with the current members.

        The leader calls this before it proposes a change, because a change takes effect as soon as it is in
        the log.
        """
        change = rusd_pb2.ConfigurationChange.FromString(data)
        members = self.members
        if change.type in _ADDITIONS and not withdraws_vote(change):
            members.require_new(change.member.id)
            members.require_free(change.member.peer_urls)
            is_learner = change.type == rusd_pb2.ConfigurationChange.ADD_LEARNER
            if is_learner and self._max_learners is not None:
                members.require_room_for_learner(self._max_learners)
            return
        member = members.require(change.member.id)
        if change.type == rusd_pb2.ConfigurationChange.PROMOTE_LEARNER and not member.is_learner:
            raise MemberNotLearnerError

    def apply_configuration(self, data: bytes) -> list[Member]:
        """Apply a committed ``ConfigurationChange``, and return all members sorted by id."""
        change = rusd_pb2.ConfigurationChange.FromString(data)
        member = Member(
            id=change.member.id,
            peer_urls=tuple(change.member.peer_urls),
            is_learner=change.type == rusd_pb2.ConfigurationChange.ADD_LEARNER,
        )
        match change.type:
            case rusd_pb2.ConfigurationChange.REMOVE_MEMBER:
                self.members.remove(member.id)
                self.observer.member_removed(member.id)
            case rusd_pb2.ConfigurationChange.PROMOTE_LEARNER:
                self.members.promote(member.id)
                if (promoted := self.members.get(member.id)) is not None:
                    self.observer.member_promoted(promoted)
            case rusd_pb2.ConfigurationChange.UPDATE_MEMBER:
                self.members.set_peer_urls(member.id, member.peer_urls)
            case rusd_pb2.ConfigurationChange.ADMIT_CANDIDATE:
                pass  # clients see a candidate as a voter already; only Raft treats them differently
            case _ if withdraws_vote(change):
                pass
            case _:
                self.members.add(member)
                self.observer.member_added(member)
        return self.members.all()

    # -- keys --------------------------------------------------------------------

    def bytes_in_use(self) -> int:
        """Estimate the space that the keys, leases, users, roles and alarms would use in etcd's database."""
        return (
            self.store.bytes_retained
            + self.leases.bytes_in_use
            + self.auth.bytes_in_use
            + self.alarms.bytes_in_use
        )

    def _put(self, request: PutRequest, budget: TimeBudget) -> PutResult:
        lease = request.lease
        if request.ignore_value or request.ignore_lease or (lease and not self.leases.exists(lease)):
            transaction = self.store.begin()
            result = apply_put(transaction, request, self.leases.exists)
            self._publish(transaction, budget)
            return result
        # Any other put is certain to succeed, so it doesn't need a transaction.
        record, previous = self.store.put(request.key, request.value, lease)
        self._follow_lease(record, previous)
        if cost := self.observer.revision_published(record.mod_revision, [record]):
            budget.left -= cost
        return PutResult(record.mod_revision, record, previous if request.prev_kv else None)

    def _delete_range(
        self, request: DeleteRangeRequest, budget: TimeBudget
    ) -> DeleteResult | Steps[DeleteResult]:
        return start(self._delete_range_steps(request, budget))

    def _delete_range_steps(self, request: DeleteRangeRequest, budget: TimeBudget) -> Steps[DeleteResult]:
        transaction = self.store.begin()
        result = yield from delete_steps(transaction, request, budget, alone=True)
        yield from self._publish_steps(transaction, budget)
        return result

    def _txn(self, request: TxnRequest, budget: TimeBudget) -> TxnResult | Steps[TxnResult]:
        if not is_short(request):
            return start(self._txn_steps(request, budget))
        budget.left -= len(request.compare)
        succeeded = keys_compare(self.store.index.get_newest, request)
        for operation in request.success if succeeded else request.failure:  # at most one
            if isinstance(operation, PutRequest):
                put = self._put(operation, budget)
                return TxnResult(put.revision, succeeded, [put], 0 if put.previous is None else 1)
        transaction = self.store.begin()
        result = apply_short_branch(transaction, request, succeeded, self.leases.exists)
        self._publish(transaction, budget)
        return result

    def _txn_steps(self, request: TxnRequest, budget: TimeBudget) -> Steps[TxnResult]:
        transaction = self.store.begin()
        result = yield from txn_steps(transaction, request, self.leases.exists, budget)
        yield from self._publish_steps(transaction, budget)
        return result

    def _wide_txn_steps(
        self, wide: WideTxn, budget: TimeBudget, identity: Identity | None
    ) -> Steps[TxnResult]:
        """Decode, check and apply a very large transaction, all in steps."""
        request = yield from wide.decode_steps(budget)
        if self.alarms.nospace:
            for piece in pieces(request):
                self.check_alarms(RequestKind.TXN, piece)
                if budget.spend(piece.size):
                    yield
        if self.auth.enabled:
            for piece in pieces(request):
                self.authorization.check(RequestKind.TXN, piece, identity)
                if budget.spend(2 * piece.size):
                    yield
        result = yield from self._txn_steps(request, budget)
        yield from wide.free_steps(budget)
        return result

    def _publish(
        self, transaction: WriteTransaction, budget: TimeBudget, tell: Callable[[], object] | None = None
    ) -> None:
        """Publish a small transaction.

        ``tell`` is the function that :meth:`Observer.revision_steps` returned.
        """
        changes = transaction.publish()
        if changes is None:
            return
        for position, record in enumerate(changes.records):
            self._follow_lease(record, changes.previous[position])
        if tell is not None:
            tell()
        elif cost := self.observer.revision_published(changes.revision, changes.records):
            budget.left -= cost

    def _follow_lease(self, record: Record, previous: Record | None) -> None:
        """Move a key from its ``previous`` record's lease to the new record's lease.

        In data from etcd, a key's lease can be missing, and a put with ``ignore_lease`` keeps its id.
        """
        if record.lease and self.leases.exists(record.lease):
            self.leases.attach(record.key, record.lease, previous.lease if previous is not None else 0)
        elif previous is not None and previous.lease:
            self.leases.detach(record.key, previous.lease)

    def _publish_steps(
        self, transaction: WriteTransaction, budget: TimeBudget, revoked: int = 0
    ) -> Steps[None]:
        """Publish a transaction of any size, in steps.

        If ``revoked`` is not 0, that lease is removed in the same step that makes the deletion of its keys
        visible.
        """
        changes = transaction.changes
        if len(changes.records) > _MAX_CHANGES_WITH_MISSING_LEASE:
            yield from self._require_leases_steps(changes.records, budget)
        few = len(changes.records) <= self.store.publish_at_once
        tell: Callable[[], object] | None = None
        if not few or self.observer.is_long(len(changes.records)):
            tell = yield from self.observer.revision_steps(changes.revision, changes.records, budget)
        if few:
            self._publish(transaction, budget, tell)
            if revoked:
                self._remove_lease(revoked)
            return
        assert tell is not None
        yield from self._attach_steps(changes, budget)
        commit = yield from transaction.prepare_steps(budget)
        garbage = commit()
        tell()
        keys = self._remove_lease(revoked) if revoked else ()
        yield from self._detach_steps(changes, budget)
        yield from discard_steps([*garbage, *keys, changes.previous], budget)

    def _require_leases_steps(self, records: Sequence[Record], budget: TimeBudget) -> Steps[None]:
        for first in range(0, len(records), budget.page):
            for record in records[first : first + budget.page]:
                if record.lease and not self.leases.exists(record.lease):
                    raise LeaseNotFoundError(record.lease)
            if budget.spend(budget.page / 16):
                yield

    def _attach_steps(self, changes: Changes, budget: TimeBudget) -> Steps[None]:
        """Attach keys to the leases that they will have once ``changes`` are published."""
        records = changes.records
        for first in range(0, len(records), budget.page):
            for record in records[first : first + budget.page]:
                if record.lease and self.leases.exists(record.lease):  # see _follow_lease()
                    self.leases.attach(record.key, record.lease)
            budget.left -= budget.page / 16
            if budget.left <= 0:
                yield

    def _detach_steps(self, changes: Changes, budget: TimeBudget) -> Steps[None]:
        """Detach keys from the leases that they had before ``changes`` were published."""
        leases, get = self.leases, self.store.get
        for first in range(0, len(changes.records), budget.page):
            for previous in changes.previous[first : first + budget.page]:
                if previous is None or not previous.lease or not leases.exists(previous.lease):
                    continue
                now = get(previous.key)
                if now is None or now.lease != previous.lease:
                    leases.detach(previous.key, previous.lease)
            budget.left -= budget.page / 8
            if budget.left <= 0:
                yield

    def _compact(
        self, request: rpc_pb2.CompactionRequest, budget: TimeBudget
    ) -> Compaction | Steps[Compaction]:
        return start(self._compact_steps(request.revision, budget))

    def _compact_steps(self, revision: int, budget: TimeBudget) -> Steps[Compaction]:
        # Backpressure: the quota doesn't count compacted records, so writes must not outrun their removal.
        store = self.store
        if is_too_much(store):
            yield from store.compaction_steps(budget)
        self.database_size.measure()
        job = store.compact(revision)
        self.observer.history_compacted(job)
        return job

    # -- leases ------------------------------------------------------------------

    def stray_key(self, lease_id: int) -> bytes | None:
        """Return a key that names ``lease_id`` although that lease is missing, or None if there is none.

        Such an id must not be granted.  A member that loads a snapshot would attach the key to the new lease,
        and one that applies the grant would not.  Stored grants must be applied as ever, so the check comes
        before the proposal.  It is safe on a member that lags, because no entry creates a stray key.
        """
        for key in () if self.leases.exists(lease_id) else self.leases.missing.get(lease_id, ()):
            record = self.store.get(key)
            if record is not None and record.lease == lease_id:
                return key
        return None

    def _lease_grant(self, request: rpc_pb2.LeaseGrantRequest, _budget: TimeBudget) -> GrantResult:
        self.leases.grant(request.ID, request.TTL)
        self.observer.lease_granted(request.ID, request.TTL)
        return GrantResult(request.ID, request.TTL)

    def _lease_revoke(self, request: rpc_pb2.LeaseRevokeRequest, budget: TimeBudget) -> Steps[None] | None:
        return start(self._lease_revoke_steps(request.ID, budget))

    def _lease_revoke_steps(self, lease_id: int, budget: TimeBudget) -> Steps[None]:
        # The keys are sorted, so that all members delete them in the same order.
        keys = yield from self.leases.keys_steps(lease_id, budget)
        transaction = self.store.begin()
        if len(keys) > 1:
            transaction.count_txn()
        for first in range(0, len(keys), budget.page):
            page = keys[first : first + budget.page]
            transaction.delete_keys(page, alone=True)
            budget.left -= 2 * len(page)
            if budget.left <= 0:
                yield
        yield from self._publish_steps(transaction, budget, revoked=lease_id)
        yield from discard_steps([keys], budget)

    def _remove_lease(self, lease_id: int) -> Sequence[set[bytes]]:
        self.database_size.measure()
        keys = self.leases.revoke(lease_id)
        self.observer.lease_revoked(lease_id)
        return keys

    def _lease_checkpoint(self, request: rpc_pb2.LeaseCheckpointRequest, _budget: TimeBudget) -> None:
        for checkpoint in request.checkpoints:
            if self.leases.exists(checkpoint.ID):  # it may have been revoked since
                self.leases.checkpoint(checkpoint.ID, checkpoint.remaining_TTL)
                self.observer.lease_checkpointed(checkpoint.ID, checkpoint.remaining_TTL)

    # -- the cluster -----------------------------------------------------------------

    def _alarm(self, request: rpc_pb2.AlarmRequest, _budget: TimeBudget) -> AlarmResult:
        self.database_size.measure()
        touched = ((request.memberID, request.alarm),)
        match request.action:
            case rpc_pb2.AlarmRequest.GET:
                return AlarmResult(tuple(self.alarms.active(request.alarm)))
            case rpc_pb2.AlarmRequest.ACTIVATE:
                return AlarmResult(touched if self.alarms.activate(*touched[0]) else ())
            case rpc_pb2.AlarmRequest.DEACTIVATE:
                return AlarmResult(touched if self.alarms.deactivate(*touched[0]) else ())
        return AlarmResult(())

    def _set_cluster_version(self, request: rusd_pb2.ClusterVersion, _budget: TimeBudget) -> None:
        before, self.cluster_version = self.cluster_version, request.version
        self.observer.cluster_version_changed(request.version, before)
        if request.version == self.downgrade_target:
            self.observer.ready_to_downgrade(request.version)

    def _set_downgrade(self, request: rpc_pb2.DowngradeInfo, _budget: TimeBudget) -> None:
        self.downgrade_target = request.targetVersion if request.enabled else ""

    def _set_member_attributes(self, request: rusd_pb2.MemberAttributes, _budget: TimeBudget) -> None:
        self.members.set_attributes(request.id, request.name, request.client_urls)
        if (member := self.members.get(request.id)) is not None:
            self.observer.member_published(member)

    def _update_member(self, request: rusd_pb2.Member, _budget: TimeBudget) -> list[Member]:
        self.members.require(request.id)
        self.members.require_free(request.peer_urls, besides=request.id)
        self.members.set_peer_urls(request.id, request.peer_urls)
        self.observer.member_updated(self.members.require(request.id))
        return self.members.all()

    # -- access control --------------------------------------------------------------

    def _access_changes(self) -> dict[RequestKind, Callable[[Any], None]]:
        auth = self.auth
        return {
            RequestKind.AUTH_ENABLE: auth.enable,
            RequestKind.AUTH_DISABLE: auth.disable,
            RequestKind.TOKEN_GRANT: auth.grant_token,
            RequestKind.USER_ADD: auth.add_user,
            RequestKind.USER_DELETE: auth.delete_user,
            RequestKind.USER_CHANGE_PASSWORD: auth.change_password,
            RequestKind.USER_GRANT_ROLE: auth.grant_role,
            RequestKind.USER_REVOKE_ROLE: auth.revoke_role,
            RequestKind.ROLE_ADD: auth.add_role,
            RequestKind.ROLE_DELETE: auth.delete_role,
            RequestKind.ROLE_GRANT_PERMISSION: auth.grant_permission,
            RequestKind.ROLE_REVOKE_PERMISSION: auth.revoke_permission,
        }

    def _change_access(
        self, kind: RequestKind, change: Callable[[Any], None], request: Message, _budget: TimeBudget
    ) -> None:
        """Handle a request that involves users, roles or permissions."""
        self.database_size.measure()
        change(request)
        self.observer.access_changed(kind, request)

    def check(self) -> None:
        """Raise :class:`AssertionError` if a cache, an index or a count differs from its source.

        Call this only between entries.  It reads the whole state, so only tests call it.
        """
        self.store.check()
        self.leases.check()
        self.members.check()
        self.auth.check()
        self.alarms.check()
        self._check_keys_of_leases()
        self.authorization.check_known_writers()

    def _check_keys_of_leases(self) -> None:
        """Check that a lease's keys are exactly the keys that name it."""
        naming: dict[int, set[bytes]] = {}
        for record in self.store.range(b"", FROM_KEY).records:
            naming.setdefault(record.lease, set()).add(record.key)
        for lease_id in self.leases.ids():  # data from etcd can have keys whose lease is missing
            wrong = naming.get(lease_id, set()) ^ set(self.leases.attached(lease_id))
            assert not wrong, f"lease {lease_id} lacks or wrongly has the keys {sorted(wrong)}"


def _adds_data(kind: RequestKind, request: AnyRequest) -> bool:
    """Return whether a request adds data, and so must be refused while a member is out of space."""
    if kind == RequestKind.TXN:
        return isinstance(request, TxnRequest) and may_put(request)
    return kind in (RequestKind.PUT, RequestKind.LEASE_GRANT)


def may_put(request: TxnRequest) -> bool:
    """Return whether a transaction has a put in one of its branches, or in a nested transaction."""
    for branch in (request.success, request.failure):
        for op in branch:
            if isinstance(op, PutRequest) or (isinstance(op, TxnRequest) and may_put(op)):
                return True
    return False
