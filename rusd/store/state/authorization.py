"""Decides which requests a user may make when access control is enabled.

The service checks reads before it answers them.  The state machine checks writes when it applies them,
because users and permissions can change after a write is proposed.

The exception is an empty range, whose end is not after its start key.  In the log it is treated as just its
start key, because release 0.1.0 does that, and all members must apply an entry identically.  etcd's stricter
rule for it (:mod:`rusd.store.auth.empty_ranges`) is checked before the proposal.

The rules match etcd's (``server/etcdserver/apply/auth.go``).
"""

from collections.abc import Iterable, Sequence
from typing import cast

from etcdpb import rpc_pb2
from rusd.store.auth.errors import AuthError
from rusd.store.auth.permissions import is_empty_range
from rusd.store.auth.store import AuthStore
from rusd.store.auth.tokens import Identity
from rusd.store.lease import LeaseStore
from rusd.store.mvcc.requests import DeleteRangeRequest, Operation, PutRequest, RangeRequest, TxnRequest
from rusd.store.state.proposal import AnyRequest, RequestKind

_FOR_ADMINS = frozenset(
    {
        RequestKind.AUTH_ENABLE,
        RequestKind.AUTH_DISABLE,
        RequestKind.USER_ADD,
        RequestKind.USER_DELETE,
        RequestKind.USER_CHANGE_PASSWORD,
        RequestKind.USER_GRANT_ROLE,
        RequestKind.USER_REVOKE_ROLE,
        RequestKind.ROLE_ADD,
        RequestKind.ROLE_DELETE,
        RequestKind.ROLE_GRANT_PERMISSION,
        RequestKind.ROLE_REVOKE_PERMISSION,
    }
)


class Authorization:
    """Authorizes requests.  ``identity`` is the requesting user, or None if the client isn't logged in.

    Each method raises an :class:`~rusd.store.auth.errors.AuthError` if the request is forbidden.
    """

    def __init__(self, auth: AuthStore, leases: LeaseStore) -> None:
        self._auth = auth
        self._leases = leases

    def check(self, kind: RequestKind, request: AnyRequest, identity: Identity | None) -> None:
        """Authorize a request from the log.

        Only puts, deletes, transactions, lease revocations and admin requests are checked here.  The other
        kinds are either open to all users, or were checked before they were proposed.
        """
        match kind:
            case RequestKind.PUT:
                self.check_put(cast("PutRequest", request), identity)
            case RequestKind.DELETE_RANGE:
                self.check_delete(cast("DeleteRangeRequest", request), identity)
            case RequestKind.TXN:
                self.check_txn(cast("TxnRequest", request), identity, in_log=True)
            case RequestKind.LEASE_REVOKE:
                self.check_lease_writes(cast("rpc_pb2.LeaseRevokeRequest", request).ID, identity)
            case _ if kind in _FOR_ADMINS:
                self._auth.check_admin(identity)

    def check_put(self, request: PutRequest, identity: Identity | None) -> None:
        """Authorize a put.

        The user must be allowed to write every key attached to the lease.  Otherwise, the user could not
        revoke the lease, which deletes them.
        """
        self._auth.check_write(identity, request.key)
        if request.lease:
            self.check_lease_writes(request.lease, identity)
            # Once this key is attached, the user can still write all of the lease's keys.  That isn't
            # guaranteed after a put by root, nor at the later revision that a signed token may claim.
            is_current = identity is not None and identity.revision == self._auth.revision
            writer = identity if is_current and not self._auth.is_admin(identity) else None
            self._leases.set_writer(request.lease, writer)
        if request.prev_kv:
            self._auth.check_read(identity, request.key)

    def check_delete(self, request: DeleteRangeRequest, identity: Identity | None) -> None:
        """Authorize a delete request from the log."""
        range_end = _end_in_log(request.key, request.range_end)
        self._auth.check_write(identity, request.key, range_end)
        if request.prev_kv:
            self._auth.check_read(identity, request.key, range_end)

    def check_txn(self, request: TxnRequest, identity: Identity | None, *, in_log: bool = False) -> None:
        """Authorize a transaction's comparisons and both branches, regardless of which one runs."""
        for compare in request.compare:
            self._check_read(identity, compare.key, compare.range_end, in_log)
        self._check_operations(request.success, identity, in_log)
        self._check_operations(request.failure, identity, in_log)

    def _check_read(self, identity: Identity | None, key: bytes, range_end: bytes, in_log: bool) -> None:
        self._auth.check_read(identity, key, _end_in_log(key, range_end) if in_log else range_end)

    def _check_operations(
        self, operations: Sequence[Operation], identity: Identity | None, in_log: bool
    ) -> None:
        for operation in operations:
            match operation:
                case RangeRequest():
                    self._check_read(identity, operation.key, operation.range_end, in_log)
                case PutRequest():
                    self.check_put(operation, identity)
                case DeleteRangeRequest():
                    self.check_delete(operation, identity)
                case TxnRequest():
                    self.check_txn(operation, identity, in_log=in_log)

    def check_empty_ranges(self, request: object, identity: Identity) -> None:
        """Check permissions for the empty ranges in a request, or part of one, before it is proposed."""
        if isinstance(request, TxnRequest):
            for compare in request.compare:
                if is_empty_range(compare.key, compare.range_end):
                    self._auth.check_read(identity, compare.key, compare.range_end)
            for operation in request.success:
                self.check_empty_ranges(operation, identity)
            for operation in request.failure:
                self.check_empty_ranges(operation, identity)
        elif isinstance(request, RangeRequest):
            if is_empty_range(request.key, request.range_end):
                self._auth.check_read(identity, request.key, request.range_end)
        elif isinstance(request, DeleteRangeRequest) and is_empty_range(request.key, request.range_end):
            self._auth.check_write(identity, request.key, request.range_end)
            if request.prev_kv:
                self._auth.check_read(identity, request.key, request.range_end)

    def check_lease_writes(self, lease_id: int, identity: Identity | None) -> None:
        """Check that the user may write all of a lease's keys.  The lease need not exist."""
        if self._auth.is_admin(identity) or self._is_known_writer(lease_id, identity):
            return
        for key in self._leases.attached(lease_id):
            self._auth.check_write(identity, key)

    def _is_known_writer(self, lease_id: int, identity: Identity | None) -> bool:
        """Return whether the lease's keys were already checked for this user at this auth revision.

        Without this cache, each put with a lease would take time proportional to the lease's key count.
        """
        if identity is None or identity.revision != self._auth.revision:
            return False
        return identity == self._leases.writer(lease_id)

    def check_known_writers(self) -> None:
        """Raise :class:`AssertionError` if a lease's cached writer may not write one of its keys."""
        for lease_id in self._leases.ids():
            for user in self._auth.users():
                identity = Identity(user, self._auth.revision)
                if not self._is_known_writer(lease_id, identity):
                    continue
                try:
                    for key in self._leases.attached(lease_id):
                        self._auth.check_write(identity, key)
                except AuthError:
                    raise AssertionError(f"the cached writer of lease {lease_id} is stale") from None

    def check_lease_reads(self, lease_id: int, identity: Identity | None) -> None:
        """Check that the user may read all of a lease's keys.  The lease need not exist."""
        self.check_key_reads(self._leases.attached(lease_id), identity)

    def check_key_reads(self, keys: Iterable[bytes], identity: Identity | None) -> None:
        """Check that the user may read all ``keys``."""
        if not self._auth.is_admin(identity):
            for key in keys:
                self._auth.check_read(identity, key)


def _end_in_log(key: bytes, range_end: bytes) -> bytes:
    return b"" if range_end and is_empty_range(key, range_end) else range_end
