"""A client that is cut off learns nothing newer than the beginning of its outage."""

import itertools

import grpc
import pytest

from etcdpb import rpc_pb2, v3election_pb2, v3lock_pb2
from rusd.control import leaderless
from rusd.testing import Etcd
from rusd.testing.real_etcd import RealEtcd
from tests.control.targets import TARGETS, Renewals, Watches, refusal, started
from tests.support.tools import etcd_binary
from tests.support.waiting import eventually
from tests.testing.clients import SECONDS, Client

KEYS = {"key": b"a/", "range_end": b"a0", "serializable": True}
FUTURE = "etcdserver: mvcc: required revision is a future revision"
TIMEOUT = "etcdserver: request timed out"
NO_LEADER = "etcdserver: no leader"


@pytest.fixture(scope="module", params=[*TARGETS, pytest.param("real", marks=pytest.mark.full)])
def running_target(request):
    with RealEtcd(str(etcd_binary())) if request.param == "real" else started(request.param) as target:
        yield target


@pytest.fixture
def worker(target, monkeypatch):
    monkeypatch.setattr(leaderless, "TIMEOUT_SECONDS", 0.0)
    with Client(target.address_for("worker").endpoints[-1]) as client:
        yield client


def ask(client, method, **fields):
    *_, last = client.responses(method, **fields)
    return last


def comparisons():
    targets = {"VALUE": {"value": b"old"}, "VERSION": {"version": 1}, "LEASE": {}, "MOD": {}, "CREATE": {}}
    keys = {"key": b"a/1"}, {"key": b"a/2"}, {"key": b"a/3"}, {"key": b"a/", "range_end": b"a0"}
    for key, target, result in itertools.product(keys, targets, ("EQUAL", "NOT_EQUAL", "LESS", "GREATER")):
        yield {"target": target, "result": result} | key | targets[target]


def test_each_local_call_repeats_its_response_from_before_the_outage(target, worker, other):
    older = target.put("a/1", "older")
    target.put("a/1", "old"), target.put("a/2", "old")
    branches = {"success": [{"request_range": KEYS}], "failure": [{"request_range": KEYS | {"limit": 1}}]}
    calls = [
        *((name, KEYS | it) for name in ("KV/Range", "KV/RangeStream") for it in ({}, {"revision": older})),
        *(("KV/Txn", branches | {"compare": [each]}) for each in comparisons()),
        ("Maintenance/HashKV", {}),
        ("Lease/LeaseLeases", {}),
        ("Cluster/MemberList", {}),
    ]
    worker.get(b"a/1")  # a follower catches up
    before = [ask(worker, method, **fields) for method, fields in calls]
    with target.outage("cut off", client="worker"):
        status = ask(worker, "Maintenance/Status")
        other.put(b"a/1", b"new", other.grant(60)), target.delete("a/2")
        newer = target.put("a/3", "new")
        with Client(target.address_for("other").endpoints[-1]) as same_member:
            assert same_member.get(b"a/3") == b"new"
        assert [ask(worker, method, **fields) for method, fields in calls] == before
        assert ask(worker, "Maintenance/Status") == status
        assert status.header.revision == before[0].header.revision
        for method in ("KV/Range", "KV/RangeStream"):
            assert refusal(lambda m=method: ask(worker, m, revision=newer, **KEYS)) == FUTURE
        for method in ("Maintenance/Hash", "Maintenance/Snapshot"):
            assert refusal(ask, worker, method) == TIMEOUT
    assert worker.get(b"a/1", serializable=True) == b"new"


@pytest.mark.parametrize(("kind", "error"), [("cut off", TIMEOUT), ("no leader", NO_LEADER)])
def test_a_read_fails_if_its_revision_is_compacted(target, worker, kind, error):
    target.put("a/1", "old")
    with target.outage(kind, client="worker"):
        target.put("a/1", "new")
        target.compact()
        with Client(target.address_for("other").endpoints[-1]) as same_member:
            same_member.get(b"a/1")
        assert refusal(lambda: ask(worker, "KV/Range", **KEYS)) == error
        assert refusal(lambda: ask(worker, "KV/RangeStream", **KEYS)) == error
        assert refusal(lambda: ask(worker, "KV/Txn", success=[{"request_range": KEYS}])) == error


def test_no_leader_serves_stale_reads_leaves_streams_open_and_fails_other_calls_at_once(
    target, worker, monkeypatch
):
    monkeypatch.setattr(leaderless, "TIMEOUT_SECONDS", float("inf"))
    target.put("a/1", "old")
    lease = worker.grant(60)
    with Watches(worker, b"a/") as watches, Renewals(worker) as renewals:
        renewals.renew(lease)
        with target.outage("no leader", client="worker"):
            target.put("a/1", "new")
            assert worker.get(b"a/1", serializable=True) == b"old"
            assert not ask(worker, "Maintenance/Status").leader
            assert refusal(worker.get, b"a/1") == refusal(worker.put, b"k", b"v") == NO_LEADER
            assert refusal(renewals.renew, lease) == NO_LEADER
            assert [watch.events for watch in target.watches()] == [0]
        assert watches.keys(1) == [b"a/1"]


def test_overlapping_outages_show_the_oldest_data(target, worker):
    target.put("k", "1")
    worker.get(b"k")
    with target.outage("cut off", client="worker"):
        target.put("k", "2")
        with target.outage("cut off"):
            assert worker.get(b"k", serializable=True) == b"1"


def test_a_new_watch_starts_at_the_old_revision_and_reports_no_newer_progress(target, worker):
    revision = target.put("a/1", "old")
    worker.get(b"a/1")
    with Watches(worker, b"b/") as old, Watches(worker) as new:
        with target.outage("cut off", client="worker"):
            target.put("a/2", "new"), target.put("b/1", "new")
            new.send(create_request={"key": b"a/", "range_end": b"a0"})
            assert new.next().header.revision == revision
            with Client(target.address_for("other").endpoints[-1]) as same_member:
                same_member.get(b"b/1")
            old.send(progress_request={})
            progress = old.next()
            assert (progress.header.revision, list(progress.events)) == (revision, [])
        assert (new.keys(1), old.keys(1)) == ([b"a/2"], [b"b/1"])


@pytest.mark.parametrize("kind", ["cut off", "no leader"])
def test_a_waiting_lock_is_granted_only_after_the_outage(target, worker, other, kind):
    held = ask(other, "Lock/Lock", name=b"l")
    request = v3lock_pb2.LockRequest(name=b"l")
    waiting = worker.begin("Lock/Lock", request, v3lock_pb2.LockResponse, "v3lockpb")
    eventually(lambda: len(target.items("l/")) == 2, "the place in the queue")
    with target.outage(kind, client="worker"):
        ask(other, "Lock/Unlock", key=held.key)
        with pytest.raises(grpc.FutureTimeoutError):
            waiting.result(0.1)
    assert waiting.result(SECONDS).key


@pytest.mark.parametrize("gives_up", [False, True])
@pytest.mark.parametrize("kind", ["cut off", "no leader"])
def test_a_turn_during_an_outage_is_lost_with_the_lease_or_the_call(target, worker, other, kind, gives_up):
    held = ask(other, "Lock/Lock", name=b"l")
    request = v3lock_pb2.LockRequest(name=b"l", lease=worker.grant(60))
    waiting = worker.begin("Lock/Lock", request, v3lock_pb2.LockResponse, "v3lockpb")
    target.wait_for_call("Lock/Lock", client="worker", timeout=SECONDS)
    with target.outage(kind, client="worker"):
        ask(other, "Lock/Unlock", key=held.key)
        with pytest.raises(grpc.FutureTimeoutError):
            waiting.result(0.1)
        if gives_up:
            waiting.cancel()
            eventually(lambda: "gave up" in target.timeline, "the cancellation")
        else:
            target.expire_leases(client="worker")
    if not gives_up:
        assert waiting.exception(SECONDS).details() == "mutex: session is expired"
    eventually(lambda: not target.items("l/"), "the key is deleted")


def test_a_client_that_is_cut_off_keeps_its_place_in_the_queue_until_the_end(target, worker, other):
    ask(other, "Election/Campaign", name=b"e")
    request = v3election_pb2.CampaignRequest(name=b"e")
    waiting = worker.begin("Election/Campaign", request, v3election_pb2.CampaignResponse, "v3electionpb")
    eventually(lambda: len(target.items("e/")) == 2, "the place in the queue")
    with target.outage("cut off", client="worker"):
        waiting.cancel()
        ask(worker, "Maintenance/Status"), other.put(b"k", b"v")
        assert len(target.items("e/")) == 2
    eventually(lambda: len(target.items("e/")) == 1, "the key is deleted")


def test_an_observer_gets_its_updates_after_the_outage(target, worker, other, pool):
    leader = ask(other, "Election/Campaign", name=b"e", value=b"1").leader
    updates = worker.responses("Election/Observe", name=b"e")
    assert next(updates).kv.value == b"1"
    with target.outage("cut off", client="worker"):
        for value in (b"2", b"3"):
            ask(other, "Election/Proclaim", leader=leader, value=value)
        update = pool.submit(next, updates)
        with pytest.raises(TimeoutError):
            update.result(0.1)
    assert [update.result(SECONDS).kv.value, next(updates).kv.value] == [b"2", b"3"]
    updates.cancel()


def test_a_held_write_that_is_released_without_a_leader_fails(target, worker):
    with target.hold("KV/Put") as held:
        put = worker.begin("KV/Put", rpc_pb2.PutRequest(key=b"k"), rpc_pb2.PutResponse)
        held.wait()
        target.outage("no leader")
    assert refusal(put.result) == "etcdserver: no leader"


def test_without_a_known_state_local_calls_time_out(monkeypatch):
    monkeypatch.setattr(leaderless, "TIMEOUT_SECONDS", 0.0)
    with Etcd() as etcd:
        with etcd.outage("down"):
            etcd.outage("cut off")
        with Client(etcd.endpoint) as client:
            assert refusal(lambda: client.get(b"k", serializable=True)) == TIMEOUT


def test_a_change_of_the_members_waits_for_the_end(target, worker):
    with target.outage("cut off", client="worker"):
        request = rpc_pb2.MemberUpdateRequest(ID=1, peerURLs=["http://member.invalid:2380"])
        update = worker.begin("Cluster/MemberUpdate", request, rpc_pb2.MemberUpdateResponse)
        with pytest.raises(grpc.FutureTimeoutError):
            update.result(0.1)
    assert refusal(update.result) == "etcdserver: member not found"
