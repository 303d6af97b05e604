"""Random transactions give the same results, errors and metrics as a model, on each path through the store.

The pages are so small that a few dozen keys take the paths that are meant for millions.
"""

import random
from collections import Counter

import pytest

from etcdpb.rpc_pb2 import Compare, RequestOp, TxnRequest
from rusd.base.sizes import Sizes
from rusd.base.steps import ENDLESS, TimeBudget, finish
from rusd.store import mvcc
from rusd.store.lease import LeaseNotFoundError
from tests.store.mvcc.test_store_machine import Entry, Model, entry_of, in_range
from tests.support.requests import decoded
from tests.support.transactions import apply_txn

KEYS = [b"\0", b"k1\0", *(b"k%d" % number for number in range(40))]
LEASES = {0, 7, 8}
METRICS = ("puts", "put_bytes", "deletes", "ranges", "txns")
ERRORS = (mvcc.MvccError, LeaseNotFoundError)
OPERANDS = ("version", "create_revision", "mod_revision", "value", "lease")  # in the order of the targets


def random_txn(chance: random.Random, revision: int, depth: int = 0) -> TxnRequest:
    def rarely(*values):
        """Return one of ``values`` or, usually, None, which leaves a field unset."""
        return chance.choice(values) if chance.random() < 0.15 else None

    def some_revision():
        return rarely(chance.randint(1, revision), revision - 1, revision)

    def keys():
        key = chance.choice(KEYS)
        return {"key": key, "range_end": chance.choice([b"", b"", b"\0", key + b"5", chance.choice(KEYS)])}

    def compare():
        target = chance.randrange(5)
        operand = chance.choice([b"", b"v"] if target == Compare.VALUE else [0, 1, 7, revision])
        return Compare(**keys(), result=chance.randrange(4), target=target, **{OPERANDS[target]: operand})

    def operation():
        kind, prev_kv = chance.random(), chance.random() < 0.5
        if kind < 0.45:
            put = {"key": chance.choice(KEYS), "value": chance.choice([b"", b"v", b"w"]), "prev_kv": prev_kv}
            put |= rarely({"ignore_value": True}, {"ignore_lease": True}, {}, {}) or {}
            return RequestOp(request_put=put | {"lease": rarely(7, 7, 7, 8, 8, 9)})
        if kind < 0.55:
            return RequestOp(request_delete_range=keys() | {"prev_kv": prev_kv})
        if kind < 0.6 and depth < 2:
            return RequestOp(request_txn=random_txn(chance, revision, depth + 1))
        bounds = ("min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision")
        options = {name: some_revision() for name in ("revision", chance.choice(bounds))}
        options |= {"sort_order": chance.randrange(3), "sort_target": chance.choice([0, chance.randrange(6)])}
        options |= {"limit": chance.randint(-1, 4), "keys_only": rarely(True), "count_only": rarely(True)}
        return RequestOp(request_range=keys() | options)

    success, failure = ([operation() for _ in range(chance.choice([0, 1, 1, 2, 12]))] for _ in range(2))
    return TxnRequest(
        compare=[compare() for _ in range(chance.randrange(3))], success=success, failure=failure
    )


class TxnModel(Model):
    """Evaluates a transaction on a copy of the state.  The results have the form of :func:`described`."""

    def __init__(self) -> None:
        super().__init__()
        self.metrics = Counter()

    def apply(self, request: TxnRequest):
        self.before = self.states[self.current]
        self.state, self.revision, self.counted = dict(self.before), self.current, Counter()
        _, succeeded, responses, weight = self.txn(request)
        self.current, self.states[self.revision] = self.revision, self.state
        self.metrics += self.counted + Counter(txns=len(responses) > 1)
        return self.current, succeeded, responses, weight

    def holds(self, compare: Compare) -> bool:
        entries = [
            entry for key, entry in self.before.items() if in_range(compare.key, compare.range_end, key)
        ]
        if not entries and compare.target == Compare.VALUE:
            return False
        operand = getattr(compare, OPERANDS[compare.target])
        actual = [(e.version, e.create, e.mod, e.value, e.lease)[compare.target] for e in entries] or [0]
        return all((a == operand, a > operand, a < operand, a != operand)[compare.result] for a in actual)

    def txn(self, request: TxnRequest):
        succeeded = all(map(self.holds, request.compare))
        responses = []
        for operation in request.success if succeeded else request.failure:
            kind = operation.WhichOneof("request")
            run = {"put": self.put, "range": self.read, "delete_range": self.delete, "txn": self.txn}
            responses.append(run[kind.removeprefix("request_")](getattr(operation, kind)))
        # The weight is the number of records in all responses, including those of nested transactions.
        weights = [each[-1] if isinstance(each[-1], int) else len(each[-1]) for each in responses]
        return 0, succeeded, responses, sum(weights)

    def put(self, request):
        if request.lease not in LEASES:
            raise LeaseNotFoundError(request.lease)
        if (request.ignore_value or request.ignore_lease) and request.key not in self.before:
            raise mvcc.KeyNotFoundError(request.key)
        self.revision = self.current + 1
        old = self.state.get(request.key, Entry(request.key, b"", self.revision, 0, 0, 0))
        value = old.value if request.ignore_value else request.value
        lease = old.lease if request.ignore_lease else request.lease
        self.state[old.key] = Entry(old.key, value, old.create, self.revision, old.version + 1, lease)
        self.counted.update(puts=1, put_bytes=len(old.key + value))
        return self.revision, [old] if old.version and request.prev_kv else []

    def delete(self, request):
        keys = [key for key in sorted(self.state) if in_range(request.key, request.range_end, key)]
        deleted = [self.state.pop(key) for key in keys]
        self.revision = self.current + 1 if deleted else self.revision
        self.counted.update(deletes=1)
        return self.revision, len(deleted), deleted if request.prev_kv else []

    def read(self, request):
        if 0 < request.revision < self.compacted:
            raise mvcc.CompactedError(request.revision, self.compacted)
        entries, count, more = self.range(self.states.get(request.revision, self.state), request)
        self.counted.update(ranges=1)
        return self.revision, count, more, request.keys_only and not request.count_only, entries


def described(result):
    """Return the fields of a result.  The last is the list of records, or a transaction's weight."""
    match result:
        case mvcc.PutResult():
            return result.revision, [entry_of(result.previous)] if result.previous else []
        case mvcc.DeleteResult():
            return result.revision, result.deleted, list(map(entry_of, result.previous))
        case mvcc.RangeResult():
            entries = list(map(entry_of, result.records))
            return result.revision, result.count, result.more, result.keys_only, entries
    return result.revision, result.succeeded, list(map(described, result.responses)), result.weight


def applied(store: mvcc.Store, request: TxnRequest, budget: TimeBudget | None):
    transaction = store.begin()
    if budget is None:
        result = apply_txn(transaction, decoded(request), LEASES.__contains__)
        transaction.publish()
    else:
        result = finish(mvcc.txn_steps(transaction, decoded(request), LEASES.__contains__, budget))
        finish(transaction.publish_steps(budget))
    return described(result)


@pytest.mark.parametrize("seed", range(16))
def test_transactions_have_the_results_and_metrics_of_the_model(seed: int) -> None:
    chance = random.Random(seed)
    sizes = Sizes(page=1 + seed % 4, publish_at_once=2, sort_run=4, sample_every=2, slice_revisions=3)
    store, model = mvcc.Store(sizes), TxnModel()
    fill = TxnRequest(success=[RequestOp(request_put={"key": key}) for key in KEYS])
    for number in range(150):
        request = random_txn(chance, model.current) if number % 25 else fill
        budget = chance.choice([None, TimeBudget(0, sizes), TimeBudget(1e9, sizes)])
        try:
            expected = model.apply(request)
        except ERRORS as error:
            expected = error
        if isinstance(expected, ERRORS):
            with pytest.raises(type(expected)) as caught:
                applied(store, request, budget)
            assert vars(caught.value) == vars(expected)
        else:
            assert applied(store, request, budget) == expected
        assert Counter({name: getattr(store, name) for name in METRICS}) == model.metrics
        if number % 30 == 29:
            model.compacted = chance.randint(max(model.compacted, 0) + 1, model.current)
            finish(store.compact(model.compacted).steps(ENDLESS))
            store.check()
    successor = mvcc.Store()
    successor.continue_counts_of(store)
    assert Counter({name: getattr(successor, name) for name in METRICS}) == model.metrics
