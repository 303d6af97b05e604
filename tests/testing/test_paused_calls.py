"""When the calls at a paused member count, are listed, are served, and are lost.

With ``timeout=0``, only the hint tells whether ``wait_for_call`` has counted a call at once or in the end.
"""

import http.client
import json
import queue
import subprocess
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, nullcontext

import grpc
import pytest
import trio
import trio.testing

from etcdpb import rpc_pb2, v3election_pb2
from rusd.control import Faults, SeenCall, Timeline
from rusd.control.entries import Entry
from rusd.control.pauses import PausedCalls
from rusd.environment import RealClock
from rusd.testing import Cluster, InconclusiveError, TrioClock
from rusd.testing.ports import free_port
from rusd.testing.run.recording import Recorder
from tests.support.tools import etcd_binary
from tests.support.waiting import eventually
from tests.testing.clients import SECONDS, Client
from tests.testing.test_visible_calls import NEEDS_LEADER, NO_LEADER, working

SERVERS = ["rusd", pytest.param("etcd", marks=pytest.mark.full)]


@pytest.fixture
def alone():
    with working(1) as worker:
        worker.cluster.clear_calls()
        yield worker


@pytest.fixture(params=SERVERS)
def worker(request):
    """A client of a follower."""
    with working(3, str(etcd_binary()) if request.param == "etcd" else "") as worker:
        worker.cluster.clear_calls()
        yield worker


def awaited(target, method="write", **options):
    """Return the key of the call that ``wait_for_call`` finds now, or None if only failed calls match."""
    try:
        return target.wait_for_call(method, timeout=0, **options).request.key.decode()
    except InconclusiveError:
        return None


def keys(target):
    return [call.request.key.decode() for call in target.calls]


def watch(worker, **options):
    request = rpc_pb2.WatchRequest(create_request={"key": b"a"}).SerializeToString()
    stream = worker.channel.unary_stream("/etcdserverpb.Watch/Watch")(request, timeout=SECONDS, **options)
    eventually(lambda: "Watch/Watch" in worker.cluster.calls, "the watch request arrives")
    return stream


def http_to(member):
    return closing(http.client.HTTPConnection(member.host, member.port, timeout=SECONDS))


@contextmanager
def resumed_without_leader(cluster):
    cluster.lose_leader(3600)
    with ThreadPoolExecutor() as threads:
        resuming = threads.submit(cluster.resume, 0)  # which waits for a leader
        try:
            yield
        finally:
            cluster.lose_leader(0)
        resuming.result()


# -- wait_for_call


def test_a_failover_is_awaited_instead_of_the_attempt_that_hangs(worker):
    cluster = worker.cluster
    cluster.pause(worker.index)
    first = worker.put("first")
    for target in (cluster, cluster[worker.index]):
        assert awaited(target) is None
        assert awaited(target, unserved=True) == "first"
    with Client(cluster[cluster.leader].endpoint) as other:
        other.put(b"retry", b"")
    assert awaited(cluster) == "retry"
    assert awaited(cluster, count=2) is None
    with pytest.raises(TimeoutError, match="only 2 of 3 calls"):
        awaited(cluster, count=3, unserved=True)
    cluster.resume(worker.index)
    first.result()
    assert awaited(cluster) == "first"  # a repeated wait counts only what was served since the resume
    assert awaited(cluster, skip=1) == "first"


def test_a_call_that_was_lost_or_refused_counts_only_with_unserved(alone):
    cluster = alone.cluster
    cluster.pause(0)
    alone.put("lost")
    cluster.restart(0)
    alone.channel.unary_unary("/etcdserverpb.KV/Put").future(b"\xff", wait_for_ready=True).exception()
    cluster.pause(0)
    assert awaited(cluster, "KV/Put") is None
    assert awaited(cluster, "KV/Put", count=2, unserved=True) == ""


def test_a_retry_is_awaited_instead_of_the_attempt_without_a_leader(alone):
    cluster = alone.cluster
    cluster.lose_leader(3600)
    assert alone.put("first", metadata=NEEDS_LEADER).details() == NO_LEADER
    assert awaited(cluster) is None
    assert awaited(cluster, unserved=True) == "first"
    cluster.lose_leader(0)
    alone.put("retry").result()
    assert awaited(cluster) == "retry"


def test_an_abandoned_call_never_counts_although_a_write_is_applied(worker):
    cluster = worker.cluster
    cluster.pause(worker.index)
    worker.give_up(worker.begin("/v3electionpb.Election/Campaign", v3election_pb2.CampaignRequest(name=b"b")))
    worker.give_up(worker.put("a"))
    cluster.resume(worker.index)
    eventually(lambda: list(cluster.items("a")) == [b"a"] and worker.entries[-1].is_done, "it is applied")
    assert awaited(cluster) is None


def test_a_watch_request_at_a_paused_member_counts_only_when_the_watch_exists(alone):
    alone.cluster.pause(0)
    stream = watch(alone)
    alone.cluster.wait_for_call("Watch/Watch", timeout=0, unserved=True)
    assert awaited(alone.cluster, "Watch/Watch") is None
    alone.cluster.resume(0)
    alone.cluster.wait_for_call("Watch/Watch", timeout=SECONDS)
    assert len(alone.cluster.watches()) == 1
    stream.cancel()


def test_a_call_from_the_previous_test_counts_only_if_it_is_served_in_this_one(alone):
    cluster = alone.cluster
    cluster.pause(0)
    put = alone.put("a")
    cluster.timeline.test_began = cluster.timeline.last_number
    with pytest.raises(TimeoutError):
        awaited(cluster)
    cluster.resume(0)
    put.result()
    assert awaited(cluster) == "a"


def test_the_option_must_be_a_boolean(alone):
    with pytest.raises(ValueError, match="unserved"):
        awaited(alone.cluster, unserved="no")


# -- RUSD_MAX_CALLS


@pytest.mark.full
@pytest.mark.parametrize(
    "command",
    [
        "cluster",
        "cluster --on-demand",
        "run -- true",
        "explore --actor true",
        "explore --envtest true",
        "fault-proxy --upstream http://127.0.0.1:1 --listen http://127.0.0.1:0",
    ],
)
def test_each_command_names_a_variable_with_a_wrong_value(command, monkeypatch, tmp_path):
    monkeypatch.setenv("RUSD_MAX_CALLS", "wrong")
    line = [sys.executable, "-m", "rusd", *command.split()]
    done = subprocess.run(line, cwd=tmp_path, capture_output=True, text=True, timeout=SECONDS, check=False)
    assert done.returncode == 2
    assert "error: RUSD_MAX_CALLS must be" in done.stderr


def test_recorders_that_offer_no_wait_ignore_a_wrong_value(monkeypatch):
    monkeypatch.setenv("RUSD_MAX_CALLS", "wrong")
    assert Faults(RealClock(), max_calls=0).calls == []  # as for each watch in the lab
    assert Recorder("unused", last=1)


def test_a_write_that_is_too_large_to_be_read_may_have_had_any_key(alone):
    assert "request is too large" in alone.put("read", bytes(1_600_000)).details()
    assert awaited(alone.cluster, key="read") is None
    with pytest.raises(TimeoutError):
        awaited(alone.cluster, key="unread")
    assert "larger than max" in alone.put("unread", bytes(2 << 20)).details()
    assert awaited(alone.cluster, key="unread") is None


# -- clear_calls


@pytest.mark.parametrize("is_member", [False, True])
def test_a_cleared_call_is_listed_again_once_when_it_is_served(alone, is_member):
    cluster, member = alone.cluster, alone.cluster[0]
    target = member if is_member else cluster
    cluster.pause(0)
    cleared = alone.put("cleared")
    target.clear_calls()
    target.clear_calls()
    with pytest.raises(TimeoutError):
        awaited(target)
    alone.put("later")
    assert (keys(member), keys(cluster)) == (["later"], ["cleared"] * is_member + ["later"])
    cluster.resume(0)
    cluster.pause(0)
    cluster.resume(0)
    assert sorted(keys(member)) == sorted(keys(cluster)) == ["cleared", "later"]
    cleared.result()
    assert awaited(target) == "cleared"


def test_a_wait_counts_a_call_once_although_it_was_listed_twice(worker, monkeypatch):
    cluster, waits, wait_until = worker.cluster, queue.Queue(), Timeline.wait_until

    async def report_and_wait(timeline, condition, seconds):
        waits.put(seconds)
        return await wait_until(timeline, condition, seconds)

    cluster.pause(worker.index)
    first = worker.put("first")
    monkeypatch.setattr(Timeline, "wait_until", report_and_wait)
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(cluster.wait_for_call, count=2, timeout=SECONDS)
        assert waits.get(timeout=SECONDS) == SECONDS  # a wait that began later would miss the cleared call
        cluster.clear_calls()
        cluster.resume(worker.index)
        first.result()
        worker.put("second")
        assert waiting.result().request.key == b"second"


# -- resuming


async def test_consecutive_calls_of_one_method_start_together():
    paused, started = PausedCalls("", Timeline(TrioClock()), Counter), []
    paused.begin()
    iteration = 0
    for method in ["KV/Put"] * 1000 + ["KV/Range"]:
        paused.add(Entry("call", call=SeenCall(method, b"")), lambda: started.append(iteration))
    async with trio.open_nursery() as nursery:
        paused.end(nursery)
        while paused.is_active:
            iteration += 1
            await trio.lowlevel.checkpoint()
    assert started[-2] < started[-1] < 200
    assert max(Counter(started).values()) < 200  # or the member would miss its heartbeats


@pytest.mark.parametrize(("size", "is_lost"), [(1, False), (3, True)])
def test_a_long_pause_loses_the_waiting_writes_of_a_member_with_peers(monkeypatch, size, is_lost):
    monkeypatch.setattr("rusd.control.pauses.PEER_TIMEOUT_SECONDS", 0)
    with working(size) as worker:
        cluster = worker.cluster
        put, get = (worker.channel.unary_unary(f"/etcdserverpb.KV/{each}") for each in ("Put", "Range"))
        cluster.clear_calls()
        cluster.pause(worker.index)
        write = put.future(rpc_pb2.PutRequest(key=b"late", value=b"1").SerializeToString(), timeout=SECONDS)
        read = get.future(rpc_pb2.RangeRequest(key=b"late").SerializeToString(), timeout=SECONDS)
        local_read = rpc_pb2.RangeRequest(key=b"other", serializable=True).SerializeToString()
        if is_lost:
            cluster.put("other", "1")
        stale = get.future(local_read, timeout=SECONDS)
        cluster.wait_for_call(count=3, timeout=SECONDS, unserved=True)
        cluster.resume(worker.index)
        assert not rpc_pb2.RangeResponse.FromString(stale.result()).kvs
        assert read.code() == grpc.StatusCode.OK
        assert (write.details() == "etcdserver: request timed out") == is_lost
        assert cluster.get("late") == (None if is_lost else b"1")


@pytest.mark.parametrize("size", [1, 3])
def test_a_read_sees_the_writes_that_waited_before_it(size):
    with working(size) as worker:
        worker.cluster.pause(worker.index)
        put, get = (worker.channel.unary_unary(f"/etcdserverpb.KV/{each}") for each in ("Put", "Range"))
        request, calls, runs = rpc_pb2.PutRequest(key=b"a").SerializeToString(), [], (1, 1, 3, 70)
        for puts in runs:
            calls += [method.future(request, timeout=SECONDS) for method in [put] * puts + [get]]
            worker.cluster.wait_for_call(count=1 + len(calls), timeout=SECONDS, unserved=True)
        order = worker.cluster.calls[1:]
        worker.cluster.resume(worker.index)
        reads = [calls[sum(runs[: number + 1]) + number].result() for number in range(len(runs))]
        before = [order[:index].count("KV/Put") for index, each in enumerate(order) if each == "KV/Range"]
        for read, puts in zip(reads, before, strict=True):
            assert sum(each.version for each in rpc_pb2.RangeResponse.FromString(read).kvs) >= puts


@pytest.mark.parametrize("size", [1, 3])
def test_a_transaction_that_reads_sees_the_one_that_wrote_before_it(size):
    with working(size) as worker:
        worker.cluster.pause(worker.index)
        _, read = (
            worker.begin("/etcdserverpb.KV/Txn", rpc_pb2.TxnRequest(success=[{operation: {"key": b"a"}}]))
            for operation in ("request_put", "request_range")
        )
        worker.cluster.resume(worker.index)
        assert rpc_pb2.TxnResponse.FromString(read.result()).responses[0].response_range.count == 1


def test_a_waiting_call_with_a_fault_is_not_overtaken(alone):
    alone.cluster.fail("KV/Put", "request timed out", applied=True)
    alone.cluster.pause(0)
    first, second = alone.put("a", b"1"), alone.put("a", b"2")
    alone.cluster.resume(0)
    assert first.exception() and not second.exception()
    assert alone.cluster.get("a") == b"2"


def test_a_stream_without_a_request_is_checked_after_its_pause(alone, request):
    requests = queue.SimpleQueue()
    request.addfinalizer(lambda: requests.put(None))  # ends grpcio's thread
    alone.cluster.pause(0)
    renew = alone.channel.stream_stream("/etcdserverpb.Lease/LeaseKeepAlive")
    stream = renew(iter(requests.get, None), timeout=SECONDS)
    put = alone.put("behind the stream")
    alone.cluster.resume(0)
    put.result()
    alone.cluster.pause(0)
    assert alone.cluster.break_renewals() == 1
    alone.cluster.resume(0)
    assert stream.code() is grpc.StatusCode.UNAVAILABLE


def test_a_stream_without_a_request_is_refused_and_listed_if_there_is_no_leader(alone, request):
    requests = queue.SimpleQueue()
    request.addfinalizer(lambda: requests.put(None))
    alone.cluster.pause(0)
    open_stream = alone.channel.stream_stream("/etcdserverpb.Watch/Watch")
    stream = open_stream(iter(requests.get, None), timeout=SECONDS, metadata=NEEDS_LEADER)
    put = alone.put("behind the stream")
    with resumed_without_leader(alone.cluster):
        assert stream.details() == NO_LEADER
    assert alone.cluster.calls.count("Watch/Watch") == 1
    put.cancel()


def test_a_planned_fault_hits_the_stream_that_has_waited_longest(alone):
    cluster, request = alone.cluster, rpc_pb2.WatchRequest(create_request={"key": b"a"}).SerializeToString()
    cluster.fail("Watch/Watch", "no leader")
    cluster.pause(0)
    streams = []
    for count in range(1, 11):
        streams.append(alone.channel.unary_stream("/etcdserverpb.Watch/Watch")(request, timeout=SECONDS))
        eventually(lambda count=count: len(cluster.calls) == count, "the watch request arrives")
    cluster.resume(0)
    assert all(rpc_pb2.WatchResponse.FromString(next(stream)).created for stream in streams[1:])
    assert streams[0].details() == NO_LEADER


def test_candidates_from_a_pause_queue_up_in_order(alone):
    cluster, values = alone.cluster, [b"%d" % number for number in range(10)]
    with Client(cluster[0].endpoint) as client:
        leases = [client.grant(600) for _ in values]
    cluster.pause(0)
    requests = [
        v3election_pb2.CampaignRequest(name=b"boss", lease=lease, value=value)
        for lease, value in zip(leases, values, strict=True)
    ]
    calls = [alone.begin("/v3electionpb.Election/Campaign", request) for request in requests]
    cluster.resume(0)
    eventually(lambda: len(cluster.items("boss")) == len(calls), "all candidates have their keys")
    request = rpc_pb2.RangeRequest(key=b"boss", range_end=b"c", sort_target="CREATE", sort_order="ASCEND")
    response = rpc_pb2.RangeResponse.FromString(alone.begin("/etcdserverpb.KV/Range", request).result())
    assert [each.value for each in response.kvs] == values


def test_a_stream_from_a_pause_needs_a_leader_only_when_it_is_served(alone):
    alone.cluster.pause(0)
    stream = watch(alone, metadata=NEEDS_LEADER)
    alone.cluster.outage("no leader").end()
    alone.cluster.resume(0)
    assert rpc_pb2.WatchResponse.FromString(next(stream)).created
    stream.cancel()
    alone.cluster.clear_calls()
    alone.cluster.pause(0)
    stream = watch(alone, metadata=NEEDS_LEADER)
    with resumed_without_leader(alone.cluster):
        assert stream.details() == NO_LEADER
    assert alone.cluster.calls[0].is_refused


@pytest.mark.parametrize("is_held", [False, True])
def test_a_json_renewal_is_served_although_its_client_has_left(alone, is_held):
    cluster = alone.cluster
    with Client(cluster[0].endpoint) as client:
        lease = client.grant(60)
    cluster.advance(50)
    cluster.clear_calls()
    cluster.pause(0)
    with http_to(cluster[0]) as connection:
        connection.request("POST", "/v3/lease/keepalive", json.dumps({"ID": lease}))
        cluster.wait_for_call("Lease/LeaseKeepAlive", timeout=SECONDS, unserved=True)
    eventually(lambda: alone.entries[-1].gave_up, "the connection is closed")
    with cluster.hold("Lease/LeaseKeepAlive") if is_held else nullcontext() as held:
        cluster.resume(0)
        assert not is_held or len(held.calls) == 1
    eventually(lambda: alone.entries[-1].is_done, "the renewal is served")
    cluster.advance(20)
    assert [each.id for each in cluster.leases()] == [lease]


def test_a_health_check_starts_only_after_the_pause(alone):
    member = alone.cluster[0]
    alone.cluster.pause(0)
    with http_to(member) as connection:
        connection.request("GET", "/health")
        with http_to(member) as later:  # the member reads new connections in order
            later.request("POST", "/v3/kv/range", '{"key": "YQ=="}')
            alone.cluster.wait_for_call("read", timeout=SECONDS, unserved=True)
        with resumed_without_leader(alone.cluster):
            assert json.load(connection.getresponse())["reason"] == "RAFT NO LEADER"


# -- outages


@pytest.mark.parametrize("ends_first", [False, True])
def test_a_refused_outage_drops_the_waiting_calls_of_its_clients(worker, ends_first):
    cluster = worker.cluster
    with Client(cluster[worker.index].endpoint) as other:
        other.get(b"connect")
        cluster.pause(worker.index)
        worker.give_up(worker.put("abandoned"))
        lost = worker.put("lost")
        kept = other.begin("KV/Put", rpc_pb2.PutRequest(key=b"kept"), rpc_pb2.PutResponse)
        cluster.wait_for_call(key="kept", timeout=SECONDS, unserved=True)
        outage = cluster.outage("refused", client="worker")
        if ends_first:
            outage.end()
        assert lost.code() is grpc.StatusCode.UNAVAILABLE
        assert [each.is_done for each in worker.entries[-3:]] == [True, True, False]
        cluster.resume(worker.index)
        kept.result()
    assert sorted(cluster.items("")) == [b"connect", b"kept"]
    assert awaited(cluster) == "kept"


def test_a_members_outage_drops_only_its_own_calls(worker):
    cluster = worker.cluster
    cluster.pause(worker.index)
    put = worker.put("a")
    cluster[cluster.leader].outage("refused").end()
    assert not worker.entries[-1].is_done
    cluster[worker.index].outage("refused").end()
    assert put.exception() and worker.entries[-1].is_done
    cluster.clear_faults()  # the leader has no client


def test_an_outage_drops_the_calls_at_a_second_client_url():
    ports = sorted((free_port(), free_port()), key=str)
    urls = ",".join(f"http://127.0.0.1:{port}" for port in ports)
    with (
        Cluster(1, listen_client_urls=urls, etcd_binary="") as cluster,
        Client(f"127.0.0.1:{ports[1]}") as client,
    ):
        client.get(b"connect")
        cluster.pause(0)
        put = client.begin("KV/Put", rpc_pb2.PutRequest(key=b"a"), rpc_pb2.PutResponse)
        cluster.wait_for_call("write", timeout=SECONDS, unserved=True)
        cluster.outage("refused").end()
        cluster.resume(0)
        assert put.exception().code() is grpc.StatusCode.UNAVAILABLE
        assert cluster.get("a") is None
