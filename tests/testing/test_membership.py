"""Growing and shrinking a cluster."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from etcdpb import rpc_pb2
from rusd.testing import Cluster
from tests.testing.clients import Client

FAST = {"heartbeat_interval": 50, "election_timeout": 500}


def listed(endpoint):
    with Client(endpoint) as client:
        response = client.call("Cluster/MemberList", rpc_pb2.MemberListRequest(), rpc_pb2.MemberListResponse)
    return {member.name: member.clientURLs[0] for member in response.members if not member.isLearner}


def test_a_cluster_of_one_grows_and_its_first_member_leaves():
    with Cluster(1, name="first", **FAST) as cluster:
        cluster.put("k", "v")
        assert cluster.add_member() == 1
        assert listed(cluster[0].endpoint) == {"first": cluster[0].url, "member1": cluster[1].url}
        cluster.move_leader(1)
        cluster.remove_member(0)
        assert (len(cluster), list(cluster), cluster.urls) == (1, [cluster[1]], [cluster[1].url])
        assert cluster.add_member() == 2
        assert listed(cluster[2].endpoint) == {"member1": cluster[1].url, "member2": cluster[2].url}
        assert (cluster.leader, cluster[2].get("k"), cluster[0].is_running) == (1, b"v", False)
        for method in cluster.kill, cluster.restart, cluster.remove_member:
            with pytest.raises(IndexError, match="member 0 was removed; the members are 1, 2"):
                method(0)


def test_a_new_member_avoids_the_name_of_the_first_one():
    with Cluster(1, name="member1", **FAST) as cluster:
        cluster.add_member()
        assert listed(cluster[0].endpoint) == {"member1": cluster[0].url, "member1-added": cluster[1].url}


def test_a_client_keeps_its_name_and_its_faults_at_a_new_member():
    with Cluster(2, frozen_time=True, **FAST) as cluster:
        before = cluster.address_for("a")
        cluster.delay("KV/Range", 0)
        cluster.add_member()
        new = listed(before.endpoint)["member2"]
        assert cluster.address_for("a").urls == [*before.urls, new]
        with Client(new.removeprefix("http://")) as client:
            client.get(b"k")
        assert cluster.timeline.json(last=1)[0]["faults"] == ["delay by 0 s"]
        assert cluster[2].calls_matching(client="a") == ["KV/Range"]
        follower = (cluster.leader + 1) % 3
        cluster.remove_member(follower)
        assert sorted(listed(cluster.address_for("a").endpoint).values()) == sorted(
            cluster.address_for("a").urls
        )
        assert len(cluster.address_for("b").urls) == 2


def test_a_removal_must_leave_a_majority():
    with Cluster(3, **FAST) as cluster:
        leader = cluster.leader
        dead, other = (leader + 1) % 3, (leader + 2) % 3
        cluster.kill(dead)
        with pytest.raises(
            ValueError, match=f"without member {other}, the running members would not be a majority"
        ):
            cluster.remove_member(other)
        cluster.remove_member(dead)
        cluster.remove_member(other)
        with pytest.raises(ValueError, match="is the last one"):
            cluster.remove_member(leader)
        assert cluster.put("k", "v")


@pytest.mark.full
def test_membership_changes_with_a_dead_member_tls_and_auth():
    with Cluster(3, tls=True, auth=True, **FAST) as cluster, ThreadPoolExecutor() as pool:
        dead = (cluster.leader + 1) % 3
        cluster.kill(dead)
        assert sorted(pool.map(lambda _: cluster.add_member(), range(2))) == [3, 4]
        old = cluster.leader
        cluster.remove_member(old)
        cluster.put("k", "v")
        cluster.restart(dead)
        assert cluster[dead].get("k") == b"v"
        cluster.restart()
        assert [member.get("k") for member in cluster] == [b"v"] * 4
        assert cluster.leader != old
        assert all(url.startswith("https://") for url in cluster.urls)


def test_a_partition_covers_new_members_and_a_removed_member_keeps_its_unmet_faults():
    with Cluster(4, **FAST) as cluster:
        cut = (cluster.leader + 1) % 4
        cluster.cut(cut)
        cluster.move_leader(cluster.add_member())
        with pytest.raises(ValueError, match="linked to the leader"):
            cluster.move_leader(cut)
        cluster[cut].fail("KV/Put", "no leader")
        cluster.remove_member(cut)
        with pytest.raises(AssertionError, match="no matching call arrived"):
            cluster.check_faults()
        cluster.clear_faults()


def test_remove_member_accepts_a_member_that_a_client_already_removed():
    with Cluster(3, strict_reconfig_check=False, **FAST) as cluster:
        leader = cluster.leader
        request = rpc_pb2.MemberRemoveRequest(ID=cluster[(leader + 1) % 3].member_id)
        with Client(cluster[leader].endpoint) as client:
            client.call("Cluster/MemberRemove", request, rpc_pb2.MemberRemoveResponse)
        cluster.remove_member((leader + 1) % 3)
        assert sorted(listed(cluster[leader].endpoint).values()) == sorted(cluster.urls)
