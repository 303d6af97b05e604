"""The "down" outage, during which the server is not running."""

import socket
from concurrent.futures import ThreadPoolExecutor

import pytest

from rusd.testing import Cluster, Etcd
from rusd.testing.real_etcd import RealEtcd
from tests.control.targets import started
from tests.support.tools import etcd_binary
from tests.testing.clients import Client

FAST = {"heartbeat_interval": 50, "election_timeout": 500}


def accepts(address):
    try:
        socket.create_connection((address.host, address.port)).close()
    except ConnectionRefusedError:
        return False
    return True


@pytest.fixture(params=[0, 1, pytest.param(3, marks=pytest.mark.full)], ids=["server", "one", "three"])
def etcd(request):
    with (
        Cluster(request.param, frozen_time=True, **FAST) if request.param else Etcd(frozen_time=True) as etcd
    ):
        yield etcd


def test_keys_addresses_and_faults_stay_and_leases_get_their_full_ttl(etcd):
    address = etcd.address_for("a")
    with Client(address.endpoint) as client:
        client.put(b"k", b"v", client.grant(60))
    etcd.advance(50)
    etcd.fail("KV/Compact", "no leader")
    with etcd.outage("down"):
        assert not accepts(address)
        late = etcd.address_for("late")
        assert not accepts(late)
        etcd.advance(3600)
    [lease] = etcd.leases(client="a")
    assert (lease.keys, lease.ttl >= 60) == ([b"k"], True)
    assert accepts(address)
    assert accepts(late)
    with pytest.raises(AssertionError, match="KV/Compact"):
        etcd.check_faults()
    etcd.clear_faults()


def test_methods_that_need_the_server_report_that_it_is_down(etcd):
    with etcd.outage("down"):
        needing = etcd.items, etcd.leases, etcd.compact, etcd.fill_quota, etcd.restart, etcd.lose_leader
        for method in (*needing, etcd.expire_logins):
            with pytest.raises(RuntimeError, match='not running during a "down" outage'):
                method()
    assert etcd.items() == {}
    etcd.clear_faults()  # no client has used the server


def test_the_server_starts_after_the_last_outage_or_when_the_faults_are_cleared(etcd):
    address = etcd.address_for("a")
    first, second = etcd.outage("down"), etcd.outage("down")
    first.end()
    first.end()
    assert not accepts(address)
    etcd.clear_faults()
    assert accepts(address)
    second.end()
    assert etcd.put("k", "v")


def test_many_outages_at_once_leave_the_server_running():
    with Etcd() as etcd, ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda _: etcd.outage("down").end(), range(16)))
        assert etcd.put("k", "v")
        assert accepts(etcd)


def test_a_restart_in_another_thread_does_not_end_the_outage(etcd):
    members = list(etcd) if isinstance(etcd, Cluster) else [etcd]
    with ThreadPoolExecutor() as pool:
        for _ in range(8 if len(members) == 1 else 2):
            restarting = pool.submit(etcd.restart)
            with etcd.outage("down"):
                assert restarting.exception() is None or "not running during" in str(restarting.exception())
                assert not any(member.is_running for member in members)
            assert etcd.put("k", "v")
    etcd.clear_faults()  # no client has used the server


def test_the_port_is_kept_and_freed_with_the_server():
    with Etcd() as etcd:
        with Client(etcd.endpoint) as client:
            client.get(b"k")
        outage = etcd.outage("down")
        with socket.socket() as thief, pytest.raises(OSError, match="in use"):
            thief.bind((etcd.host, etcd.port))
    outage.end()
    assert not accepts(etcd)


def test_the_outage_cannot_be_limited_to_one_client(etcd):
    address = etcd.address_for("a")
    with pytest.raises(ValueError, match='takes no client argument; to cut off one client, use "refused"'):
        etcd.outage("down", client="a")
    assert accepts(address)


def test_the_proxy_rejects_the_outage():
    with started("proxy") as proxy:
        with pytest.raises(ValueError, match="the proxy did not start etcd"):
            proxy.outage("down")
        assert accepts(proxy)


@pytest.mark.full
def test_an_outage_restarts_only_the_members_that_it_killed():
    with Cluster(5, **FAST) as cluster:
        cluster.kill(0)
        single = cluster[1].outage("down")
        assert cluster.put("k", "v")
        with cluster.outage("down"):
            assert not any(member.is_running for member in cluster)
        assert [member.is_running for member in cluster] == [False, False, True, True, True]
        with cluster.outage("down"):
            single.end()
            cluster.kill(2)
            assert not any(member.is_running for member in cluster)
        assert [member.is_running for member in cluster] == [False, True, False, True, True]
        assert cluster[1].get("k") == b"v"
        cluster.clear_faults()


@pytest.mark.full
def test_a_real_etcd_is_killed_and_its_leases_can_be_expired():
    with RealEtcd(str(etcd_binary()), **FAST) as etcd:
        with Client(etcd.address_for("a").endpoint) as client:
            client.put(b"k", b"v", client.grant(600))
        with etcd.outage("down"):
            assert not accepts(etcd)
        assert [(lease.keys, lease.client) for lease in etcd.leases()] == [([b"k"], "a")]
        assert etcd.expire_leases(client="a") == 1
        etcd.put("other", "")
        assert (etcd.delete(prefix=""), etcd.leases()) == (1, [])
