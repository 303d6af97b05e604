"""``rusd.testing.Cluster``: members and links that fail, in real time."""

import math
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

import rusd
from etcdpb import rpc_pb2
from rusd.testing import Cluster
from tests.support.tools import etcd_binary
from tests.support.waiting import eventually
from tests.testing.clients import Client

only_rusd = pytest.mark.parametrize("cluster", ["rusd"], indirect=True)


@pytest.fixture(params=["rusd", "etcd"])
def cluster(request):
    path = str(etcd_binary()) if request.param == "etcd" else ""
    with Cluster(3, etcd_binary=path, heartbeat_interval=20, election_timeout=200) as cluster:
        yield cluster


def put(cluster: Cluster, index: int, value: bytes) -> None:
    with Client(cluster[index].endpoint) as client:
        client.put(b"k", value)


def get(cluster: Cluster, index: int, **options) -> bytes | None:
    with Client(cluster[index].endpoint) as client:
        return client.get(b"k", **options)


def test_a_killed_leader_is_replaced_and_keeps_its_data_and_port(cluster: Cluster) -> None:
    leader = cluster.leader
    put(cluster, leader, b"1")
    urls = cluster.urls
    cluster.kill(leader)
    successor = cluster.leader
    assert successor != leader
    put(cluster, successor, b"2")
    cluster.restart(leader)
    assert cluster.urls == urls
    assert get(cluster, leader) == b"2"


@only_rusd
def test_a_member_without_its_data_is_refused(cluster: Cluster) -> None:
    with pytest.raises(rusd.StartError, match="has already been bootstrapped, but its data is lost"):
        cluster.restart(0, wiped=True)
    put(cluster, cluster.leader, b"the others go on")  # waits for an election if member 0 was the leader


def test_a_member_that_lost_its_data_can_be_replaced() -> None:
    with Cluster(3, heartbeat_interval=20, election_timeout=200, strict_reconfig_check=False) as cluster:
        cluster.kill(0)
        with Client(cluster[cluster.leader].endpoint) as client:
            client.put(b"k", b"1")
            request = rpc_pb2.MemberListRequest()
            members = client.call("Cluster/MemberList", request, rpc_pb2.MemberListResponse).members
            (lost,) = (member for member in members if member.name == "member0")
            removal = rpc_pb2.MemberRemoveRequest(ID=lost.ID)
            client.call("Cluster/MemberRemove", removal, rpc_pb2.MemberRemoveResponse)
            addition = rpc_pb2.MemberAddRequest(peerURLs=lost.peerURLs)
            client.call("Cluster/MemberAdd", addition, rpc_pb2.MemberAddResponse)
        cluster.restart(0, wiped=True)
        assert get(cluster, 0) == b"1"


def test_removed_members_and_learners_do_not_count_for_a_majority() -> None:
    with Cluster(2, heartbeat_interval=20, election_timeout=200, strict_reconfig_check=False) as cluster:
        with Client(cluster[cluster.move_leader(0)].endpoint) as client:
            request = rpc_pb2.MemberListRequest()
            members = client.call("Cluster/MemberList", request, rpc_pb2.MemberListResponse).members
            (other,) = (member for member in members if member.name != "member0")
            removal = rpc_pb2.MemberRemoveRequest(ID=other.ID)
            client.call("Cluster/MemberRemove", removal, rpc_pb2.MemberRemoveResponse)
        cluster.kill(1)
        assert cluster.leader == 0
        cluster.restart(0)
        assert cluster[0].is_serving
        with Client(cluster[0].endpoint) as client:
            learner = rpc_pb2.MemberAddRequest(peerURLs=other.peerURLs, isLearner=True)
            client.call("Cluster/MemberAdd", learner, rpc_pb2.MemberAddResponse)
        cluster.restart(1, wiped=True)
        cluster.kill(0)
        cluster.heal()  # would time out waiting for a leader if the learner counted


def test_a_member_with_a_changed_peer_url_counts_for_a_majority() -> None:
    with Cluster(1) as cluster:
        with Client(cluster[0].endpoint) as client:
            listed = client.call(
                "Cluster/MemberList", rpc_pb2.MemberListRequest(), rpc_pb2.MemberListResponse
            )
            update = rpc_pb2.MemberUpdateRequest(ID=listed.members[0].ID, peerURLs=["http://127.0.0.1:1"])
            client.call("Cluster/MemberUpdate", update, rpc_pb2.MemberUpdateResponse)
        assert cluster.leader == 0


@pytest.mark.full
def test_a_paused_leader_does_not_respond_until_it_resumes(cluster: Cluster) -> None:
    leader = cluster.leader
    with Client(cluster[leader].endpoint) as client:
        client.put(b"k", b"1")
        cluster.pause(leader)
        with pytest.raises(grpc.RpcError) as caught:
            client.get(b"k", timeout=0.2)
        assert caught.value.code() is grpc.StatusCode.DEADLINE_EXCEEDED
        put(cluster, cluster.leader, b"2")
        cluster.resume(leader)
        assert client.get(b"k") == b"2"


@pytest.mark.parametrize("fail", [Cluster.pause, Cluster.kill])
def test_leases_expire_although_their_leader_has_failed(fail: Callable[[Cluster, int], None]) -> None:
    with Cluster(3, heartbeat_interval=20, election_timeout=200, frozen_time=True) as cluster:
        leader = cluster.leader
        with Client(cluster[leader].endpoint) as client:
            client.put(b"k", b"1", client.grant(3600))
        fail(cluster, leader)
        cluster.advance(3700)  # a new leader extends leases by an election timeout
        assert get(cluster, cluster.leader) is None


def test_a_paused_member_rejects_commands_that_it_cannot_run(cluster: Cluster) -> None:
    leader = cluster.leader
    put(cluster, leader, b"1")
    cluster.pause(leader)
    assert cluster.break_watches("required revision has been compacted") == 0
    cluster.clear_faults()
    with pytest.raises(RuntimeError, match="the member is paused"):
        cluster[leader].compact()


@only_rusd
def test_the_latest_lose_leader_duration_wins(cluster: Cluster) -> None:
    cluster.lose_leader(0.05)
    cluster.lose_leader(3600)
    with pytest.raises(grpc.RpcError) as caught:
        get(cluster, 0, timeout=1)
    assert caught.value.code() is grpc.StatusCode.DEADLINE_EXCEEDED
    cluster.lose_leader(0.05)
    put(cluster, 0, b"1")


@pytest.mark.parametrize("seconds", [-1, math.inf, math.nan])
@only_rusd
def test_an_invalid_lose_leader_duration_changes_nothing(cluster: Cluster, seconds: float) -> None:
    with pytest.raises(ValueError, match="must be a finite number of seconds"):
        cluster.lose_leader(seconds)
    put(cluster, 0, b"1")


def test_a_member_that_is_cut_off_answers_only_from_its_old_data(cluster: Cluster) -> None:
    leader = cluster.leader
    put(cluster, leader, b"1")
    cluster.cut(leader)
    put(cluster, cluster.leader, b"2")
    assert get(cluster, leader, serializable=True) == b"1"
    cluster.heal()
    assert get(cluster, leader) == b"2"


def test_one_cut_link_leaves_a_majority(cluster: Cluster) -> None:
    leader = cluster.leader
    follower, other = (index for index in range(3) if index != leader)
    cluster.cut(follower, other)
    put(cluster, follower, b"1")
    assert get(cluster, other) == b"1"


def test_leadership_moves_to_the_requested_member(cluster: Cluster) -> None:
    leader = cluster.leader
    successor = cluster.move_leader()
    assert successor == cluster.leader != leader
    assert cluster.move_leader(leader) == cluster.leader == leader
    cluster.kill(successor)
    with pytest.raises(ValueError, match="must be another running member that is linked"):
        cluster.move_leader(successor)


def test_a_member_restarts_alone_without_waiting_for_the_others(cluster: Cluster) -> None:
    put(cluster, 0, b"1")
    for index in range(3):
        cluster.kill(index)
    for index in range(3):
        cluster.restart(index)
    assert get(cluster, cluster.leader) == b"1"


def test_a_member_that_waits_for_a_majority_can_be_killed(cluster: Cluster) -> None:
    cluster.pause(0)
    for index in range(3):
        cluster.kill(index)
    cluster.restart(0)
    cluster.kill(0)
    for index in (1, 2):
        cluster.restart(index)
    assert cluster.leader in {1, 2}
    cluster.restart(0)
    put(cluster, 0, b"1")


def test_invalid_member_numbers_are_rejected_with_the_valid_range(cluster: Cluster) -> None:
    with pytest.raises(IndexError, match="there is no member 3; the members are 0 to 2"):
        cluster.kill(3)
    with pytest.raises(ValueError, match="at least one member"):
        Cluster(0)


def test_a_call_gets_both_its_members_faults_and_the_clusters(cluster: Cluster) -> None:
    cluster[0].delay("KV/Put", 0.001)
    cluster.fail("KV/Put", "request timed out", applied=True)
    with pytest.raises(grpc.RpcError, match="request timed out"):
        put(cluster, 0, b"1")
    assert get(cluster, 0) == b"1"


def test_a_member_and_its_cluster_list_the_same_calls(cluster: Cluster) -> None:
    cluster.fail("KV/Put", "no leader")
    with pytest.raises(grpc.RpcError, match="no leader"):
        put(cluster, 0, b"1")
    assert cluster[0].calls == cluster.calls == ["KV/Put"]
    cluster.clear_calls()
    assert cluster[0].calls == cluster.calls == []


def test_a_member_restarts_behind_a_cut_link_to_the_leader(cluster: Cluster) -> None:
    leader = cluster.leader
    follower = (leader + 1) % 3
    cluster.cut(leader, follower)
    cluster.restart(follower)
    cluster.heal()
    assert cluster[follower].is_serving


def test_watches_can_be_compacted_while_a_member_is_cut_off(cluster: Cluster) -> None:
    cluster.cut((cluster.leader + 1) % 3)
    with Client(cluster[cluster.leader].endpoint) as client:
        request = rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"k"))
        responses = client.watch(iter([request]))
        assert next(responses).created
        assert cluster.break_watches("required revision has been compacted") == 1
        assert next(responses).canceled


@only_rusd
def test_mistakes_with_members_are_explained(cluster: Cluster) -> None:
    with pytest.raises(ValueError, match="on the cluster instead"):
        cluster[(cluster.leader + 1) % 3].advance(60)
    with pytest.raises(TypeError, match="expected a member number"):
        cluster.cut(cluster[0])  # type: ignore[arg-type]


@pytest.mark.parametrize("cluster", ["etcd"], indirect=True)
def test_a_real_etcd_refuses_what_needs_rusd(cluster: Cluster) -> None:
    for command in (cluster.add_member, cluster.lose_leader, cluster[0].lose_leader):
        with pytest.raises(ValueError, match=f"{command.__name__} needs rusd"):
            command()
    with pytest.raises(ValueError, match="tls needs rusd"):
        Cluster(3, etcd_binary=cluster[0].etcd_binary, tls=True)


def test_a_lease_ends_once_although_its_member_was_killed(cluster: Cluster) -> None:
    follower = (cluster.leader + 1) % 3
    with Client(cluster[follower].endpoint) as client:
        client.put(b"k", b"1", client.grant(1))
    cluster.kill(follower)
    eventually(lambda: "ended" in cluster.timeline, "the lease has expired")
    cluster.restart(follower)
    assert [entry.kind for entry in cluster.timeline].count("lease") == 1


def test_an_outage_kills_all_members_and_a_login_survives_it() -> None:
    with Cluster(
        3, etcd_binary=str(etcd_binary()), auth=True, heartbeat_interval=20, election_timeout=200
    ) as cluster:
        cluster.put("k", "1")
        with cluster.outage("down"):
            assert not any(member.is_running for member in cluster)
        assert [member.get("k") for member in cluster] == [b"1"] * 3
        cluster.clear_faults()


@pytest.mark.parametrize("size", [1, 1_000_000])
@pytest.mark.parametrize("is_abandoned", [False, True])
@pytest.mark.parametrize("fault", ["pause", "cut"])
def test_a_forwarded_write_is_applied_when_the_fault_has_ended(fault, is_abandoned, size) -> None:
    settings = {"heartbeat_interval": 20, "election_timeout": 500, "raft_read_timeout": 60.0}
    with Cluster(3, etcd_binary="", raft_write_timeout=60.0, **settings) as cluster:
        old = cluster.leader
        with Client(cluster[(old + 1) % 3].endpoint) as client:
            client.get(b"connect")
            getattr(cluster, fault)(old)
            call = client.begin(
                "KV/Put", rpc_pb2.PutRequest(key=b"k", value=size * b"o"), rpc_pb2.PutResponse
            )
            cluster.wait_for_call("KV/Put", unserved=True)
            if is_abandoned:
                call.cancel()
            assert cluster.leader != old
            cluster.resume(old) if fault == "pause" else cluster.heal()
            assert cluster.get("k") == size * b"o"


@pytest.mark.parametrize("command", ["put", "advance"])
def test_the_kits_own_commands_wait_for_a_transfer_of_leadership(command) -> None:
    with Cluster(3, etcd_binary="", election_timeout=20_000) as cluster, ThreadPoolExecutor(1) as pool:
        leader = cluster.leader
        successor = (leader + 1) % 3
        with Client(cluster[leader].endpoint) as client:
            client.put(b"leased", b"", client.grant(60))
            cluster.pause(successor)
            request = rpc_pb2.MoveLeaderRequest(targetID=cluster[successor].member_id)
            transfer = client.begin("Maintenance/MoveLeader", request, rpc_pb2.MoveLeaderResponse)
            node = cluster[leader].components.replication.replica.core.node
            eventually(lambda: node.transfer_target, "the transfer")
            done = (
                pool.submit(cluster.put, "k", "v") if command == "put" else pool.submit(cluster.advance, 99)
            )
            with pytest.raises(TimeoutError):
                done.result(timeout=0.2)
            cluster.resume(successor)
            done.result(timeout=60)
            transfer.result()
        assert cluster.get("k") == b"v" if command == "put" else cluster.get("leased") is None
