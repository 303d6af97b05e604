"""``rusd cluster``: a cluster in one process, controlled over HTTP."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest

from rusd.testing.cluster_command import main
from rusd.testing.ports import free_ports
from tests.control.test_api import Api
from tests.support.tools import etcd_binary
from tests.support.waiting import eventually
from tests.test_cli import DEADLINE, Running
from tests.testing.clients import Client


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Running]:
    flags = ("--frozen-time", "--heartbeat-interval=50", "--election-timeout", "500")
    cluster = Running(tmp_path_factory.mktemp("cluster"), "cluster", *flags)
    yield cluster
    cluster.kill()


@pytest.fixture
def api(cluster: Running) -> Api:
    return Api(cluster.ready["control_url"], cluster.ready["control_token"])


def client_of(cluster: Running, member: int) -> Client:
    return Client(cluster.ready["members"][member]["client_urls"][0].removeprefix("http://"))


@pytest.mark.full
def test_members_are_killed_paused_and_cut_off(cluster: Running, api: Api) -> None:
    old = api("/leader", {})[1]["result"]
    assert api("/kill", {"member": old}) == (200, {})
    assert api(f"/members/{old}/get", {"key": "a"}) == (400, "the server is not running")
    assert api("/leader", {})[1]["result"] != old
    api("/put", {"key": "a", "value": "1"})
    assert api("/restart", {"member": old}) == (200, {})
    assert api(f"/members/{old}/get", {"key": "a"})[1] == {"result": "1"}
    assert api("/cut", {"member": old}) == (200, {})
    api("/put", {"key": "a", "value": "2"})
    with client_of(cluster, old) as client:
        assert client.get(b"a", serializable=True) == b"1"
        assert api("/heal", {}) == (200, {})
        assert client.get(b"a") == b"2"
    assert api("/pause", {"member": old}) == (200, {})
    assert "paused" in api(f"/members/{old}/get", {"key": "a"})[1]
    assert api("/resume", {"member": old}) == (200, {})
    assert api(f"/members/{old}/restart", {}) == (200, {})
    assert f"restart member{old}" in api("/timeline")[1][-1]["text"]


def test_faults_are_for_all_members_or_for_one(cluster: Running, api: Api) -> None:
    second = Api(cluster.ready["members"][1]["control_url"], cluster.ready["control_token"])
    second("/fail", {"method": "write", "error": "no leader"})
    with client_of(cluster, 0) as client:
        client.put(b"k", b"v", client.grant(60))
    assert len(api("/unmet")[1]) == 1
    api("/clear-faults", {})
    assert api("/unmet")[1] == []
    api("/fail", {"method": "read", "error": "no leader", "key": "k"})
    with client_of(cluster, 2) as client, pytest.raises(grpc.RpcError, match="no leader"):
        client.get(b"k")
    assert "-@member2" in api("/timeline")[1][-1]["text"]
    assert api("/advance", {"seconds": 100}) == (200, {})
    assert api("/get", {"key": "k"})[1] == {"result": None}
    assert len(api("/address-for", {"name": "worker"})[1]["result"]["urls"]) == 3


def test_a_member_dies_and_sleeps_at_a_crash_point(api: Api) -> None:
    follower = (api("/leader", {})[1]["result"] + 1) % 3
    where = {"member": follower, "point": "walBeforeSync"}
    assert api("/crash-at", where | {"point": "nowhere"})[0] == 400
    assert api("/sleep-at", where | {"seconds": -1})[0] == 400
    assert api("/crash-at", where | {"power_loss": True}) == (200, {})
    api("/put", {"key": "point", "value": "1"})
    assert api("/wait-for-crash", {"member": follower}) == (200, {"result": "walBeforeSync"})
    assert api("/restart", {"member": follower}) == (200, {})
    assert api(f"/members/{follower}/get", {"key": "point"})[1] == {"result": "1"}
    assert api("/sleep-at", where | {"seconds": 3600}) == (200, {})
    api("/put", {"key": "point", "value": "2"})
    eventually(lambda: "paused" in api(f"/members/{follower}/break-watches", {})[1], "the member sleeps")
    assert api("/clear-faults", {}) == (200, {})
    assert api(f"/members/{follower}/get", {"key": "point"})[1] == {"result": "2"}


def test_the_error_for_an_unknown_member_lists_the_valid_ones(api: Api) -> None:
    assert api("/kill", {"member": 3}) == (400, "there is no member 3; the members are 0 to 2")
    assert api("/kill", {"number": 0}) == (400, "there is no argument 'number'; valid arguments: member")
    assert api("/members/x/calls") == (404, "there is no member x; choose from: 0, 1, 2")


@pytest.mark.full
def test_a_signal_removes_the_certificates(tmp_path: Path) -> None:
    cluster = Running(tmp_path, "cluster", "--members=1", "--tls", "--auth", "--log-level=error")
    try:
        ready = cluster.ready
        assert ready["client_urls"][0].startswith("https://")
        assert ready["env"]["ETCDCTL_USER"] == f"{ready['user']}:{ready['password']}"
        assert os.path.exists(ready["ca_file"])
        member = Api(ready["members"][0]["control_url"], ready["control_token"])
        member("/fail", {"method": "write", "error": "no leader"})
        assert "member0" not in str(member("/timeline")[1])  # because it is the only one
        assert cluster.end(signal.SIGTERM) == -signal.SIGTERM
        assert not os.path.exists(ready["ca_file"])
        assert cluster.log_path.read_text() == ""
    finally:
        cluster.kill()


@pytest.mark.parametrize(
    ("flag", "advice"),
    [
        ("--members=0", "--members must be 1 to 25"),
        ("5", "use --members 5"),
        ("--data-dir=here", "the members keep no data"),
        ("--size=5", "Did you mean --members?"),
        ("--port=2379,2380", "--port has 2 ports, but --members is 3"),
        ("--port=1,2,3,4", "--port has 4 ports, but --members is 3"),
        ("--port=1,2,2", "port 2 is repeated"),
        ("--control=here", "must be HOST:PORT"),
    ],
)
def test_the_error_for_an_invalid_flag_explains_the_fix(
    flag: str, advice: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit) as end:
        main([flag])
    assert end.value.code == 2
    assert advice in capsys.readouterr().err


def test_a_crash_that_has_not_happened_is_unmet(api: Api) -> None:
    api("/crash-at", {"member": 1, "point": "beforePublishing"})
    assert api("/unmet")[1] == ["member1 was set to crash, but never reached beforePublishing"]
    api("/clear-faults", {})
    assert api("/unmet")[1] == []


def test_the_member_argument_accepts_its_python_names(api: Api) -> None:
    for path, name in ("/kill", "index"), ("/cut", "one"), ("/cut", "index"):
        assert api(path, {name: 7}) == (400, "there is no member 7; the members are 0 to 2")
    assert "pass only one" in api("/kill", {"index": 0, "member": 0})[1]
    assert "there is no argument 'one'" in api("/kill", {"one": 0})[1]


@pytest.mark.full
def test_members_are_added_and_removed(tmp_path: Path) -> None:
    cluster = Running(tmp_path, "cluster", "--members=1")
    try:
        api = Api(cluster.ready["control_url"], cluster.ready["control_token"])
        assert api("/add-member", {}) == (200, {"result": 1})
        api("/move-leader", {"to": 1})
        assert api("/remove-member", {"member": 0}) == (200, {})
        now = api("/ready-file")[1]
        assert [member.get("removed") for member in now["members"]] == [True, None]
        assert now["client_urls"] == now["members"][1]["client_urls"]
        outage = api("/members/1/outage", {"kind": "down"})[1]["result"]
        assert api("/members/1/end-outage", {"outage": outage}) == (200, {})
        assert api("/members/1/put", {"key": "k", "value": "v"})[0] == 200
    finally:
        cluster.kill()


@pytest.mark.full
@pytest.mark.parametrize("server", ["rusd", "etcd"])
def test_each_member_keeps_its_port_across_restarts(tmp_path: Path, server: str) -> None:
    ports = free_ports(3)
    flags = ("--port", ",".join(map(str, ports)), "--heartbeat-interval=50", "--election-timeout=500")
    binary = str(etcd_binary()) if server == "etcd" else ""
    cluster = Running(tmp_path, "cluster", *flags, RUSD_ETCD_BINARY=binary)
    try:
        api = Api(cluster.ready["control_url"], cluster.ready["control_token"])
        api("/put", {"key": "k", "value": "v"})
        for restart in {"member": 2}, {}:
            assert api("/restart", restart) == (200, {})
            assert api("/ready-file")[1]["client_urls"] == [f"http://127.0.0.1:{port}" for port in ports]
            for port in ports:
                with Client(f"127.0.0.1:{port}") as client:
                    assert client.get(b"k") == b"v"
    finally:
        cluster.kill()


@pytest.mark.full
def test_the_command_neither_imports_asyncio_nor_collects_its_modules():
    program = """if True:
        import gc, os, sys
        from rusd import cli
        from rusd.testing import cluster_command

        def report(*_):
            is_scanned = any(each is cluster_command.main for each in gc.get_objects())
            print("asyncio" in sys.modules, is_scanned, flush=True)
            os._exit(0)

        cluster_command.write_ready_file = report
        sys.argv = ["rusd", "cluster", "--members=1"]
        cli.main()
    """
    assert subprocess.check_output([sys.executable, "-c", program], timeout=DEADLINE) == b"False False\n"


@pytest.mark.full
@pytest.mark.parametrize("flag", ["--members=1", "--on-demand"])
def test_the_log_has_no_token(tmp_path: Path, flag: str) -> None:
    server = Running(tmp_path, "cluster", flag)
    try:
        ready = server.ready
        if flag == "--on-demand":
            ready = Api(ready["control_url"], ready["control_token"])("/start", {})[1]["result"]
        eventually(lambda: ready["control_url"] in server.log_path.read_text(), "the URL is logged")
        assert all(each["control_token"] not in server.log_path.read_text() for each in (server.ready, ready))
    finally:
        server.kill()
