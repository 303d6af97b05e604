"""As in etcd, a gofail sleep blocks only the work that reaches its failpoint."""

from types import SimpleNamespace

import pytest
import trio
import trio.testing

from etcdpb import rpc_pb2
from rusd.control.crash_points import POINTS, CrashPoints
from tests.support import http
from tests.support.cluster import running_cluster

SECONDS = 4.0
SLEEP = '1*sleep("4s")'


def gofail(*names):
    """Return crash points for each machine name.  They sleep like those of a real process."""
    return {name: CrashPoints(sleep=lambda seconds: seconds) for name in names}


async def took(work, *arguments):
    began = trio.current_time()
    await work(*arguments)
    return trio.current_time() - began


async def renew(machine, lease=7):
    async with machine.open("Lease/LeaseKeepAlive", rpc_pb2.LeaseKeepAliveRequest(ID=lease)) as stream:
        return (await stream.receive()).TTL


async def put(machine):
    await machine.put(b"k", b"new")


async def time_to_live(machine):
    assert await machine.remaining(7) > 0


async def compact(machine):
    await machine.call("KV/Compact", rpc_pb2.CompactionRequest(revision=2, physical=True))


async def defragment(machine):
    await machine.call("Maintenance/Defragment", rpc_pb2.DefragmentRequest())


async def stream_range(machine):
    async with machine.open("KV/RangeStream", rpc_pb2.RangeRequest(key=b"k")) as stream:
        assert (await stream.receive()).range_response.count == 1


async def add_learner(machine):
    request = rpc_pb2.MemberAddRequest(peerURLs=["http://127.0.0.1:1"], isLearner=True)
    assert len((await machine.call("Cluster/MemberAdd", request)).members) == 2
    assert len(machine.replica.configuration.learners) == 1


@pytest.mark.parametrize(
    ("point", "work", "writes_go_on"),
    [
        ("raftBeforeLeaderSend", put, False),
        ("raftBeforeSave", put, False),
        ("raftAfterSave", put, False),
        ("raftBeforeAdvance", put, False),
        ("beforeApplyOneEntryNormal", put, False),
        ("afterApplyOneEntryNormal", put, False),
        ("beforeAnswer", put, False),
        ("beforeApplyOneConfChange", add_learner, False),
        ("afterApplyOneConfChange", add_learner, False),
        ("compactAfterCommitScheduledCompact", compact, False),
        ("compactAfterAcquiredBatchTxLock", compact, True),
        ("compactAfterSetFinishedCompact", compact, True),
        ("defragBeforeCopy", defragment, True),
        ("snapshotAfterChunk", defragment, True),
        ("raftBeforeWALSaveSnaphot", defragment, True),
        ("raftAfterWALRelease", defragment, True),
        ("beforeRangeStreamChunk", stream_range, True),
        ("beforeCheckpointInLeaseRenew", renew, True),
        ("beforeLookupWhenLeaseTimeToLive", time_to_live, True),
    ],
)
async def test_only_the_work_at_the_point_sleeps(autojump_clock, point, work, writes_go_on):
    points = gofail("a")
    async with running_cluster("a", points=points) as cluster, trio.open_nursery() as nursery:
        machine = cluster["a"]
        await machine.put(b"k", b"old")
        await machine.grant(60, 7)
        await machine.grant(60, 8)
        points["a"].enable({point: SLEEP})

        async def sleeping_work():
            assert await took(work, machine) == pytest.approx(SECONDS, abs=0.5)

        nursery.start_soon(sleeping_work)
        await trio.sleep(1)
        assert points["a"].setting(point).count == 1
        with trio.fail_after(1):
            assert await machine.value(b"k", serializable=True)
            assert await renew(machine, 8) == 60
        assert (await took(machine.put, b"other") < 1) == writes_go_on


async def test_a_linearizable_read_waits_while_applying_sleeps(autojump_clock):
    points = gofail("a")
    async with running_cluster("a", points=points) as cluster, trio.open_nursery() as nursery:
        points["a"].enable({"beforeApplyOneEntryNormal": SLEEP})
        nursery.start_soon(put, cluster["a"])
        await trio.sleep(1)
        assert await cluster["a"].value(b"k", serializable=True) is None
        assert await cluster["a"].value(b"k") == b"new"


async def test_a_slow_watch_delays_each_event_but_no_write_and_no_lease(autojump_clock):
    points = gofail("a")
    async with running_cluster("a", points=points) as cluster:
        machine = cluster["a"]
        points["a"].enable({"beforeSendWatchResponse": 'sleep("4s")'})
        began = trio.current_time()
        async with machine.open("Watch/Watch") as stream:
            await stream.send(rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"k")))
            assert (await stream.receive()).created
            await machine.grant(2, 7)
            await machine.put(b"k", b"1")
            await machine.put(b"k", b"2")
            for _ in range(3):
                await trio.sleep(1)
                assert await renew(machine) == 2
            for number in (1, 2):
                assert [event.kv.value for event in (await stream.receive()).events] == [b"%d" % number]
                assert trio.current_time() - began == pytest.approx(number * SECONDS, abs=0.5)


async def test_the_leader_sleeps_for_the_leases_of_a_follower_and_keeps_leading(autojump_clock):
    points = gofail("a", "b")
    async with running_cluster("a", "b", points=points) as cluster:
        leader, (follower,) = await cluster.leader(), await cluster.followers()
        await follower.grant(60, 7)
        term = leader.replica.term
        points[leader.name].enable(
            {"beforeServeHTTPLeaseRenew": SLEEP, "beforeLookupWhenForwardLeaseTimeToLive": SLEEP}
        )
        for work in (renew, time_to_live):
            assert await took(work, leader) < 1
            assert await took(work, follower) == pytest.approx(SECONDS, abs=0.5)
        assert leader.replica.term == term


@pytest.mark.full
@pytest.mark.parametrize("point", ["raftBeforeSave", "raftAfterSave", "raftBeforeAdvance"])
async def test_an_idle_leader_that_sleeps_is_replaced(autojump_clock, point):
    points = gofail("a", "b", "c")
    async with running_cluster("a", "b", "c", points=points) as cluster:
        await trio.sleep(10)  # until the startup writes are done
        leader, followers = await cluster.leader(), await cluster.followers()
        points[leader.name].enable({point: '1*sleep("10s")'})
        with trio.fail_after(9):
            await cluster.until(lambda: any(follower.replica.is_leader for follower in followers))
        await put(followers[0])
        await cluster.agree()


async def test_a_planned_crash_after_the_sync_waits_for_a_write(autojump_clock):
    died = []
    points = {name: CrashPoints(died.append) for name in "ab"}
    async with running_cluster("a", "b", points=points) as cluster:
        await trio.sleep(10)
        leader = await cluster.leader()
        points[leader.name].crash_at("raftAfterSave", skip=1)
        for expected in ([], ["raftAfterSave"]):
            await trio.sleep(1)
            assert died == []
            await put(leader)
            assert died == expected


async def test_return_drops_messages_and_fails_a_defragmentation(autojump_clock):
    points = gofail("a", "b", "c")
    async with running_cluster("a", "b", "c", points=points) as cluster:
        leader, (deaf, _) = await cluster.leader(), await cluster.followers()
        points[deaf.name].enable({"raftDropHeartbeat": "return", "defragdbFail": 'return("no space")'})
        await put(leader)
        await trio.sleep(1)
        assert await deaf.value(b"k", serializable=True) is None
        assert "no space" in (await deaf.refused("Maintenance/Defragment", rpc_pb2.DefragmentRequest()))[1]
        points[deaf.name].clear()
        await cluster.agree()


@pytest.mark.full
@pytest.mark.parametrize(
    "point", ["raftBeforeApplySnap", "applyBeforeOpenSnapshot", "applyAfterOpenSnapshot"]
)
async def test_a_member_that_sleeps_with_a_received_snapshot_serves_and_catches_up(autojump_clock, point):
    points = gofail("a", "b", "c")
    async with running_cluster("a", "b", "c", points=points, snapshot_catchup_entries=2) as cluster:
        leader, (behind, _) = await cluster.leader(), await cluster.followers()
        cluster.isolate(behind)
        await trio.sleep(10)
        for _ in range(10):
            await put(leader)
        points[behind.name].enable({point: SLEEP})
        cluster.network.heal()
        await cluster.until(lambda: points[behind.name].setting(point).count == 1)
        assert await took(behind.status) < 1
        await put(leader)
        await cluster.agree()


LOGGING = "raftBeforeSave walBeforeSync walAfterSync raftAfterSave raftBeforeAdvance"
APPLYING = "beforeApplyOneEntryNormal afterApplyOneEntryNormal"
RECEIVING = """
    snapshotAfterChunk snapshotBeforeSync snapshotBeforeRename snapshotBeforeDirSync
    snapDBRenameBeforeDirSync snapDBDirSyncError raftBeforeSaveSnap raftBeforeWALSaveSnaphot raftAfterSaveSnap
    raftBeforeApplySnap raftAfterApplySnap raftAfterWALRelease applyBeforeOpenSnapshot applyAfterOpenSnapshot
"""
DEFRAGMENTING = """
    defragOpenFileError defragBeforeCopy defragdbFail snapshotBeforeWrite snapshotAfterChunk
    snapshotBeforeSync snapshotBeforeRename defragBeforeRename snapshotBeforeDirSync
    raftBeforeWALSaveSnaphot snapshotBeforeRelease raftAfterWALRelease
"""


async def test_each_kind_of_work_reaches_its_points_in_order(autojump_clock):
    reached = {"a": [], "b": []}
    points = {name: SimpleNamespace(reach=seen.append) for name, seen in reached.items()}

    def check(name, expected):
        """Check the order in which the ``expected`` points were first reached since the last check."""
        expected = expected.split()
        assert [point for point in dict.fromkeys(reached[name]) if point in expected] == expected
        assert set(reached[name]) <= POINTS.keys()
        reached[name].clear()

    async with running_cluster("a", points=points, snapshot_catchup_entries=1) as cluster:
        leader, learner = cluster["a"], cluster.add_machine("b")
        add = rpc_pb2.MemberAddRequest(peerURLs=[learner.peer_url], isLearner=True)
        await leader.call("Cluster/MemberAdd", add)
        await cluster.join("b")
        await cluster.agree()
        check("a", "snapshotBeforeSend snapshotAfterSend")
        check("b", RECEIVING)

        await put(leader)
        await trio.testing.wait_all_tasks_blocked()
        assert not set(RECEIVING.split()) & {*reached["a"], *reached["b"]}
        check("a", f"raftBeforeLeaderSend raftAfterLeaderSend {LOGGING} {APPLYING} beforeAnswer afterAnswer")
        check("b", f"raftDropHeartbeat {LOGGING} raftBeforeFollowerSend raftAfterFollowerSend {APPLYING}")

        await defragment(leader)
        check("a", DEFRAGMENTING)


PROBES = {  # what etcd 3.7.4 responds while a sync hangs
    "/livez": 200,
    "/readyz": 503,
    "/readyz?exclude=linearizable_read": 200,
    "/readyz/linearizable_read": 503,
    "/readyz/serializable_read": 200,
    "/readyz/data_corruption": 200,
    "/readyz/non_learner": 200,
    "/health": 503,
    "/health?serializable=true": 200,
}


@pytest.mark.parametrize("point", ["raftBeforeLeaderSend", "raftBeforeSave", "raftAfterSave"])
async def test_a_lone_member_that_cannot_write_fails_the_probes_that_read(autojump_clock, point):
    points, statuses = gofail("a"), {}

    async def probe(path):
        statuses[path] = (await http.ask(machine.environment, machine.server.client_urls[0], path)).status

    async with running_cluster("a", points=points) as cluster, trio.open_nursery() as nursery:
        machine = cluster["a"]
        points["a"].enable({point: '1*sleep("10s")'})
        nursery.start_soon(machine.refused, "KV/Put", rpc_pb2.PutRequest(key=b"k"))
        await trio.sleep(0.3)
        async with trio.open_nursery() as probes:
            for path in PROBES:
                probes.start_soon(probe, path)
        assert statuses == PROBES
        assert await took(probe, "/readyz") > 1
        assert statuses["/readyz"] == 200
