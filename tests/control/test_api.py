"""The HTTP API of ``rusd --control``."""

import json
import shlex
import signal
import socket
import stat
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import grpc
import pytest

import rusd
from etcdpb import rpc_pb2
from rusd.testing import local_config
from rusd.testing.ports import free_ports
from tests.support.processes import started
from tests.support.waiting import eventually
from tests.test_cli import MODULE, PORTS, Running, environment, fatal, run, running, wait_for_ready_file
from tests.testing.clients import Client


class Api:
    """Sends requests to the API of a running server."""

    def __init__(self, url: str, token: str) -> None:
        self.url = url
        self.headers = {"Authorization": f"Bearer {token}"}

    def __call__(self, path: str, body: object = None, **headers: str) -> Any:
        """Send ``body`` as JSON, or a GET request if it is None.  Return the status and the response."""
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(self.url + path, data, self.headers | headers)
        try:
            with urllib.request.urlopen(request, timeout=60) as response:
                return response.status, json.load(response)
        except urllib.error.HTTPError as refusal:
            with refusal:
                return refusal.code, json.load(refusal)["error"]


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Running]:
    with running(tmp_path_factory.mktemp("api"), "--control=:0", data=":memory:") as server:
        yield server


@pytest.fixture
def api(server: Running) -> Iterator[Api]:
    api = Api(server.ready["control_url"], server.ready["control_token"])
    yield api
    api("/clear-faults", {})
    api("/clear-calls", {})


@pytest.fixture
def client(server: Running) -> Iterator[Client]:
    with Client(server.ready["client_urls"][0].removeprefix("http://")) as client:
        yield client


@pytest.mark.full
def test_a_planned_error_is_triggered_and_the_calls_are_listed(api: Api, client: Client) -> None:
    assert api("/fail", {"method": "KV/Put", "error": "request timed out", "applied": True})[0] == 200
    assert api("/unmet")[1] == [
        'KV/Put was to fail with "etcdserver: request timed out", but no matching call arrived'
    ]
    with pytest.raises(grpc.RpcError, match="request timed out"):
        client.put(b"k", b"v")
    assert client.get(b"k") == b"v"
    assert api("/unmet") == (200, [])
    assert api("/calls")[1] == [
        {"method": "KV/Put", "request": {"key": "aw==", "value": "dg=="}},
        {"method": "KV/Range", "request": {"key": "aw=="}},
    ]


def test_stale_reads_need_the_proxy(api: Api) -> None:
    status, text = api("/stale-reads", {})
    assert status == 400
    assert "`rusd fault-proxy` can do that" in text


def test_other_users_see_neither_the_token_nor_passwords(server: Running, api: Api, client: Client) -> None:
    assert stat.S_IMODE(server.ready_file.stat().st_mode) == 0o600
    login = rpc_pb2.AuthenticateRequest(name="alice", password="secret")
    with pytest.raises(grpc.RpcError, match="authentication is not enabled"):
        client.call("Auth/Authenticate", login, rpc_pb2.AuthenticateResponse)
    assert api("/calls")[1] == [{"method": "Auth/Authenticate", "request": {"name": "alice"}}]


def test_commands_take_the_same_argument_names_as_in_python(api: Api) -> None:
    assert api("/calls") == (200, [])
    assert api("/delay", {"method": "KV/Put", "seconds": 1})[0] == 200
    assert api("/advance", {"seconds": 3600}) == (200, {})
    assert api("/break-watches", {"error": "no leader"}) == (200, {"result": 0})
    status, response = api("/compact", {})
    assert status == 200
    assert response["result"] >= 1
    assert api("/lose-leader", {"seconds": 0.1}) == (200, {})
    assert api("/advance", {"seconds": 1}) == (200, {})  # waits for a leader, which the next test needs


def test_errors_for_invalid_requests_explain_the_fix(api: Api) -> None:
    assert api("/fail", {"method": "KV/Put"}) == (400, "the argument 'error' is missing")
    assert api("/fail", {"methods": "KV/Put"}) == (
        400,
        "there is no argument 'methods'; valid arguments: "
        "method, error, times, applied, key, prefix, client, skip, base64",
    )
    assert api("/advance", {"seconds": "1"}) == (400, "seconds must be of type float, not '1'")
    assert api("/delay", {"method": "KV/Put", "seconds": True})[0] == 400
    assert api("/advance", {"seconds": float("inf")}) == (400, "seconds must be a finite number, not inf")
    assert api("/advance", [1]) == (400, "the body must be a JSON object")
    assert "similar ones are: KV/Put" in api("/fail", {"method": "KV/Puts", "error": "no leader"})[1]
    status, text = api("/what")
    assert status == 404
    assert "POST /fail" in text


def test_errors_for_invalid_key_and_hold_arguments_explain_the_fix(api: Api) -> None:
    assert api("/checkpoint", {"exclude": "own/"}) == (
        400,
        "exclude must be of type list[str] | None, not 'own/'",
    )
    assert api("/checkpoint", {"preset": "k8s"}) == (400, "there is no preset 'k8s'; choose from: kubernetes")
    assert "pass the id that /checkpoint returned" in api("/restore", {"checkpoint": 999})[1]
    assert "the active holds from /hold and /hold-events are: none" in api("/release", {"hold": 999})[1]
    assert "must be base64" in api("/get", {"key": "!", "base64": True})[1]
    assert "values=true" in api("/timeline?value=1")[1]


def test_keys_are_text_or_base64_and_can_be_restored(api: Api) -> None:
    saved = api("/checkpoint", {"exclude": ["t/own"]})[1]["result"]
    api("/put", {"key": "t/own", "value": "ü"})
    api("/put", {"key": "dC9i", "value": "/w==", "base64": True})
    assert api("/get", {"key": "dC9i", "base64": True}) == (200, {"result": "/w=="})
    assert '"base64": true' in api("/get", {"key": "t/b"})[1]
    assert api("/restore", {"checkpoint": saved}) == (200, {"result": 1})
    assert api("/get", {"key": "t/b"}) == (200, {"result": None})
    assert api("/items", {"prefix": "t/"}) == (200, {"result": {"t/own": "ü"}})
    assert api("/calls") == (200, [])


def test_faults_and_checkpoints_select_keys_that_are_not_utf_8(api: Api, client: Client) -> None:
    binary = {"base64": True}
    saved = api("/checkpoint", {})[1]["result"]
    api("/fail", {"method": "write", "error": "no leader", "prefix": "/w==", **binary})
    client.put("\ufffd".encode(), b"")
    with pytest.raises(grpc.RpcError, match="no leader"):
        client.put(b"\xff1", b"")
    client.put(b"\xff1", b"kept")
    assert len(api("/calls-matching", {"key": "/zE=", **binary})[1]["result"]) == 2
    assert api("/restore", {"checkpoint": saved, "exclude": ["/w=="], **binary}) == (200, {"result": 1})
    assert api("/delete", {"prefix": "/w==", **binary}) == (200, {"result": 1})
    assert "no argument 'base64'" in api("/advance", {"seconds": 1, **binary})[1]


def test_an_outage_lasts_until_it_is_ended(api: Api, client: Client) -> None:
    outage = api("/outage", {"kind": "no leader"})[1]["result"]
    with pytest.raises(grpc.RpcError, match="no leader"):
        client.get(b"absent")
    assert api("/end-outage", {"outage": outage}) == api("/end-outage", {"outage": outage}) == (200, {})
    assert client.get(b"absent") is None
    assert "there is no outage" in api("/end-outage", {"outage": outage + 1})[1]
    assert "the outage kind must be" in api("/outage", {"kind": "dead"})[1]
    assert api("/break-renewals", {}) == api("/expire-logins", {}) == (200, {"result": 0})


def test_a_named_clients_call_is_held_and_released(api: Api) -> None:
    address = api("/address-for", {"name": "worker"})[1]["result"]
    assert address["env"] == {"ETCDCTL_ENDPOINTS": f"http://{address['host']}:{address['port']}"}
    hold = api("/hold", {"method": "write", "key": "h", "client": "worker"})[1]["result"]
    assert api("/wait", {"hold": hold, "timeout": 0})[0] == 400
    call = {"method": "KV/Put", "request": {"key": "aA==", "value": "c2VjcmV0"}, "client": "worker"}
    with Client(address["endpoint"]) as worker:
        response = worker.begin("KV/Put", rpc_pb2.PutRequest(key=b"h", value=b"secret"), rpc_pb2.PutResponse)
        assert api("/wait", {"hold": hold, "timeout": 60}) == (200, {"result": call})
        assert api("/get", {"key": "h"})[1] == {"result": None}
        assert api("/release", {"hold": hold}) == api("/release", {"hold": hold}) == (200, {})
        assert api("/get", {"key": "h"})[1] == {"result": "secret"}
        response.result()
    assert api("/calls-matching", {"client": "worker"})[1] == {"result": [call]}
    assert api("/calls-matching", {"method": "read"})[1] == {"result": []}
    assert "worker" in str(api("/timeline")[1])
    assert "secret" not in str(api("/timeline")[1])
    assert "secret" in str(api("/timeline?values=true")[1])


def test_events_are_held_until_the_faults_are_cleared(api: Api, client: Client) -> None:
    create = rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"e"))
    responses = client.watch(iter([create]))
    assert next(responses).created
    hold = api("/hold-events", {"prefix": "e"})[1]["result"]
    api("/put", {"key": "e", "value": "1"})
    assert api("/wait", {"hold": hold, "timeout": 60}) == (200, {})
    api("/clear-faults", {})
    assert next(responses).events[0].kv.value == b"1"
    api("/lag-events", {"seconds": 0.001, "key": "e"})
    api("/put", {"key": "e", "value": "2"})
    assert next(responses).events[0].kv.value == b"2"
    assert "lagged" in str(api("/timeline")[1])
    api("/clear-faults", {})
    assert api("/break-watches", {"prefix": "other"}) == (200, {"result": 0})
    assert api("/break-watches", {"prefix": "e"}) == (200, {"result": 1})


@pytest.mark.full
@pytest.mark.parametrize("data", [":memory:", "data"])
def test_a_restart_keeps_data_ports_and_frozen_time(tmp_path: Path, data: str) -> None:
    data = data if data == ":memory:" else str(tmp_path / data)
    with running(tmp_path, "--control=:0", "--frozen-time", data=data) as server:
        api = Api(server.ready["control_url"], server.ready["control_token"])
        with Client(api("/address-for", {"name": "worker"})[1]["result"]["endpoint"]) as client:
            client.put(b"k", b"v", client.grant(60))
        assert api("/restart", {}) == (200, {})
        with Client(server.ready["client_urls"][0].removeprefix("http://")) as client:
            request = rpc_pb2.LeaseTimeToLiveRequest(ID=client.grant(60))
            assert client.call("Lease/LeaseTimeToLive", request, rpc_pb2.LeaseTimeToLiveResponse).TTL == 60
        with Client(api("/address-for", {"name": "worker"})[1]["result"]["endpoint"]) as client:
            assert client.get(b"k") == b"v"
        api("/advance", {"seconds": 100})
        assert api("/get", {"key": "k"})[1] == {"result": None}
        assert server.end(signal.SIGTERM) == -signal.SIGTERM


def test_frozen_time_needs_the_api() -> None:
    done = run("--data-dir=:memory:", "--frozen-time", *PORTS)
    assert done.returncode == 1
    assert "--frozen-time needs --control" in done.stderr


@pytest.mark.full
def test_an_environment_variable_makes_the_server_exit_with_its_parent(tmp_path: Path) -> None:
    ready = tmp_path / "ready.json"
    command = shlex.join([sys.executable, "-m", "rusd", "--data-dir=:memory:", *PORTS])
    variables = environment(ETCD_READY_FILE=str(ready), ETCD_END_WITH_PARENT="true")
    with started(
        ["sh", "-c", f"{command} & wait"], env=variables, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
    ) as parent:
        wait_for_ready_file(ready, parent)
        parent.kill()
        assert parent.communicate(timeout=60)[0] == b""  # returns when the server exits


def test_foreign_web_pages_and_wrong_tokens_are_rejected(api: Api) -> None:
    assert api("/calls", Authorization="Bearer wrong")[0] == 401
    assert api("/calls", Host="evil.example:80")[0] == 421
    assert api("/calls", Origin="http://evil.example")[0] == 403
    assert api("/calls", Origin="null")[0] == 403
    assert api("/calls", Origin=api.url) == (200, [])
    assert api("/calls", Host="localhost:1") == (200, [])


def test_a_chosen_token_is_not_shown_to_others(tmp_path: Path) -> None:
    with running(tmp_path, "--control=:0", "--control-token", "s3cret", data=":memory:") as server:
        assert Api(server.ready["control_url"], "s3cret")("/calls") == (200, [])
        with urllib.request.urlopen(f"{server.ready['client_urls'][0]}/debug/vars", timeout=60) as response:
            command_line = json.load(response)["cmdline"]
        assert command_line[command_line.index("--control-token") + 1] == "***"
        assert server.log("Running: ")[0]["args"] == command_line
        assert "s3cret" not in server.log_path.read_text()


@pytest.mark.full
def test_an_unusable_control_address_fails_startup() -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        taken = f"127.0.0.1:{other.getsockname()[1]}"
        done = run("--data-dir=:memory:", f"--control={taken}", *PORTS)
    assert done.returncode == 1
    assert f"cannot listen on --control {taken}: " in fatal(done.stderr)["error"]
    done = run("--data-dir=:memory:", "--control=here", *PORTS)
    assert done.returncode == 1
    assert fatal(done.stderr)["error"] == '--control must be HOST:PORT, for example 127.0.0.1:0, not "here"'


async def test_an_embedded_server_rejects_the_flag() -> None:
    with pytest.raises(rusd.StartError, match=r"in Python, use rusd\.testing\.Etcd"):
        async with rusd.serve(local_config(control="127.0.0.1:0")):
            pytest.fail("the server started")


@pytest.mark.full
def test_a_server_sleeps_and_dies_at_crash_points(tmp_path: Path) -> None:
    with running(tmp_path, "--control=:0", data=":memory:") as server:
        api = Api(server.ready["control_url"], server.ready["control_token"])
        assert "walBeforeSync" in api("/crash-points", {})[1]["result"]
        assert api("/crash-at", {"point": "nowhere"})[0] == 400
        assert api("/sleep-at", {"point": "walAfterSync", "seconds": -1})[0] == 400
        assert api("/crash-at", {"point": "walBeforeSync"}) == (200, {})
        api("/clear-faults", {})
        assert api("/sleep-at", {"point": "walAfterSync", "seconds": 0.01, "times": None}) == (200, {})
        assert api("/crash-at", {"point": "afterAnswer", "skip": 1}) == (200, {})
        with Client(server.ready["client_urls"][0].removeprefix("http://")) as client:
            client.put(b"k", b"1")
            client.put(b"k", b"2")
        assert server.process.wait(60) == 2


def test_leases_are_listed_and_expired_by_ids_that_javascript_can_read(api: Api, client: Client) -> None:
    lease = client.grant(60)
    assert api("/put", {"key": "leased", "value": "v", "lease": str(lease)})[0] == 200
    [found] = api("/leases", {"key": "leased"})[1]["result"]
    assert found | {"ttl": 0} == {
        "id": str(lease),
        "ttl": 0,
        "granted_ttl": 60,
        "keys": ["leased"],
        "client": "",
    }
    assert api("/leases", {"lease": lease, "base64": True})[1]["result"][0]["keys"] == ["bGVhc2Vk"]
    assert "decimal lease id" in api("/expire-leases", {"lease": "ab"})[1]
    assert api("/expire-leases", {"lease": found["id"], "notify": True}) == (200, {"result": 1})
    assert "there is no lease" in api("/expire-leases", {"lease": found["id"]})[1]


def test_a_test_waits_for_a_call_deletes_a_key_and_takes_its_hints(api: Api, client: Client) -> None:
    assert "no call matched KV/Put" in api("/wait-for-call", {"method": "KV/Put", "timeout": 0})[1]
    client.put(b"awaited", b"v")
    assert api("/wait-for-call", {"method": "write"})[1]["result"]["method"] == "KV/Put"
    assert api("/delete", {"prefix": "await"}) == (200, {"result": 1})
    api("/take-hints", {})
    api("/break-watches", {})
    assert "found no watch" in str(api("/unmet"))
    assert api("/ignore-hint", {"name": "no-watch"}) == (200, {})
    assert api("/take-hints", {}) == (200, {"result": {}})
    assert api("/unmet") == (200, [])


def test_the_server_is_down_until_its_outage_ends(server: Running, api: Api) -> None:
    host, _, port = server.ready["client_urls"][0].removeprefix("http://").partition(":")
    api("/put", {"key": "before", "value": "v"})
    for end in "/end-outage", "/clear-faults":
        outage = api("/outage", {"kind": "down"})[1]["result"]
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection((host, int(port)))
        assert (
            'not running during a "down" outage'
            in api("/get", {"key": "before"})[1]
            == api("/restart", {})[1]
        )
        assert api("/advance", {"seconds": 60}) == (200, {})
        assert api(end, {"outage": outage} if end == "/end-outage" else {}) == (200, {})
        with Client(f"{host}:{port}") as client:
            assert client.get(b"before") == b"v"


@pytest.mark.full
def test_a_signal_terminates_a_server_that_is_down(tmp_path: Path) -> None:
    with running(tmp_path, "--control=:0", data=":memory:") as server:
        Api(server.ready["control_url"], server.ready["control_token"])("/outage", {"kind": "down"})
        server.process.send_signal(signal.SIGTERM)
        assert server.process.wait(60) == -signal.SIGTERM


@pytest.mark.full
def test_the_members_of_a_cluster_can_restart_one_at_a_time(tmp_path: Path) -> None:
    urls = dict(zip("ab", (f"http://127.0.0.1:{port}" for port in free_ports(2)), strict=True))
    common = ["--control=:0", "--ready-file=-", *PORTS[:2]]
    common += ["--initial-cluster=" + ",".join(f"{name}={url}" for name, url in urls.items())]
    with ExitStack() as stack:
        members = []
        for name, url in urls.items():
            own = [f"--name={name}", f"--listen-peer-urls={url}", f"--initial-advertise-peer-urls={url}"]
            own += [f"--data-dir={tmp_path / name}"]
            options = {"stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL, "env": environment()}
            members.append(stack.enter_context(started([*MODULE, *common, *own], **options)))
            stack.callback(members[-1].kill)
        files = [json.loads(member.stdout.readline()) for member in members]
        a, b = (Api(each["control_url"], each["control_token"]) for each in files)
        a("/put", {"key": "k", "value": "v"})
        for api in a, b:
            api("/outage", {"kind": "down"})
        assert a("/clear-faults", {}) == (200, {})  # without a majority
        assert a("/outage", {"kind": "down"})[0] == 200  # while it waits for one
        assert b("/clear-faults", {}) == a("/clear-faults", {}) == (200, {})
        eventually(lambda: a("/get", {"key": "k"})[1] == {"result": "v"}, "the cluster serves again")
