"""The main function of a server process, run in this process.  ``tests/test_cli.py`` starts real ones."""

import gc
import json
import os
import signal
import socket
import sys
import warnings
from contextlib import nullcontext
from importlib import import_module
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from etcdpb import rpc_pb2
from rusd.config import Parsed
from rusd.environment import Hooks
from rusd.member.storage import WalFailedError
from rusd.raft import InvariantViolation
from rusd.rpc.grpc import StatusError
from rusd.server.lifecycle import RemovedError
from rusd.server.listeners import StartError
from rusd.server.process import MODULES_FOR_LATER, import_modules_for_later, run
from rusd.server.ready_file import end_with_parent, remove_stale_ready_file
from rusd.testing import local_config, make_environment
from tests.support.calls import connected
from tests.support.http import ask
from tests.support.waiting import until

SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2)


@pytest.fixture
def kills(monkeypatch):
    """The signals that this process sends to itself with ``os.kill``.  They are not delivered."""
    sent = []
    monkeypatch.setattr(os, "kill", lambda pid, number: sent.append(number if pid == os.getpid() else None))
    return sent


@pytest.fixture
def main(monkeypatch, tmp_path, kills):
    """A function that runs a server and returns its exit status.  The test's process keeps its settings.

    Once the server is ready, ``scenario`` is called with the ready file's fields and a client.
    """
    connect, handlers = socket.socket.connect, {number: signal.getsignal(number) for number in SIGNALS}

    def connect_or_choose_loopback(self, address):  # the server looks for the route to other networks
        return self.bind(("127.0.0.1", 0)) if self.type == socket.SOCK_DGRAM else connect(self, address)

    def run_server(scenario=None, hooks=None, listening=None, **settings):
        async def act():
            await until(Path("ready").exists)
            ready = SimpleNamespace(**json.loads(Path("ready").read_text()))
            with trio.CancelScope(shield=True):  # the scenario may outlast the server
                async with connected(ready, make_environment()) as etcd:
                    await scenario(ready, etcd)

        # The real function takes over SIGALRM, and starts a thread that never ends.
        monkeypatch.setattr(
            "rusd.server.process.dump_stacks_at_signals", lambda _: trio.lowlevel.spawn_system_task(act)
        )
        config = local_config(**{"ready_file": "ready", "log_outputs": "log"} | settings)
        with pytest.raises(SystemExit) as end:
            run(Parsed(config, ()), ["rusd", "--control-token=secret"], listening, hooks)
        return end.value.code

    monkeypatch.chdir(tmp_path)
    for name in ("NOTIFY_SOCKET", "GOFAIL_HTTP", "GOFAIL_FAILPOINTS"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr(socket.socket, "connect", connect_or_choose_loopback)
    monkeypatch.setattr(warnings, "showwarning", warnings.showwarning)
    monkeypatch.setattr(sys, "unraisablehook", sys.unraisablehook)
    for name in ("gc.freeze", "sys.setswitchinterval", "resource.setrlimit"):
        monkeypatch.setattr(name, lambda *_: None)
    # If the server ends too early, a scenario's signal must fail the test instead of killing pytest.
    for name in ("end_at", "use_default_actions"):
        monkeypatch.setattr(f"rusd.server.process.{name}", lambda *_, **__: None)
    missed = []
    for number in SIGNALS:
        signal.signal(number, lambda number, _: missed.append(number))
    yield run_server
    gc.enable()
    for number, handler in handlers.items():
        signal.signal(number, handler)
    assert not missed, "the server was not listening for these signals"


def logged(field):
    """Return the values of a field in the lines of the log that have it."""
    return [event[field] for event in map(json.loads, Path("log").read_text().splitlines()) if field in event]


def test_the_ready_file_describes_the_server_and_signals_change_the_log_level(main):
    advertised = {"advertise_client_urls": "http://127.0.0.1:1", "initial_advertise_peer_urls": "unix://a:2"}
    listening = dict.fromkeys(("listen_client_http_urls", "listen_metrics_urls"), "http://127.0.0.1:0")

    async def scenario(ready, etcd):
        fields, header = dict(vars(ready)), (await etcd.status()).header
        for kind, path in {"client_http": "/debug/vars", "peer": "/members", "metrics": "/health"}.items():
            answer = await ask(make_environment(), *fields.pop(f"{kind}_urls"), path)
            assert (answer.status, "secret" in answer.body) == (200, False)
        assert fields == {name: [url] for name, url in advertised.items()} | {
            "client_urls": ready.client_urls,
            "member_id": f"{header.member_id:x}",
            "cluster_id": f"{header.cluster_id:x}",
            "api_version": 2,
            "pid": os.getpid(),
        }
        signal.raise_signal(signal.SIGUSR1)
        signal.raise_signal(signal.SIGUSR2)
        assert await until(lambda: len(levels := logged("log-level")) == 2 and levels) == ["debug", "info"]
        signal.raise_signal(signal.SIGTERM)

    settings = {**advertised, **listening, "initial_cluster": "default=unix://a:2", "log_level": "info"}
    assert main(scenario, **settings) == 0
    assert "secret" not in Path("log").read_text()


def test_the_server_adopts_an_early_port_and_notifies_systemd(main, monkeypatch):
    async def scenario(ready, _etcd):
        assert (ready.client_urls, systemd.recv(100, socket.MSG_DONTWAIT)) == ([url], b"READY=1")
        signal.raise_signal(signal.SIGTERM)

    monkeypatch.setenv("NOTIFY_SOCKET", "systemd")
    with (
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd,
        socket.create_server(("127.0.0.1", 0)) as early,
    ):
        systemd.bind("systemd")
        url = f"http://127.0.0.1:{early.getsockname()[1]}"
        assert main(scenario, listening={early.getsockname(): early}, listen_client_urls=url) == 0


@pytest.mark.skipif(os.getpid() == 1, reason="PID 1 can't kill itself with a signal")
@pytest.mark.parametrize(("first", "second"), [(signal.SIGTERM, None), (signal.SIGINT, signal.SIGTERM)])
def test_a_signal_ends_the_process_after_its_open_calls_unless_another_follows(main, kills, first, second):
    async def scenario(_ready, etcd):
        async with etcd.open("KV/Put") as put, etcd.open("Watch/Watch") as watch:
            await etcd.status()  # the server has now seen both calls
            signal.raise_signal(first)
            with pytest.raises(StatusError, match="server stopped"):
                await watch.receive()
            if second:
                signal.raise_signal(second)
                with pytest.raises(StatusError):
                    await put.receive()
            else:
                await put.send(rpc_pb2.PutRequest(key=b"k"))
                put.end()
                assert (await put.receive()).header.revision == 2

    assert main(scenario, election_timeout=50_000) == 0  # so that the shutdown waits 105 s for open calls
    assert (kills, signal.getsignal(first)) == ([first], signal.SIG_DFL)


@pytest.mark.parametrize(
    ("error", "status"),
    [
        (WalFailedError("x"), 1),
        (RemovedError(), 0),
        (InvariantViolation("x"), 1),
        (StartError("x"), 1),
        (KeyError(), None),
    ],
    ids=lambda value: type(value).__name__,
)
def test_the_exit_status_says_whether_the_server_failed(main, kills, error, status):
    class Failing(Hooks):
        def begin_serving(self, nursery):
            raise error

    with pytest.raises(ExceptionGroup) if status is None else nullcontext():
        assert main(hooks=Failing()) == status
    assert (kills, Path("ready").exists()) == ([], False)


@pytest.mark.parametrize(
    ("settings", "variable"),
    [
        ({"log_outputs": "missing/log"}, {}),
        ({"ready_file": "missing/ready"}, {}),
        ({"control": "no port"}, {}),
        ({}, {"GOFAIL_FAILPOINTS": "beforeAnswer=nonsense"}),
        ({}, {"GOFAIL_HTTP": "no port"}),
    ],
)
def test_an_unusable_setting_ends_the_start_with_status_1(main, monkeypatch, settings, variable):
    for name, value in variable.items():
        monkeypatch.setenv(name, value)
    assert main(**settings) == 1


def test_the_control_api_needs_its_token_and_restarts_the_server_with_its_ports_and_data(main, monkeypatch):
    monkeypatch.setenv("GOFAIL_FAILPOINTS", 'onlyInEtcd=panic;defragOpenFileError=return("x")')

    async def scenario(ready, etcd):
        async def request(method, path, token="chosen", body=b""):
            headers = [("Authorization", f"Bearer {token}")]
            return await ask(
                make_environment(), ready.control_url, path, method, body, headers, host="localhost"
            )

        assert (ready.control_token, Path("ready").stat().st_mode & 0o777) == ("chosen", 0o600)
        await etcd.refused("Maintenance/Defragment", rpc_pb2.DefragmentRequest())
        assert await etcd.remaining(await etcd.grant(60)) == 60  # no time passes
        await etcd.put(b"k", b"v")
        assert (await request("POST", "/restart", token="other")).status == 401
        assert (await request("POST", "/restart")).status == 200
        await etcd.refused("KV/Put", rpc_pb2.PutRequest(key=b"k"))  # the restart dropped the connection
        assert "restart" in (await request("GET", "/timeline.txt")).body
        assert (await request("POST", "/outage", body=b'{"kind": "down"}')).status == 200
        assert (await request("POST", "/restart")).status != 200
        await request("POST", "/clear-faults")
        tasks = await ask(make_environment(), *ready.client_urls, "/debug/tasks", host="localhost")
        assert tasks.status == 200
        async with connected(ready, make_environment()) as again:
            assert await again.value(b"k") == b"v"
        signal.raise_signal(signal.SIGTERM)

    assert main(scenario, control="127.0.0.1:0", control_token="chosen", frozen_time=True) == 0


@pytest.mark.parametrize(("offset", "is_kept"), [(0, False), (2, False), (-1, True), (1, True), (None, True)])
def test_only_the_ready_file_of_a_process_that_has_exited_is_removed(offset, is_kept, tmp_path, monkeypatch):
    """The file's pid is ours plus ``offset``.  Ours may have been reused, and only offset 2 has exited."""

    def kill(pid, number):
        assert number == 0
        if pid - os.getpid() > 1:
            raise ProcessLookupError

    monkeypatch.setattr(os, "kill", kill)
    (tmp_path / "ready").write_text(json.dumps({} if offset is None else {"pid": os.getpid() + offset}))
    remove_stale_ready_file(str(tmp_path / "ready"))
    assert (tmp_path / "ready").exists() == is_kept


@pytest.mark.parametrize(
    ("path", "always", "ends"), [("-", False, True), ("f", True, True), ("f", False, False)]
)
async def test_a_server_can_end_with_its_parent(
    path, always, ends, kills, monkeypatch, nursery, autojump_clock
):
    nursery.start_soon(end_with_parent, path, always)
    await trio.sleep(5)
    assert kills == []
    monkeypatch.setattr(os, "getppid", lambda: -1)
    await trio.sleep(5)
    assert kills == [signal.SIGTERM] * ends


async def test_the_modules_of_rare_features_are_loaded_before_an_upgrade_can_replace_them(monkeypatch):
    loaded = set()  # sys.modules would also have what other tests imported
    monkeypatch.setattr("rusd.server.process.import_module", lambda name: loaded.add(import_module(name)))
    await import_modules_for_later(delay=0)
    assert {each.__name__ for each in loaded} | {"psutil"} == set(MODULES_FOR_LATER)  # psutil is optional
