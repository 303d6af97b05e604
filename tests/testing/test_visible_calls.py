"""The timeline has each call that a client sent, whatever the fault, on rusd and on a real etcd."""

import json
import os
import queue
import socket
import sys
import urllib.error
import urllib.request
from contextlib import ExitStack, contextmanager
from functools import partial

import grpc
import pytest

from etcdpb import rpc_pb2, v3election_pb2
from rusd.testing import Cluster, Etcd
from tests.support.tools import etcd_binary
from tests.support.waiting import eventually
from tests.testing.clients import SECONDS
from tests.testing.pages import api_of, poll

NEEDS_LEADER = [("hasleader", "true")]
NO_LEADER = "etcdserver: no leader"


class Worker:
    """A client of one member, which remembers each put that it sent and its result."""

    def __init__(self, cluster, index):
        self.cluster, self.index, self.sent = cluster, index, []
        self.url = cluster.address_for("worker").urls[index]
        options = [("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1)]
        self.channel = grpc.insecure_channel(self.url.removeprefix("http://"), options)

    def begin(self, method, request, **options):
        """Send a call, and wait until the kit lists it."""
        count = len(self.cluster.calls)
        call = self.channel.unary_unary(method, lambda message: message.SerializeToString())
        future = call.future(request, timeout=SECONDS, wait_for_ready=True, **options)
        eventually(lambda: len(self.cluster.calls) > count, f"{method} is listed")
        return future

    def put(self, key, value=b"", **options):
        future = self.begin(
            "/etcdserverpb.KV/Put", rpc_pb2.PutRequest(key=key.encode(), value=value), **options
        )
        self.sent.append((key, future))
        return future

    def give_up(self, future):
        future.cancel()
        eventually(lambda: self.entries[-1].gave_up, "the cancellation arrives")

    @property
    def entries(self):
        return [each for each in self.cluster.timeline if each.kind == "call"]


@contextmanager
def working(size, path=""):
    with Cluster(size, etcd_binary=path) as cluster:
        worker = Worker(cluster, (cluster.leader + 1) % size)
        with worker.channel:
            worker.put("connect").result()
            yield worker


@pytest.fixture
def worker():
    with working(1) as worker:
        yield worker


def waiting(worker):
    return poll(worker.cluster.timeline_url)["summary"]["waiting"]


# -- each fault, on both servers


def play_faults_of_calls(worker, cluster):
    cluster.fail("KV/Put", "leader changed")
    worker.put("fail").exception()
    cluster.fail("KV/Put", "request timed out", applied=True)
    worker.put("fail-applied").exception()
    cluster.delay("KV/Put", 0.01, times=1)
    worker.put("delay").result()
    cluster.drop_answer("KV/Put")
    dropped = worker.put("drop-answer")
    eventually(lambda: worker.entries[-1].is_done, "the put is applied")
    dropped.cancel()
    with cluster.hold("KV/Put"):
        worker.give_up(worker.put("hold"))
    for kind in ("no leader", "cut off"):
        with cluster.outage(kind):
            worker.put(kind.replace(" ", "-"), metadata=NEEDS_LEADER).exception()
    with cluster.outage("silent"):
        silenced = worker.put("silent")
    silenced.result()


def play_faults_of_members(worker, cluster):
    index = worker.index
    cluster.move_leader((index + 1) % 3)
    cluster.pause(index)
    worker.give_up(worker.put("pause-abandoned"))
    abandoned, patient = worker.entries[-1], worker.put("pause")
    cluster.resume(index)
    patient.result()
    eventually(lambda: abandoned.is_done, "the abandoned put is applied")
    cluster.cut(index)
    eventually(lambda: not any(map(cluster[index].follows, cluster)), "the member has lost its leader")
    worker.put("cut", metadata=NEEDS_LEADER).exception()
    cluster.heal()
    cluster.pause(index)
    lost = worker.put("kill")
    cluster.kill(index)
    lost.exception()
    cluster.restart(index)
    worker.put("restart").result()


def timeline_of_all_faults(path):
    with working(3, path) as worker:
        cluster = worker.cluster
        play_faults_of_calls(worker, cluster)
        play_faults_of_members(worker, cluster)
        calls = [each for each in cluster.timeline.json() if each["kind"] == "call"]
        assert [call["keys"] for call in calls] == [[key] for key, _ in worker.sent]
        for call, (key, future) in zip(calls, worker.sent, strict=True):
            assert call.get("applied", False) == (cluster.get(key) is not None), key
            if not future.cancelled() and key != "kill":
                assert call.get("error", "") == future.details(), key
        return [[call.get(field) for field in ("request", "error", "applied", "faults")] for call in calls]


@pytest.mark.full
def test_both_servers_show_what_the_client_sent_during_each_fault():
    on_rusd = timeline_of_all_faults("")
    assert on_rusd == timeline_of_all_faults(str(etcd_binary()))
    assert ["put pause-abandoned", None, True, None] in on_rusd
    assert ["put cut", NO_LEADER, None, None] in on_rusd


# -- refusals


def test_a_call_that_is_refused_for_lack_of_a_leader_uses_up_no_fault():
    with Etcd() as etcd:
        worker = Worker(etcd, 0)
        etcd.lose_leader(3600)
        etcd.fail("*", "leader changed")
        watch = rpc_pb2.WatchRequest(create_request={"key": b"watched"}).SerializeToString()
        with worker.channel:
            assert worker.put("a", metadata=NEEDS_LEADER).details() == NO_LEADER
            stream = partial(worker.channel.stream_stream("/etcdserverpb.Watch/Watch"), metadata=NEEDS_LEADER)
            assert stream(iter([watch])).details() == NO_LEADER
            silent = queue.Queue()
            assert stream(iter(silent.get, None)).details() == NO_LEADER
            silent.put(None)
            post = urllib.request.Request(
                f"{worker.url}/v3/kv/range", b'{"key": "Yg=="}', {"Grpc-Metadata-hasleader": "true"}
            )
            with pytest.raises(urllib.error.HTTPError) as caught:
                urllib.request.urlopen(post, timeout=SECONDS)
            with caught.value as response:
                assert json.load(response)["message"] == NO_LEADER
            assert etcd.calls == ["KV/Put", "Watch/Watch", "Watch/Watch", "KV/Range"]
            assert {each.error.message for each in worker.entries} == {NO_LEADER}
            assert 'KV/Put a → error "no leader"' in etcd.timeline
            assert 'Watch/Watch → error "no leader"' in etcd.timeline
            assert worker.put("b").details() == "etcdserver: leader changed"


@pytest.mark.parametrize("method", ["KV/Put", "Watch/Watch"])
@pytest.mark.parametrize(
    ("payload", "options"),
    [(b"\xff", {}), (bytes(3 << 20), {}), (bytes(1000), {"compression": grpc.Compression.Deflate})],
    ids=["malformed", "too large", "unknown encoding"],
)
def test_a_call_whose_request_cannot_be_read_is_listed_with_its_error(worker, method, payload, options):
    call = worker.channel.unary_stream(f"/etcdserverpb.{method}")(payload, timeout=SECONDS, **options)
    error = call.details()
    eventually(lambda: worker.cluster.calls[1:] == [method], "the call is listed once")
    (entry,) = worker.cluster.timeline.json(last=1)
    assert (entry["request"], entry["error"], entry["client"]) == (method, error, "worker")


def test_a_successful_watch_has_no_error_when_its_stream_ends(worker):
    watch = rpc_pb2.WatchRequest(create_request={"key": b"a"}).SerializeToString()
    next(stream := worker.channel.unary_stream("/etcdserverpb.Watch/Watch")(watch, timeout=SECONDS))
    worker.cluster.break_watches("no leader")
    entry, _ = worker.cluster.timeline.json(last=2)
    assert (entry.get("error"), entry["stream_error"]) == (None, stream.details())


# -- pauses


@pytest.mark.full
def test_the_page_shows_a_waiting_call_until_the_member_resumes(tab, worker):
    tab.goto(worker.cluster.timeline_url)
    worker.cluster.pause(0)
    worker.put("a")
    banner = tab.get_by_text("worker is waiting for the server, which is paused: put a")
    row = tab.get_by_text("waits for the paused member")
    banner.wait_for()
    row.wait_for()
    worker.cluster.resume(0)
    banner.wait_for(state="detached")
    row.wait_for(state="detached")


def test_a_paused_member_says_who_is_waiting_for_what(worker):
    campaign = partial(
        worker.begin, "/v3electionpb.Election/Campaign", v3election_pb2.CampaignRequest(name=b"boss")
    )
    campaign().result()
    second = campaign()
    assert waiting(worker) == []
    newcomer = worker.cluster.address_for("newcomer")
    worker.cluster.pause(0)
    put = worker.put("a")
    assert "KV/Put a → waits for the paused member" in worker.cluster.timeline
    socket.create_connection((newcomer.host, newcomer.port)).close()
    eventually(lambda: len(waiting(worker)) == 2, "the connection is accepted")
    assert waiting(worker) == [
        "worker is waiting for the server, which is paused: campaign boss; put a",
        "newcomer has tried to connect to the server, which is paused",
    ]
    api = api_of(worker.cluster.timeline_url)
    for page in ("timeline.txt", "objects.txt"):  # a failed Go test prints the second
        request = urllib.request.Request(f"{api.url}/{page}", headers=api.headers)
        with urllib.request.urlopen(request, timeout=SECONDS) as response:
            assert response.read().decode().splitlines()[-2:] == waiting(worker)
    assert not put.done() and not second.done()
    worker.cluster.resume(0)
    put.result()
    assert waiting(worker) == []


def test_each_waiting_client_without_a_name_has_its_own_line():
    with Cluster(1) as cluster, ExitStack() as stack:
        address, paused = (cluster[0].host, cluster[0].port), "the server, which is paused"
        stack.enter_context(socket.create_connection(address))  # it was there before, and makes no call
        cluster.put("a", "")
        cluster.pause(0)
        caller, *others = [stack.enter_context(socket.create_connection(address)) for _ in range(53)]
        caller.sendall(b'POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nContent-Length: 14\r\n\r\n{"key":"YQ=="}')
        first, *names = ["a client at {}:{}".format(*each.getsockname()) for each in (caller, *others)]
        expected = [
            f"{first} is waiting for {paused}: put a",
            *(f"{name} has tried to connect to {paused}" for name in sorted(names)[:50]),
            f"and 2 more at {paused}",
        ]
        url = cluster.timeline_url
        eventually(lambda: poll(url)["summary"]["waiting"] == expected, "each client has a line")


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux names the programs")
def test_a_program_keeps_its_line_between_two_attempts_to_connect(worker):
    member, program = worker.cluster[0], f"[{os.getpid()}] has tried to connect"
    worker.cluster.pause(0)
    with socket.create_connection((member.host, member.port)):
        eventually(lambda: waiting(worker), "the connection is accepted")
        api_of(worker.cluster.timeline_url)("/page/programs", {})
    with socket.create_connection((member.host, member.port)) as other:
        name = "a client at {}:{} ".format(*other.getsockname())
        eventually(lambda: waiting(worker)[0].startswith(name), "the next connection is accepted")
    eventually(lambda: len(lines := waiting(worker)) == 1 and program in lines[0], "only the program is left")


def test_a_waiting_client_is_named_after_its_call_has_left_the_timeline(worker):
    worker.cluster.pause(0)
    worker.put("a")
    worker.cluster.clear_calls()
    assert waiting(worker) == ["worker is waiting for the server, which is paused: put a"]


def test_a_fault_that_is_planned_after_resume_spares_the_calls_from_the_pause(worker):
    worker.cluster.pause(0)
    puts = [worker.put("a") for _ in range(50)]
    worker.cluster.resume(0)
    worker.cluster.fail("KV/Put", "leader changed")
    assert not any(put.exception() for put in puts)
    assert worker.put("b").details() == "etcdserver: leader changed"


@pytest.mark.full
def test_a_large_abandoned_write_to_a_paused_etcd_is_listed_and_uses_up_no_fault():
    with working(1, str(etcd_binary())) as worker:
        cluster = worker.cluster
        cluster.fail("KV/Put", "leader changed")
        cluster.pause(0)
        worker.give_up(worker.put("large", bytes(1 << 20)))
        with cluster.outage("no leader", client=cluster.address_for("other")):
            cluster.resume(0)
        eventually(lambda: cluster.get("large"), "the put is applied")
        assert worker.put("b").details() == "etcdserver: leader changed"
        cluster.pause(0)
        worker.give_up(worker.put("during an outage"))
        with cluster.outage("no leader"):
            cluster.resume(0)
            assert worker.entries[-1].is_done
        assert cluster.get("during an outage") is None
        cluster.clear_faults()


def test_abandoned_writes_are_applied_in_order_but_an_abandoned_campaign_is_not(worker):
    worker.cluster.pause(0)
    worker.give_up(
        worker.begin("/v3electionpb.Election/Campaign", v3election_pb2.CampaignRequest(name=b"boss"))
    )
    for number in range(10):
        worker.give_up(worker.put("a", b"%d" % number))
    assert not any(each.applied for each in worker.entries[1:])
    worker.cluster.resume(0)
    eventually(lambda: all(each.is_done for each in worker.entries), "all calls end")
    assert [each.revision for each in worker.entries[1:]] == [0, *range(3, 13)]


def test_a_put_does_not_overtake_a_watch_request_during_a_pause(worker):
    worker.cluster.pause(0)
    watch = rpc_pb2.WatchRequest(create_request={"key": b"a"}).SerializeToString()
    stream = worker.channel.unary_stream("/etcdserverpb.Watch/Watch")(watch, timeout=SECONDS)
    eventually(lambda: "Watch/Watch" in worker.cluster.calls, "the watch request arrives")
    worker.put("a")
    worker.cluster.resume(0)
    assert rpc_pb2.WatchResponse.FromString(next(stream)).header.revision == 2
    assert rpc_pb2.WatchResponse.FromString(next(stream)).events


def test_a_candidate_that_gives_up_during_a_pause_loses_its_key_only_afterwards(worker):
    request = v3election_pb2.CampaignRequest(name=b"boss")
    worker.begin("/v3electionpb.Election/Campaign", request).result()
    second = worker.begin("/v3electionpb.Election/Campaign", request)
    eventually(lambda: worker.entries[-1].is_waiting, "the second candidate has its key")
    store = worker.cluster[0].components.context.machine.store
    revision = store.current_revision
    worker.cluster.pause(0)
    worker.give_up(second)
    assert (waiting(worker), store.current_revision) == ([], revision)
    worker.cluster.resume(0)
    eventually(lambda: store.current_revision == revision + 1, "its key is deleted")


@pytest.mark.full
def test_a_write_is_lost_in_a_pause_that_outlasts_the_members_connections(monkeypatch):
    monkeypatch.setattr("rusd.control.pauses.PEER_TIMEOUT_SECONDS", 1)  # the leader drops it after up to 5 s
    with working(3) as worker:
        cluster = worker.cluster
        cluster.pause(worker.index)
        put = worker.put("a")
        eventually(
            lambda: "became inactive" in cluster[cluster.leader].log, "the leader drops the connection"
        )
        cluster.resume(worker.index)
        assert put.details() == "etcdserver: request timed out"
        assert worker.put("a").result()


def test_a_call_that_dies_with_a_paused_member_uses_up_no_fault(worker):
    worker.cluster.fail("KV/Put", "leader changed")
    worker.cluster.pause(0)
    lost = worker.put("a")
    worker.cluster.restart(0)
    assert lost.code() is grpc.StatusCode.UNAVAILABLE
    assert worker.put("b").details() == "etcdserver: leader changed"
    assert worker.cluster.get("a") is None


@pytest.mark.full
def test_calls_beyond_a_paused_members_limit_are_served_too(worker):
    worker.cluster.pause(0)
    get = worker.channel.unary_unary("/etcdserverpb.KV/Range")
    reads = [
        get.future(rpc_pb2.RangeRequest(key=b"a").SerializeToString(), timeout=SECONDS) for _ in range(7000)
    ]
    eventually(lambda: not worker.cluster[0].faults.paused.has_room(), "the member stops reading")
    assert len(worker.cluster.calls) < 7000
    worker.cluster.resume(0)
    assert all(read.result() for read in reads)
