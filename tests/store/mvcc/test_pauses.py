"""No step of a large job grows with the number of keys, because it would block the event loop."""

import pytest

from etcdpb.rpc_pb2 import TxnRequest
from rusd.base.steps import ENDLESS, finish
from rusd.store.mvcc import Loader, RangeRequest, Store, evaluate_steps, txn_steps
from rusd.store.mvcc.requests import ORDER_DESCEND, SORT_BY_MOD, WideTxn
from rusd.store.watch import WatchHub
from tests.store.pauses import TINY, longest_step
from tests.support.requests import decoded

KEYS = [b"k%03d" % (number * 7 % 400) for number in range(400)]  # not in sorted order
ALL = {"key": b"k", "range_end": b"l"}
PUTS = [{"request_put": {"key": key + b"+"}} for key in KEYS]
READ = {"request_range": ALL}
DELETE = {"request_delete_range": ALL}


def transact(store, **fields):
    request, transaction = decoded(TxnRequest(**fields)), store.begin()

    def steps(budget):
        yield from txn_steps(transaction, request, bool, budget)
        yield from transaction.publish_steps(budget)

    return steps


def read(store, rewrites=0, **fields):
    for key in KEYS * rewrites:
        store.put(key, b"", 0)
    return lambda budget: evaluate_steps(store, RangeRequest(**ALL, **fields), budget)


def load(store):
    finish(transact(store, success=[DELETE])(ENDLESS))
    dump, loader = store.dump(), Loader(TINY)
    while (chunk := dump.next_chunk()) is not None:
        loader.feed(chunk)
    return loader.finish_steps


def decode_and_free(_store):
    wide = WideTxn(TxnRequest(success=[{"request_txn": {"failure": PUTS}}]).SerializeToString())

    def steps(budget):
        yield from wide.decode_steps(budget)
        yield from wide.free_steps(budget)

    return steps


def publish(store):
    hub = WatchHub(store, sizes=TINY)
    hub.open_stream(lambda: None, header_prefix=bytes).create(**ALL)
    records = store.range(**ALL).records
    return lambda budget: hub.publish_steps(3, records, budget)


JOBS = {
    "range": read,
    "filtered": lambda store: read(store, min_mod_revision=2),
    "sorted": lambda store: read(store, sort_target=SORT_BY_MOD, sort_order=ORDER_DESCEND, limit=1),
    "count before some changes": lambda store: read(store, rewrites=1, revision=2, count_only=True),
    "count before many changes": lambda store: read(store, rewrites=3, revision=2, count_only=True),
    "compare a range": lambda store: transact(store, compare=[ALL | {"version": 1}]),
    "compare keys": lambda store: transact(store, compare=[{"key": key, "version": 1} for key in KEYS]),
    "nested": lambda store: transact(store, success=[{"request_txn": {}}] * len(KEYS)),
    "put and read": lambda store: transact(store, success=[*PUTS, READ]),
    "put and count": lambda store: transact(
        store, success=[*PUTS[1:], {"request_range": ALL | {"limit": 1}}]
    ),
    "delete and read": lambda store: transact(store, success=[DELETE, READ]),
    "load": load,
    "decode and free": decode_and_free,
    "publish to watchers": publish,
}
"""Each function takes a store with the ``KEYS``, and returns a job that takes a time budget."""


@pytest.mark.parametrize("prepare", JOBS.values(), ids=JOBS)
def test_each_step_is_short(prepare) -> None:
    store = Store(TINY)
    finish(transact(store, success=[{"request_put": {"key": key}} for key in KEYS])(ENDLESS))
    calls, records = longest_step(prepare(store))
    assert calls < len(KEYS) / 2
    assert records < len(KEYS) / 10
