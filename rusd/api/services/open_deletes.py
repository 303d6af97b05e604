"""Transactions that delete all keys from some key on, and then put one of these keys.

etcd's check for duplicate keys overlooks such an *open* delete, and clients rely on that to replace all data.
But a put with ``ignore_value`` or ``ignore_lease`` has nothing to keep then, so it must fail.

The state machine can't refuse it, because it must apply an entry as older releases do.  A refusal before the
proposal would be wrong if the put's branch is not taken.  So that branch gets one more put, which keeps the
value of a key that doesn't exist.  Every release refuses this with "key not found", and changes nothing.

If the delete is in an earlier nested transaction, this guard stands behind a copy of that one's comparisons.
They give the same result, because all comparisons see the state before the transaction.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcdpb import rpc_pb2
from rusd.api.services.etcd_bugs import EtcdBug
from rusd.base.steps import Steps, Turn
from rusd.store.auth.permissions import OPEN_END
from rusd.store.mvcc import TxnResult
from rusd.store.mvcc.nesting import parse
from rusd.store.mvcc.requests import DeleteRangeRequest, PutRequest, TxnRequest

if TYPE_CHECKING:
    from rusd.api.services.context import Context

_Path = tuple[tuple[str, int], ...]
"""The place of an operation: for each level, the name of the branch and the position in it."""


_MOST_CONDITIONS = 4
"""A guard is exact for this many nested deletes, levels and guarded branches.  Beyond that, a delete counts
whatever its comparisons say, because the copies could make the request huge."""


class Guarded:
    """The ``encoded`` transaction to propose in place of a client's."""

    def __init__(self, encoded: bytes, guards: list[_Path]) -> None:
        self.encoded = encoded
        self._guards = guards

    def hide_guards(self, result: TxnResult) -> TxnResult:
        """Remove the answers of the guards that have let the transaction pass."""
        for path in self._guards:
            txn: object = result
            for level, (name, position) in enumerate(path, 1):
                if not isinstance(txn, TxnResult) or txn.succeeded != (name == "success"):
                    break
                if level == len(path):
                    txn.responses.pop()
                else:
                    txn = txn.responses[position]
        return result


def guard_steps(context: Context, request: TxnRequest, turn: Turn) -> Steps[Guarded | None]:
    """Return what to propose in place of ``request``, or None if it needs no guard."""
    search = _Search(turn)
    yield from search.steps(request, (), {})
    if not search.keeping:
        if search.puts_again:
            context.etcd_bugs.avoided(EtcdBug.PUT_AFTER_DELETE)
        return None
    context.etcd_bugs.avoided(EtcdBug.KEPT_AFTER_DELETE)
    message = parse(rpc_pb2.TxnRequest, request.encoded)
    is_exact = max(request.depth, len(search.keeping)) <= _MOST_CONDITIONS
    for put, delete in search.keeping:
        name, position = put[-1]
        branch = getattr(_txn_at(message, put[:-1]), name)
        # This key is in the deleted range too, so the user needs no other permission.
        missing = branch[position].request_put.key + context.random.randbytes(16)
        guard = branch.add()
        for level in range(1, len(delete) if is_exact else 0):
            guard.request_txn.compare.extend(_txn_at(message, delete[:level]).compare)
            guard = getattr(guard.request_txn, delete[level][0]).add()
        guard.request_put.CopyFrom(rpc_pb2.PutRequest(key=missing, ignore_value=True))
        yield
    return Guarded(message.SerializeToString(), [put for put, _ in search.keeping])


def _txn_at(txn: rpc_pb2.TxnRequest, path: _Path) -> rpc_pb2.TxnRequest:
    for name, position in path:
        txn = getattr(txn, name)[position].request_txn
    return txn


class _Search:
    """Finds the puts that an open delete can precede.

    ``keeping`` has the places of such a put that keeps a value or lease, and of that delete.  One put of a
    branch is enough for each delete.
    """

    def __init__(self, turn: Turn) -> None:
        self.puts_again = False
        self.keeping: list[tuple[_Path, _Path]] = []
        self._turn = turn

    def steps(
        self, request: TxnRequest, path: _Path, before: dict[_Path, bytes]
    ) -> Steps[dict[_Path, bytes]]:
        """Return the open deletes that may have run after ``request``, each with its first key."""
        after = before
        for name, branch in (("success", request.success), ("failure", request.failure)):
            deletes = before
            keeping: dict[_Path, _Path] = {}
            for position, op in enumerate(branch):
                here = (*path, (name, position))
                if isinstance(op, TxnRequest):
                    deletes = yield from self.steps(op, here, deletes)
                elif isinstance(op, DeleteRangeRequest) and op.range_end == OPEN_END:
                    deletes = _merged(deletes, {here: op.key})
                elif isinstance(op, PutRequest):
                    earlier = [delete for delete, first in deletes.items() if first <= op.key]
                    self.puts_again = self.puts_again or bool(earlier)
                    if op.ignore_value or op.ignore_lease:
                        keeping |= dict.fromkeys(earlier, here)
                if self._turn.spend(2):
                    yield
            self.keeping += [(put, delete) for delete, put in keeping.items()]
            after = _merged(after, deletes)
            if not request.compare:  # the other branch is never taken
                break
        return after


def _merged(some: dict[_Path, bytes], others: dict[_Path, bytes]) -> dict[_Path, bytes]:
    """Return the deletes of both.  Too many become one without a place, which always counts."""
    both = some | {place: min(first, some.get(place, first)) for place, first in others.items()}
    return both if len(both) <= _MOST_CONDITIONS else {(): min(both.values())}
