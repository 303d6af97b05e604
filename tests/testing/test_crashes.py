"""Crash points of ``rusd.testing.Cluster``."""

import contextlib

import grpc
import pytest

from etcdpb import rpc_pb2
from rusd.testing import Cluster
from tests.support.waiting import eventually
from tests.testing.clients import Client
from tests.testing.test_cluster import get, put

FAST = {"heartbeat_interval": 20, "election_timeout": 200}


def call(cluster: Cluster, index: int, method: str, request: object) -> None:
    """Make a call that the member may not answer."""
    with grpc.insecure_channel(cluster[index].endpoint) as channel, contextlib.suppress(grpc.RpcError):
        channel.unary_unary(f"/etcdserverpb.{method}")(request.SerializeToString(), timeout=60)


@pytest.mark.parametrize(
    ("point", "power_loss", "expected"),
    [
        ("raftBeforeLeaderSend", False, b"old"),
        ("raftBeforeSave", False, b"old"),
        ("walBeforeSync", False, b"new"),
        ("walBeforeSync", True, b"old"),
        ("walAfterSync", True, b"new"),
        ("beforeApplyOneEntryNormal", True, b"new"),
        ("beforeAnswer", True, b"new"),
    ],
)
def test_a_member_dies_exactly_at_its_point(point: str, power_loss: bool, expected: bytes) -> None:
    with Cluster(1) as cluster:
        put(cluster, 0, b"old")
        cluster.crash_at(0, point, power_loss=power_loss)
        with pytest.raises(grpc.RpcError):
            put(cluster, 0, b"new")
        assert cluster.wait_for_crash(0) == point
        assert point in cluster.log
        cluster.restart(0)
        assert get(cluster, 0) == expected


def test_a_point_can_be_skipped_and_can_follow_the_response() -> None:
    with Cluster(1) as cluster:
        cluster.crash_at(0, "afterAnswer", skip=1, power_loss=True)
        put(cluster, 0, b"1")
        put(cluster, 0, b"2")
        cluster.wait_for_crash(0)
        cluster.restart(0)
        assert get(cluster, 0) == b"2"


@pytest.mark.parametrize(
    "point",
    [
        "snapshotAfterChunk",
        "defragBeforeRename",
        "snapshotBeforeDirSync",
        "raftBeforeWALSaveSnaphot",
        "raftAfterWALRelease",
        "compactAfterCommitScheduledCompact",
        "compactAfterCommitBatch",
    ],
)
def test_nothing_is_lost_in_a_compaction_or_a_snapshot(point: str) -> None:
    with Cluster(1) as cluster:
        put(cluster, 0, b"1")
        cluster.crash_at(0, point, power_loss=True)
        call(cluster, 0, "KV/Compact", rpc_pb2.CompactionRequest(revision=2))
        call(cluster, 0, "Maintenance/Defragment", rpc_pb2.DefragmentRequest())
        cluster.wait_for_crash(0)
        cluster.restart(0)
        assert get(cluster, 0) == b"1"


@pytest.mark.parametrize(
    "point", ["snapDBRenameBeforeDirSync", "raftAfterSaveSnap", "applyAfterOpenSnapshot"]
)
def test_a_member_that_dies_while_it_receives_a_snapshot_catches_up(point: str) -> None:
    with Cluster(3, snapshot_catchup_entries=2, **FAST) as cluster:
        follower = (cluster.leader + 1) % 3
        cluster.kill(follower)
        cluster.move_leader()  # The new leader keeps no entries for a member that has never responded.
        with Client(cluster[cluster.leader].endpoint) as client:
            for number in range(10):
                client.put(b"k", b"%d" % number)
        cluster.crash_at(follower, point, power_loss=True)
        cluster.restart(follower)
        cluster.wait_for_crash(follower)
        cluster.restart(follower)
        assert get(cluster, follower) == b"9"


@pytest.mark.full
def test_the_other_members_keep_working_while_one_sleeps() -> None:
    with Cluster(3, **FAST) as cluster:
        sleeper = cluster.leader
        cluster.sleep_at(sleeper, "raftBeforeLeaderSend", 3600)
        eventually(lambda: cluster.leader != sleeper, "another member is the leader")
        put(cluster, cluster.leader, b"1")
        cluster.resume(sleeper)
        cluster.sleep_at(sleeper, "beforeAnswer", 0.01)
        put(cluster, sleeper, b"2")


def fall_asleep(cluster: Cluster, seconds: float) -> None:
    cluster.sleep_at(0, "afterAnswer", seconds, times=None)
    with grpc.insecure_channel(cluster[0].endpoint) as channel:
        send = channel.unary_unary("/etcdserverpb.KV/Put").future
        request = rpc_pb2.PutRequest(key=b"k").SerializeToString()
        pending = send(request)
        while not cluster[0].is_paused:
            if pending.done():  # on a slow machine, a short sleep can pass unnoticed
                pending = send(request)
        pending.cancel()


def test_clear_faults_ends_a_sleep_but_not_a_pause() -> None:
    with Cluster(1) as cluster:
        fall_asleep(cluster, 3600)
        cluster.clear_faults()
        assert not cluster[0].is_paused
        fall_asleep(cluster, 3600)
        cluster.pause(0)
        cluster.clear_faults()
        assert cluster[0].is_paused


def test_a_pause_outlasts_the_sleep_in_which_it_began() -> None:
    with Cluster(1) as cluster:
        fall_asleep(cluster, 0.3)
        cluster.pause(0)
        cluster.crash_at(0, "snapshotAfterSend")
        with pytest.raises(TimeoutError):  # this waits on the clock that ends the sleep
            cluster.wait_for_crash(0, timeout=0.4)
        assert cluster[0].is_paused
        cluster.clear_faults()


def test_invalid_arguments_and_a_crash_that_never_happens_are_reported() -> None:
    with Cluster(1) as cluster:
        with pytest.raises(ValueError, match="similar ones are"):
            cluster.crash_at(0, "beforeCommit")
        with pytest.raises(ValueError, match="skip must be"):
            cluster.crash_at(0, "walBeforeSync", skip=-1)
        with pytest.raises(ValueError, match="no crash is planned"):
            cluster.wait_for_crash(0)
        cluster.crash_at(0, "snapshotAfterSend")
        with pytest.raises(TimeoutError, match="snapshotAfterSend"):
            cluster.wait_for_crash(0, timeout=0)
        with pytest.raises(AssertionError, match="never reached snapshotAfterSend"):
            cluster.check_faults()
        cluster.clear_faults()
