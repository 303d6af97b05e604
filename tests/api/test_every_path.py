"""A call gets the same whole response on every path through the server, and leaves nothing behind."""

import json
import re
from pathlib import Path
from unittest.mock import Mock, patch

import pytest
import trio
import trio.testing
from google.protobuf import text_format
from google.protobuf.json_format import MessageToDict

from rusd.api.gateway.paths import METHODS
from rusd.base.sizes import SIZES
from rusd.member.replica.errors import StoppedError
from rusd.rpc.grpc import Code, StatusError
from rusd.testing import MemoryTransport
from tests.api.gateway.json_client import first_response
from tests.fuzz.scale import TINY
from tests.support.access import add_user, enable, log_in
from tests.support.cluster import running_cluster
from tests.support.invariants import check_nothing_is_left

SESSION = [
    re.fullmatch(r"(\S+) (.*?) ?=> ?(.*)", line).groups()
    for line in Path(__file__).with_name("session.txt").read_text(encoding="utf-8").splitlines()
    if not line.startswith("#")
]


def as_json(message):
    return MessageToDict(message, preserving_proto_field_name=True)


def expected_json(machine, method, text):
    """Return the JSON form of a response or an error in ``session.txt``."""
    code, _, message = text.partition(" ")
    if code in Code.__members__:
        return {"code": Code[code], "message": message}
    ids = f"cluster_id:{machine.server.cluster_id} member_id:{machine.id} raft_term:{machine.replica.term}"
    text = re.sub(r"@(\d+)", rf"header{{{ids} revision:\1}}", text)
    text = re.sub(
        r"k\((\S+) (\d+) (\d+) (\d+)\)", r'key:"\1" create_revision:\2 mod_revision:\3 version:\4', text
    )
    return as_json(text_format.Parse(text, method.response()))


async def call(machine, transport, path, text, token=""):
    """Return the JSON form of the first response to the request ``text``, or of the error."""
    method = METHODS[f"/v3/{path}"]
    request = text_format.Parse(text, method.request())
    if transport == "gRPC":
        metadata = [("token", token.encode())] if token else []
        try:
            async with machine.client.stream(method.path, metadata=metadata) as stream:
                await stream.send(request.SerializeToString())
                stream.end()
                return as_json(method.response.FromString(await stream.receive()))
        except StatusError as error:
            return {"code": error.code, "message": error.message}
    _, response = await first_response(
        machine.environment,
        machine.server.client_urls[0],
        f"/v3/{path}",
        json.dumps(MessageToDict(request), ensure_ascii=False).encode(),
        f"Authorization: {token}" if token else "A: b",
        over_websocket=transport == "WebSocket",
    )
    return (response.get("error") or response["result"]) if method.is_stream else response


@pytest.mark.parametrize(
    ("transport", "role", "sizes", "logs_in"),
    [
        ("gRPC", "only member", SIZES, False),
        ("gRPC", "leader", TINY, True),
        ("gRPC", "follower", TINY, False),
        ("HTTP", "follower", SIZES, True),
        ("WebSocket", "only member", TINY, False),
    ],
    ids={SIZES: "usual", TINY: "tiny", True: "root", False: "anonymous"}.get,
)
async def test_a_session_gets_the_same_responses(transport, role, sizes, logs_in, autojump_clock):
    def prepare(machine):
        machine.sizes = sizes

    names = "a" if role == "only member" else "ab"
    async with running_cluster(*names, prepare=prepare, frozen_time=True) as cluster:
        machine = (await cluster.followers())[0] if role == "follower" else await cluster.leader()
        await trio.sleep(6)  # because a cluster refuses new members until all have been connected for 5 s
        token = ""
        if logs_in:
            await enable(machine)
            token = (await log_in(machine, "root", "r"))["metadata"][0][1].decode()
        else:
            await add_user(machine, "root")
        for path, request, expected in SESSION:
            response = await call(machine, transport, path, request, token)
            response.get("keys", []).sort()  # the keys of a lease are in no particular order
            assert response == expected_json(machine, METHODS[f"/v3/{path}"], expected), f"{path} {request}"
            await trio.testing.wait_all_tasks_blocked()
            check_nothing_is_left(machine.components)


WORK_WITHOUT_CATCHING_UP = ("watch", "maintenance/hashkv", "maintenance/defragment")


@pytest.mark.parametrize("refused", ["propose change_configuration", "propose read_index may_read_now"])
async def test_a_call_that_the_replica_refuses_says_so_and_has_no_effect(refused, autojump_clock):
    async with running_cluster("a", frozen_time=True, bcrypt_cost=4) as cluster:
        machine = cluster["a"]
        await add_user(machine, "root")
        downgrade = ("maintenance/downgrade", 'action:ENABLE version:"3.6"', '@13 version:"3.7"')
        for path, request, expected in [*SESSION, downgrade]:
            if path == "election/observe":  # as in etcd, it would end without an error
                continue
            refusal = Mock(side_effect=StoppedError)
            with patch.multiple(machine.replica, **dict.fromkeys(refused.split(), refusal)):
                first = await call(machine, "gRPC", path, request)
            second = await call(machine, "gRPC", path, request)
            for response in (first, second):
                response.get("keys", []).sort()
            assert second == expected_json(machine, METHODS[f"/v3/{path}"], expected), f"{path} {request}"
            code = Code.UNKNOWN if path.startswith(("lock", "election")) else Code.UNAVAILABLE
            stopped = {"code": code, "message": "etcdserver: server stopped"}
            must_fail = refusal.called and path not in WORK_WITHOUT_CATCHING_UP
            assert first == (stopped if must_fail else second), path
            await trio.testing.wait_all_tasks_blocked()
            check_nothing_is_left(machine.components)


@pytest.mark.parametrize("is_cut_off", [False, True], ids=["transfer", "partition"])
async def test_calls_at_each_step_of_a_change_of_leader_succeed_or_may_be_retried(is_cut_off, autojump_clock):
    async def check(machine, delay, path, request, expected):
        await trio.sleep(delay)
        response = await call(machine, "gRPC", path, request)
        outcomes.add("failed" if "code" in response else "succeeded")
        if "code" in response:
            assert response["code"] == Code.UNAVAILABLE, (path, response)
        else:
            assert expected.items() <= response.items(), path
            added.update(response.get("member", {}).get("peerURLs", ()))

    async def transfer(leader, successor):
        response = await call(leader, "gRPC", "maintenance/transfer-leadership", f"targetID:{successor.id}")
        assert "code" not in response

    added, outcomes, network = set(), set(), MemoryTransport(latency=lambda: 0.01)
    settings = {"strict_reconfig_check": False, "max_learners": 99, "feature_gates": "LeaseCheckpoint=true"}
    async with running_cluster("a", "b", "c", network=network, frozen_time=True, **settings) as cluster:
        old, (new, _) = await cluster.leader(), await cluster.followers()
        leases = [await old.grant(600) for _ in range(10)]
        old.lease_clock.advance(301)  # so that a renewal has to propose the removal of a checkpoint
        await trio.sleep(1)
        await old.put(b"k", lease=await old.grant(600, 7))
        await old.grant(60, 8)
        async with trio.open_nursery() as nursery:
            for step, lease in enumerate(leases):
                for row in [
                    ("kv/range", 'key:"k"', {"count": "1"}),
                    ("lease/keepalive", f"ID:{lease}", {"TTL": "600"}),
                    ("lease/keepalive", "ID:8", {"TTL": "60"}),
                    ("lease/timetolive", "ID:7 keys:true", {"grantedTTL": "600", "keys": ["aw=="]}),
                    ("cluster/member/add", f'peerURLs:"http://127.0.0.1:{step + 1}" isLearner:true', {}),
                ]:
                    nursery.start_soon(check, (old, new)[step % 2], step * 0.008, *row)
            await trio.sleep(0.03)
            if is_cut_off:
                cluster.isolate(old)
                old.lease_clock.advance(61)  # it can't revoke the lease 8, so it must not report it as gone
                await trio.sleep(0.2)
                old.pause(3)  # it still leads, but can no longer be sure of that
                assert "not a primary" in (await call(old, "gRPC", "lease/keepalive", "ID:7"))["message"]
                await cluster.until(lambda: new.replica.leader_id not in {0, old.id})
                cluster.heal()
            else:
                await transfer(old, new)
        assert outcomes == {"failed", "succeeded"}
        assert added <= {member.peerURLs[0] for member in await old.members()}
        await transfer(await cluster.leader(), old)
        assert "member" in await call(old, "gRPC", "cluster/member/add", 'peerURLs:"http://127.0.0.1:99"')
        for machine in cluster.machines.values():
            check_nothing_is_left(machine.components)


WITHOUT_A_LEADER = {
    "DEADLINE_EXCEEDED context deadline exceeded": """
        kv/put kv/deleterange kv/txn kv/compaction lease/grant lease/revoke maintenance/alarm lock/lock
        lock/unlock election/campaign election/proclaim election/resign cluster/member/update
        auth/user/add auth/role/add auth/enable auth/status auth/role/list""",
    "UNAVAILABLE etcdserver: request timed out": """
        kv/range auth/authenticate cluster/member/remove maintenance/downgrade""",
    "UNKNOWN etcdserver: request timed out": "election/leader",
    "UNAVAILABLE etcdserver: no leader": "lease/keepalive lease/timetolive cluster/member/promote",
    "FAILED_PRECONDITION etcdserver: not leader": "maintenance/transfer-leadership",
}


@pytest.mark.parametrize("has_root", [False, True], ids=["no root user", "root user"])
async def test_without_a_leader_each_call_fails_as_in_etcd(has_root, autojump_clock):
    """With a root user, some calls first wait for the leader's permissions.  The error stays the same."""
    requests = {path: request for path, request, _ in reversed(SESSION)}

    async def check(path, expected):
        response = await call(machine, "gRPC", path, requests.get(path, ""))
        assert response == expected_json(machine, None, expected), path

    async with running_cluster("a", "b") as cluster:
        machine = cluster["a"]
        if has_root:
            await add_user(machine, "root")
        await cluster.stop("b")
        await cluster.until(lambda: not machine.replica.leader_id)
        async with trio.open_nursery() as nursery:
            for expected, paths in WITHOUT_A_LEADER.items():
                for path in paths.split():
                    nursery.start_soon(check, path, expected)
        assert (await machine.status()).errors == ["etcdserver: no leader"]
        check_nothing_is_left(machine.components)
