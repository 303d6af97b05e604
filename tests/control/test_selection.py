"""Faults hit the calls that a test selects, and no others."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcdpb import rpc_pb2, v3lock_pb2
from rusd.control import SeenCall
from rusd.control.calls import KeyRange
from rusd.control.selection import select
from tests.control.targets import refusal
from tests.support.waiting import eventually
from tests.testing.clients import Client

GET = {"request_range": {"key": b"read"}}
PUT = {"request_put": {"key": b"jobs/1"}}
READING = SeenCall("KV/Txn", rpc_pb2.TxnRequest(compare=[{"key": b"compared"}], success=[GET]))
WRITING = SeenCall("KV/Txn", rpc_pb2.TxnRequest(success=[GET], failure=[{"request_txn": {"failure": [PUT]}}]))
LISTING = SeenCall("KV/Range", rpc_pb2.RangeRequest(key=b"jobs/", range_end=b"jobs0"))
WATCHING = SeenCall("Watch/Watch", rpc_pb2.WatchRequest(create_request={"key": b"j", "range_end": b"\0"}))
LOCKING = SeenCall("Lock/Lock", v3lock_pb2.LockRequest(name=b"lock"))
GRANTING = SeenCall("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(TTL=5))
MALFORMED = SeenCall("KV/Put", b"\xff")
CALLS = [READING, WRITING, LISTING, WATCHING, LOCKING, GRANTING, MALFORMED]


@pytest.mark.parametrize(
    ("method", "arguments", "selected"),
    [
        ("read", {}, [READING, LISTING]),
        ("write", {}, [WRITING, LOCKING, MALFORMED]),
        ("write", {"skip": 2}, [MALFORMED]),
        ("*", {"key": "jobs/1"}, [WRITING, LISTING, WATCHING]),
        ("*", {"key": "jobs"}, [WATCHING]),
        ("KV/*", {"key": b"compared"}, [READING]),
        ("write", {"key": "read"}, [WRITING]),
        ("read", {"prefix": "job"}, [LISTING]),
        ("write", {"key": "lock"}, [LOCKING]),
        ("write", {"prefix": "lock/"}, [LOCKING]),
        ("*", {"prefix": ""}, [READING, WRITING, LISTING, WATCHING, LOCKING]),
    ],
)
def test_calls_are_selected_by_kind_and_key(method: str, arguments: Any, selected: list[SeenCall]) -> None:
    assert [call.request for call in select(method, **arguments).among(CALLS)] == [
        call.request for call in selected
    ]


KEYS = st.lists(st.sampled_from(b"\0a\xff"), min_size=1, max_size=3).map(bytes)


@given(KEYS, KEYS)
def test_prefixes_overlap_if_one_begins_with_the_other(one: bytes, other: bytes) -> None:
    assert KeyRange.of_prefix(one).contains(other) == other.startswith(one)
    is_related = one.startswith(other) or other.startswith(one)
    assert KeyRange.of_prefix(one).overlaps(KeyRange.of_prefix(other)) == is_related


@pytest.mark.parametrize(
    ("method", "arguments", "text"),
    [
        ("writes", {}, "similar ones are: write"),
        (None, {}, 'a string such as "KV/Put"'),
        ("write", {"key": "a", "prefix": "a"}, "either key or prefix"),
        ("write", {"key": ""}, 'prefix="" selects all keys'),
        ("write", {"prefix": 1}, "prefix must be str or bytes"),
        ("Lease/LeaseGrant", {"key": "a"}, "have no keys; key and prefix work only with .*KV/Put"),
        ("write", {"client": "walker"}, "no client is named 'walker'.*known clients are: 'worker'"),
        ("write", {"skip": -1}, "skip must be at least 0"),
        ("write", {"skip": 1.5}, "skip must be an integer"),
    ],
)
def test_errors_for_invalid_arguments_explain_the_fix(method: Any, arguments: Any, text: str) -> None:
    with pytest.raises(ValueError, match=text):
        select(method, **arguments, clients=["worker"])


def test_an_error_hits_one_call_of_one_client(target: Any, worker: Any, other: Client) -> None:
    target.fail("write", "request timed out", prefix="jobs/", client="worker", skip=1)
    other.put(b"jobs/1", b"other")
    worker.put(b"log", b"1")
    worker.put(b"jobs/1", b"first")
    assert worker.get(b"jobs/1") == b"first"
    with pytest.raises(AssertionError, match=r"write of jobs/\* by worker .* only 1 matching call arrived"):
        target.check_faults()
    assert refusal(worker.put, b"jobs/2", b"second") == "etcdserver: request timed out"
    worker.put(b"jobs/3", b"third")
    assert other.get(b"jobs/2") is None
    writes = target.calls_matching("write", prefix="jobs/", client=target.address_for("worker"), skip=1)
    assert [(call, call.client, call.request.value) for call in writes] == [
        ("KV/Put", "worker", b"second"),
        ("KV/Put", "worker", b"third"),
    ]


def test_each_fault_has_its_own_skip_count(target: Any, other: Client) -> None:
    target.fail("read", "leader changed", key="k")
    target.fail("read", "no leader", key="k", skip=1)
    assert [refusal(other.get, b"k"), refusal(other.get, b"k")] == [
        "etcdserver: leader changed",
        "etcdserver: no leader",
    ]


def test_delays_and_dropped_responses_take_filters_too(target: Any, other: Client) -> None:
    target.delay("read", 3600, key="slow")
    target.drop_answer("write", key="silent")
    other.put(b"k", b"1")
    assert other.get(b"k") == b"1"
    assert "eadline" in refusal(other.get, b"slow", 0.05)
    call = other.begin("KV/Put", rpc_pb2.PutRequest(key=b"silent", value=b"1"), rpc_pb2.PutResponse)
    eventually(lambda: other.get(b"silent") is not None, "the write is applied")
    assert call.cancel()
