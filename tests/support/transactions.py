"""Runs the store's operations to their end, in one step."""

from rusd.base.steps import ENDLESS, finish
from rusd.store.mvcc import operations
from rusd.store.mvcc.requests import TxnRequest


def apply_delete(transaction, request):
    return finish(operations.delete_steps(transaction, request, ENDLESS))


def apply_txn(transaction, request, lease_exists):
    if operations.is_short(request):
        succeeded = operations.keys_compare(transaction.get, request)
        return operations.apply_short_branch(transaction, request, succeeded, lease_exists)
    return finish(operations.txn_steps(transaction, request, lease_exists, ENDLESS))


def compare_holds(view, compare):
    return finish(operations.comparisons_steps(view, TxnRequest([compare], [], []), ENDLESS))
