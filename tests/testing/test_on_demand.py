"""``rusd cluster --on-demand``: one process that starts a new server for each test."""

import fcntl
import json
import os
import random
import re
import signal
import socket
import subprocess
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import grpc
import psutil
import pytest

from etcdpb import rpc_pb2
from rusd.testing.cluster_command import main
from rusd.testing.member_flags import read_settings
from rusd.testing.on_demand import MAX_SERVERS
from rusd.testing.ports import free_ports
from tests.control.targets import COMPACTED, Renewals, Watches
from tests.control.test_api import Api
from tests.support.waiting import eventually
from tests.test_cli import DEADLINE, MODULE, environment
from tests.testing.clients import Client


class Process:
    """The command, with a pipe to its input."""

    def __init__(self, process):
        self.process = process
        self.ready = json.loads(process.stdout.readline())
        self.api = api_of(self.ready)

    def start(self, *flags, **arguments):
        status, response = self.api("/start", {"flags": flags, **arguments})
        assert status == 200, response
        return response["result"]

    @contextmanager
    def server(self, *flags, **arguments):
        ready = self.start(*flags, **arguments)
        try:
            yield ready
        finally:
            assert self.api("/stop", {"server": ready["id"]}) == (200, {})


@contextmanager
def launched(*flags, stdin=subprocess.PIPE, stderr=None, **variables):
    command = [*MODULE, "cluster", "--on-demand", "--log-level=error", *flags]
    with subprocess.Popen(
        command, stdin=stdin, stdout=subprocess.PIPE, stderr=stderr, env=environment(**variables)
    ) as process:
        try:
            yield Process(process)
        finally:
            process.kill()


@pytest.fixture(scope="module")
def rusd():
    with launched() as process:
        yield process


def api_of(ready):
    return Api(ready["control_url"], ready["control_token"])


def client_of(ready):
    return Client(ready["client_urls"][0].removeprefix("http://"))


def test_servers_share_nothing_and_a_stop_frees_ports_and_files(rusd):
    assert set(rusd.ready) == {"control_url", "control_token", "api_version", "pid"}
    with rusd.server("--max-request-bytes=100") as one, rusd.server("--tls", "--auth", members=3) as other:
        assert (len(one["members"]), len(other["members"]), other["user"]) == (1, 3, "root")
        assert api_of(one)("/put", {"key": "k", "value": "v"})[1] == {"result": 2}
        assert api_of(other)("/items", {})[1] == {"result": {}}
        assert Api(one["control_url"], other["control_token"])("/items", {})[0] == 401
        with client_of(one) as client, pytest.raises(grpc.RpcError, match="too large"):
            client.put(b"k", bytes(1000))
        assert Path(other["ca_file"]).exists()
        named = [api_of(each)("/address-for", {"name": "a"})[1]["result"]["urls"] for each in (one, other)]
    assert not Path(other["ca_file"]).parent.exists()
    for url in (*one["client_urls"], *other["client_urls"], one["control_url"], *named[0], *named[1]):
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("127.0.0.1", int(url.rpartition(":")[2])))


def test_fixed_ports_serve_one_cluster_at_a_time(rusd):
    ports = free_ports(2)
    flag = f"--port={ports[0]},{ports[1]}"
    for _ in range(2):
        with rusd.server(flag, members=2) as ready:
            assert ready["client_urls"] == [f"http://127.0.0.1:{port}" for port in ports]
            status, text = api_of(rusd.ready)("/start", {"flags": [f"--port={ports[1]}"]})
            assert status == 400
            assert f"port {ports[1]} is in use" in text


@pytest.mark.parametrize("path", ["/start", "/stop"])
def test_a_request_needs_the_token(rusd, path):
    assert Api(rusd.ready["control_url"], "wrong")(path, {})[0] == 401


@pytest.mark.parametrize(
    ("path", "body", "text"),
    [
        ("/start", {"flags": ["--frozen-tim"]}, "Did you mean --frozen-time"),
        ("/start", {"flags": ["--election-timeout=soon"]}, "invalid value"),
        ("/start", {"flags": ["--election-timeout=1"]}, "the server can't start: --election-timeout"),
        ("/start", {"flags": ["--election-timeout=1"], "members": 3}, "the server can't start: --election"),
        ("/start", {"flags": ["--help"]}, "does not start a server"),
        ("/start", {"flags": ["--on-demand"]}, "only to the whole process"),
        ("/start", {"flags": ["--ready-file=ready.json"]}, "/start returns the ready file"),
        ("/start", {"flags": "--tls"}, "flags must be of type list"),
        ("/start", {"members": 0}, "--members must be 1 to"),
        (
            "/stop",
            {"server": 0},
            "there is no server 0; pass the id that /start returned. Running servers: none",
        ),
        ("/put", {}, "choose from: POST /start, POST /stop"),
    ],
)
def test_the_error_for_an_invalid_request_explains_the_fix(rusd, path, body, text):
    assert text in rusd.api(path, body)[1]


def test_an_invalid_process_flag_is_rejected_immediately(capsys):
    with pytest.raises(SystemExit, match="2"):
        main(["--on-demand", "--data-dir=here"])
    assert "--data-dir can't be used" in capsys.readouterr().err


@pytest.mark.full
def test_the_number_of_servers_has_a_limit(rusd):
    with ThreadPoolExecutor(8) as pool:
        responses = list(pool.map(lambda _: rusd.api("/start", {}), range(MAX_SERVERS + 3)))
        ids = [response["result"]["id"] for status, response in responses if status == 200]
        assert set(pool.map(lambda each: rusd.api("/stop", {"server": each})[0], ids)) == {200}
    refusals = [response for status, response in responses if status != 200]
    assert len(refusals) == 3
    assert f"its limit of {MAX_SERVERS} servers; send /stop" in refusals[0]
    with rusd.server():
        pass


@pytest.mark.full
@pytest.mark.parametrize("ending", ["pipe", "signal"])
def test_the_process_exits_and_leaves_no_files(tmp_path, ending):
    stdin = subprocess.PIPE if ending == "pipe" else subprocess.DEVNULL
    with launched("--tls", "--max-txn-ops=1", stdin=stdin, TMPDIR=str(tmp_path)) as rusd:
        ready = rusd.start("--members=2")
        assert Path(ready["ca_file"]).is_relative_to(tmp_path)
        api_of(ready)("/outage", {"kind": "down"})
        rusd.process.stdin.close() if ending == "pipe" else rusd.process.terminate()
        assert rusd.process.wait(DEADLINE) in (-signal.SIGTERM, 1)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.full
@pytest.mark.parametrize("kind", ["closed", "closed with data", "non-blocking"])
def test_the_process_serves_with_an_unusual_pipe_as_input(kind):
    reader, writer = os.pipe()
    os.set_blocking(reader, kind != "non-blocking")
    with open(reader, "rb") as stdin, open(writer, "wb", buffering=0) as pipe:
        if kind != "closed":
            pipe.write(b"ignored\n")
        if kind != "non-blocking":
            pipe.close()
        with launched(stdin=stdin, stderr=subprocess.PIPE) as rusd:
            with rusd.server():
                pass
            if kind == "non-blocking":
                pipe.close()
                assert rusd.process.wait(DEADLINE) in (-signal.SIGTERM, 1)
            else:
                assert b"standard input is already closed" in rusd.process.stderr.readline()


@pytest.mark.full
def test_the_process_exits_if_its_parent_exited_before_it_started(tmp_path):
    script = 'exec 3<&0; (cat; exec "$@") <&3 &'  # rusd starts when the input is closed
    command = ["sh", "-c", script, "sh", *MODULE, "cluster", "--on-demand", f"--ready-file={tmp_path}/ready"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(command, **pipes, env=environment(), start_new_session=True) as shell:
        try:
            shell.wait(DEADLINE)
            shell.communicate(timeout=DEADLINE)  # returns when rusd exits
        finally:
            with suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)


@pytest.mark.full
def test_the_process_serves_although_its_log_is_not_read():
    reader, writer = os.pipe()
    with open(reader, "rb"), open(writer, "wb", buffering=0) as log:
        log.write(bytes(fcntl.fcntl(log, fcntl.F_GETPIPE_SZ) if hasattr(fcntl, "F_GETPIPE_SZ") else 16384))
        with launched(stderr=log) as rusd:
            for flags in ["--unsafe-no-fsync"], ["--log-level=debug", "--log-outputs=stderr,stdout"]:
                with rusd.server(*flags) as ready:
                    assert api_of(ready)("/put", {"key": "k", "value": "v"})[0] == 200


def test_each_server_can_keep_its_own_log(rusd):
    servers = {
        name: rusd.start("--log-level=info", f"--name={name}", keep_log=True) for name in ("Ann", "Bo")
    }
    for name, ready in servers.items():
        log = rusd.api("/stop", {"server": ready["id"]})[1]["result"]["log"]
        assert set(re.findall(r'"name":"(Ann|Bo)"', log)) == {name}


def test_a_start_returns_the_warnings_about_its_own_flags(rusd, tmp_path):
    (file := tmp_path / "etcd.yml").write_text("log-level: error\n")
    with rusd.server("--peer-auto-tls") as plain, rusd.server(f"--config-file={file}") as configured:
        assert [text.split(";")[0] for text in plain["warnings"]] == [
            "--peer-auto-tls has no effect: rusd connects the members, without TLS"
        ]
        assert configured["warnings"] == []


def test_a_custom_certificate_with_tls_gets_a_warning():
    assert "--cert-file replaces" in read_settings(["--cert-file=c", "--key-file=k"], 1, tls=True)[1][0]


# -- nothing leaks into the next server

COMMANDS = {
    "/fail": {"method": "*", "error": "no leader", "times": None},
    "/delay": {"method": "*", "seconds": 3600},
    "/drop-answer": {"method": "*", "times": None},
    "/hold": {"method": "*", "times": None},
    "/hold-events": {},
    "/lag-events": {"seconds": 3600},
    "/outage": lambda pick: {"kind": pick(["refused", "down", "no leader", "silent", "cut off"])},
    "/break-watches": lambda pick: {"error": pick(["no leader", COMPACTED])},
    "/break-renewals": {},
    "/address-for": {"name": "other"},
    "/ignore-hint": {"name": "no-watch"},
    "/put": {"key": "k", "value": "left"},
    "/delete": {"prefix": ""},
    "/expire-leases": {"notify": True},
    "/expire-logins": {},
    "/checkpoint": {},
    "/restore": {"checkpoint": 1},
    "/advance": {"seconds": 3600},
    "/compact": {},
    "/fill-quota": {},
    "/restart": {},
    "/clear-faults": {},
    "/clear-calls": {},
    "/heal": {},
    "/cut": {"member": 0},
    "/resume": {"member": 0},
    "/move-leader": {},
    "/sleep-at": {"member": 0, "point": "beforePublishing", "seconds": 0.001},
    "/remove-member": {"member": 2},
}
LAST_COMMANDS = {
    "/kill": {"member": 0},
    "/pause": {"member": 0},
    "/lose-leader": {"seconds": 3600},
    "/crash-at": {"member": 0, "point": "walBeforeSync"},
    "/add-member": {},
}
"""After one of these, the next command could wait for a leader."""
READ_ONLY = (
    "wait release end-outage end-delay end-failure calls-matching wait-for-call take-hints get items leases "
)
READ_ONLY += "leader wait-for-crash crash-points watches"


def test_all_commands_that_change_something_are_tried(rusd):
    with rusd.server() as ready:
        known = re.findall(r"POST (\S+),", api_of(ready)("/nothing", {})[1])
    assert set(known) == {*COMMANDS, *LAST_COMMANDS, *(f"/{name}" for name in READ_ONLY.split())}


def run_random_test(rusd, seed):
    """Run a test with random flags and commands, whose clients are still connected when its server stops."""
    rng = random.Random(seed)
    flags = rng.sample(["--frozen-time", "--auth", "--tls", "--max-txn-ops=1", "--name=other"], 2)
    ready = rusd.start(*flags)
    with client_of(ready) as client, ExitStack() as streams:
        if not {"--tls", "--auth"} & set(flags):
            client.put(b"k", b"v", lease := client.grant(60))
            streams.enter_context(Renewals(client)).renew(lease)
            streams.enter_context(Watches(client, b"k/"))
            client.call("Auth/RoleAdd", rpc_pb2.AuthRoleAddRequest(name="left"), rpc_pb2.AuthRoleAddResponse)
        for path, body in [*rng.sample([*COMMANDS.items()], 8), rng.choice([*LAST_COMMANDS.items()])]:
            assert api_of(ready)(path, body(rng.choice) if callable(body) else body)[0] in (200, 400)
            if "--tls" not in flags:
                streams.callback(
                    client.begin("KV/Range", rpc_pb2.RangeRequest(key=b"k"), rpc_pb2.RangeResponse).cancel
                )
        assert rusd.api("/stop", {"server": ready["id"]}) == (200, {})


def observe(rusd):
    """Return everything that a test can observe about a new server, except ports, tokens and times."""
    with rusd.server() as ready, client_of(ready) as client:
        api = api_of(ready)
        seen = [sorted(ready), ready["members"][0]["name"], len(ready["members"])]
        seen += [api(path) for path in ("/calls", "/unmet", "/timeline")]
        seen += [api(path, {}) for path in ("/items", "/leases", "/take-hints", "/expire-logins", "/leader")]
        seen += [api("/restore", {"checkpoint": 1}), api("/calls-matching", {"client": "other"})]
        for method in (
            "Maintenance/Alarm",
            "Auth/AuthStatus",
            "Auth/RoleList",
            "Auth/UserList",
            "Maintenance/Status",
        ):
            name = {"RoleList": "AuthRoleList", "UserList": "AuthUserList"}.get(
                short := method.split("/")[1], short
            )
            response = client.call(
                method, getattr(rpc_pb2, f"{name}Request")(), getattr(rpc_pb2, f"{name}Response")
            )
            seen.append(re.sub(r"dbSize.*\n", "", str(response)))
        with Watches(client) as watches:
            watches.create(b"k/", start=1)
            client.put(b"k/1", b"v", client.grant(60))
            seen.append(watches.next().events[0].kv.mod_revision)
        seen += [api(path, {}) for path in ("/checkpoint", "/hold-events", "/break-renewals")]
        seen += [api("/break-watches", {"key": "none"}), api("/take-hints", {})]
        with urllib.request.urlopen(ready["client_urls"][0] + "/metrics", timeout=DEADLINE) as metrics:
            counters = r"^(?:etcd_mvcc_\w+_total|etcd_debugging_lease_\w+_total|grpc_server_started).*"
            return [*seen, re.findall(counters, metrics.read().decode(), re.MULTILINE)]


@pytest.mark.full
@pytest.mark.parametrize("seeds", [range(12), pytest.param(range(12, 500), marks=pytest.mark.long)], ids=str)
def test_a_later_server_is_indistinguishable_from_the_first(seeds):
    with launched() as rusd:
        first = observe(rusd)
        for seed in seeds:
            run_random_test(rusd, seed)
            assert observe(rusd) == first, f"seed {seed}"


@pytest.mark.long
def test_the_process_does_not_grow():
    def usage():
        with rusd.server():  # a start frees the garbage
            pass
        # Trio keeps a worker thread for some seconds after a command.
        eventually(lambda: process.num_threads() <= 2, "only the loop and the reader of the input are left")
        return process.memory_info().rss, process.num_fds()

    with launched() as rusd:
        process = psutil.Process(rusd.process.pid)
        for seed in range(2000):
            run_random_test(rusd, seed)
            if seed == 199:
                early = usage()
        late = usage()
    print(f"bytes and descriptors after 200 tests: {early}, after 2,000: {late}")
    assert late[0] <= 1.1 * early[0]
    assert late[1] <= early[1]
