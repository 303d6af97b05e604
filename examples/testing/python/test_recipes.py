"""The recipes of docs/testing/recipes.md.  Install rusd, pytest and grpcio, and run ``pytest`` here."""

import pytest
from programs import Cache, Candidate, MemberList, Queue, Service


def test_failover(etcd, start):
    a = start(Candidate, etcd.address_for("a"))
    assert a.elected.wait(5)
    b = start(Candidate, etcd.address_for("b"))
    etcd.wait_for_call("Watch/Watch", client="b")
    assert not b.elected.is_set()

    etcd.expire_leases(client="a", notify=True)
    assert b.elected.wait(5)
    assert a.deposed.wait(5)


def test_cut_off_leader(etcd, start):
    a = start(Candidate, etcd.address_for("a"), ttl=3)
    assert a.elected.wait(5)
    etcd.wait_for_call("Lease/LeaseKeepAlive", client="a")
    b = start(Candidate, etcd.address_for("b"))
    etcd.wait_for_call("Watch/Watch", client="b")
    with etcd.outage("silent", client="a"):
        assert b.elected.wait(10)
        assert a.deposed.wait(2)


def test_expiry(etcd, start):
    start(Service, etcd.address_for("web"), ttl=60)
    etcd.wait_for_call("write", key="services/web")
    with etcd.outage(client="web"):
        assert etcd.get("services/web")
        etcd.advance(60)
        assert etcd.get("services/web") is None


@pytest.mark.etcd(frozen_time=True)
def test_renewal(etcd, start):
    start(Service, etcd, ttl=3)
    etcd.wait_for_call("write", key="services/web")
    [lease] = etcd.leases(key="services/web")
    for _ in range(2):
        etcd.clear_calls()
        etcd.wait_for_call("Lease/LeaseKeepAlive", timeout=3)
        etcd.advance(2)
    assert etcd.leases(lease=lease.id)


def test_clean_stop(etcd, start):
    service = start(Service, etcd, ttl=60)
    etcd.wait_for_call("write", key="services/web")
    [lease] = etcd.leases()
    assert lease.granted_ttl == 60
    service.stop()
    assert etcd.leases() == []


def test_deleted_key(etcd, start, eventually):
    start(Service, etcd)
    etcd.wait_for_call("write", key="services/web")
    assert etcd.delete("services/web") == 1
    eventually(lambda: etcd.get("services/web"))


def test_broken_watch(etcd, start, eventually):
    cache = start(Cache, etcd)
    etcd.wait_for_call("Watch/Watch")
    with etcd.hold_events() as held:
        etcd.put("config/a", "new")
        held.wait()
        etcd.break_watches("no leader")
    eventually(lambda: cache.items == {"config/a": "new"})


def test_compaction(etcd, start, eventually):
    etcd.put("config/a", "old")
    cache = start(Cache, etcd)
    etcd.wait_for_call("Watch/Watch")
    with etcd.hold_events() as held:
        etcd.delete("config/a")
        etcd.put("config/b", "new")
        held.wait(count=2)
        etcd.break_watches("required revision has been compacted")
    eventually(lambda: cache.items == {"config/b": "new"})


def test_failed_write(etcd, start):
    etcd.fail("write", "request timed out")
    etcd.fail("write", "request timed out", applied=True)
    start(Queue, etcd).submit("job")
    assert len(etcd.items("jobs/")) == 1


def test_failing_writes(etcd, start):
    with etcd.fail("write", "too many requests", prefix="services/", times=None):
        start(Service, etcd)
        etcd.wait_for_call("write", key="services/web", count=3, unserved=True)
    etcd.wait_for_call("write", key="services/web")


@pytest.mark.etcd(auth=True)
def test_expired_login(etcd, start):
    queue = start(Queue, etcd)
    queue.submit("first")
    assert etcd.expire_logins() > 0
    queue.submit("second")
    assert len(etcd.items("jobs/")) == 2


def test_server_down(etcd, start):
    service = start(Service, etcd, ttl=2)
    etcd.wait_for_call("write", key="services/web")
    with etcd.outage("down"):
        assert service.lost_lease.wait(5)
    etcd.wait_for_call("write", key="services/web")


def test_silent_server(etcd, start):
    leader = start(Candidate, etcd, ttl=2)
    assert leader.elected.wait(5)
    with etcd.outage("silent"):
        assert leader.deposed.wait(5)


@pytest.mark.etcd(heartbeat_interval=20, election_timeout=200)
def test_dead_member(etcd_cluster, start):
    queue = start(Queue, etcd_cluster)
    for member in range(3):
        etcd_cluster.kill(member)
        queue.submit("job")
        etcd_cluster.restart(member)
    assert len(etcd_cluster.items("jobs/")) == 3


def test_replaced_member(etcd_cluster, start, eventually):
    members = start(MemberList, etcd_cluster)
    eventually(lambda: len(members.urls) == 3)
    etcd_cluster.add_member()
    etcd_cluster.remove_member((etcd_cluster.leader + 1) % 3)
    eventually(lambda: members.urls == set(etcd_cluster.urls))
