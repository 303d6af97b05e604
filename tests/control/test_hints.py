"""Hints for faults that may have tested nothing."""

import grpc
import pytest

from etcdpb import rpc_pb2
from rusd.testing import Cluster, Etcd
from tests.control.targets import COMPACTED, Renewals, Watches
from tests.support.waiting import eventually
from tests.testing.clients import SECONDS, Client


@pytest.fixture
def hints(target):
    """A function that returns the names of the hints given since its last call."""
    target.take_hints()
    return lambda: list(target.take_hints())


def test_cancelling_an_up_to_date_watch_as_compacted_gives_a_hint(target, other, hints):
    with Watches(other, b"jobs/") as watches:
        target.break_watches(COMPACTED)
        assert watches.next().canceled
        assert hints() == ["missed-nothing"]
        watches.create(b"jobs/")
        with target.hold_events() as held:
            target.put("jobs/1", "")
            held.wait(SECONDS)
            target.break_watches(COMPACTED)
        assert hints() == []


def test_a_compaction_during_a_watch_gives_a_hint_unless_a_client_is_refused(target, other, hints):
    old = target.put("k", "old")
    target.compact()
    assert hints() == []
    with Watches(other, b"jobs/") as watches:
        for is_watch in None, False, True:
            target.put("k", "new")
            target.compact()
            if is_watch:
                watches.create(b"late/", start=old)
                assert watches.next().compact_revision
            elif is_watch is False:
                with pytest.raises(grpc.RpcError, match="compacted"):
                    other.get(b"k", revision=old)
            target.clear_calls()
            assert hints() == (["missed-nothing"] if is_watch is None else [])


def test_a_hint_is_ignored_until_the_end_of_the_test(target, other, hints):
    with Watches(other, b"jobs/"):
        target.put("k", "v")
        target.compact()
        target.ignore_hint("missed-nothing")
        assert hints() == []
        target.put("k", "v")
        target.compact()
        target.clear_faults()
        assert hints() == ["missed-nothing"]
    with pytest.raises(ValueError, match="choose from: missed-nothing, renewed-lease, etcd-bug"):
        target.ignore_hint("watch")


@pytest.mark.parametrize("kind", [Etcd, Cluster])
def test_expiring_a_lease_that_is_being_renewed_gives_a_hint(kind):
    with (
        kind(frozen_time=True) as etcd,
        Client(etcd.address_for("a").endpoints[-1]) as a,
        Renewals(a) as stream,
    ):
        stream.renew(a.grant(60))
        a.grant(10)
        etcd.advance(30)
        assert etcd.take_hints() == {}
        etcd.advance(60)
        assert "expire_leases" in etcd.take_hints()["renewed-lease"]


@pytest.mark.parametrize(
    ("fault", "is_intended"),
    [
        (lambda etcd: etcd.outage("silent", client="a"), True),
        (lambda etcd: etcd.hold("Lease/LeaseKeepAlive"), True),
        (lambda etcd: etcd.delay("Lease/*", 60, client="a"), True),
        (lambda etcd: etcd.outage("silent", client=etcd.address_for("b")), False),
        (lambda etcd: etcd.hold("write"), False),
    ],
)
def test_there_is_no_hint_if_the_test_blocks_the_renewals(fault, is_intended):
    with Etcd(frozen_time=True) as etcd, Client(etcd.address_for("a").endpoint) as a, Renewals(a) as stream:
        stream.renew(a.grant(60))
        with fault(etcd):
            etcd.advance(61)
            etcd.clear_faults()
        assert bool(etcd.take_hints()) != is_intended


def test_a_closed_stream_does_not_count_as_renewing():
    with Etcd(frozen_time=True) as etcd, Client(etcd.endpoint) as client:
        with Renewals(client) as stream:
            stream.renew(client.grant(60))
        eventually(lambda: not etcd.faults.open_streams("Lease/LeaseKeepAlive"), "the stream is closed")
        etcd.advance(61)
        assert etcd.take_hints() == {}


@pytest.mark.parametrize(
    ("others", "steps", "expected"), [(1, [61], ["renewed-lease"]), (1, [30, 31], []), (0, [61], [])]
)
def test_a_one_off_renewal_counts_until_the_next_advance_if_other_leases_exist(others, steps, expected):
    with Etcd(frozen_time=True) as etcd, Client(etcd.endpoint) as client:
        for _ in range(others):
            client.grant(60)
        assert len(list(client.keep_alive(iter([rpc_pb2.LeaseKeepAliveRequest(ID=client.grant(60))])))) == 1
        for seconds in steps:
            etcd.advance(seconds)
        assert (etcd.leases(), list(etcd.take_hints())) == ([], expected)


@pytest.mark.parametrize("fault", [Cluster.cut, Cluster.pause])
def test_a_client_whose_member_is_isolated_cannot_renew(fault):
    with Cluster(frozen_time=True) as cluster:
        follower = (cluster.leader + 1) % 3
        with Client(cluster[follower].endpoint) as client, Renewals(client) as stream:
            stream.renew(client.grant(60))
            fault(cluster, follower)
            cluster.advance(61)
        assert (cluster.leases(), cluster.take_hints()) == ([], {})


def test_each_test_that_could_trigger_a_bug_of_etcd_gets_a_hint():
    with Etcd() as etcd, Client(etcd.endpoint) as client:
        client.put(b"plain", b"v")
        client.put(b"leased", b"v", client.grant(60))
        client.get(b"plain", keys_only=True)
        assert not etcd.take_hints()
        for _ in range(2):  # although the log warns only once
            client.get(b"leased", keys_only=True)
            assert etcd.take_hints()["etcd-bug"].endswith("with keys_only (KEYS_ONLY_LEASE).")
        etcd.ignore_hint("etcd-bug")
        client.get(b"leased", keys_only=True)
        assert not etcd.take_hints()


def test_the_hint_names_each_bug_of_each_member():
    with Cluster(2) as cluster, Client(cluster[0].endpoint) as first, Client(cluster[1].endpoint) as second:
        first.put(b"k", b"v", first.grant(60))
        first.get(b"k", keys_only=True)
        second.call("KV/Txn", rpc_pb2.TxnRequest(compare=[{"key": b"k"}]), rpc_pb2.TxnResponse)
        hint = cluster.take_hints()["etcd-bug"]
        assert "KEYS_ONLY_LEASE" in hint and "STALE_COMPARISON" in hint


def test_the_kits_own_reads_during_an_outage_give_no_hint_about_etcd():
    read = rpc_pb2.TxnRequest(success=[{"request_range": {"key": b"k", "serializable": True}}])
    with Etcd() as etcd, Client(etcd.endpoint) as client, etcd.outage("cut off"):
        etcd.put("k", "new")
        client.call("KV/Txn", read, rpc_pb2.TxnResponse)
        assert not etcd.take_hints()
