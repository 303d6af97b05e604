"""Normalise responses that may differ without either server being wrong.

etcd leaves these unspecified: the order of equal elements after a sort, the order of a lease's keys, the
order of leases, a lease's remaining seconds, and the storage fields of Status.
"""

from collections.abc import Callable, Iterator
from itertools import groupby
from typing import Any

from google.protobuf.message import Message

from etcdpb import kv_pb2, rpc_pb2
from tests.support.client import Answer

# Go's sort is stable for short slices, because it uses insertion sort.  rusd matches that order.
STABLE_SORT_LENGTH = 6
TTL_SLACK_SECONDS = 600
STORAGE_FIELDS = ("dbSize", "dbSizeInUse", "raftIndex", "raftAppliedIndex")
_SORT_KEYS: dict[int, Callable[[kv_pb2.KeyValue], Any]] = {
    rpc_pb2.RangeRequest.KEY: lambda kv: kv.key,
    rpc_pb2.RangeRequest.VERSION: lambda kv: kv.version,
    rpc_pb2.RangeRequest.CREATE: lambda kv: kv.create_revision,
    rpc_pb2.RangeRequest.MOD: lambda kv: kv.mod_revision,
    rpc_pb2.RangeRequest.VALUE: lambda kv: kv.value,
}


def normalise(request: Message | None, answer: Answer) -> Answer:
    """Return a copy of the response in the form that is compared."""
    if not answer.ok:
        return answer
    message = copy_of(answer.message)
    for asked, answered in range_responses(request, message):
        _order_equals(asked, answered)
    match message:
        case rpc_pb2.LeaseTimeToLiveResponse():
            message.keys.sort()
            if message.grantedTTL - TTL_SLACK_SECONDS <= message.TTL <= message.grantedTTL:
                message.TTL = message.grantedTTL
        case rpc_pb2.LeaseLeasesResponse():
            message.leases.sort(key=lambda lease: lease.ID)
        case rpc_pb2.StatusResponse():
            for name in STORAGE_FIELDS:
                message.ClearField(name)
            # A new etcd reports 3.5.0 until a background task has updated its storage version.
            if message.storageVersion == "3.5.0":
                message.storageVersion = "3.7.0"
    return Answer(answer.code, answer.details, message)


def copy_of[M: Message](message: M) -> M:
    """Return a deep copy of a message."""
    copy = type(message)()
    copy.CopyFrom(message)
    return copy


def range_responses(
    request: Message | None, response: Message
) -> Iterator[tuple[rpc_pb2.RangeRequest, rpc_pb2.RangeResponse]]:
    """Yield each range request with its response: the request itself, or those in a Txn at any depth."""
    match request, response:
        case rpc_pb2.RangeRequest(), rpc_pb2.RangeResponse():
            yield request, response
        case rpc_pb2.TxnRequest(), rpc_pb2.TxnResponse():
            branch = request.success if response.succeeded else request.failure
            for operation, answer in zip(branch, response.responses, strict=False):
                if operation.HasField("request_range") and answer.HasField("response_range"):
                    yield operation.request_range, answer.response_range
                elif operation.HasField("request_txn") and answer.HasField("response_txn"):
                    yield from range_responses(operation.request_txn, answer.response_txn)


def _order_equals(request: rpc_pb2.RangeRequest, response: rpc_pb2.RangeResponse) -> None:
    """Sort ties by key.  If the limit cut through a group of ties, keep only the group's size."""
    if request.sort_target == rpc_pb2.RangeRequest.KEY or response.count <= STABLE_SORT_LENGTH:
        return
    sort_key = _SORT_KEYS[request.sort_target]
    if request.keys_only and request.sort_target == rpc_pb2.RangeRequest.VALUE:
        # Without the values, there is no way to tell which keys were tied.
        sort_key = _all_equal
    groups = [sorted(group, key=lambda kv: kv.key) for _, group in groupby(response.kvs, sort_key)]
    if response.more and groups:
        groups[-1] = [kv_pb2.KeyValue(value=b"one of several equals")] * len(groups[-1])
    del response.kvs[:]
    for group in groups:
        response.kvs.extend(group)


def _all_equal(_kv: kv_pb2.KeyValue) -> int:
    return 0
