"""Hints for faults that may have tested nothing."""

from __future__ import annotations

from contextlib import nullcontext

import grpc
import pytest

from etcdpb import rpc_pb2
from rusd.testing import Cluster, Etcd
from tests.control.targets import COMPACTED, Renewals, Watches
from tests.support.client import eventually
from tests.testing.clients import SECONDS, Client


@pytest.fixture
def hints(target):
    """Returns the names of the hints since the last time."""
    target.take_hints()
    return lambda: list(target.take_hints())


@pytest.mark.parametrize("error", ["no leader", COMPACTED])
def test_a_break_before_the_watch_exists(target, other, hints, error):
    target.break_watches(error)
    assert hints() == ["no-watch"]
    with Watches(other, b"other/"):
        target.break_watches(error, prefix="jobs/")
        assert "no-watch" in hints()
        target.break_watches(error)
        assert "no-watch" not in hints()


def test_a_watch_that_is_cancelled_as_compacted_should_have_missed_something(target, other, hints):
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


def test_a_compaction_beside_a_watch_should_refuse_some_client(target, other, hints):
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


def test_a_hint_is_ignored_until_the_end_of_the_test(target, hints):
    target.break_watches()
    target.ignore_hint("no-watch")
    assert hints() == []
    target.break_watches()
    target.clear_faults()
    assert hints() == ["no-watch"]
    with pytest.raises(ValueError, match="choose from: no-watch, missed-nothing, renewed-lease"):
        target.ignore_hint("watch")


@pytest.mark.parametrize("kind", [Etcd, Cluster])
def test_time_passes_for_a_lease_that_is_being_renewed(kind):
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
    ("fault", "is_meant"),
    [
        (lambda etcd: etcd.outage("silent", client="a"), True),
        (lambda etcd: etcd.hold("Lease/LeaseKeepAlive"), True),
        (lambda etcd: nullcontext(etcd.delay("Lease/*", 60, client="a")), True),
        (lambda etcd: etcd.outage("silent", client=etcd.address_for("b")), False),
        (lambda etcd: etcd.hold("write"), False),
    ],
)
def test_a_test_that_hinders_the_renewals_means_it(fault, is_meant):
    with Etcd(frozen_time=True) as etcd, Client(etcd.address_for("a").endpoint) as a, Renewals(a) as stream:
        stream.renew(a.grant(60))
        with fault(etcd):
            etcd.advance(61)
        assert bool(etcd.take_hints()) != is_meant


def test_a_client_that_has_closed_its_stream_renews_no_more():
    with Etcd(frozen_time=True) as etcd, Client(etcd.endpoint) as client:
        with Renewals(client) as stream:
            stream.renew(client.grant(60))
        eventually(lambda: not etcd.faults.open_streams("Lease/LeaseKeepAlive"), "it has ended")
        etcd.advance(61)
        assert etcd.take_hints() == {}


@pytest.mark.parametrize(
    ("others", "steps", "expected"), [(1, [61], ["renewed-lease"]), (1, [30, 31], []), (0, [61], [])]
)
def test_a_renewal_with_its_own_stream_counts_beside_other_leases_until_the_next_advance(
    others, steps, expected
):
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
