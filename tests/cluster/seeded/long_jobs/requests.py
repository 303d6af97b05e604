"""Random requests on a few hundred keys, from ``k/000`` on."""

import itertools
import random

from google.protobuf.message import Message

from etcdpb import rpc_pb2
from etcdpb.kv_pb2 import KeyValue
from etcdpb.rpc_pb2 import Compare, RangeRequest
from tests.cluster.seeded.long_jobs.model import COMPARED_FIELDS, Model

ALL = {"key": b"k/", "range_end": b"k0"}
MAX_PUTS = 100
HOT_KEYS = 4
REVISION_FILTERS = ("min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision")


def key(number: int) -> bytes:
    return b"k/%03d" % number


class Requests:
    """Generates requests on ``keys`` keys.  A value has up to ``value_bytes`` bytes of padding."""

    def __init__(self, chance: random.Random, keys: int, value_bytes: int, *, may_read_all: bool) -> None:
        self._may_read_all = may_read_all
        self._random = chance
        self.keys = keys
        self._value_bytes = value_bytes
        self._numbers = itertools.count(1)

    def _maybe(self, probability: float) -> bool:
        return self._random.random() < probability

    def span(self, max_keys: int = 0) -> range:
        """Return the numbers of some consecutive keys."""
        size = self._random.randint(1, max_keys or self.keys)
        first = self._random.randint(0, self.keys - size)
        return range(first, first + size)

    def bounds(self, span: range | None = None) -> dict[str, bytes]:
        """Return the fields of a request that select ``span``, or else a large range."""
        if span is None and self._maybe(0.5):
            return ALL
        span = span or self.span()
        return {"key": key(span.start), "range_end": key(span.stop)}

    def put(self, number: int, lease: int = 0) -> rpc_pb2.PutRequest:
        value = b"%d" % next(self._numbers) + b"." * self._random.randint(0, self._value_bytes)
        return rpc_pb2.PutRequest(key=key(number), value=value, lease=lease, prev_kv=self._maybe(0.2))

    def puts(self, numbers: range, lease: int = 0) -> rpc_pb2.TxnRequest:
        """Return a transaction that puts these keys, in random order."""
        order = self._random.sample(numbers, len(numbers))
        return rpc_pb2.TxnRequest(success=[{"request_put": self.put(number, lease)} for number in order])

    def delete(self, span: range) -> rpc_pb2.DeleteRangeRequest:
        return rpc_pb2.DeleteRangeRequest(**self.bounds(span), prev_kv=self._maybe(0.5))

    def mixed_txn(self, revision: int) -> rpc_pb2.TxnRequest:
        """Return a transaction that compares a range, and then deletes, puts and reads."""
        span = self.span(MAX_PUTS)
        middle = len(span) // 3
        operations = [
            {"request_delete_range": self.delete(range(span.start - 1, span.start + middle))},
            {"request_txn": self.puts(span[middle:])},
            {"request_range": self.range(0)},
        ]
        self._random.shuffle(operations)
        failure = [{"request_range": self.range(0)}]
        return rpc_pb2.TxnRequest(compare=[self._compare(revision)], success=operations, failure=failure)

    def read_txn(self, revision: int) -> rpc_pb2.TxnRequest:
        """Return a transaction that only reads."""
        success, failure = ([{"request_range": self.range(0)} for _ in range(size)] for size in (3, 1))
        if self._maybe(0.3):
            success += [{"request_range": {"key": key(number)}} for number in self.span(MAX_PUTS)]
        request = rpc_pb2.TxnRequest(compare=[self._compare(revision)], success=success, failure=failure)
        if self._maybe(0.5):  # a single linearizable read, in either branch, makes the whole Txn linearizable
            for operation in (*request.success, *request.failure):
                operation.request_range.serializable = True
            self._random.choice((request.success, request.failure))[0].request_range.serializable = False
        return request

    def _compare(self, revision: int) -> Compare:
        return Compare(**self.bounds(), target=Compare.MOD, result=Compare.LESS, mod_revision=revision + 8)

    def single(self, model: Model, revision: int) -> tuple[str, Message]:
        """Return a method and a request for one of a few keys.  A read is at ``revision``."""
        number = self._random.randrange(HOT_KEYS)
        put = self.put(number, self._random.choice([0, 0, *list(model.leases)[-2:], 77]) * self._maybe(0.4))
        if put.lease and put.lease < 1_000_000 and put.lease in model.leases:  # it is another user's
            put.lease = 0
        if self._maybe(0.15):
            put.value, put.ignore_value = b"", True
        elif self._maybe(0.15):
            put.lease, put.ignore_lease = 0, True
        delete = rpc_pb2.DeleteRangeRequest(key=key(number), prev_kv=self._maybe(0.5))
        get = RangeRequest(key=key(number), keys_only=self._maybe(0.1), count_only=self._maybe(0.1))
        match self._random.choice(("get", "get", "put", "delete", "txn", "txn")):
            case "get":
                get.revision, get.serializable = revision, not revision and self._maybe(0.3)
                return "KV/Range", get
            case "put":
                return "KV/Put", put
            case "delete":
                return "KV/DeleteRange", delete
        get.revision = revision * self._maybe(0.5)
        branches = [[{"request_put": put}], [{"request_delete_range": delete}]]
        for branch in branches:
            if self._maybe(0.5):
                branch.insert(self._random.randint(0, 1), {"request_range": get})
        for _ in range(self._random.choice((0, 0, 0, 2, 10))):
            branches[0] = [{"request_txn": {"success": branches[0]}}]
        self._random.shuffle(branches)
        compares = [self._compare_key(model) for _ in range(self._random.randint(0, 2))]
        return "KV/Txn", rpc_pb2.TxnRequest(compare=compares, success=branches[0], failure=branches[1])

    def _compare_key(self, model: Model) -> Compare:
        """Compare a key with one of its recent states."""
        compared = key(self._random.randrange(HOT_KEYS))
        kv = model.keys_at[model.revision].get(compared, KeyValue())
        target = self._random.randrange(len(COMPARED_FIELDS))
        value = {COMPARED_FIELDS[target]: getattr(kv, COMPARED_FIELDS[target])}
        return Compare(key=compared, target=target, result=self._random.randrange(4), **value)

    def streamed_range(self, revision: int) -> RangeRequest:
        request = RangeRequest(
            **self.bounds(), revision=revision, keys_only=self._maybe(0.15), count_only=self._maybe(0.1)
        )
        if self._maybe(0.3):
            request.limit = self._random.randint(1, self.keys)
        elif self._maybe(0.2):
            request.sort_target = RangeRequest.MOD
        return request

    def range(self, revision: int) -> RangeRequest:
        request = self.streamed_range(revision)
        if self._maybe(0.3):
            request.sort_target = self._random.choice(RangeRequest.SortTarget.values())
            request.sort_order = self._random.choice((RangeRequest.ASCEND, RangeRequest.DESCEND))
        elif request.limit and self._maybe(0.4):
            request.sort_order = RangeRequest.DESCEND
        for name in REVISION_FILTERS:
            if self._maybe(0.07):
                setattr(request, name, self._random.randint(2, 100))
        return request

    def watch(self, watch_id: int, start_revision: int) -> rpc_pb2.WatchCreateRequest:
        one_key = {"key": key(self._random.randrange(HOT_KEYS))}
        rest = {"key": key(self.span().start), "range_end": b"\0"} if self._may_read_all else ALL
        return rpc_pb2.WatchCreateRequest(
            **self._random.choice((one_key, self.bounds(self.span(15)), ALL, rest, self.bounds())),
            watch_id=watch_id,
            start_revision=start_revision,
            prev_kv=self._maybe(0.4),
            progress_notify=self._maybe(0.5),
            fragment=self._maybe(0.3),
            filters=[self._random.randint(0, 1)] if self._maybe(0.2) else [],
        )
