"""A call gets the same whole response on every path through the server, and leaves nothing behind."""

import json
import re
from pathlib import Path

import pytest
import trio
import trio.testing
from google.protobuf import text_format
from google.protobuf.json_format import MessageToDict

from rusd.api.gateway.paths import METHODS
from rusd.base.sizes import SIZES
from rusd.rpc.grpc import Code, StatusError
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


WITHOUT_A_LEADER = {
    "DEADLINE_EXCEEDED context deadline exceeded": """
        kv/put kv/deleterange kv/txn kv/compaction lease/grant lease/revoke maintenance/alarm lock/lock
        lock/unlock election/campaign election/proclaim election/resign cluster/member/update
        auth/user/add auth/role/add auth/enable""",
    "UNAVAILABLE etcdserver: request timed out": """
        kv/range auth/authenticate auth/status auth/role/list cluster/member/remove maintenance/downgrade""",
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
