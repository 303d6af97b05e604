"""A fault that hits nothing fails the test."""

import socket

import pytest

from etcdpb import rpc_pb2
from rusd.control.spelling import respell
from rusd.testing import Cluster, Etcd
from tests.control.targets import Renewals, Watches, refusal
from tests.support.waiting import eventually
from tests.testing.clients import SECONDS, Client
from tests.testing.pages import api_of

COMPACTED = "required revision has been compacted"

FAULTS = {
    "the delay of write of jobs?/.* hit no call": lambda etcd, at: etcd.delay("write", 0, prefix=at),
    "the hold of write of jobs?/.* hit no call": lambda etcd, at: etcd.hold("write", prefix=at),
    "the hold of events of jobs?/.* hit no event": lambda etcd, at: etcd.hold_events(prefix=at),
    "the lag of events of jobs?/.* hit no event": lambda etcd, at: etcd.lag_events(60, prefix=at),
    "break_watches.. found no watch of jobs?/": lambda etcd, at: etcd.break_watches(prefix=at),
    "found no watch of jobs?/": lambda etcd, at: etcd.break_watches(COMPACTED, prefix=at),
}


@pytest.fixture(autouse=True)
def no_grace(monkeypatch):
    monkeypatch.setattr("rusd.control.holds.FIRST_HIT_SECONDS", 0)


def begin_put(client, key):
    return client.begin("KV/Put", rpc_pb2.PutRequest(key=key, value=b"v"), rpc_pb2.PutResponse)


def end(fault):
    """End a fault as its ``with`` block would."""
    if not isinstance(fault, int):
        fault.__exit__(None, None, None)


@pytest.mark.parametrize("problem", FAULTS)
def test_a_mistyped_prefix_fails_the_test_even_after_the_fault_has_ended(target, other, problem):
    with Watches(other, b"jobs/") as watches:
        fault = FAULTS[problem](target, "job/")
        other.put(b"jobs/1", b"v")
        assert watches.keys(1) == [b"jobs/1"]
        end(fault)
    with pytest.raises(AssertionError, match=f"{problem}.*call clear_faults"):
        target.check_faults()
    target.clear_faults()
    target.check_faults()


@pytest.mark.parametrize("problem", FAULTS)
def test_a_fault_that_hits_passes(target, other, problem):
    with Watches(other, b"jobs/"):
        fault = FAULTS[problem](target, "jobs/")
        writing = begin_put(other, b"jobs/1")
        if hasattr(fault, "wait"):
            fault.wait(SECONDS)
        target.wait_for_call("write", unserved=True, timeout=SECONDS)
        end(fault)
        writing.result()
    target.check_faults()


def test_a_release_waits_for_the_first_call_instead_of_racing_with_it(target, other, pool, monkeypatch):
    monkeypatch.setattr("rusd.control.holds.FIRST_HIT_SECONDS", SECONDS)
    held = target.hold("write")
    releasing = pool.submit(held.release)
    other.put(b"k", b"v")
    releasing.result()
    assert held.calls == ["KV/Put"]


def test_renewals_need_a_stream(target, other):
    with Renewals(other) as stream:
        stream.renew(other.grant(60))
        target.break_renewals()
    target.check_faults()
    target.break_renewals()
    with pytest.raises(
        AssertionError, match=r'for each renewal, use fail\("Lease/LeaseKeepAlive", "no leader"'
    ):
        target.check_faults()


def test_logins_need_a_token(target):
    target.expire_logins()
    with pytest.raises(AssertionError, match="found no valid token"):
        target.check_faults()


@pytest.mark.parametrize("is_first", [False, True])
def test_ignoring_the_hint_excuses_a_missing_watch_in_this_test_only(target, is_first):
    target.take_hints()
    steps = [lambda: target.ignore_hint("no-watch"), target.break_watches]
    for step in steps[:: 1 if is_first else -1]:
        step()
    assert not target.take_hints()  # the helpers take the hints before they check the faults
    target.check_faults()
    target.break_watches()
    with pytest.raises(AssertionError, match="found no watch"):
        target.check_faults()


@pytest.mark.parametrize("kind", ["no leader", "cut off", "silent"])
@pytest.mark.parametrize("when", ["before", "after", "in the previous test", "never"])
def test_an_outage_needs_its_address_to_be_used_in_this_test(target, other, kind, when):
    address = target.address_for("outage")

    def use():
        with Client(address.endpoint) as client:
            client.get(b"k")
        target.outage(client=address).end()  # an open connection would count for a later outage

    target.take_hints()  # which begins a test
    other.get(b"k")
    if when in ("before", "in the previous test"):
        use()
    target.clear_calls()
    if when == "in the previous test":
        target.take_hints()
    target.outage(kind, client=address).end()
    if when == "after":
        use()
    if when in ("before", "after"):
        target.check_faults()
    else:
        with pytest.raises(AssertionError, match=f'"{kind}" outage for outage hit nothing'):
            target.check_faults()


@pytest.mark.parametrize(("kind", "client"), [("refused", None), ("down", None), ("refused", "app")])
def test_a_program_may_meet_only_refused_connections(kind, client):
    with Etcd() as etcd, Client(etcd.address_for("other").endpoint) as other:
        address = etcd.address_for(client) if client else etcd
        if client:
            other.get(b"k")  # another named client proves nothing
        with etcd.outage(kind, client=client), pytest.raises(ConnectionRefusedError):
            socket.create_connection((address.host, address.port))


@pytest.mark.parametrize("size", [1, 2])
def test_a_refused_outage_has_missed_if_the_program_uses_the_servers_own_address(size):
    with Cluster(size) as cluster, Client(cluster[0].endpoint) as misdirected:
        address = cluster.address_for("app")
        cluster.outage(client=address).end()
        cluster.check_faults()
        misdirected.get(b"k")
        with pytest.raises(AssertionError, match=f"its address {address.url}.* own, {cluster[0].url}"):
            cluster.check_faults()
        with Client(address.endpoints[-1]) as app:
            app.get(b"k")


def test_a_program_may_fail_over_from_a_member_that_refuses_it_from_the_start():
    with Cluster(2) as cluster, Client(cluster[0].endpoint) as observer:
        address = cluster.address_for("app")
        with cluster[0].outage(client=address), Client(address.endpoints[1]) as app:
            observer.get(b"k")
            app.get(b"k")
        cluster[1].outage().end()


@pytest.mark.parametrize("method", ["fail", "drop_answer"])
@pytest.mark.parametrize("prefix", ["jobs/", "job/"])
def test_the_end_of_an_endless_failure_excuses_no_mistyped_prefix(target, other, method, prefix):
    error = ["no leader"] if method == "fail" else []
    with getattr(target, method)("write", *error, prefix=prefix, times=None) as failure:
        attempt = begin_put(other, b"jobs/1")
        target.wait_for_call("write", unserved=True, timeout=SECONDS)
        attempt.cancel()
    other.put(b"jobs/1", b"v")
    failure.end()
    if prefix == "jobs/":
        target.check_faults()
    else:
        with pytest.raises(AssertionError, match=r"write of job/.* no matching call arrived\. If that is"):
            target.check_faults()


def test_ending_a_failure_leaves_the_others(target, other):
    first = target.fail("write", "no leader", times=None)
    target.fail("write", "too many requests")
    assert "no leader" in refusal(other.put, b"k", b"v")
    first.end()
    assert "too many requests" in refusal(other.put, b"k", b"v")
    target.check_faults()


@pytest.mark.parametrize("is_ended", [False, True])
def test_errors_that_are_left_over_suggest_an_endless_failure(target, other, is_ended):
    failure = target.fail("write", "permission denied", times=5)
    refusal(other.put, b"k", b"v")
    if is_ended:
        failure.end()
    with pytest.raises(AssertionError, match=r"only 1 matching call arrived.*pass times=None"):
        target.check_faults()


def test_the_api_ends_a_failure_by_its_id():
    with Etcd() as etcd, Client(etcd.endpoint) as client:
        api = api_of(etcd.timeline_url)
        failure = api("/fail", {"method": "write", "error": "no leader", "times": None})[1]["result"]
        assert api("/end-failure", {"failure": failure + 1})[0] == 400
        refusal(client.put, b"k", b"v")
        assert api("/end-failure", {"failure": failure}) == (200, {})
        client.put(b"k", b"v")


def test_a_connection_without_a_call_is_enough_for_an_outage():
    with Etcd() as etcd, etcd.outage("silent"), socket.create_connection((etcd.host, etcd.port)):
        eventually(lambda: not etcd.unmet(), "the server has accepted the connection")


def test_an_outage_of_a_member_that_no_client_uses_fails_the_clusters_test():
    with Cluster(2) as cluster, Client(cluster[0].endpoint) as client:
        client.get(b"k")
        cluster[0].outage("silent").end()
        cluster.outage("silent").end()
        cluster.check_faults()
        cluster[1].outage("silent").end()
        with pytest.raises(AssertionError, match=f"outage on {cluster[1].name} hit nothing"):
            cluster.check_faults()
        cluster.clear_faults()


def test_the_faults_of_the_page_are_exempt():
    with Etcd() as etcd:
        api = api_of(etcd.timeline_url)
        for path, body in ("/fail", {"error": "no leader"}), ("/hold", {}), ("/delay", {"seconds": 1}):
            assert api(f"{path}?by=page", {"method": "write", **body})[0] == 200
        api("/break-watches?by=page", {})
        assert api("/unmet") == (200, [])
        api("/break-watches", {})
        assert len(api("/unmet")[1]) == 1
        etcd.clear_faults()


def test_ending_a_delay_applies_its_calls_and_leaves_other_delays(target, other):
    with target.delay("write", float("inf"), key="b"):
        with target.delay("write", float("inf"), key="a") as delay:
            writes = begin_put(other, b"a"), begin_put(other, b"b")
            target.wait_for_call("write", count=2, unserved=True, timeout=SECONDS)
        assert list(target.items()) == [b"a"]
        other.put(b"a", b"at once")
        delay.end()
    assert all(each.result() for each in writes)
    target.check_faults()


@pytest.mark.parametrize(
    ("language", "expected"),
    [
        ("Go", "ClearFaults(), Fail(x), AddressFor, rusdtest.Unserved(), rusdtest.Always()"),
        ("Node", "clearFaults(), fail(x), addressFor, { unserved: true }, { times: null }"),
        ("Java", "clearFaults(), fail(x), addressFor, Option.unserved(), Option.always()"),
    ],
)
def test_a_message_uses_the_names_of_its_language(language, expected):
    assert respell("clear_faults(), fail(x), address_for, unserved=True, times=None", language) == expected
    unchanged = "the hold of jobs/clear_faults may fail, see /hold_events and my_address_for"
    assert respell(unchanged, language) == unchanged


def test_a_progress_notification_is_no_hit_for_a_mistyped_key(target, other):
    with Watches(other, b"config/") as watches, target.hold_events(key="config/mistyped"):
        watches.send(progress_request={})
        watches.send(create_request={"key": b"other"})
        target.wait_for_call("Watch/Watch", key="other", timeout=SECONDS)
    with pytest.raises(AssertionError, match="config/mistyped"):
        target.check_faults()
    target.clear_faults()


@pytest.mark.parametrize("by_wait", [False, True])
def test_a_check_for_no_call_fails_if_the_program_has_the_wrong_address(by_wait):
    with Etcd() as etcd, Client(etcd.endpoint) as misdirected:
        address = etcd.address_for("standby")
        misdirected.put(b"k", b"v")
        assert not etcd.calls_matching("read", client=address)
        etcd.check_faults()
        if by_wait:
            with pytest.raises(TimeoutError):
                etcd.wait_for_call("write", client=address, timeout=0)
        else:
            assert not etcd.calls_matching("write", client=address)
        with pytest.raises(AssertionError, match=r"Give the program the address from address_for"):
            etcd.check_faults()
        with Client(address.endpoint) as standby:
            standby.get(b"k")
