"""The warnings that runbooks search the log for.  Messages and fields match etcd 3.7.4's."""

from types import SimpleNamespace
from typing import Any

import trio

from etcdpb.rpc_pb2 import LeaseRevokeRequest, RangeRequest, SnapshotRequest
from rusd.api.metrics.health import Health
from rusd.base.logs import make_logger
from rusd.environment import Hooks
from rusd.raft import Entry, EntryType, Message, MessageType
from rusd.server.background.descriptors import watch_descriptors
from rusd.testing import InlineThreads, ListSink, TrioClock, make_environment
from tests.support.cluster import running_cluster


def warnings(machine: Any, text: str = "") -> list[dict[str, Any]]:
    """Return the fields of the lines above info level whose message contains ``text``."""
    return [
        {name: value for name, value in event.items() if name not in ("level", "ts", "caller", "msg")}
        for event in machine.sink.events()
        if text in event["msg"] and event["level"] != "info"
    ]


async def test_a_healthy_cluster_logs_no_warning(autojump_clock) -> None:
    async with running_cluster("a", "b", "c") as cluster:
        machines = [cluster[name] for name in "abc"]
        for machine in machines:
            machine.sink.lines.clear()
        for machine in machines:
            await machine.put(b"k", lease=await machine.grant(2))
            await machine.get(b"k")
            await trio.sleep(4)
        assert [warnings(machine) for machine in machines] == [[], [], []]


async def test_a_leader_warns_about_each_heartbeat_that_takes_more_than_two_intervals(autojump_clock) -> None:
    async with running_cluster("a", "b", "c") as cluster:
        leader, followers = await cluster.leader(), await cluster.followers()
        for machine, seconds in ((followers[0], 0.5), (leader, 0.09), (leader, 0.15)):
            await trio.sleep(0.3)
            machine.pause(seconds)
        await trio.sleep(0.3)
        times = {"heartbeat-interval": "100ms", "expected-duration": "200ms", "exceeded-duration": "50ms"}
        assert warnings(leader, "leader failed to send out heartbeat on time; took too long") == [
            {"to": f"{member:x}", **times} for member in sorted(each.id for each in followers)
        ]
        assert not warnings(followers[0], "heartbeat")
        assert leader.replica.delays.late_heartbeats == 2


async def test_the_only_member_sends_no_heartbeats_that_could_be_late(autojump_clock) -> None:
    async with running_cluster("a") as cluster:
        await trio.sleep(0.3)
        cluster["a"].pause(1)
        await trio.sleep(0.3)
        assert not warnings(cluster["a"], "heartbeat")


async def test_a_partitioned_member_warns_about_its_reads_and_its_peers(autojump_clock) -> None:
    async with running_cluster("a", "b", "c") as cluster:
        follower = (await cluster.followers())[0]
        cluster.isolate(follower)
        async with trio.open_nursery() as nursery:
            for _ in range(20):  # more reads don't cause more lines
                nursery.start_soon(follower.refused, "KV/Range", RangeRequest(key=b"k"))
                await trio.sleep(0.2)
        slow = warnings(follower, "waiting for ReadIndex response took too long, retrying")
        assert 18 <= len(slow) <= 22  # in 11 s
        assert slow[0].keys() == {"sent-request-id", "retry-timeout"}
        assert warnings(follower, "(local node might have slow network)") == [{"timeout": "7s"}] * 2
        assert follower.replica.delays.slow_read_indexes == 2
        assert (
            warnings(follower, "apply request took too long")[0]["error"] == "etcdserver: request timed out"
        )
        await cluster.until(lambda: len(warnings(follower, "prober detected unhealthy status")) >= 2)
        assert all(line["error"] for line in warnings(follower, "prober"))


async def test_a_read_index_that_arrives_after_the_timeout_is_out_of_date(autojump_clock) -> None:
    settings = {"election_timeout": 10_000, "raft_read_timeout": 100.0, "heartbeat_interval": 1000}
    async with running_cluster("a", "b", "c", **settings) as cluster:
        leader, follower = await cluster.leader(), (await cluster.followers())[0]
        cluster.network.part([(follower.name, leader.name)])
        await follower.refused("KV/Range", RangeRequest(key=b"k"))
        cluster.network.heal()
        await cluster.until(lambda: bool(warnings(follower, "ignored out-of-date read index response")))


async def test_the_member_whose_clock_is_ahead_warns_about_the_drift(autojump_clock, monkeypatch) -> None:
    async with running_cluster("a", "b") as cluster:
        clock = cluster["a"].environment.clock
        monkeypatch.setattr(clock, "time", lambda real=clock.time: real() + 3)
        await trio.sleep(12)
        (line,) = warnings(cluster["a"], "prober found high clock drift")
        assert line["remote-peer-id"] == f"{cluster['b'].id:x}"
        assert line["clock-drift"] == "3s"
        assert not warnings(cluster["b"], "prober")


async def test_a_message_that_finds_the_buffer_full_is_logged(autojump_clock) -> None:
    async with running_cluster("a", "b") as cluster:
        leader, (follower,) = await cluster.leader(), await cluster.followers()
        cluster.isolate(follower)
        entries = [Entry(1, 1, EntryType.NORMAL, bytes(17 << 20))]
        message = Message(
            type=MessageType.APPEND_ENTRIES, from_=leader.id, to=follower.id, term=1, entries=entries
        )
        leader.components.replication.network.send([message, message])
        (line,) = warnings(leader, "dropped internal Raft message since sending buffer is full")
        assert (line["message-type"], line["remote-peer-id"]) == ("MsgApp", f"{follower.id:x}")


async def test_a_sync_of_more_than_a_second_is_logged(autojump_clock, monkeypatch) -> None:
    async with running_cluster("a") as cluster:
        machine = cluster["a"]
        for seconds in (0.9, 1.5):
            monkeypatch.setattr(Hooks, "before_sync", lambda *_, seconds=seconds: machine.pause(seconds))
            await machine.put(b"k")
        assert warnings(machine, "slow fdatasync") == [{"took": "1.5s", "expected-duration": "1s"}]


async def test_a_snapshot_that_the_client_does_not_read_is_logged_every_30_seconds(autojump_clock) -> None:
    async with running_cluster("a") as cluster:
        machine = cluster["a"]
        for key in range(8):
            await machine.put(b"%d" % key, bytes(1 << 20))
        async with machine.open("Maintenance/Snapshot", SnapshotRequest()):
            await trio.sleep(61)
        await trio.sleep(30)
        lines = warnings(machine, "snapshotting taking too long to transfer")
        assert [line["size"] for line in lines] == ["8.4 MB"] * 2


async def test_a_lease_that_is_missing_or_cannot_be_revoked_is_logged(autojump_clock) -> None:
    async with running_cluster("a", "b") as cluster:
        leader = await cluster.leader()
        await leader.refused("Lease/LeaseRevoke", LeaseRevokeRequest(ID=1))
        assert warnings(leader, "failed to apply request")[0]["error"] == "lease not found"
        await leader.grant(2, 0xAB)
        await trio.sleep(1.9)
        cluster.isolate(leader)
        await cluster.until(lambda: bool(warnings(leader, "failed to revoke lease")))
        (line,) = warnings(leader, "failed to revoke lease")
        assert line["lease-id"] == "00000000000000ab"
        assert "etcdserver: request timed out" in line["error"]


async def test_failed_health_checks_are_logged(autojump_clock) -> None:
    async with running_cluster("a", "b") as cluster:
        machine = await cluster.leader()
        health = Health(machine.replica, machine.state, machine.id, machine.components.inputs.log)
        cluster.isolate(machine)
        for path in ("/health", "/health", "/readyz", "/livez"):
            await health(SimpleNamespace(method="GET", path=path, query=""))
        assert warnings(machine, "serving /health false; Range fails") == [
            {"error": "context deadline exceeded"}
        ]
        assert warnings(machine, "serving /health false; no leader") == [{}]
        assert [line["status-code"] for line in warnings(machine, "/health error")] == [503, 503]
        assert [line["path"] for line in warnings(machine, "Health check error")] == ["/readyz"]


async def test_a_process_that_uses_four_fifths_of_its_descriptors_warns(autojump_clock) -> None:
    sink, clock, counts = ListSink(), TrioClock(), iter((799, 800))
    with trio.move_on_after(1201):
        await watch_descriptors(
            make_environment(clock=clock, threads=InlineThreads()),
            make_logger(sink, clock),
            lambda: {"open_fds": next(counts), "max_fds": 1000},
        )
    (line,) = sink.events("80% of file descriptors are used")
    assert (line["used"], line["limit"]) == (800, 1000)
