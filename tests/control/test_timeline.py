"""The timeline of calls, events, ended leases and test actions, and its output formats."""

import gc
import json
import re
import weakref
from typing import Any

import pytest

from etcdpb import rpc_pb2
from rusd.base.wire import length_delimited
from rusd.control import Timeline
from rusd.control.values import show_value
from rusd.environment import RealClock
from rusd.testing import Cluster, Etcd
from tests.control.targets import COMPACTED, Proxied, Watches, refusal
from tests.support.waiting import eventually
from tests.testing.clients import Client


def lines(text: str) -> list[str]:
    """Return the lines of a timeline without their times."""
    return [re.sub(r" +", " ", line).split(maxsplit=1)[1] for line in text.splitlines()]


@pytest.mark.full
def test_a_write_that_may_still_be_applied_does_not_keep_its_request() -> None:
    with Cluster(2, heartbeat_interval=50, election_timeout=500) as cluster:
        leader = cluster.leader
        with Client(cluster[leader].endpoint) as client:
            cluster.kill(1 - leader)
            assert "timed out" in str(refusal(client.put, b"k", b"v"))
        (entry,) = (weakref.ref(each) for each in cluster.timeline if each.kind == "call")
        cluster.clear_calls()
        eventually(lambda: (gc.collect(), entry())[1] is None, "the entry is freed", seconds=30)


def test_the_timeline_shows_what_happened() -> None:
    swap = rpc_pb2.TxnRequest(
        compare=[{"key": b"jobs/1", "target": "VALUE", "value": b"secret"}],
        success=[{"request_put": {"key": b"jobs/1", "value": b"top secret", "lease": 10}}],
        failure=[{"request_range": {"key": b"jobs/1"}}],
    )
    with Etcd(frozen_time=True) as etcd, Client(etcd.address_for("worker").endpoint) as client:
        client.call("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=10, TTL=5), rpc_pb2.LeaseGrantResponse)
        client.put(b"jobs/1", b"secret")
        etcd.fail("write", "request timed out", key="jobs/1", applied=True)
        refusal(client.call, "KV/Txn", swap, rpc_pb2.TxnResponse)
        client.call("KV/Txn", swap, rpc_pb2.TxnResponse)
        refusal(client.put, b"", b"")
        with Watches(client) as watches:
            watches.create(b"jobs/", start=3)
            watches.next()
            etcd.advance(6)
            watches.next()
    txn = "worker KV/Txn if value(jobs/1) = …: put jobs/1 with lease a; else get jobs/1"
    assert lines(str(etcd.timeline)) == [
        "worker Lease/LeaseGrant for 5 s → lease a, revision 1",
        "worker KV/Put jobs/1 → revision 2",
        '(test) plan a fault for write of jobs/1: fail with "request timed out", applied',
        f'{txn} → succeeded, applied at revision 3, but told "request timed out"'
        ' [fail with "request timed out", applied]',
        f"{txn} → comparison failed, 1 key, revision 3",
        'worker KV/Put "" → error "key is not provided"',
        "worker Watch/Watch watch jobs/* from revision 3 → watch 0 starts at revision 3",
        "worker event for watch 0: put jobs/1 → revision 3",
        "(test) advance 6 s",
        "(etcd) lease a of worker ended → revision 4",
        "worker event for watch 0: delete jobs/1 → revision 4",
    ]
    assert "secret" not in json.dumps(etcd.timeline.json())
    assert 'if value(jobs/1) = secret: put jobs/1 = "top secret"' in etcd.timeline.text(values=True)
    fields = etcd.timeline.json(since=3)[0]
    assert (fields["method"], fields["client"], fields["keys"]) == ("KV/Txn", "worker", ["jobs/1"])
    assert (fields["revision"], fields["applied"], fields["error"]) == (
        3,
        True,
        "etcdserver: request timed out",
    )
    assert etcd.timeline.text(last=1) == etcd.timeline.text(since=etcd.timeline.last_number - 1)


def test_each_target_records_outcomes_and_the_end_of_a_lease_once(
    target: Any, worker: Any, other: Client
) -> None:
    worker.put(b"k", b"1")
    assert worker.get(b"k") == b"1"
    revocation = rpc_pb2.LeaseRevokeRequest(ID=other.grant(3600))
    other.call("Lease/LeaseRevoke", revocation, rpc_pb2.LeaseRevokeResponse)
    worker.get(b"k")  # now this member has applied the revocation too
    put, get, _, _, ended, _ = target.timeline
    assert (put.client, put.applied, put.revision) == ("worker", True, get.response.kvs[0].mod_revision)
    assert (ended.kind, ended.client, ended.lease) == ("lease", "other", revocation.ID)


def test_a_restarted_member_does_not_repeat_the_end_of_a_lease() -> None:
    with Cluster(1, frozen_time=True) as cluster, Client(cluster[0].endpoint) as client:
        client.grant(5)
        cluster.advance(10)
        cluster.restart(0)
        assert [entry.kind for entry in cluster.timeline].count("lease") == 1
        assert "- Lease/LeaseGrant" in lines(str(cluster.timeline))[0]
        assert lines(str(cluster.timeline))[-1] == "(test) restart member0"


@pytest.mark.parametrize("size", [1, 3])
def test_each_end_of_a_restored_lease_is_recorded(size: int) -> None:
    fast = {"heartbeat_interval": 50, "election_timeout": 500}
    with Cluster(size, frozen_time=True, **fast) as cluster:
        with Client(cluster.address_for("worker").endpoint) as client:
            client.grant(5)
        saved = cluster.checkpoint()
        cluster.advance(60)
        cluster.restore(saved)
        cluster.advance(60)
        assert [member.items() for member in cluster] == [{}] * size  # now each has reported both ends
        assert [entry.client for entry in cluster.timeline if entry.kind == "lease"] == ["worker"] * 2


def test_the_proxy_records_the_end_of_a_restored_lease() -> None:
    with (
        Etcd(heartbeat_interval=10, election_timeout=100, frozen_time=True) as etcd,
        Proxied(etcd.url) as proxy,
        Client(etcd.endpoint) as client,
    ):
        lease = client.grant(1)
        saved = etcd.checkpoint()
        etcd.advance(60)
        proxy.restore(saved)
        etcd.advance(60)
        eventually(lambda: f"lease {lease:x} ended" in proxy.timeline, "the lease is reported")


def test_breaking_watches_is_one_action_on_each_target(target: Any) -> None:
    target.break_watches()
    target.break_watches(COMPACTED)
    assert [entry.text.split()[0] for entry in target.timeline] == ["break", "break", "compact"]


def test_the_proxy_detects_that_a_lease_expired() -> None:
    with (
        Etcd(heartbeat_interval=10, election_timeout=100) as etcd,
        Proxied(etcd.url) as proxy,
        Client(proxy.endpoint) as client,
    ):
        lease = client.grant(1)
        eventually(lambda: f"lease {lease:x} ended" in proxy.timeline, "the lease is reported")


def test_passwords_and_tokens_never_appear() -> None:
    with Etcd(bcrypt_cost=4) as etcd, Client(etcd.endpoint) as client:
        client.call(
            "Auth/UserAdd", rpc_pb2.AuthUserAddRequest(name="u", password="secret"), rpc_pb2.PutResponse
        )
        login = rpc_pb2.AuthenticateRequest(name="u", password="secret")
        refusal(client.call, "Auth/Authenticate", login, rpc_pb2.AuthenticateResponse)
    assert "Auth/Authenticate u" in etcd.timeline
    assert "secret" not in json.dumps(etcd.timeline.json(values=True))


def test_large_responses_and_events_are_not_kept(target: Any, other: Client) -> None:
    with Watches(other, b"a/") as watches:
        other.put(b"a/1", bytes(1_100_000))
        watches.next()
    other.get(b"a/1")
    put, event, get = list(target.timeline)[1:]
    assert put.revision == event.revision == get.revision
    assert event.size + get.size < 200
    assert re.search(r"put a/1, … \(\d{7} bytes\).*\n.*a/1 → \d{7} bytes", target.timeline.text(values=True))


def test_only_the_latest_entries_are_kept() -> None:
    timeline = Timeline(RealClock(), max_entries=3, max_bytes=100)
    for text in "abcd":
        timeline.action(text)
    assert [entry.text for entry in timeline] == ["b", "c", "d"]
    timeline.action("e" * 99)
    assert [entry.text[0] for entry in timeline] == ["d", "e"]


def field(number: int, *parts: bytes) -> bytes:
    return length_delimited(bytes((number << 3 | 2,)), b"".join(parts))


SECRET = field(1, field(1, b"v1"), field(2, b"Secret")) + field(
    2, field(1, field(1, b"a"), field(3, b"default"))
)


@pytest.mark.parametrize(
    ("value", "shown"),
    [
        (b"k8s\0" + SECRET, "<Secret default/a>"),
        (b"k8s\0\xff", r"b'k8s\x00\xff'"),
        (b'{"kind": "Widget",\n "size": 1}\n', '{"kind":"Widget","size":1}'),
        (b"{no json", '"{no json"'),
        (b"two\nlines\x1b", r'"two\nlines\u001b"'),
        (b"x" * 201, "x" * 200 + "… (201 bytes)"),
    ],
)
def test_values_fit_on_one_line(value: bytes, shown: str) -> None:
    assert show_value(value) == shown


def test_a_value_that_was_not_asked_for_is_not_shown_as_empty(target: Any, other: Client) -> None:
    other.put(b"k", b"red")
    other.get(b"k", keys_only=True)
    reads = [{"request_range": {"key": b"k", "keys_only": only}} for only in (True, False)]
    other.call("KV/Txn", rpc_pb2.TxnRequest(success=reads), rpc_pb2.TxnResponse)
    other.call("KV/Put", rpc_pb2.PutRequest(key=b"k", ignore_value=True), rpc_pb2.PutResponse)
    text = target.timeline.text(values=True)
    assert "k (keys only) → k, revision" in text and "→ k, k = red, revision" in text
    assert 'k = ""' not in text
