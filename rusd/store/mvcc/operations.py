"""Evaluate Put, DeleteRange and Txn requests as etcd does.

A Txn is evaluated in three passes:

* *Choose* evaluates the comparisons and selects a branch.  It does the same for nested transactions, so their
  comparisons also see the state before any change.
* *Check* raises the error for the first operation that must be refused.
* *Execute* runs the operations.  They can no longer fail, so a refused request has changed nothing.

The requests were validated before they were proposed (:mod:`rusd.api.services.validate`).

Source: ``server/etcdserver/txn/txn.go`` in etcd.
"""

from collections.abc import Callable, Sequence
from typing import Final

from rusd.base.compiling import mypyc_attr
from rusd.base.sizes import SIZES
from rusd.base.steps import Steps, TimeBudget
from rusd.store.lease.errors import LeaseNotFoundError
from rusd.store.mvcc.errors import CompactedError, FutureRevisionError, KeyNotFoundError
from rusd.store.mvcc.ranges import RangeResult, View, evaluate, evaluate_steps
from rusd.store.mvcc.record import Record
from rusd.store.mvcc.requests import (
    EQUAL,
    GREATER,
    LESS,
    NOT_EQUAL,
    TARGET_CREATE,
    TARGET_LEASE,
    TARGET_MOD,
    TARGET_VALUE,
    TARGET_VERSION,
    Compare,
    DeleteRangeRequest,
    Operation,
    PutRequest,
    RangeRequest,
    TxnRequest,
)
from rusd.store.mvcc.transaction import WriteTransaction

LeaseExists = Callable[[int], bool]

_KEY_COST: Final = 3
"""The cost of a single-key operation, in records (see :mod:`rusd.base.steps`)."""

_VISIT_COST: Final = 0.25
"""The cost of visiting an operation without executing it."""

_BYTES_PER_RECORD: Final = 8192
"""How many bytes of a value can be copied for a comparison in the time it takes to read one record."""

# These classes don't use attrs, because attrs classes are not compiled and every write creates an instance.


@mypyc_attr(acyclic=True)
class PutResult:
    """The result of a put.

    ``revision`` goes in the response header.  ``previous`` is the old record if the request set ``prev_kv``.
    """

    __slots__ = ("previous", "record", "revision")

    def __init__(self, revision: int, record: Record, previous: Record | None) -> None:
        self.revision = revision
        self.record = record
        self.previous = previous


@mypyc_attr(acyclic=True)
class DeleteResult:
    """The result of a delete.

    ``revision`` goes in the response header.  ``previous`` holds the deleted records if the request set
    ``prev_kv``.
    """

    __slots__ = ("deleted", "previous", "revision")

    def __init__(self, revision: int, deleted: int, previous: Sequence[Record]) -> None:
        self.revision = revision
        self.deleted = deleted
        self.previous = previous


@mypyc_attr(acyclic=True)
class TxnResult:
    """The result of a transaction, with one response for each operation.

    ``revision`` goes in the response header; it is 0 in a nested transaction.  A response is ``None`` if the
    operation was empty.  ``weight`` is the total number of records in all responses.
    """

    __slots__ = ("responses", "revision", "succeeded", "weight")

    def __init__(self, revision: int, succeeded: bool, responses: list[OpResult], weight: int = 0) -> None:
        self.revision = revision
        self.succeeded = succeeded
        self.responses = responses
        self.weight = weight


OpResult = RangeResult | PutResult | DeleteResult | TxnResult | None


@mypyc_attr(acyclic=True)
class _Plan:
    """The branch that a transaction takes.

    ``nested`` holds the plans for nested transactions, keyed by operation index.
    """

    __slots__ = ("nested", "operations", "succeeded")

    def __init__(self, succeeded: bool, operations: list[Operation], nested: dict[int, _Plan]) -> None:
        self.succeeded = succeeded
        self.operations = operations
        self.nested = nested


def apply_put(transaction: WriteTransaction, request: PutRequest, lease_exists: LeaseExists) -> PutResult:
    """Apply a Put request to ``transaction``.

    Raises :class:`LeaseNotFoundError` or :class:`KeyNotFoundError` before changing anything.
    """
    lease = request.lease
    if lease and not lease_exists(lease):
        raise LeaseNotFoundError(lease)
    if request.ignore_value or request.ignore_lease:
        _check_kept(transaction, request)
        return _put(transaction, request)
    record, previous = transaction.put(request.key, request.value, lease)
    return PutResult(record.mod_revision, record, previous if request.prev_kv else None)


def keys_compare(get: Callable[[bytes], Record | None], request: TxnRequest) -> bool:
    """Return whether all comparisons in a short Txn (see :func:`is_short`) hold.  ``get`` reads a key."""
    for compare in request.compare:  # noqa: SIM110  a generator takes ten times as long
        if not _compare_key(compare, get(compare.key)):
            return False
    return True


def apply_short_branch(
    transaction: WriteTransaction, request: TxnRequest, succeeded: bool, lease_exists: LeaseExists
) -> TxnResult:
    """Apply one branch of a short Txn.  ``succeeded`` is the result of its comparisons."""
    operations = request.success if succeeded else request.failure
    if not operations:
        return TxnResult(transaction.view_revision, succeeded, [])
    _check_operation(transaction, operations[0], lease_exists)
    response = _execute_single_key(transaction, operations[0])
    return TxnResult(transaction.view_revision, succeeded, [response], _weight(response))


_SHORT_COMPARES: Final = SIZES.page


def is_short(request: TxnRequest) -> bool:
    """Return whether a Txn can run in one step: it has at most one operation and reads no ranges.

    A compare-and-swap is a typical example.  Without the generators of :func:`txn_steps`, applying it takes a
    third fewer instructions.
    """
    if len(request.compare) > _SHORT_COMPARES:
        return False
    for compare in request.compare:
        if compare.range_end:
            return False
    return _is_one_key(request.success) and _is_one_key(request.failure)


def _is_one_key(operations: list[Operation]) -> bool:
    """Return whether ``operations`` has at most one operation, touching at most one key."""
    if not operations:
        return True
    if len(operations) > 1:
        return False
    operation = operations[0]
    if operation is None or type(operation) is PutRequest:
        return True
    return isinstance(operation, (RangeRequest, DeleteRangeRequest)) and not operation.range_end


def delete_steps(
    transaction: WriteTransaction, request: DeleteRangeRequest, budget: TimeBudget, *, alone: bool = False
) -> Steps[DeleteResult]:
    """Apply a DeleteRange in steps.  Set ``alone`` only if the transaction has no other operation."""
    if not request.range_end:
        budget.left -= 1
        return _delete_key(transaction, request)
    previous: list[Record] | None = [] if request.prev_kv else None
    deleted = yield from transaction.delete_steps(
        request.key, request.range_end, budget, previous, alone=alone
    )
    return DeleteResult(transaction.view_revision, deleted, previous or ())


def _delete_key(transaction: WriteTransaction, request: DeleteRangeRequest) -> DeleteResult:
    victims = transaction.delete_range(request.key)
    return DeleteResult(transaction.view_revision, len(victims), victims if request.prev_kv else ())


def txn_steps(
    transaction: WriteTransaction, request: TxnRequest, lease_exists: LeaseExists, budget: TimeBudget
) -> Steps[TxnResult]:
    """Apply a Txn request to ``transaction``, in steps.

    Raises :class:`CompactedError`, :class:`FutureRevisionError`, :class:`LeaseNotFoundError` or
    :class:`KeyNotFoundError` before changing anything.
    """
    plan = yield from _choose(transaction, request, budget)
    yield from _check(transaction, plan, lease_exists, budget)
    if len(plan.operations) > 1:
        transaction.count_txn()
    result = yield from _execute(transaction, plan, budget)
    result.revision = transaction.view_revision
    return result


def read_only(request: TxnRequest) -> bool:
    """Return whether both branches contain only range reads.  Such a Txn needs no log entry."""
    return _only_ranges(request.success) and _only_ranges(request.failure)


def _only_ranges(operations: list[Operation]) -> bool:
    for operation in operations:  # noqa: SIM110  a generator takes ten times as long
        if not isinstance(operation, RangeRequest):
            return False
    return True


# -- choose -------------------------------------------------------------------


def _choose(view: View, request: TxnRequest, budget: TimeBudget) -> Steps[_Plan]:
    succeeded = True
    for compare in request.compare:
        if compare.range_end:
            succeeded = yield from _compare_range(view, compare, budget)
        else:
            record = view.get(compare.key)
            succeeded = _compare_key(compare, record)
            budget.left -= 1
            if record is not None and compare.target == TARGET_VALUE:
                budget.left -= len(record.field) // _BYTES_PER_RECORD
        if not succeeded:
            break
        if budget.left <= 0:
            yield
    operations = request.success if succeeded else request.failure
    nested: dict[int, _Plan] = {}
    for position, operation in enumerate(operations):
        if isinstance(operation, TxnRequest):
            nested[position] = yield from _choose(view, operation, budget)
            budget.left -= 1
        budget.left -= _VISIT_COST
        if budget.left <= 0:
            yield
    return _Plan(succeeded, operations, nested)


def comparisons_steps(view: View, request: TxnRequest, budget: TimeBudget) -> Steps[bool]:
    """Return whether all of a Txn's comparisons hold, ignoring nested transactions."""
    plan = yield from _choose(view, TxnRequest(request.compare, [], []), budget)
    return plan.succeeded


def _compare_range(view: View, compare: Compare, budget: TimeBudget) -> Steps[bool]:
    """Return whether a comparison holds for every key in its range.

    If the range has no keys, the revisions, version and lease are treated as 0, and a value comparison is
    always false.
    """
    result = yield from view.range_steps(compare.key, compare.range_end, budget)
    if len(result.records) <= budget.page:
        return _compare_records(compare, result.records)
    records = result.records if isinstance(result.records, list) else list(result.records)
    holds = True
    while records:
        holds = holds and _compare_records(compare, records[-budget.page :])
        del records[-budget.page :]
        budget.left -= budget.page
        if budget.left <= 0:
            yield
    return holds


def _compare_records(compare: Compare, records: Sequence[Record]) -> bool:
    if records:
        return all(_compare_record(compare, record) for record in records)
    return _compare_key(compare, None)


def _compare_key(compare: Compare, record: Record | None) -> bool:
    """Return whether a comparison holds for one key."""
    return (record is not None or compare.target != TARGET_VALUE) and _compare_record(compare, record)


def _compare_record(compare: Compare, record: Record | None) -> bool:
    """Evaluate a comparison for one key.  A missing key's attributes are all 0 or ``b""``."""
    target = compare.target
    if target == TARGET_VALUE:
        value = record.value if record else b""
        return _holds(compare.result, value == compare.value, value > compare.value)
    number = 0
    if target == TARGET_CREATE:
        number = record.create_revision if record else 0
    elif target == TARGET_MOD:
        number = record.mod_revision if record else 0
    elif target == TARGET_VERSION:
        number = record.version if record else 0
    elif target == TARGET_LEASE:
        number = record.lease if record else 0
    else:  # etcd treats an unknown target as equal
        return _holds(compare.result, True, False)
    return _holds(compare.result, number == compare.number, number > compare.number)


def _holds(result: int, is_equal: bool, is_greater: bool) -> bool:
    """Return whether a comparison holds, given how the actual value compares with the operand.

    ``result`` is the comparison's operator, such as ``EQUAL``.
    """
    if result == EQUAL:
        return is_equal
    if result == NOT_EQUAL:
        return not is_equal
    if result == GREATER:
        return is_greater
    if result == LESS:
        return not is_equal and not is_greater
    return True  # as etcd does for an unknown operator


# -- check --------------------------------------------------------------------


def _check(
    transaction: WriteTransaction, plan: _Plan, lease_exists: LeaseExists, budget: TimeBudget
) -> Steps[None]:
    """Raise an error for the first operation that would fail."""
    for position, operation in enumerate(plan.operations):
        if type(operation) is PutRequest:
            if operation.lease or operation.ignore_value or operation.ignore_lease:
                _check_operation(transaction, operation, lease_exists)
        elif isinstance(operation, TxnRequest):
            yield from _check(transaction, plan.nested[position], lease_exists, budget)
        else:
            _check_operation(transaction, operation, lease_exists)
        budget.left -= _VISIT_COST
        if budget.left <= 0:
            yield


def _check_operation(transaction: WriteTransaction, operation: Operation, lease_exists: LeaseExists) -> None:
    if isinstance(operation, PutRequest):
        if operation.lease and not lease_exists(operation.lease):
            raise LeaseNotFoundError(operation.lease)
        _check_kept(transaction, operation)
    elif isinstance(operation, RangeRequest):
        _check_range(transaction, operation.revision)


def _check_range(transaction: WriteTransaction, revision: int) -> None:
    """Check a range's revision.  Unlike KV/Range, this rejects negative revisions after a compaction."""
    if revision == 0:
        return
    if revision > transaction.revision:
        raise FutureRevisionError(revision, transaction.revision)
    if revision < transaction.compact_revision:
        raise CompactedError(revision, transaction.compact_revision)


def _check_kept(transaction: WriteTransaction, request: PutRequest) -> None:
    """Check that the key exists if the put sets ``ignore_value`` or ``ignore_lease``."""
    if (request.ignore_value or request.ignore_lease) and transaction.get(request.key) is None:
        raise KeyNotFoundError(request.key)


# -- execute ------------------------------------------------------------------


def _execute(transaction: WriteTransaction, plan: _Plan, budget: TimeBudget) -> Steps[TxnResult]:
    responses: list[OpResult] = []
    weight = 0
    for position, operation in enumerate(plan.operations):
        response: OpResult
        if type(operation) is PutRequest:  # first, because bulk loads and their replays consist of these
            response = _put(transaction, operation)
        elif isinstance(operation, TxnRequest):
            response = yield from _execute(transaction, plan.nested.pop(position), budget)
        elif isinstance(operation, RangeRequest) and operation.range_end:
            response = yield from evaluate_steps(transaction, operation, budget)
            transaction.count_range()
        elif isinstance(operation, DeleteRangeRequest) and operation.range_end:
            response = yield from delete_steps(transaction, operation, budget)
        else:
            response = _execute_single_key(transaction, operation)
        responses.append(response)
        weight += _weight(response)
        budget.left -= _KEY_COST
        if budget.left <= 0:
            yield
    return TxnResult(0, plan.succeeded, responses, weight)


def _execute_single_key(transaction: WriteTransaction, operation: Operation) -> OpResult:
    """Execute a single-key operation.  An empty operation does nothing."""
    if isinstance(operation, PutRequest):
        return _put(transaction, operation)
    if isinstance(operation, RangeRequest):
        transaction.count_range()
        return evaluate(transaction, operation)
    if isinstance(operation, DeleteRangeRequest):
        return _delete_key(transaction, operation)
    return None


def _weight(response: OpResult) -> int:
    """Return the number of records in ``response``."""
    if isinstance(response, PutResult):
        return 0 if response.previous is None else 1
    if isinstance(response, RangeResult):
        return len(response.records)
    if isinstance(response, DeleteResult):
        return len(response.previous)
    return 0 if response is None else response.weight


def _put(transaction: WriteTransaction, request: PutRequest) -> PutResult:
    key, value, lease = request.key, request.value, request.lease
    if request.ignore_value or request.ignore_lease:
        # In an entry written by an older release, an earlier operation may have deleted the key.  Then there
        # is nothing to keep (see rusd.api.services.open_deletes).
        kept = transaction.get(key)
        if request.ignore_value:
            value = kept.value if kept else b""
        if request.ignore_lease:
            lease = kept.lease if kept else 0
    record, previous = transaction.put(key, value, lease)
    return PutResult(record.mod_revision, record, previous if request.prev_kv else None)
