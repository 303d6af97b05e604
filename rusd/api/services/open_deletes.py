"""Transactions that delete all keys from some key on, and then put one of these keys.

etcd's check for duplicate keys overlooks such an *open* delete, and clients rely on that to replace all data.
But a put with ``ignore_value`` or ``ignore_lease`` has nothing to keep then, so it must fail.

The state machine can't refuse it, because it must apply an entry as older releases do.  A refusal before the
proposal would be wrong if the put's branch is not taken.  So that branch gets one more put, which keeps the
value of a key that doesn't exist.  Every release refuses this with "key not found", and changes nothing.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcdpb import rpc_pb2
from rusd.api.services.etcd_bugs import EtcdBug
from rusd.base.steps import Steps, Turn
from rusd.store.auth.permissions import OPEN_END
from rusd.store.mvcc.nesting import parse
from rusd.store.mvcc.requests import DeleteRangeRequest, PutRequest, TxnRequest

if TYPE_CHECKING:
    from rusd.api.services.context import Context

_Path = tuple[tuple[str, int], ...]
"""The place of an operation: for each level, the name of the branch and the position in it."""


def guard_steps(context: Context, request: TxnRequest, turn: Turn) -> Steps[bytes | None]:
    """Return the encoded transaction to propose in place of ``request``, or None if it needs no guard."""
    search = _Search(turn)
    yield from search.steps(request, (), None)
    if not search.keeping:
        if search.puts_again:
            context.etcd_bugs.avoided(EtcdBug.PUT_AFTER_DELETE)
        return None
    context.etcd_bugs.avoided(EtcdBug.KEPT_AFTER_DELETE)
    message = parse(rpc_pb2.TxnRequest, request.encoded)
    for path in search.keeping:
        txn = message
        for name, position in path:
            branch = getattr(txn, name)
            operation = branch[position]
            txn = operation.request_txn
        # This key is in the deleted range too, so the user needs no other permission.
        missing = operation.request_put.key + context.random.randbytes(16)
        branch.add(request_put=rpc_pb2.PutRequest(key=missing, ignore_value=True))
        yield
    return message.SerializeToString()


class _Search:
    """Finds the puts that an open delete can precede.

    ``keeping`` has one put of each branch in which such a put keeps a value or lease.
    """

    def __init__(self, turn: Turn) -> None:
        self.puts_again = False
        self.keeping: list[_Path] = []
        self._turn = turn

    def steps(self, request: TxnRequest, path: _Path, before: bytes | None) -> Steps[bytes | None]:
        """Return the key from which on all may be deleted after ``request``, given that key ``before`` it."""
        after = before
        for name, branch in (("success", request.success), ("failure", request.failure)):
            deleted_from, keeping = before, None
            for position, op in enumerate(branch):
                if isinstance(op, TxnRequest):
                    deleted_from = yield from self.steps(op, (*path, (name, position)), deleted_from)
                elif isinstance(op, DeleteRangeRequest) and op.range_end == OPEN_END:
                    deleted_from = min(op.key, deleted_from or op.key)
                elif isinstance(op, PutRequest) and deleted_from and op.key >= deleted_from:
                    self.puts_again = True
                    if op.ignore_value or op.ignore_lease:
                        keeping = position
                if self._turn.spend(1):
                    yield
            if keeping is not None:
                self.keeping.append((*path, (name, keeping)))
            if deleted_from:
                after = min(deleted_from, after or deleted_from)
            if not request.compare:  # the other branch is never taken
                break
        return after
