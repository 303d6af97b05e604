"""Handles transactions that delete an open-ended range and then put a key in that range.

etcd's check for duplicate keys overlooks such an *open* delete, and clients rely on that to replace all data.
But a put with ``ignore_value`` or ``ignore_lease`` then has nothing to keep, so it must fail.

The state machine can't refuse it, because it must apply an entry the same way as older releases.  And before
the proposal, it is not certain which branches will be taken.  So the member predicts them from its own data,
and proposes a modified transaction:

* If such a put is predicted to follow such a delete, its branch gets one more put, which keeps the value of a
  key that doesn't exist.  Every release refuses this with "key not found", and changes nothing.
* Every other branch that could change this verdict gets a *guard*: a read of a future revision.  Every
  release refuses that too.  The member then tries again.

So a transaction succeeds only if it reaches none of the added operations, and they never appear in its
response.  Its nesting depth is unchanged, and each branch grows by at most one operation.
"""

from typing import cast

from etcdpb import rpc_pb2
from rusd.api.services import errors
from rusd.api.services.etcd_bugs import EtcdBug
from rusd.base.steps import Steps, TimeBudget
from rusd.member.peers.context import LARGE_REQUEST_BYTES
from rusd.rpc.grpc import Call, StatusError
from rusd.store.auth.permissions import OPEN_END
from rusd.store.mvcc import FutureRevisionError, TxnResult
from rusd.store.mvcc.nesting import parse
from rusd.store.mvcc.operations import comparisons_steps
from rusd.store.mvcc.requests import DeleteRangeRequest, Operation, PutRequest, TxnRequest, WideTxn
from rusd.store.state import RequestKind
lazy from rusd.api.services.context import Context
lazy from rusd.store.mvcc.ranges import View

_FAR_REVISION = 1 << 62

_SPARE_BYTES = 1 << 20
"""How far a log entry may exceed the maximum request size and still be accepted by members."""


def needs_guards_steps(context: Context, request: TxnRequest, budget: TimeBudget) -> Steps[bool]:
    """Return whether a put may try to keep the value or lease of a key removed by an open-ended delete."""
    found: set[EtcdBug] = set()
    yield from _search(request, None, found, budget)
    if EtcdBug.KEPT_AFTER_DELETE in found:
        context.etcd_bugs.avoided(EtcdBug.KEPT_AFTER_DELETE)
        return True
    if found:
        context.etcd_bugs.avoided(EtcdBug.PUT_AFTER_DELETE)
    return False


def _search(
    txn: TxnRequest, before: bytes | None, found: set[EtcdBug], budget: TimeBudget
) -> Steps[bytes | None]:
    """Return the lowest start key of any open delete that may have run by the end of ``txn``.

    ``before`` is the same value at the start of ``txn``.  Possible etcd bugs are added to ``found``.
    """
    after = before
    for branch in (txn.success, txn.failure) if txn.compare else (txn.success,):
        start = before
        for op in branch:
            if isinstance(op, TxnRequest):
                start = yield from _search(op, start, found, budget)
            elif isinstance(op, DeleteRangeRequest) and _is_open(op):
                start = _lower(start, op.key)
            elif isinstance(op, PutRequest) and start is not None and start <= op.key:
                found.add(EtcdBug.KEPT_AFTER_DELETE if _keeps(op) else EtcdBug.PUT_AFTER_DELETE)
            if budget.spend(1):
                yield
        after = _lower(after, start)
    return after


def _lower(one: bytes | None, other: bytes | None) -> bytes | None:
    return one if other is None or (one is not None and one <= other) else other


def _is_open(delete: DeleteRangeRequest) -> bool:
    return delete.range_end == OPEN_END


def _keeps(put: PutRequest) -> bool:
    return put.ignore_value or put.ignore_lease


async def run_guarded(context: Context, call: Call, request: TxnRequest) -> TxnResult:
    """Run ``request`` with guard operations added.  Raises :class:`~rusd.rpc.grpc.StatusError`."""
    deadline = context.clock.monotonic() + context.request_timeout
    revision = _FAR_REVISION + context.random.getrandbits(60)  # random, to tell it from the client's reads
    budget = TimeBudget(0, context.work.sizes)
    guarded = b""
    while context.clock.monotonic() < deadline:
        # If another client toggles a key between attempts, a fresh prediction would always be wrong.
        if not guarded or context.random.getrandbits(1):
            guarded = await context.work.run(_guarded_steps(context, request, revision, budget), budget)
        in_log = WideTxn(guarded, request.depth)
        try:
            return cast("TxnResult", await context.propose_and_wait(call, RequestKind.TXN, request, in_log))
        except StatusError as error:
            if not isinstance(error.__cause__, FutureRevisionError) or error.__cause__.revision != revision:
                raise
    raise errors.TIMEOUT()


def _guarded_steps(context: Context, request: TxnRequest, revision: int, budget: TimeBudget) -> Steps[bytes]:
    """Return the encoded transaction to propose in place of ``request``."""
    message = parse(rpc_pb2.TxnRequest, request.encoded)
    yield
    store = context.machine.store
    prediction = _Prediction(store.begin(), revision, context.random.randbytes(16), budget)
    pin = store.pin(store.current_revision)
    try:
        yield from prediction.steps(request, message)
    finally:
        pin.release()
    # Each guard repeats a key, so this takes multi-megabyte keys and a raised --max-request-bytes.
    if message.ByteSize() > max(context.limits.max_request_bytes, LARGE_REQUEST_BYTES) + _SPARE_BYTES:
        raise errors.REQUEST_TOO_LARGE()
    return message.SerializeToString()


class _Prediction:
    """Predicts which branches a transaction takes in ``view``, and adds guards to its message.

    The guards read at ``revision``.  Appending ``suffix`` to a key gives a key that doesn't exist.
    """

    def __init__(self, view: View, revision: int, suffix: bytes, budget: TimeBudget) -> None:
        self._view = view
        self._revision = revision
        self._suffix = suffix
        self._budget = budget
        self._unguarded: list[tuple[rpc_pb2.TxnRequest, bool]] = []  # enclosing the current operation
        self._deleted_from: bytes | None = None
        self._around_delete: list[tuple[rpc_pb2.TxnRequest, bool]] = []  # likewise for that delete

    def steps(self, txn: TxnRequest, message: rpc_pb2.TxnRequest) -> Steps[None]:
        """Add the extra operations to ``message``, which is the protobuf form of ``txn``."""
        succeeded = yield from comparisons_steps(self._view, txn, self._budget)
        depth = len(self._unguarded)
        if txn.compare and (yield from self._matters(txn.failure if succeeded else txn.success)):
            self._guard(message, succeeded)
        elif txn.compare:
            self._unguarded.append((message, succeeded))
        branch, messages = (txn.success, message.success) if succeeded else (txn.failure, message.failure)
        refused_key = b""
        for op, op_message in zip(branch, messages, strict=True):
            if isinstance(op, TxnRequest):
                yield from self.steps(op, op_message.request_txn)
            elif isinstance(op, DeleteRangeRequest) and _is_open(op):
                if not self._is_deleted(op.key):
                    self._deleted_from, self._around_delete = op.key, list(self._unguarded)
            elif isinstance(op, PutRequest) and _keeps(op) and self._is_deleted(op.key):
                refused_key = op.key
                while self._around_delete:  # if the delete is not reached, one of these guards fails first
                    self._guard(*self._around_delete.pop())
            if self._budget.spend(3):
                yield
        if refused_key:
            # This key is in the deleted range too, so the user needs no other permission.
            missing = rpc_pb2.PutRequest(key=refused_key + self._suffix, ignore_value=True)
            messages.add().request_put.CopyFrom(missing)
        del self._unguarded[depth:]

    def _is_deleted(self, key: bytes) -> bool:
        return self._deleted_from is not None and self._deleted_from <= key

    def _matters(self, branch: list[Operation]) -> Steps[bool]:
        """Return whether a branch has an open-ended delete, or relies on a key predicted to be deleted."""
        for op in branch:
            if isinstance(op, TxnRequest):
                matters = (yield from self._matters(op.success)) or (yield from self._matters(op.failure))
            elif isinstance(op, PutRequest):
                matters = _keeps(op) and self._is_deleted(op.key)
            else:
                matters = isinstance(op, DeleteRangeRequest) and _is_open(op)
            if matters:
                return True
            if self._budget.spend(1):
                yield
        return False

    def _guard(self, message: rpc_pb2.TxnRequest, succeeded: bool) -> None:
        """Add a guard to the branch that isn't expected to run, unless it already has one."""
        other = message.failure if succeeded else message.success
        if not other or other[-1].request_range.revision != self._revision:
            key = message.compare[0].key  # the user may read it
            other.add().request_range.CopyFrom(rpc_pb2.RangeRequest(key=key, revision=self._revision))
            self._budget.left -= 3
