"""Leases, leadership and corruption checks in a cluster, through any of its members."""

from contextlib import nullcontext
from itertools import product
from typing import Any

import pytest
import trio

from etcdpb import rpc_pb2
from etcdpb.rpc_pb2 import (
    CORRUPT,
    AlarmRequest,
    HashKVRequest,
    LeaseGrantRequest,
    LeaseKeepAliveRequest,
    LeaseTimeToLiveRequest,
    MoveLeaderRequest,
    PutRequest,
    RangeRequest,
    WatchCreateRequest,
    WatchRequest,
)
from etcdpb.v3election_pb2 import LeaderRequest
from etcdpb.v3lock_pb2 import LockRequest
from rusd.base.steps import ENDLESS, TimeBudget
from rusd.rpc.grpc import StatusError
from rusd.server.listeners import StartError
from rusd.store.auth.tokens import Identity
from rusd.store.mvcc import requests
from rusd.store.state import RequestKind, StateMachine
from rusd.store.state.proposal import AnyRequest
from tests.support import http
from tests.support.cluster import Cluster, Machine, running_cluster
from tests.support.operations import get, nested

NO_LEADER = ("UNAVAILABLE", "etcdserver: no leader")
HAS_LEADER = (("hasleader", b"true"),)


async def grant(machine: Machine, ttl: int) -> int:
    return int((await machine.call("Lease/LeaseGrant", LeaseGrantRequest(TTL=ttl))).ID)


async def keep_alive(machine: Machine, lease: int) -> int:
    """Renew a lease and return its TTL."""
    async with machine.open("Lease/LeaseKeepAlive") as stream:
        await stream.send(LeaseKeepAliveRequest(ID=lease))
        response = await stream.receive()
        assert response.header.member_id == machine.id
        return int(response.TTL)


async def time_to_live(machine: Machine, lease: int) -> Any:
    request = LeaseTimeToLiveRequest(ID=lease, keys=True)
    return await machine.call("Lease/LeaseTimeToLive", request)


async def isolate(cluster: Cluster) -> Machine:
    """Stop all members but one follower, and return it."""
    alone = (await cluster.followers())[0]
    for name in [machine.name for machine in cluster.machines.values() if machine is not alone]:
        await cluster.stop(name)
    return alone


# -- leases ---------------------------------------------------------------------------------------


async def test_leases_are_renewed_and_queried_through_any_member(autojump_clock: Any) -> None:
    async with running_cluster("a", "b", "c") as cluster:
        for machine in cluster.machines.values():
            lease = await grant(machine, 30)
            await machine.put(b"k", lease=lease)
            await trio.sleep(10)
            response = await time_to_live(machine, lease)
            assert (response.grantedTTL, list(response.keys), response.header.member_id) == (
                30,
                [b"k"],
                machine.id,
            )
            assert 15 < response.TTL <= 20
            assert await keep_alive(machine, lease) == 30
            assert 25 < (await time_to_live(machine, lease)).TTL <= 30
            assert await keep_alive(machine, 12345) == 0
            assert (await time_to_live(machine, 12345)).TTL == -1


async def test_a_lease_expires_on_all_members(autojump_clock: Any) -> None:
    async with running_cluster("a", "b", "c") as cluster:
        follower = (await cluster.followers())[0]
        lease = await grant(follower, 5)
        await follower.put(b"k", lease=lease)
        await trio.sleep(4)
        assert await follower.value(b"k") == b""
        await trio.sleep(3)
        assert await follower.value(b"k") is None


@pytest.mark.full
async def test_a_new_leader_resets_each_lease_to_its_full_ttl(autojump_clock: Any) -> None:
    async with running_cluster("a", "b", "c") as cluster:
        leader = await cluster.leader()
        lease = await grant(leader, 20)
        await trio.sleep(15)
        await cluster.stop(leader.name)
        follower = (await cluster.followers())[0]
        assert (await time_to_live(follower, lease)).TTL >= 18
        await trio.sleep(15)
        assert (await time_to_live(follower, lease)).TTL > 0
        await trio.sleep(15)
        assert (await time_to_live(follower, lease)).TTL == -1


async def test_lease_calls_are_answered_as_soon_as_a_new_leader_is_elected(
    autojump_clock: Any,
) -> None:
    async with running_cluster("a", "b", "c") as cluster:
        leader, follower = await cluster.leader(), (await cluster.followers())[0]
        lease = await grant(leader, 20)
        await cluster.stop(leader.name)
        stopped = trio.current_time()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(time_to_live, follower, lease)
            assert await keep_alive(follower, lease) == 20
        assert trio.current_time() - stopped < 5  # two elections at most, less than the request timeout


async def test_without_a_leader_lease_calls_eventually_say_so(autojump_clock: Any) -> None:
    async with running_cluster("a", "b", "c") as cluster:
        alone = await isolate(cluster)
        await trio.sleep(3)
        assert await alone.refused("Lease/LeaseTimeToLive", LeaseTimeToLiveRequest(ID=1)) == NO_LEADER
        with pytest.raises(StatusError, match="no leader"):
            await keep_alive(alone, 1)


# -- leadership -----------------------------------------------------------------------------------


async def test_leadership_moves_to_the_requested_member(autojump_clock: Any) -> None:
    async with running_cluster("a", "b", "c") as cluster:
        leader, follower = await cluster.leader(), (await cluster.followers())[0]
        request = MoveLeaderRequest(targetID=follower.id)
        not_leader = ("FAILED_PRECONDITION", "etcdserver: not leader")
        bad = ("FAILED_PRECONDITION", "etcdserver: bad leader transferee")
        assert await follower.refused("Maintenance/MoveLeader", request) == not_leader
        assert await leader.refused("Maintenance/MoveLeader", MoveLeaderRequest(targetID=1)) == bad
        response = await leader.call("Maintenance/MoveLeader", request)
        assert not response.HasField("header")
        assert await cluster.leader() is follower
        await leader.put(b"k", b"v")


async def test_a_draining_leader_transfers_leadership(autojump_clock: Any) -> None:
    async with running_cluster("a", "b", "c") as cluster:
        leader, others = await cluster.leader(), await cluster.followers()
        assert leader.server is not None
        await leader.server.drain(0.0)
        assert (await others[0].status()).leader in [machine.id for machine in others]
        assert leader.sink.events("leadership transfer finished")


async def test_a_member_without_a_leader_says_so_and_still_serves_local_reads(autojump_clock: Any) -> None:
    async with running_cluster("a", "b", "c") as cluster:
        await cluster["a"].put(b"k", b"v")
        alone = await isolate(cluster)
        await trio.sleep(3)
        status = await alone.status()
        assert (status.leader, list(status.errors)) == (0, ["etcdserver: no leader"])
        assert await alone.value(b"k", serializable=True) == b"v"
        assert len(await alone.members(linearizable=False)) == 3


async def test_without_a_leader_only_reads_that_are_entirely_serializable_are_served(autojump_clock):
    local, linear = get(b"k", serializable=True), get(b"k")
    branches = [
        [],
        [local],
        [linear],
        [local, linear],
        [linear, local],
        [local] * 600,
        [*[local] * 600, linear],
    ]
    reads = [
        (
            "KV/Txn",
            rpc_pb2.TxnRequest(success=one, failure=other),
            bool(one + other) and linear not in one + other,
        )
        for one, other in product(branches, repeat=2)
    ]
    reads += [
        ("KV/Txn", rpc_pb2.TxnRequest(success=[local], failure=[nested(linear)]), False),
        ("KV/Range", linear.request_range, False),
        ("KV/RangeStream", local.request_range, True),
        ("KV/RangeStream", linear.request_range, False),
        ("Cluster/MemberList", rpc_pb2.MemberListRequest(linearizable=True), False),
        ("Auth/AuthStatus", rpc_pb2.AuthStatusRequest(), False),
        ("Auth/UserList", rpc_pb2.AuthUserListRequest(), False),
        ("Maintenance/Alarm", AlarmRequest(), False),
        ("Election/Leader", LeaderRequest(name=b"k"), False),
    ]

    async def check(method, request, is_served):
        async with alone.open(method, request) as call:
            with nullcontext() if is_served else pytest.raises(StatusError, match="request timed out"):
                await call.receive()

    async with running_cluster("a", "b", max_txn_ops=1000) as cluster, trio.open_nursery() as nursery:
        alone = await isolate(cluster)
        for read in reads:
            nursery.start_soon(check, *read)


async def test_writes_without_a_leader_fail_with_a_distinct_error(autojump_clock: Any) -> None:
    timed_out = ("UNAVAILABLE", "etcdserver: request timed out")
    leaderless = ("DEADLINE_EXCEEDED", "context deadline exceeded")
    async with running_cluster("a", "b", "c") as cluster:
        alone = await isolate(cluster)
        # It has not noticed yet that the leader is gone.
        assert await alone.refused("KV/Put", PutRequest(key=b"k")) == timed_out
        assert await alone.refused("KV/Put", PutRequest(key=b"k")) == leaderless
        assert await alone.refused("Lock/Lock", LockRequest(name=b"k", lease=1)) == leaderless
        assert await alone.refused("Auth/UserList", rpc_pb2.AuthUserListRequest()) == leaderless
        assert await alone.refused("KV/Range", RangeRequest(key=b"k")) == timed_out


async def test_streams_that_require_a_leader_end_after_a_long_time_without_one(autojump_clock: Any) -> None:
    async with running_cluster("a", "b", "c") as cluster:
        alone = (await cluster.followers())[0]
        async with (
            alone.open("Watch/Watch", metadata=HAS_LEADER) as wants,
            alone.open("Watch/Watch") as patient,
        ):
            for stream in (wants, patient):
                await stream.send(WatchRequest(create_request=WatchCreateRequest(key=b"k")))
                assert (await stream.receive()).created
            await isolate_from(cluster, alone)
            with pytest.raises(StatusError, match="etcdserver: no leader"):
                await wants.receive()
            name = next(name for name in cluster.machines if name != alone.name)
            await cluster.start(name)
            await alone.put(b"k", b"v")
            assert (await patient.receive()).events[0].kv.value == b"v"


@pytest.mark.parametrize(
    ("path", "body"),
    [("/v3/watch", b'{"create_request":{"key":"aw=="}}'), ("/v3/election/observe", b'{"name":"aw=="}')],
)
async def test_json_streams_that_require_a_leader_end_too(
    autojump_clock: Any, path: str, body: bytes
) -> None:
    async with running_cluster("a", "b", "c") as cluster, trio.open_nursery() as nursery:
        alone = (await cluster.followers())[0]
        await alone.put(b"k/1")  # the election's leader

        async def isolate_later() -> None:
            await trio.sleep(1)
            await isolate_from(cluster, alone)

        nursery.start_soon(isolate_later)
        url, headers = f"http://127.0.0.1:{alone.port}", [("Grpc-Metadata-hasleader", "true")]
        with trio.fail_after(20):
            response = await http.ask(alone.environment, url, path, "POST", body, headers)
        first, last = response.body.splitlines()
        assert '"result"' in first
        assert "etcdserver: no leader" in last


async def isolate_from(cluster: Cluster, alone: Machine) -> None:
    for name in [machine.name for machine in cluster.machines.values() if machine is not alone]:
        await cluster.stop(name)


# -- corruption -------------------------------------------------------------------------------------


def corrupt_member(machine: Machine) -> None:
    """Make this member store values that differ from those in the log."""
    state: StateMachine = machine.server.components.inputs.member.machine  # type: ignore[union-attr]
    apply = state.apply

    def apply_another(
        kind: RequestKind, request: AnyRequest, budget: TimeBudget = ENDLESS, identity: Identity | None = None
    ) -> object:
        if isinstance(request, requests.PutRequest):
            request = requests.PutRequest(request.key, request.value + b"!")
        return apply(kind, request, budget, identity)

    state.apply = apply_another  # type: ignore[method-assign]


async def test_hashes_agree_on_all_members(autojump_clock: Any) -> None:
    async with running_cluster("a", "b", "c") as cluster:
        for number in range(20):
            await cluster["a"].put(b"%d" % (number % 7), b"v")
        await cluster["b"].call("KV/Compact", rpc_pb2.CompactionRequest(revision=15))
        hashes = set()
        for machine in cluster.machines.values():
            await machine.value(b"k")
            response = await machine.call("Maintenance/HashKV", HashKVRequest(revision=20))
            hashes.add((response.hash, response.compact_revision, response.hash_revision))
        assert len(hashes) == 1


async def test_the_leaders_check_finds_the_member_that_differs_and_alerts_all_members(
    autojump_clock: Any,
) -> None:
    async with running_cluster("a", "b", "c", corrupt_check_time=5.0) as cluster:
        leader, (victim, other) = await cluster.leader(), await cluster.followers()
        await leader.put(b"k", b"v")
        await trio.sleep(6)
        assert leader.sink.events("finished peer corruption check")[-1]["number-of-peers-checked"] == 2
        assert await leader.call("Maintenance/Alarm", AlarmRequest()) is not None
        corrupt_member(victim)
        await leader.put(b"l", b"v")
        await trio.sleep(6)
        (alarm,) = (await other.call("Maintenance/Alarm", AlarmRequest())).alarms
        assert (alarm.memberID, alarm.alarm) == (victim.id, CORRUPT)
        refused = await other.refused("KV/Put", PutRequest(key=b"k"))
        assert refused == ("DATA_LOSS", "etcdserver: corrupt cluster")
        assert await other.value(b"l") == b"v"
        assert f"memberID:{victim.id} alarm:CORRUPT" in list((await other.status()).errors)


async def test_compaction_hashes_identify_the_member_that_differs(autojump_clock: Any) -> None:
    settings = {"feature_gates": {"CompactHashCheck": True}, "compact_hash_check_time": 5.0}
    async with running_cluster("a", "b", "c", **settings) as cluster:
        leader, (victim, _) = await cluster.leader(), await cluster.followers()
        corrupt_member(victim)
        await leader.put(b"k", b"v")
        await leader.put(b"l", b"v")
        await leader.call("KV/Compact", rpc_pb2.CompactionRequest(revision=3, physical=True))
        await trio.sleep(12)
        (alarm,) = (await leader.call("Maintenance/Alarm", AlarmRequest())).alarms
        assert (alarm.memberID, alarm.alarm) == (victim.id, CORRUPT)


async def test_a_member_whose_history_differs_does_not_start(autojump_clock: Any) -> None:
    settings = {"feature_gates": {"InitialCorruptCheck": True}}
    async with running_cluster("a", "b", "c", **settings) as cluster:
        leader, (restarted, _) = await cluster.leader(), await cluster.followers()
        await leader.put(b"k", b"v")
        await cluster.stop(restarted.name)
        await cluster.start(restarted.name)
        assert restarted.sink.events("initial corruption checking passed; no corruption")
        for machine in cluster.machines.values():
            if machine is not restarted:
                corrupt_member(machine)
        await leader.put(b"l", b"v")
        assert await restarted.value(b"l") == b"v"
        await cluster.stop(restarted.name)
        error = await cluster.failure_to_start(restarted.name)
        assert isinstance(error, StartError)
        assert str(error) == f"{restarted.id:x} found data inconsistency with peers"
