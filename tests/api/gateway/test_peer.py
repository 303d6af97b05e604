"""The peer port's HTTP endpoints, called the way tools and etcd members call them."""

import json
from pathlib import Path
from typing import Any

import pytest
import trio

from etcdpb import rpc_pb2, rusd_pb2
from rusd.testing import ApplyGate
from tests.api.metrics.test_metrics import scrape_machine
from tests.support.access import enable, log_in
from tests.support.cluster import Cluster, Machine, running_cluster
from tests.support.http import Answer, ask
from tests.support.inprocess import running

TEXT = "text/plain; charset=utf-8"
TIMED_OUT = "etcdserver: request timed out"


async def peer(
    machine: Machine, target: str, method: str = "GET", body: bytes = b"", **headers: str
) -> Answer:
    fields = [(name.replace("_", "-"), value) for name, value in headers.items()]
    return await ask(machine.environment, machine.peer_url, target, method, body, fields)


def cluster_of(machine: Machine) -> str:
    assert machine.server is not None
    return f"{machine.server.cluster_id:x}"


async def status_and_text(
    cluster: Cluster, *targets: tuple[Machine, str, str, bytes]
) -> list[tuple[int, str]]:
    """Return the status and text of an error response."""
    responses = [await peer(machine, target, method, body) for machine, target, method, body in targets]
    assert all(response.headers["content-type"] == TEXT for response in responses)
    return [(response.status, response.body) for response in responses]


@pytest.mark.parametrize(
    ("target", "method", "allowed"),
    [
        ("/members", "POST", "GET"),
        ("/members/hashkv", "POST", "GET"),
        ("/members/promote/1", "GET", "POST"),
        ("/downgrade/enabled", "PUT", "GET"),
        ("/version", "DELETE", "GET"),
        ("/leases", "GET", None),
        ("/leases/internal", "GET", None),
    ],
)
async def test_each_path_has_one_method(
    target: str, method: str, allowed: str | None, autojump_clock: Any
) -> None:
    async with running_cluster("a") as cluster:
        response = await peer(cluster["a"], target, method)
        assert (response.status, response.body) == (405, "Method Not Allowed\n")
        assert response.headers.get("allow") == allowed
        for unknown in ("/leases/", "/members/", "/downgrade", "/raft"):
            assert (await peer(cluster["a"], unknown, method)).status == 404


# -- leases ---------------------------------------------------------------------------------------


def renewal(lease: int) -> bytes:
    return rpc_pb2.LeaseKeepAliveRequest(ID=lease).SerializeToString()


def time_to_live_request(lease: int, *, keys: bool = False) -> bytes:
    asked = rpc_pb2.LeaseTimeToLiveRequest(ID=lease, keys=keys)
    return rusd_pb2.LeaseInternalRequest(LeaseTimeToLiveRequest=asked).SerializeToString()


async def test_the_leader_renews_leases_and_reports_their_remaining_time(autojump_clock: Any) -> None:
    async with running_cluster("a", "b", "c") as cluster:
        leader = await cluster.leader()
        lease = (await leader.call("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(TTL=30))).ID
        await leader.put(b"k", lease=lease)
        await trio.sleep(10)
        left = await peer(leader, "/leases/internal", "POST", time_to_live_request(lease, keys=True))
        found = rusd_pb2.LeaseInternalResponse.FromString(left.raw).LeaseTimeToLiveResponse
        assert (found.ID, found.grantedTTL, list(found.keys)) == (lease, 30, [b"k"])
        assert 18 <= found.TTL <= 20
        assert found.HasField("header")
        assert not found.header.cluster_id
        assert left.headers["content-type"] == "application/protobuf"

        renewed = await peer(leader, "/leases", "POST", renewal(lease))
        assert rpc_pb2.LeaseKeepAliveResponse.FromString(renewed.raw) == rpc_pb2.LeaseKeepAliveResponse(
            ID=lease, TTL=30
        )
        left = await peer(leader, "/leases/internal", "POST", time_to_live_request(lease))
        found = rusd_pb2.LeaseInternalResponse.FromString(left.raw).LeaseTimeToLiveResponse
        assert found.TTL >= 29
        assert not found.keys


async def test_malformed_lease_requests_are_refused(autojump_clock: Any) -> None:
    async with running_cluster("a", "b", "c") as cluster:
        leader, follower = await cluster.leader(), (await cluster.followers())[0]
        assert await status_and_text(
            cluster,
            (leader, "/leases", "POST", renewal(77)),
            (leader, "/leases/internal", "POST", time_to_live_request(77)),
            (follower, "/leases", "POST", renewal(77)),
            (follower, "/leases/internal", "POST", time_to_live_request(77)),
            (leader, "/leases", "POST", b"\xff"),
            (leader, "/leases/internal", "POST", b"\xff"),
            (leader, "/leases/internal", "POST", b""),
            (leader, "/leases", "POST", bytes(70_000)),
            (leader, "/leases/internal", "POST", bytes(70_000)),
        ) == [
            (404, "lease not found\n"),
            (404, "lease not found\n"),
            (400, "not a primary lessor\n"),
            (500, "not a primary lessor\n"),
            (400, "error unmarshalling request\n"),
            (400, "error unmarshalling request\n"),
            (400, "error unmarshalling request\n"),
            (413, "request body too large\n"),
            (413, "request body too large\n"),
        ]


async def test_a_lease_request_that_waits_too_long_says_why() -> None:
    gate = ApplyGate()
    async with running(hooks=gate) as etcd, trio.open_nursery() as nursery:

        async def check(target: str, body: bytes, status: int, text: str) -> None:
            response = await ask(etcd.environment, etcd.server.peer_urls[0], target, "POST", body)
            assert (response.status, response.body) == (status, f"{text}\n")

        gate.close()
        nursery.start_soon(etcd.refused, "KV/Put", rpc_pb2.PutRequest(key=b"k"))
        await gate.waiting.wait()
        lagging = "waiting for node to catch up its applied index has timed out"
        nursery.start_soon(check, "/leases", renewal(1), 408, lagging)
        nursery.start_soon(check, "/leases/internal", time_to_live_request(1), 500, TIMED_OUT)
        for _ in range(10):
            await etcd.pass_time(1.0)
        gate.open()


# -- members --------------------------------------------------------------------------------------


@pytest.mark.parametrize("through", ["leader", "follower"])
async def test_any_member_can_be_asked_to_promote_a_learner(through: str, autojump_clock: Any) -> None:
    async with running_cluster("a", "b", "c") as cluster:
        leader, follower = await cluster.leader(), (await cluster.followers())[0]
        asked = leader if through == "leader" else follower
        await trio.sleep(6)
        machine = cluster.add_machine("d")
        request = rpc_pb2.MemberAddRequest(peerURLs=[machine.peer_url], isLearner=True)
        learner = (await asked.call("Cluster/MemberAdd", request)).member.ID
        listed = json.loads((await peer(asked, "/members")).body)
        assert {"id": learner, "peerURLs": [machine.peer_url], "isLearner": True} in listed
        target = f"/members/promote/{learner}"
        assert await status_and_text(cluster, (asked, target, "POST", b"")) == [
            (412, "etcdserver: can only promote a learner member which is in sync with leader\n")
        ]
        await cluster.start(
            "d", initial_cluster=cluster.initial_cluster(*"abcd"), initial_cluster_state="existing"
        )
        readiness = await ask(machine.environment, f"http://127.0.0.1:{machine.port}", "/readyz/non_learner")
        assert readiness.body == "[-]non_learner failed: not supported for learner\n\n"
        assert (await machine.status()).isLearner
        refusal = await machine.refused("KV/Range", rpc_pb2.RangeRequest(key=b"k"))
        assert refusal == ("FAILED_PRECONDITION", "etcdserver: rpc not supported for learner")
        await machine.refused("KV/Put", rpc_pb2.PutRequest(key=b"k"))
        found = await scrape_machine(machine)
        assert found.of("grpc_server_handled_total", "Put", "FailedPrecondition") == 1
        response = await peer(asked, target, "POST")
        assert (response.status, response.headers["content-type"]) == (200, "application/json")
        assert response.headers["x-etcd-cluster-id"] == cluster_of(asked)
        members = {member["id"]: member for member in json.loads(response.body)}
        assert len(members) == 4
        assert members[learner]["peerURLs"] == [machine.peer_url]
        assert "isLearner" not in members[learner]
        assert await status_and_text(
            cluster,
            (asked, target, "POST", b""),
            (asked, "/members/promote/1", "POST", b""),
            (asked, "/members/promote/x", "POST", b""),
            (asked, f"/members/promote/{2**64}", "POST", b""),
        ) == [
            (412, "membership: can only promote a learner member\n"),
            (404, "membership: ID not found\n"),
            (404, "member x not found in cluster\n"),
            (404, f"member {2**64} not found in cluster\n"),
        ]
        found = await scrape_machine(leader)
        assert found["etcd_server_learner_promote_successes"] == 1
        assert list(found.all("etcd_server_learner_promote_failures").values()) == [1, 1, 1]


async def test_any_other_promotion_failure_is_an_internal_server_error(autojump_clock: Any) -> None:
    async with running_cluster("a", "b", "c") as cluster:
        alone = (await cluster.followers())[0]
        for name in [machine.name for machine in cluster.machines.values() if machine is not alone]:
            await cluster.stop(name)
        response = await peer(alone, "/members/promote/7", "POST")
        assert (response.status, response.body) == (500, '{"message":"Internal Server Error"}')


async def test_a_json_web_token_that_the_member_has_not_seen_permits_a_promotion(
    tmp_path: Path, autojump_clock: Any
) -> None:
    secret = tmp_path / "secret"
    secret.write_text("s" * 32)
    option = f"jwt,priv-key={secret},sign-method=HS256"
    async with running_cluster("a", bcrypt_cost=4, auth_token=option) as cluster:
        machine = cluster["a"]
        await enable(machine)
        ((_, token),) = (await log_in(machine, "root", "r"))["metadata"]
        forged = await peer(machine, "/members/promote/1", "POST", authorization=token.decode()[:-4])
        allowed = await peer(machine, "/members/promote/1", "POST", authorization=token.decode())
        assert (forged.status, allowed.status) == (500, 404)  # there is no such member


# -- history, and versions ----------------------------------------------------------------------------


async def test_the_hash_over_http_matches_the_hash_over_grpc(autojump_clock: Any) -> None:
    async with running_cluster("a") as cluster:
        machine = cluster["a"]
        for value in (b"1", b"2", b"3"):
            await machine.put(b"k", value)
        for revision in (0, 3):
            expected = await machine.call("Maintenance/HashKV", rpc_pb2.HashKVRequest(revision=revision))
            body = json.dumps({"revision": revision}).encode()
            response = await peer(
                machine, "/members/hashkv", body=body, X_Etcd_Cluster_ID=cluster_of(machine)
            )
            assert response.status == 200
            assert response.headers["x-etcd-cluster-id"] == cluster_of(machine)
            assert json.loads(response.body) == {
                "header": {"revision": 4},
                "hash": expected.hash,
                "compact_revision": -1,
                "hash_revision": revision or 4,
            }
        await machine.call("KV/Compact", rpc_pb2.CompactionRequest(revision=3))
        assert await status_and_text(
            cluster,
            (machine, "/members/hashkv", "GET", b'{"revision":1}'),
            (machine, "/members/hashkv", "GET", b'{"Revision":9,"revision":null}'),
            (machine, "/members/hashkv", "GET", b""),
            (machine, "/members/hashkv", "GET", b'{"revision":"1"}'),
            (machine, "/members/hashkv", "GET", b"[" * 100_000),
        ) == [
            (400, "mvcc: required revision has been compacted\n"),
            (400, "mvcc: required revision is a future revision\n"),
            (400, "error unmarshalling request\n"),
            (400, "error unmarshalling request\n"),
            (400, "error unmarshalling request\n"),
        ]
        other = await peer(machine, "/members/hashkv", body=b"{}", X_Etcd_Cluster_ID="77")
        assert (other.status, other.body) == (412, "cluster ID mismatch\n")


async def test_the_downgrade_status_is_read_linearizably(autojump_clock: Any) -> None:
    async with running_cluster("a", "b", "c") as cluster:
        enable = rpc_pb2.DowngradeRequest(action=rpc_pb2.DowngradeRequest.ENABLE, version="3.6")
        follower = (await cluster.followers())[0]
        for body in ("false", "true"):
            for machine in cluster.machines.values():
                response = await peer(machine, "/downgrade/enabled")
                assert (response.status, response.body) == (200, body)
                assert response.headers["content-type"] == "text/plain"
                assert response.headers["x-etcd-cluster-id"] == cluster_of(machine)
            if body == "false":
                await follower.call("Maintenance/Downgrade", enable)
        for name in [machine.name for machine in cluster.machines.values() if machine is not follower]:
            await cluster.stop(name)
        await trio.sleep(3)
        response = await peer(follower, "/downgrade/enabled")
        assert response.status == 500
        assert response.body.startswith("failed linearized read: etcdserver: ")


async def test_a_new_member_cannot_join_during_a_downgrade(autojump_clock: Any) -> None:
    async with running_cluster("a") as cluster:
        machine = cluster.add_machine("b")
        await cluster["a"].call("Cluster/MemberAdd", rpc_pb2.MemberAddRequest(peerURLs=[machine.peer_url]))
        enable = rpc_pb2.DowngradeRequest(action=rpc_pb2.DowngradeRequest.ENABLE, version="3.6")
        await cluster["a"].call("Maintenance/Downgrade", enable)
        problem = await cluster.failure_to_start(
            "b", initial_cluster=cluster.initial_cluster("a", "b"), initial_cluster_state="existing"
        )
        assert str(problem) == "incompatible with current running cluster"


@pytest.mark.parametrize(
    ("method", "target"),
    [("PRI", "/*"), ("POST", "/rusdpb.Peer/Messages"), ("GET", "/raft/stream/message/1")],
)
async def test_a_stream_over_http1_is_logged_once_with_advice(
    method: str, target: str, autojump_clock: Any
) -> None:
    async with running_cluster("a") as cluster:
        member = cluster["a"]
        await peer(member, "/nothing")
        assert not member.sink.events("rejected a peer")
        for _ in range(3):
            assert (await peer(member, target, method)).status == 404
        (line,) = member.sink.events("rejected a peer")
        assert "HTTP/1" in line["error"]
        assert "must forward TCP" in line["error"]
