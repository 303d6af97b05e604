"""Listing leases, and expiring some of them."""

import pytest

from etcdpb import rpc_pb2, v3election_pb2, v3lock_pb2
from rusd.control.calls import SeenCall
from rusd.control.entries import Entry
from rusd.testing import Cluster, Etcd, Lease, ManualClock, Timeline
from tests.control.targets import Renewals, Watches
from tests.support.waiting import eventually
from tests.testing.clients import Client


@pytest.fixture
def a(target):
    with Client(target.address_for("a").endpoints[-1]) as client:
        yield client
    if target.leases():
        target.expire_leases()


def register(client, key, ttl=60):
    lease = client.grant(ttl)
    client.put(key, b"alive", lease)
    return lease


def test_a_lease_reports_its_ttls_keys_and_client(target, a, other):
    first, second = register(a, b"jobs/2"), other.grant(30)
    a.put(b"jobs/1", b"", first)
    with Client(target.address_for("a").endpoints[0]) as again:
        assert again.get(b"jobs/1") == b""
    target.clear_calls()
    assert target.leases() == [
        Lease(first, 60, 60, [b"jobs/1", b"jobs/2"], "a"),
        Lease(second, 30, 30, [], "other"),
    ]
    assert target.calls == []


def test_a_lease_granted_by_a_lock_or_a_campaign_belongs_to_the_caller(target, a):
    lock, campaign = v3lock_pb2.LockRequest(name=b"lock"), v3election_pb2.CampaignRequest(name=b"election")
    a.begin("Lock/Lock", lock, v3lock_pb2.LockResponse, "v3lockpb").result()
    a.begin("Election/Campaign", campaign, v3election_pb2.CampaignResponse, "v3electionpb").result()
    assert target.expire_leases(client="a") == 2
    assert target.items() == {}


def test_a_lease_must_match_all_filters(target, a, other):
    first, second, third = register(a, b"jobs/1"), register(a, b"locks/1"), register(other, b"locks/2")
    target.put("jobs/plain", "")

    def ids(**filters):
        return [lease.id for lease in target.leases(**filters)]

    assert ids(client=target.address_for("a")) == [first, second]
    assert ids(prefix="locks/") == [second, third]
    assert ids(prefix="locks/", client="other") == ids(key="locks/2") == ids(lease=third) == [third]
    assert ids(key="jobs/plain") == ids(lease=first, client="other") == ids(lease=0) == []


def test_only_the_selected_leases_expire_and_no_fault_is_triggered(target, a, other):
    lost, kept = register(a, b"jobs/1"), register(other, b"jobs/2")
    target.fail("write", "no leader", times=None)
    with Watches(other, b"jobs/") as watches:
        assert target.expire_leases(client="a") == 1
        assert target.items() == {b"jobs/2": b"alive"}
        assert watches.keys(1) == [b"jobs/1"]
    assert [(lease.id, lease.ttl) for lease in target.leases()] == [(kept, 60)]
    assert [(each.lease, each.client) for each in target.timeline if each.kind == "lease"] == [(lost, "a")]


def test_selecting_no_lease_is_an_error_that_lists_the_others(target, a):
    with pytest.raises(ValueError, match=r"no lease of a, because the server has none.*wait_for_call"):
        target.expire_leases(client="a")
    lease = register(a, b"jobs/1")
    with pytest.raises(
        ValueError, match=rf"no lease with a key in locks/\*.*\n  {lease} of a, keys: jobs/1$"
    ):
        target.expire_leases(prefix="locks/")
    assert target.get("jobs/1") == b"alive"


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ({"lease": "1"}, "must be a lease id"),
        ({"client": "nobody"}, "no client is named"),
        ({"key": "a", "prefix": "b"}, "not both"),
        ({"notify": "no"}, "True or False"),
    ],
)
def test_an_invalid_argument_expires_nothing(target, a, arguments, text):
    a.grant(60)
    with pytest.raises(ValueError, match=text):
        target.expire_leases(**arguments)
    assert len(target.leases()) == 1


@pytest.mark.parametrize("notify", [False, True])
def test_a_stream_is_notified_only_on_request_and_only_if_it_renews_the_lease(target, a, notify):
    lost, kept = a.grant(60), a.grant(50)
    with Renewals(a) as stream, Renewals(a) as second:
        assert (stream.renew(lost), second.renew(kept)) == ((lost, 60), (kept, 50))
        target.expire_leases(lease=lost, notify=notify)
        if notify:
            assert stream.next() == (lost, 0)
        assert stream.renew(kept) == second.renew(kept) == (kept, 50)
        assert stream.renew(lost) == (lost, 0)


def test_a_client_is_notified_on_a_new_stream_that_has_not_renewed_anything():
    with Etcd() as etcd, Client(etcd.address_for("a").endpoint) as a, Client(etcd.endpoint) as other:
        lost, kept = a.grant(60), other.grant(50)
        with Renewals(a) as stream, Renewals(other) as foreign:
            eventually(lambda: etcd.faults.open_streams("Lease/LeaseKeepAlive") == 2, "both are open")
            etcd.expire_leases(client="a", notify=True)
            assert stream.next() == (lost, 0)
            assert foreign.renew(kept) == (kept, 50)


@pytest.mark.parametrize("is_real", [False, True])
def test_a_member_that_is_cut_off_does_not_notify_its_clients(is_real):
    with Cluster() as cluster:
        follower = (cluster.leader + 1) % 3
        with Client(cluster[follower].endpoint) as client, Renewals(client) as stream:
            lost, kept = client.grant(60), client.grant(50)
            stream.renew(lost)
            cluster.cut(follower) if is_real else cluster[follower].outage("cut off")
            cluster.expire_leases(lease=lost, notify=True)
            cluster.heal() if is_real else cluster.clear_faults()
            assert stream.renew(kept) == (kept, 50)


def test_a_reused_lease_id_belongs_to_its_new_client(target, a, other):
    for client, name in (a, "a"), (other, "other"):
        client.call("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=7, TTL=60), rpc_pb2.LeaseGrantResponse)
        assert [lease.client for lease in target.leases()] == [name]
        target.expire_leases(lease=7)


def test_a_leases_owner_survives_a_restart_and_is_listed_without_a_login():
    with Etcd() as etcd, Client(etcd.address_for("a").endpoint) as a, Client(etcd.endpoint) as plain:
        a.grant(60), plain.grant(60)
        etcd._loop.run(etcd.control.enable_auth, "secret")
        etcd.restart()
        assert [lease.client for lease in etcd.leases()] == ["", "a"]
        assert etcd.expire_leases(client="a") == 1


def test_the_owner_is_remembered_as_long_as_the_lease_exists():
    timeline = Timeline(ManualClock(), max_entries=3)
    for lease in range(1, 10):
        timeline.add(entry := Entry("call", "a", call=SeenCall("Lease/LeaseGrant", b"", "a")))
        timeline.answer(entry, rpc_pb2.LeaseGrantResponse(ID=lease).SerializeToString())
    for lease in range(2, 9):
        timeline.lease_ended(lease, 1)
    assert [timeline.owner_of(lease) for lease in (1, 2, 9)] == ["a", "", "a"]


def test_a_delete_bypasses_faults_and_is_not_recorded_as_a_call(target, other):
    for key in "jobs/1", "jobs/2", "jobs/3", "other":
        target.put(key, "")
    with Watches(other, b"jobs/") as watches:
        target.fail("write", "no leader", times=None)
        target.clear_calls()
        assert (target.delete("jobs/1"), target.delete("jobs/1"), target.delete(prefix="jobs/")) == (1, 0, 2)
        assert watches.keys(3) == [b"jobs/1", b"jobs/2", b"jobs/3"]
    assert (target.items(), target.calls) == ({b"other": b""}, [])
    for arguments in {}, {"key": ""}, {"key": "other", "prefix": ""}:
        with pytest.raises(ValueError, match="prefix"):
            target.delete(**arguments)
    assert target.delete(prefix="") == 1


def test_a_delete_works_with_a_full_quota_and_access_control():
    with Etcd(auth=True) as etcd:
        etcd.put("k", "v")
        etcd.fill_quota()
        assert etcd.delete("k") == 1


def test_the_renewals_before_a_held_one_have_reached_the_leader():
    with Cluster() as cluster:
        follower = cluster[(cluster.leader + 1) % 3]
        cluster.sleep_at(cluster.leader, "beforeServeHTTPLeaseRenew", 0.2)  # so the follower reads ahead
        with Client(follower.endpoint) as client, follower.hold("Lease/LeaseKeepAlive", skip=2) as held:
            responses = client.keep_alive(iter([rpc_pb2.LeaseKeepAliveRequest(ID=client.grant(60))] * 3))
            held.wait(30)
            assert str(follower.timeline).count("60 s left") == 2
            held.release()
            assert [each.TTL for each in responses] == [60] * 3
