"""The HTTP/1.1 side of the client and peer ports, as tools see it."""

import json
from typing import Any

import pytest
import trio
import trio.testing
from trio.testing import MockClock

from etcdpb.rpc_pb2 import CORRUPT, NOSPACE, AlarmRequest
from rusd.testing import ApplyGate
from tests.support import http
from tests.support.cluster import running_cluster
from tests.support.http import Answer
from tests.support.inprocess import Etcd, running

TEXT = "text/plain; charset=utf-8"
CORS = {
    "access-control-allow-methods": "POST, GET, OPTIONS, PUT, DELETE",
    "access-control-allow-origin": "*",
    "access-control-allow-headers": "accept, content-type, authorization",
}


async def ask(etcd: Etcd, target: str, method: str = "GET", *, url: str = "") -> Answer:
    """Send one request on a new connection."""
    return await http.ask(etcd.environment, url or etcd.server.client_urls[0], target, method)


async def raise_alarm(etcd: Etcd, kind: Any, action: Any = AlarmRequest.ACTIVATE) -> None:
    await etcd.call("Maintenance/Alarm", AlarmRequest(action=action, memberID=7, alarm=kind))


# -- /health ------------------------------------------------------------------------------------


async def test_a_healthy_server_says_so() -> None:
    async with running() as etcd:
        for target in ("/health", "/health?serializable=true", "/health?exclude=NOSPACE"):
            response = await ask(etcd, target)
            assert (response.status, response.body) == (200, '{"health":"true","reason":""}')
            assert response.headers["content-type"] == TEXT


@pytest.mark.parametrize(
    ("kind", "reason"), [(NOSPACE, "ALARM NOSPACE"), (CORRUPT, "ALARM CORRUPT"), (77, "ALARM UNKNOWN")]
)
async def test_an_alarm_makes_a_server_unhealthy_unless_it_is_excluded(kind: Any, reason: str) -> None:
    async with running() as etcd:
        await raise_alarm(etcd, kind)
        response = await ask(etcd, "/health")
        assert (response.status, response.body) == (503, f'{{"health":"false","reason":"{reason}"}}\n')
        assert response.headers["content-type"] == TEXT
        assert response.headers["x-content-type-options"] == "nosniff"
        name = {NOSPACE: "NOSPACE", CORRUPT: "CORRUPT"}.get(kind, str(kind))
        assert (await ask(etcd, f"/health?exclude={name}")).status == 200
        assert (await ask(etcd, f"/health?exclude=&exclude={name}&exclude=other")).status == 200
        assert (await ask(etcd, "/health?exclude=other&serializable=true")).status == 503
        await raise_alarm(etcd, kind, AlarmRequest.DEACTIVATE)
        assert (await ask(etcd, "/health")).status == 200


async def test_a_server_that_cannot_read_says_why() -> None:
    gate = ApplyGate()
    async with running(hooks=gate) as etcd:
        gate.close()
        responses: list[Answer] = []

        async def check_health(target: str) -> None:
            responses.append(await ask(etcd, target))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(_put_anyway, etcd)
            await gate.waiting.wait()
            assert (await ask(etcd, "/health?serializable=true")).status == 200
            assert (await ask(etcd, "/livez")).body == "ok\n"
            nursery.start_soon(check_health, "/health")
            nursery.start_soon(check_health, "/readyz")
            await trio.testing.wait_all_tasks_blocked()
            for _ in range(9):
                await etcd.pass_time(1.0)
            gate.open()
        bodies = sorted(response.body for response in responses)
        assert [response.status for response in responses] == [503, 503]
        assert "[-]linearizable_read failed: etcdserver: request timed out\n" in bodies[0]
        assert "[+]serializable_read ok\n" in bodies[0]
        assert bodies[0].endswith("\n\n")
        assert bodies[1] == '{"health":"false","reason":"RANGE ERROR:context deadline exceeded"}\n'


async def _put_anyway(etcd: Etcd) -> None:
    from etcdpb.rpc_pb2 import PutRequest

    await etcd.refused("KV/Put", PutRequest(key=b"k"))


# -- /livez and /readyz -----------------------------------------------------------------------------


@pytest.mark.parametrize(
    "target",
    [
        "/livez",
        "/livez/serializable_read",
        "/readyz",
        "/readyz/data_corruption",
        "/readyz/serializable_read",
        "/readyz/linearizable_read",
        "/readyz/non_learner",
        "/readyz?exclude=linearizable_read&exclude=nothing_known",
    ],
)
async def test_a_ready_server_is_ok(target: str) -> None:
    async with running() as etcd:
        response = await ask(etcd, target)
        assert (response.status, response.body) == (200, "ok\n")
        assert response.headers["content-type"] == TEXT
        assert response.headers["x-content-type-options"] == "nosniff"


async def test_verbose_shows_each_check() -> None:
    async with running() as etcd:
        lines = (await ask(etcd, "/readyz?verbose")).body.splitlines()
        checks = ("data_corruption", "serializable_read", "linearizable_read", "non_learner")
        assert sorted(lines[:-1]) == sorted(f"[+]{check} ok" for check in checks)
        assert lines[-1] == "ok"
        assert (await ask(etcd, "/livez?verbose")).body == "[+]serializable_read ok\nok\n"
        shown = (await ask(etcd, "/readyz?verbose&exclude=non_learner")).body
        assert "non_learner" not in shown


async def test_a_corrupt_cluster_is_not_ready_but_a_full_one_is() -> None:
    async with running() as etcd:
        await raise_alarm(etcd, NOSPACE)
        assert (await ask(etcd, "/readyz")).status == 200
        await raise_alarm(etcd, CORRUPT)
        response = await ask(etcd, "/readyz")
        assert response.status == 503
        assert "[-]data_corruption failed: alarm activated: CORRUPT\n" in response.body
        assert "[+]linearizable_read ok\n" in response.body
        assert response.body.endswith("\n\n")
        alone = await ask(etcd, "/readyz/data_corruption")
        assert alone.body == "[-]data_corruption failed: alarm activated: CORRUPT\n\n"
        assert (await ask(etcd, "/readyz?exclude=data_corruption")).status == 200
        assert (await ask(etcd, "/livez")).status == 200


# -- the rest -------------------------------------------------------------------------------------------


async def test_the_version_is_reported_in_etcds_format() -> None:
    async with running() as etcd:
        response = await ask(etcd, "/version")
        assert response.status == 200
        assert response.headers["content-type"] == "application/json"
        assert response.body == '{"etcdserver":"3.7.5","etcdcluster":"3.7.0","storage":"3.7.0"}'


@pytest.mark.parametrize(
    "target",
    ["/", "/nope", "/health/", "/healthz", "/livez/nope", "/livez/", "/readyz/", "/version/x", "/v2/keys"],
)
async def test_unknown_paths_get_gos_not_found_response(target: str) -> None:
    async with running() as etcd:
        response = await ask(etcd, target)
        assert (response.status, response.body) == (404, "404 page not found\n")
        assert response.headers["content-type"] == TEXT


@pytest.mark.parametrize(
    "target", ["/health", "/livez", "/readyz/non_learner", "/version", "/debug/vars", "/debug/tasks"]
)
@pytest.mark.parametrize("method", ["POST", "PUT", "DELETE", "HEAD"])
async def test_other_methods_are_not_allowed(target: str, method: str) -> None:
    async with running(enable_pprof=True) as etcd:
        response = await ask(etcd, target, method)
        assert response.status == 405
        assert response.headers["allow"] == "GET"
        assert response.body == ("" if method == "HEAD" else "Method Not Allowed\n")


@pytest.mark.parametrize("target", ["/health", "/nope", "/v3/kv/range"])
async def test_browsers_may_send_requests_from_any_origin(target: str) -> None:
    async with running() as etcd:
        response = await ask(etcd, target, "OPTIONS")
        assert (response.status, response.body) == (200, "")
        assert response.headers.items() >= CORS.items()
        assert (await ask(etcd, target)).headers.items() >= CORS.items()


async def test_the_peer_port_lists_the_members_and_the_version() -> None:
    async with running(name="me", initial_cluster="me=http://127.0.0.1:0") as etcd:
        url = etcd.server.peer_urls[0]
        response = await ask(etcd, "/members", url=url)
        assert response.status == 200
        assert response.headers["x-etcd-cluster-id"] == f"{etcd.server.cluster_id:x}"
        assert json.loads(response.body) == [
            {
                "id": etcd.server.member_id,
                "peerURLs": etcd.server.advertised_peer_urls,
                "name": "me",
                "clientURLs": etcd.server.advertised_client_urls,
            }
        ]
        assert json.loads((await ask(etcd, "/version", url=url)).body)["etcdserver"] == "3.7.5"
        for target in ("/health", "/raft", "/"):
            assert (await ask(etcd, target, url=url)).status == 404


# -- /debug/vars --------------------------------------------------------------------------------


async def test_an_embedded_server_does_not_show_its_programs_command_line() -> None:
    async with running() as etcd:
        assert json.loads((await ask(etcd, "/debug/vars")).body)["cmdline"] == []


async def test_debug_vars_show_the_raft_state(autojump_clock: MockClock) -> None:
    async with running_cluster("a", "b", "c") as cluster:
        leader, (follower, _) = await cluster.leader(), await cluster.followers()
        await trio.sleep(1)
        shown = []
        for machine in (leader, follower):
            response = await http.ask(machine.environment, f"http://127.0.0.1:{machine.port}", "/debug/vars")
            assert response.headers["content-type"] == "application/json; charset=utf-8"
            shown.append(json.loads(response.body)["raft.status"])
        ids = {f"{machine.id:x}" for machine in cluster.machines.values()}
        assert [status["id"] for status in shown] == [f"{leader.id:x}", f"{follower.id:x}"]
        assert {status["lead"] for status in shown} == {f"{leader.id:x}"}
        assert [status["raftState"] for status in shown] == ["StateLeader", "StateFollower"]
        assert [set(status["progress"]) for status in shown] == [ids, set()]
        status = await leader.status()
        progress = {"match": status.raftIndex, "next": status.raftIndex + 1, "state": "StateReplicate"}
        assert shown[0] == {
            **dict.fromkeys(("id", "vote", "lead"), f"{leader.id:x}"),
            **dict.fromkeys(("commit", "applied"), status.raftIndex),
            "term": status.raftTerm,
            "raftState": "StateLeader",
            "progress": dict.fromkeys(ids, progress),
            "leadtransferee": "0",
        }
