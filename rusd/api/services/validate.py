"""Stateless validation of KV requests, in the same order as etcd's.

The checks run before a request is proposed, so that a malformed request never reaches the log.  All functions
raise :class:`~rusd.rpc.grpc.StatusError`.
"""

from bisect import bisect_left, bisect_right, insort
from typing import Final

from rusd.api.services import errors
from rusd.base.sorting import sort_steps
from rusd.base.steps import ENDLESS, Steps, TimeBudget, finish
from rusd.rpc.grpc import Code, StatusError
from rusd.store.auth.permissions import OPEN_END
from rusd.store.mvcc.nesting import MAX_DEPTH
from rusd.store.mvcc.requests import DeleteRangeRequest, Operation, PutRequest, RangeRequest, TxnRequest

_DESCEND: Final = 2
_LAST_SORT_ORDER: Final = 2
_LAST_SORT_TARGET: Final = 4

_INSERT_COST: Final = 16
"""The cost of inserting into the sorted lists of a large transaction, see :mod:`rusd.base.steps`."""


def check_range(request: RangeRequest) -> None:
    """Check that the request has a key and valid sort options."""
    if not request.key:
        raise errors.EMPTY_KEY()
    if not 0 <= request.sort_order <= _LAST_SORT_ORDER or not 0 <= request.sort_target <= _LAST_SORT_TARGET:
        raise errors.INVALID_SORT_OPTION()


def check_range_stream(request: RangeRequest) -> None:
    """Validate a streamed range request, rejecting the options that etcd doesn't support for streams."""
    check_range(request)
    if request.sort_order == _DESCEND or (request.sort_order and request.sort_target):
        raise StatusError(Code.UNIMPLEMENTED, "RangeStream does not support custom sort orders")
    if (
        request.min_mod_revision
        or request.max_mod_revision
        or request.min_create_revision
        or request.max_create_revision
    ):
        raise StatusError(Code.UNIMPLEMENTED, "RangeStream does not support revision filters")


def check_put(request: PutRequest) -> None:
    """Check that the request has a key, and doesn't both provide and ignore a value or lease."""
    if not request.key:
        raise errors.EMPTY_KEY()
    if request.ignore_value and request.value:
        raise errors.VALUE_PROVIDED()
    if request.ignore_lease and request.lease:
        raise errors.LEASE_PROVIDED()


def check_delete_range(request: DeleteRangeRequest) -> None:
    """Check that the request has a key."""
    if not request.key:
        raise errors.EMPTY_KEY()


def check_txn(request: TxnRequest, max_ops: int) -> bool:
    """Validate the operation count and each operation, and check that no key is modified twice.

    Returns whether a put may follow an open-ended delete (:mod:`rusd.api.services.open_deletes`).
    """
    if request.depth or _may_overlap(request.success) or _may_overlap(request.failure):
        return finish(check_txn_steps(request, max_ops, ENDLESS))
    _check_level(request, max_ops)
    for op in request.success:
        _check_op(op)
    for op in request.failure:
        _check_op(op)
    return False


def _may_overlap(ops: list[Operation]) -> bool:
    """Return whether a branch needs the full check for duplicate keys.

    Most don't, because they have only one operation, or no deletes and no key that is put twice.
    """
    if len(ops) <= 1:
        return False
    keys: set[bytes] = set()
    for op in ops:
        if isinstance(op, PutRequest) and op.key not in keys:
            keys.add(op.key)
        elif not isinstance(op, RangeRequest):
            return True
    return False


def check_txn_steps(request: TxnRequest, max_ops: int, budget: TimeBudget) -> Steps[bool]:
    """Incremental version of :func:`check_txn`."""
    yield from _check_all_ops(request, max_ops, budget)
    if request.depth > MAX_DEPTH:
        if max_ops <= MAX_DEPTH:  # each level has an operation
            raise errors.TOO_MANY_OPS()
        text = f"rusd: txn request is nested too deeply, at most {MAX_DEPTH} levels are supported"
        raise StatusError(Code.INVALID_ARGUMENT, text)
    has_open_delete = False
    for branch in (request.success, request.failure):
        if request.depth or len(branch) > 1:
            found = yield from _changes(branch, budget, is_outermost=True)
            has_open_delete = has_open_delete or found.has_open_delete
    return has_open_delete


def _check_level(request: TxnRequest, max_ops: int) -> int:
    """Validate a transaction's operation count and comparisons, ignoring nested transactions.

    Returns the operation limit that remains for its nested transactions.
    """
    count = max(len(request.success), len(request.failure), len(request.compare))
    if count > max_ops:
        raise errors.TOO_MANY_OPS()
    for compare in request.compare:
        if not compare.key:
            raise errors.EMPTY_KEY()
    # All levels along a nesting path share one operation limit, which also bounds the depth.
    return max_ops - count


def _check_all_ops(request: TxnRequest, max_ops: int, budget: TimeBudget) -> Steps[None]:
    max_nested_ops = _check_level(request, max_ops)
    for branch in (request.success, request.failure):
        for op in branch:
            if isinstance(op, TxnRequest):
                yield from _check_all_ops(op, max_nested_ops, budget)
            else:
                _check_op(op)
            if budget.spend(1):
                yield


def _check_op(op: Operation) -> None:
    if isinstance(op, PutRequest):
        check_put(op)
    elif isinstance(op, RangeRequest):
        check_range(op)
    elif isinstance(op, DeleteRangeRequest):
        check_delete_range(op)
    else:
        raise errors.KEY_NOT_FOUND()


class _Changes:
    """The keys put and the ranges deleted by part of a transaction.

    A transaction can have thousands of both, nested a hundred levels deep.  So methods that combine two parts
    iterate over only the smaller one, and look up its items in the larger one.
    """

    def __init__(self) -> None:
        self.puts: list[bytes] = []  # sorted
        self.deletes: list[tuple[bytes, bytes]] = []  # start (inclusive) and end (exclusive)
        self.has_open_delete = False
        self._starts: list[bytes] = []  # sorted
        self._ends: list[bytes] = []  # sorted

    @property
    def size(self) -> int:
        """The number of puts and deletes."""
        return len(self.puts) + len(self.deletes)

    def delete(self, start: bytes, end: bytes) -> None:
        """Add a deleted range."""
        if end == OPEN_END:  # etcd's check takes this end literally, so the range overlaps with nothing
            self.has_open_delete = True
        elif start < end:
            self.deletes.append((start, end))
            insort(self._starts, start)
            insort(self._ends, end)

    def is_put(self, key: bytes) -> bool:
        """Return whether this part of the transaction puts ``key``."""
        position = bisect_left(self.puts, key)
        return position < len(self.puts) and self.puts[position] == key

    def is_deleted(self, key: bytes) -> bool:
        """Return whether ``key`` is in a deleted range, by counting the range starts and ends up to it."""
        return bisect_right(self._starts, key) > bisect_right(self._ends, key)

    def check_put(self, key: bytes) -> None:
        """Raise an error if this part of the transaction already puts or deletes ``key``."""
        if (self.puts and self.is_put(key)) or (self.deletes and self.is_deleted(key)):
            raise errors.DUPLICATE_KEY()

    def check_later(self, later: _Changes, budget: TimeBudget) -> Steps[None]:
        """Raise an error if ``later`` puts a key that this part already puts or deletes."""
        puts = later.puts
        if len(puts) <= self.size:
            for key in puts:
                self.check_put(key)
                if budget.spend(1):
                    yield
            return
        for key in self.puts:
            if later.is_put(key):
                raise errors.DUPLICATE_KEY()
            if budget.spend(1):
                yield
        for start, end in self.deletes:
            if bisect_left(puts, start) < bisect_left(puts, end):
                raise errors.DUPLICATE_KEY()
            if budget.spend(1):
                yield

    def union(self, other: _Changes, budget: TimeBudget) -> Steps[_Changes]:
        """Merge the smaller set of changes into the larger one, and return the result."""
        smaller, larger = (self, other) if self.size < other.size else (other, self)
        larger.has_open_delete = self.has_open_delete or other.has_open_delete
        for key in smaller.puts:
            if not larger.is_put(key):
                insort(larger.puts, key)
            if budget.spend(_INSERT_COST):
                yield
        for start, end in smaller.deletes:
            larger.delete(start, end)
            if budget.spend(_INSERT_COST):
                yield
        return larger


def _changes(ops: list[Operation], budget: TimeBudget, *, is_outermost: bool = False) -> Steps[_Changes]:
    """Collect what one branch changes, including nested transactions, in etcd's order.

    The order matters because it decides what is refused.  A put must not be in a range that its branch
    deletes, nor in one that an earlier nested transaction deletes.  But a nested delete after a nested put is
    allowed.  The two branches of a nested transaction may change the same keys, because only one runs.

    Puts in an outermost branch are checked but not collected, because nothing is compared with them later.
    """
    found = _Changes()
    keys: list[bytes] = []
    txns: list[TxnRequest] = []
    for op in ops:
        if isinstance(op, PutRequest):
            keys.append(op.key)
        elif isinstance(op, DeleteRangeRequest):
            found.delete(op.key, op.range_end or op.key + b"\0")
            budget.left -= _INSERT_COST
        elif isinstance(op, TxnRequest):
            txns.append(op)
        if budget.spend(1):
            yield
    for txn in txns:
        success = yield from _changes(txn.success, budget)
        failure = yield from _changes(txn.failure, budget)
        nested = yield from success.union(failure, budget)
        yield from found.check_later(nested, budget)
        found = yield from found.union(nested, budget)
        if budget.spend(_INSERT_COST):
            yield
    own = _Changes()
    own.puts = yield from sort_steps(keys, budget)
    for first in range(0, len(own.puts), budget.page):
        page = own.puts[first : first + budget.page + 1]  # overlaps the next page by one key
        if len(set(page)) < len(page):
            raise errors.DUPLICATE_KEY()
        if budget.spend(len(page) / 4):
            yield
    yield from found.check_later(own, budget)
    if is_outermost:
        return found
    return (yield from found.union(own, budget))
