"""A request is charged for the keys that it handles, so that many small requests share one time slice."""

from typing import Any

import pytest
from google.protobuf.message import Message

from etcdpb.rpc_pb2 import DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, TxnRequest
from rusd.base.sizes import SIZES
from rusd.base.steps import TimeBudget
from rusd.store.state import Observer, RequestKind, StateMachine
from tests.support.requests import decoded

LEASE = 7
PREFIX: dict[str, Any] = {"key": b"k", "range_end": b"l"}
PUT: dict[str, Any] = {"request_put": {"key": b"other"}}


def read_then_put(**options: Any) -> tuple[RequestKind, Message]:
    return RequestKind.TXN, TxnRequest(success=[{"request_range": PREFIX | options}, PUT])


REQUESTS: dict[str, tuple[RequestKind, Message]] = {
    "revoke": (RequestKind.LEASE_REVOKE, LeaseRevokeRequest(ID=LEASE)),
    "delete": (RequestKind.DELETE_RANGE, DeleteRangeRequest(**PREFIX)),
    "read": read_then_put(),
    "read after a put": (RequestKind.TXN, TxnRequest(success=[PUT, {"request_range": PREFIX}])),
    "read with a high limit": read_then_put(limit=10_000),
    "read backwards": read_then_put(sort_order="DESCEND", limit=10_000),
    "read the owner of a lock": read_then_put(sort_target="CREATE", sort_order="ASCEND", limit=1),
    "read before the keys existed": read_then_put(revision=1),
    "count before the keys existed": read_then_put(count_only=True, revision=1),
    "compare": (RequestKind.TXN, TxnRequest(compare=[PREFIX | {"version": 1}], success=[PUT])),
}


def charge(name: str, keys: int) -> float:
    """Apply a request to a prefix with this many leased keys.  Return what it was charged, in records."""
    machine = StateMachine(Observer())
    machine.apply(RequestKind.LEASE_GRANT, LeaseGrantRequest(ID=LEASE, TTL=60))
    for number in range(keys):
        for _ in range(3):  # with this many changes, counting the keys is cheaper than reading the history
            machine.apply(RequestKind.PUT, decoded(PutRequest(key=b"k%d" % number, lease=LEASE)))
    kind, request = REQUESTS[name]
    budget = TimeBudget(1e6)
    machine.apply(kind, decoded(request), budget)
    return 1e6 - budget.left


@pytest.mark.parametrize("keys", [0, 1])
@pytest.mark.parametrize("name", REQUESTS)
def test_fifty_small_requests_fit_into_a_time_slice(name: str, keys: int) -> None:
    assert 50 * charge(name, keys) < SIZES.apply_records


@pytest.mark.parametrize("keys", [SIZES.page - 1, SIZES.page + 1])
@pytest.mark.parametrize("name", REQUESTS)
def test_a_large_request_is_charged_for_each_key(name: str, keys: int) -> None:
    assert charge(name, keys) >= keys
