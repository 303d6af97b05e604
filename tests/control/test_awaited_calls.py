"""Waiting for a program's calls."""

import asyncio
import socket

import pytest
import trio

from etcdpb import rpc_pb2, v3lock_pb2
from rusd.testing import Cluster, Etcd, InconclusiveError
from tests.control.targets import COMPACTED, Renewals, Watches, refusal
from tests.support.waiting import eventually
from tests.testing.clients import SECONDS, Client


def begin_put(client, key):
    return client.begin("KV/Put", rpc_pb2.PutRequest(key=key, value=b"v"), rpc_pb2.PutResponse)


def test_past_and_future_calls_count(target, worker, other, pool):
    worker.put(b"jobs/1", b"")
    other.put(b"jobs/other", b"")
    waiting = pool.submit(
        target.wait_for_call, "write", prefix="jobs/", client="worker", count=2, timeout=SECONDS
    )
    worker.put(b"unrelated", b"")
    worker.put(b"jobs/2", b"")
    assert waiting.result().request.key == b"jobs/2"
    assert target.wait_for_call("KV/Put", skip=1, timeout=0).request.key == b"jobs/other"


def test_the_test_sees_the_effect_of_the_call(target, other):
    for key in (b"%d" % number for number in range(20)):
        writing = begin_put(other, key)
        target.wait_for_call("KV/Put", key=key, timeout=SECONDS)
        assert target.get(key) == b"v"
        writing.result()


def test_a_held_call_counts_when_it_is_applied_or_with_unserved(target, other):
    with target.hold("KV/Put"):
        writing = begin_put(other, b"k")
        assert target.wait_for_call("KV/Put", unserved=True, timeout=SECONDS).client == "other"
        with pytest.raises(InconclusiveError, match=r"1 call failed or had no response yet.*\n.*KV/Put k"):
            target.wait_for_call("KV/Put", timeout=0)
    target.wait_for_call("KV/Put", timeout=0)
    writing.result()


FAULTS = {
    "fail": lambda etcd: etcd.fail("write", "no leader"),
    "applied": lambda etcd: etcd.fail("write", "request timed out", applied=True),
    "drop_answer": lambda etcd: etcd.drop_answer("write"),
    "delay": lambda etcd: etcd.delay("write", 3600),
    "hold": lambda etcd: etcd.hold("write"),
    "no leader": lambda etcd: etcd.outage("no leader"),
    "cut off": lambda etcd: etcd.outage("cut off"),
    "silent": lambda etcd: etcd.outage("silent"),
}


@pytest.mark.parametrize("name", FAULTS)
def test_only_the_retry_counts_and_the_attempt_is_no_timeout(target, other, name):
    other.get(b"connect")
    fault = FAULTS[name](target)
    attempt = begin_put(other, b"attempt")
    target.wait_for_call("write", unserved=True, timeout=SECONDS)
    attempt.cancel()
    (entry,) = (each for each in target.timeline if each.call == "KV/Put")
    eventually(lambda: entry.is_done or entry.gave_up, "the client has given up")
    fault.__exit__(None, None, None)  # a late write is applied, but its client has no response
    with pytest.raises(InconclusiveError, match="pass unserved=True"):
        target.wait_for_call("write", timeout=0)
    with pytest.raises(TimeoutError):
        target.wait_for_call("write", key="another", timeout=0)
    other.put(b"retry", b"")
    assert target.wait_for_call("write", timeout=0).request.key == b"retry"


def test_a_failed_comparison_counts_but_an_error_or_an_expired_renewal_does_not(target, other):
    compare = {"key": b"k", "target": "VERSION", "version": 7}
    other.call("KV/Txn", rpc_pb2.TxnRequest(compare=[compare]), rpc_pb2.TxnResponse)
    target.wait_for_call("KV/Txn", timeout=0)
    assert "lease not found" in refusal(other.put, b"k", b"v", 404)
    with Renewals(other) as stream:
        assert stream.renew(404) == (404, 0)
        for method in ("KV/Put", "Lease/LeaseKeepAlive"):
            with pytest.raises(InconclusiveError):
                target.wait_for_call(method, timeout=0)
        stream.renew(lease := other.grant(60))
        assert target.wait_for_call("Lease/LeaseKeepAlive", timeout=0).request.ID == lease


@pytest.mark.parametrize("has_lease", [True, False])
def test_a_lock_call_counts_once_it_is_queued(target, other, has_lease):
    calls = []
    for count in (1, 2):
        request = v3lock_pb2.LockRequest(name=b"lock", lease=other.grant(60) if has_lease else 0)
        calls.append(other.begin("Lock/Lock", request, v3lock_pb2.LockResponse, "v3lockpb"))
        target.wait_for_call("Lock/Lock", count=count, timeout=SECONDS)
        assert len(target.items("lock/")) == count
    calls[1].cancel()


def test_a_watch_counts_only_once_it_exists(target, other):
    with Watches(other) as watches:
        with target.hold("Watch/Watch") as held:
            watches.send(create_request={"key": b"k"})
            held.wait(SECONDS)
            with pytest.raises(InconclusiveError, match="watch k"):
                target.wait_for_call("Watch/Watch", timeout=0)
        target.wait_for_call("Watch/Watch", key="k", timeout=SECONDS)
        target.put("k", "v")
        assert watches.next().created
        assert watches.keys(1) == [b"k"]
        watches.send(cancel_request={"watch_id": 0})
        assert watches.next().canceled
        with pytest.raises(TimeoutError, match="only 1 of 2 calls matched Watch/Watch within 0 s"):
            target.wait_for_call("Watch/Watch", count=2, timeout=0)


def test_a_timeout_shows_the_calls_that_arrived_instead(target, other):
    other.get(b"jobs/1")
    with pytest.raises(
        TimeoutError, match=r"no call matched write within 0 s\. Latest(.|\n)*jobs/1"
    ) as failure:
        target.wait_for_call("write", timeout=0)
    assert "event loop" not in str(failure.value)
    for arguments in {"count": 0}, {"timeout": -1}, {"client": "nobody"}:
        with pytest.raises(ValueError, match=r"must be|no client"):
            target.wait_for_call(**arguments)


async def together(*functions):
    if trio.lowlevel.in_trio_task():
        async with trio.open_nursery() as nursery:
            for function in functions:
                nursery.start_soon(function)
    else:
        await asyncio.gather(*(function() for function in functions))


RUNNERS = pytest.mark.parametrize(
    "run", [trio.run, lambda main: asyncio.run(main())], ids=["trio", "asyncio"]
)


@RUNNERS
def test_a_program_in_the_same_event_loop_runs_during_the_wait(run):
    seen, writes = [], []

    async def wait_for_call():
        seen.append(await etcd.wait_for_call_async("write", unserved=True, timeout=SECONDS))

    async def wait_for_hold():
        seen.append(await held.wait_async(SECONDS))

    async def program():
        for _ in range(3):  # so that the waits start first
            await (trio.sleep(0) if trio.lowlevel.in_trio_task() else asyncio.sleep(0))
        writes.append(begin_put(client, b"k"))

    with Etcd() as etcd, Client(etcd.endpoint) as client, etcd.hold("write") as held:
        run(lambda: together(wait_for_call, wait_for_hold, program))
    assert seen == ["KV/Put", "KV/Put"]


@RUNNERS
def test_a_wait_that_blocks_an_event_loop_suggests_the_async_method(run):
    async def main():
        with pytest.raises(TimeoutError, match=r"await etcd\.wait_for_call_async"):
            etcd.wait_for_call(timeout=0)
        with pytest.raises(TimeoutError, match=r"await held\.wait_async"):
            etcd.hold("write").wait(0)
        with pytest.raises(TimeoutError, match="no call"):
            await etcd.wait_for_call_async(timeout=0)

    with Etcd() as etcd:
        run(main)
        etcd.clear_faults()


def test_a_wait_can_be_cancelled():
    async def under_trio():
        with trio.move_on_after(0) as scope:
            await etcd.wait_for_call_async(timeout=3600)
        assert scope.cancelled_caught

    async def under_asyncio():
        with pytest.raises(TimeoutError, match=r"^$"):
            await asyncio.wait_for(etcd.wait_for_call_async(timeout=3600), 0.001)

    with Etcd() as etcd:
        trio.run(under_trio)
        asyncio.run(under_asyncio())
        assert etcd.put("k", "v")


@pytest.mark.parametrize("kind", ["refused", "silent"])
def test_a_wait_is_inconclusive_while_the_client_cannot_reach_the_server(target, worker, other, kind):
    other.get(b"k")
    with target.outage(kind, client="worker"):
        for client, calls in (("worker", "calls"), (None, 'calls of the client "worker"')):
            with pytest.raises(InconclusiveError, match=f'{calls} during the "{kind}" outage for worker'):
                target.wait_for_call("write", client=client, timeout=0)
        with pytest.raises(TimeoutError):
            target.wait_for_call("write", client="other", timeout=0)
    worker.get(b"k")
    with pytest.raises(TimeoutError):
        target.wait_for_call("write", client="worker", timeout=0)


def test_a_wait_is_inconclusive_until_a_client_has_left_its_killed_member():
    with Cluster(heartbeat_interval=20, election_timeout=200) as cluster:
        killed = (cluster.leader + 1) % 3
        with Client(cluster[killed].endpoint) as first, Client(cluster[killed - 1].endpoint) as second:
            first.get(b"k")
            cluster.kill(killed)
            with pytest.raises(InconclusiveError, match=f"to member{killed} while it is stopped"):
                cluster.wait_for_call("write", timeout=0)
            second.get(b"k", serializable=True)
            with pytest.raises(TimeoutError):
                cluster.wait_for_call("write", timeout=0)


def test_a_wait_is_inconclusive_if_the_only_address_of_a_new_client_is_at_a_killed_member():
    with Cluster(heartbeat_interval=20, election_timeout=200) as cluster:
        killed = (cluster.leader + 1) % 3
        cluster[killed].address_for("pinned")
        cluster.address_for("free")
        cluster.kill(killed)
        with pytest.raises(InconclusiveError, match=f"to member{killed} while it is stopped"):
            cluster.wait_for_call("write", client="pinned", timeout=0)
        with pytest.raises(TimeoutError):
            cluster.wait_for_call("write", client="free", timeout=0)
        with pytest.raises(InconclusiveError, match=f'calls of the client "pinned" to member{killed}'):
            cluster.wait_for_call("write", timeout=0)


def test_a_wait_is_inconclusive_while_a_client_connects_to_a_paused_member():
    with Cluster(heartbeat_interval=20, election_timeout=200) as cluster:
        member = cluster[number := (cluster.leader + 1) % 3]
        cluster.pause(number)
        with socket.create_connection((member.host, member.port)):
            eventually(member._describe_waiting, "the connection")
            with pytest.raises(InconclusiveError, match="while it is paused"):
                cluster.wait_for_call("write", timeout=0)


@pytest.mark.parametrize("by_client", [False, True])
def test_a_watch_from_a_compacted_revision_does_not_count(target, other, by_client):
    revision = [target.put("k", "v") for _ in range(2)][-1]
    if by_client:
        other.begin(
            "KV/Compact", rpc_pb2.CompactionRequest(revision=revision), rpc_pb2.CompactionResponse
        ).result()
    else:
        target.compact()
    with Watches(other) as watches:
        watches.create(b"k/", start=revision - 1)
        with pytest.raises(InconclusiveError):
            target.wait_for_call("Watch/Watch", timeout=0)
        assert watches.next().compact_revision
        watches.create(b"k/", start=revision)
        target.wait_for_call("Watch/Watch", timeout=SECONDS)


@pytest.mark.parametrize("is_held", [False, True])
def test_a_late_call_does_not_count_while_an_outage_blocks_its_response(target, other, is_held):
    resume = target.hold("write").release if is_held else target.delay("write", 3600).end
    writing = begin_put(other, b"k")
    target.wait_for_call("write", unserved=True, timeout=SECONDS)
    with target.outage("silent", client="other"):
        resume()
        with pytest.raises(InconclusiveError, match="no response yet"):
            target.wait_for_call("write", timeout=0)
    target.wait_for_call("write", timeout=SECONDS)
    writing.result(SECONDS)


def test_the_end_of_a_delay_keeps_the_order_of_the_writes(target, other):
    with target.delay("write", 3600):
        writes = []
        for count in range(1, 11):
            writes.append(begin_put(other, b"%d" % count))
            target.wait_for_call("write", unserved=True, count=count, timeout=SECONDS)
    revisions = [each.result(SECONDS).header.revision for each in writes]
    assert revisions == sorted(revisions)


def test_an_inconclusive_wait_points_at_the_test(target, other):
    target.fail("write", "no leader")
    begin_put(other, b"k").exception(SECONDS)
    with pytest.raises(InconclusiveError) as raised:
        target.wait_for_call("write", timeout=0)
    assert not [entry for entry in raised.traceback if entry.path.name == "awaited_calls.py"]


WATCH_FAULTS = {
    "break": lambda etcd: etcd.break_watches(),
    "compaction": lambda etcd: etcd.break_watches(COMPACTED),
    "refused": lambda etcd: etcd.outage().end(),
    "down": lambda etcd: etcd.outage("down").end(),
    "restart": lambda etcd: etcd.restart(),
}


@pytest.mark.parametrize("name", WATCH_FAULTS)
def test_a_wait_that_is_repeated_after_a_fault_needs_a_new_watch(name):
    with Etcd() as etcd, Client(etcd.endpoint) as client, Watches(client, b"a/"):
        etcd.wait_for_call("Watch/Watch", timeout=0)
        WATCH_FAULTS[name](etcd)
        for _ in range(2):
            with pytest.raises(TimeoutError, match="this wait repeats an earlier one"):
                etcd.wait_for_call("Watch/Watch", timeout=0)
        with Client(etcd.address_for("again").endpoint) as again, Watches(again, b"b/"):
            assert etcd.wait_for_call("Watch/Watch", timeout=0).client == "again"


def test_a_repeated_wait_counts_an_open_watch_and_the_calls_since_the_first_fault(target, other):
    other.put(b"k", b"old", other.grant(60))
    with Watches(other, b"a/"):
        for method in ("write", "Watch/Watch", "write"):  # without a fault, a wait can be repeated
            target.wait_for_call(method, timeout=0)
        other.put(b"before", b"")
        target.expire_leases(key="k")
        target.wait_for_call("Watch/Watch", timeout=0)
        with pytest.raises(TimeoutError, match=r"only the calls after \[expire the leases"):
            target.wait_for_call("write", timeout=0)
        other.put(b"k", b"new")
        target.compact()
        assert target.wait_for_call("write", timeout=0).request.value == b"new"


@pytest.mark.parametrize("change", [{"count": 2}, {"unserved": True}, {"key": "a"}])
def test_a_higher_count_or_another_filter_is_no_repetition(target, other, change):
    other.put(b"a", b"")
    target.wait_for_call("write", timeout=0)
    other.put(b"b", b"")
    target.compact()
    target.wait_for_call("write", timeout=0, **change)


def test_a_wait_for_fewer_calls_does_not_hide_a_repetition(target, other):
    for key in b"a", b"b":
        other.put(key, b"")
    target.wait_for_call("write", count=2, timeout=0)
    target.compact()
    other.put(b"c", b"")
    target.wait_for_call("write", timeout=0)
    with pytest.raises(TimeoutError, match="only 1 of 2 calls"):
        target.wait_for_call("write", count=2, timeout=0)
    target.compact()
    with pytest.raises(TimeoutError, match="this wait repeats an earlier one"):
        target.wait_for_call("write", timeout=0)


def test_a_repeated_wait_counts_a_call_that_was_held_until_then(target, other):
    other.put(b"first", b"")
    with target.hold("write") as held:
        target.wait_for_call("write", timeout=0)
        writing = begin_put(other, b"held")
        held.wait(SECONDS)
    assert target.wait_for_call("write", timeout=SECONDS).request.key == b"held"
    writing.result()


@pytest.mark.parametrize("is_cleared", [False, True])
def test_a_wait_of_an_earlier_test_is_not_repeated(is_cleared):
    with Etcd() as etcd, Client(etcd.endpoint) as client:
        for _ in range(2):
            client.put(b"k", b"")
            etcd.compact()
            etcd.wait_for_call("write", timeout=0)
            if is_cleared:
                etcd.clear_calls()
            else:
                etcd.timeline.test_began = etcd.timeline.last_number


@pytest.mark.parametrize("locked_out", [None, "app"])
def test_an_empty_list_of_calls_is_inconclusive_while_its_client_is_refused(target, locked_out):
    with Client(target.address_for("app").endpoint) as app:
        app.get(b"k")
    with target.outage(client=locked_out):
        assert target.calls_matching("read", client="app") == ["KV/Range"]
        for client in {locked_out, "app"}:
            with pytest.raises(InconclusiveError, match='during the "refused" outage'):
                target.calls_matching("write", client=client)
        if locked_out:  # a test may poll for the client that takes over
            assert target.calls_matching("write") == target.calls_matching("write", client="other") == []
    assert target.calls_matching("write", client="app") == []


def test_a_list_of_calls_is_inconclusive_if_the_clients_only_address_is_refused():
    with Cluster(2, heartbeat_interval=20, election_timeout=200) as cluster:
        cluster[0].address_for("app")
        with cluster[0].outage(client="app"), pytest.raises(InconclusiveError):
            cluster.calls_matching("read", client="app")


def test_a_list_of_calls_is_inconclusive_only_if_all_members_are_down():
    with Cluster(2, heartbeat_interval=20, election_timeout=200) as cluster, cluster[0].outage("down"):
        assert cluster.calls_matching("write") == []
        with pytest.raises(InconclusiveError):
            cluster[0].calls_matching("write")
        with cluster[1].outage(), pytest.raises(InconclusiveError):
            cluster.calls_matching("write")
