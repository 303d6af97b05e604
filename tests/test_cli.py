"""The ``rusd`` command as a process: what it prints, what it leaves behind, and how it exits."""

import contextlib
import json
import os
import pty
import re
import resource
import shlex
import signal
import socket
import stat
import subprocess
import sys
import urllib.request
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
import trio

from etcdpb import rpc_pb2
from rusd.base.logs import make_logger
from rusd.environment import RealClock, real_environment
from rusd.rpc.grpc import StatusError
from rusd.rpc.net import connect
from rusd.server.ready_file import write_ready_file
from rusd.testing import ListSink
from rusd.testing.certificates import Authority
from rusd.testing.ports import free_ports
from tests.support.orphans import die_with_parent
from tests.support.waiting import eventually

DEADLINE = 120.0  # only a test that hangs takes this long, even on a busy machine
LOG = make_logger(ListSink(), RealClock())
ANY_PORT = "http://127.0.0.1:0"
PORTS = (
    f"--listen-client-urls={ANY_PORT}",
    f"--advertise-client-urls={ANY_PORT}",
    f"--listen-peer-urls={ANY_PORT}",
    f"--initial-advertise-peer-urls={ANY_PORT}",
    f"--initial-cluster=default={ANY_PORT}",
)
ROOT = Path(__file__).resolve().parent.parent
MODULE = (sys.executable, "-m", "rusd")


def environment(**more: str) -> dict[str, str]:
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("ETCD_", "NOTIFY_"))}
    path = os.pathsep.join(filter(None, (str(ROOT), os.environ.get("PYTHONPATH"))))
    return kept | {"PYTHONPATH": path} | more


def run(*flags: str, **variables: str) -> subprocess.CompletedProcess[str]:
    """Run the command until it exits."""
    return subprocess.run(
        [sys.executable, "-m", "rusd", *flags],
        capture_output=True,
        text=True,
        timeout=DEADLINE,
        env=environment(**variables),
        check=False,
    )


def wait_for_ready_file(
    path: Path, process: subprocess.Popen[Any], log_path: Path | None = None
) -> dict[str, Any]:
    """Wait for the ready file, and return its contents."""
    with contextlib.suppress(AssertionError):  # the next line shows the log
        eventually(lambda: path.exists() or process.poll() is not None, "the server is ready", DEADLINE)
    assert path.exists(), log_path.read_text() if log_path else ""
    ready: dict[str, Any] = json.loads(path.read_text())
    return ready


class Running:
    """A running command that has written its ready file."""

    def __init__(
        self, directory: Path, *flags: str, program: Sequence[Any] = MODULE, **variables: str
    ) -> None:
        self.ready_file = directory / "ready.json"
        self.log_path = directory / "log"
        with self.log_path.open("w") as log:
            self.process = subprocess.Popen(
                [*program, *flags, f"--ready-file={self.ready_file}"],
                stdout=log,
                stderr=log,
                env=environment(**variables),
                preexec_fn=die_with_parent,  # noqa: PLW1509 - it calls nothing that takes a lock
            )
        try:
            self.ready = wait_for_ready_file(self.ready_file, self.process, self.log_path)
        except BaseException:
            self.kill()
            raise

    @property
    def address(self) -> tuple[str, int]:
        host, _, port = self.ready["client_urls"][0].removeprefix("http://").rpartition(":")
        return host, int(port)

    def log(self, message: str) -> list[dict[str, Any]]:
        lines = [json.loads(line) for line in self.log_path.read_text().splitlines()]
        return [line for line in lines if line["msg"] == message]

    def end(self, number: int) -> int:
        """Send a signal and return the exit status, as subprocess reports it."""
        self.process.send_signal(number)
        return self.process.wait(DEADLINE)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait(DEADLINE)


@contextmanager
def running(directory: Path, *flags: str, data: str = "", **variables: Any) -> Iterator[Running]:
    server = Running(directory, f"--data-dir={data or directory / 'data'}", *PORTS, *flags, **variables)
    try:
        yield server
    finally:
        server.kill()


def fatal(output: str) -> dict[str, Any]:
    """Return the only fatal log line."""
    lines = [json.loads(line) for line in output.splitlines() if line.startswith("{")]
    (line,) = [line for line in lines if line["level"] == "fatal"]
    return line


# -- without a server ---------------------------------------------------------------------------


def test_the_version_is_four_lines_and_the_first_is_what_tools_look_for() -> None:
    for flag in ("--version", "-version"):
        done = run(flag)
        assert (done.returncode, done.stderr) == (0, "")
        lines = done.stdout.splitlines()
        assert lines[0] == "etcd Version: 3.7.5"
        assert [line.partition(":")[0] for line in lines] == [
            "etcd Version",
            "Git SHA",
            "Go Version",
            "Go OS/Arch",
        ]


def test_the_version_does_not_import_the_server() -> None:
    """Scripts ask for the version often, and importing everything takes half a second."""
    code = (
        "import sys, rusd.cli\n"
        "try: rusd.cli.main(['rusd', '--version'])\n"
        "except SystemExit: print(*sys.modules)"
    )
    done = subprocess.run(
        [sys.executable, "-c", code],
        capture_output=True,
        text=True,
        env=environment(),
        check=True,
        timeout=100,
    )
    loaded = done.stdout.splitlines()[-1].split()
    assert "rusd.version" in loaded
    assert not {"trio", "attrs", "google.protobuf", "rusd.config", "rusd.server.server"} & set(loaded)


def test_help_lists_the_flags_and_succeeds() -> None:
    done = run("--help")
    assert done.returncode == 0
    assert "--listen-client-urls" in done.stdout
    for command in ("chaos", "fault-proxy", "lab", "learn"):
        assert f"\n  rusd {command} " in done.stdout
    assert "rusdutl" in done.stdout
    assert done.stderr == ""


def test_an_unknown_command_shows_the_commands_and_exits_with_1_as_in_etcd() -> None:
    done = run("chaoss")
    assert (done.returncode, done.stdout) == (1, "")
    assert done.stderr.startswith("Usage:")
    assert done.stderr.endswith('"chaoss" is not a valid flag or command. Did you mean `rusd chaos`?\n')


@pytest.mark.full
@pytest.mark.parametrize("flag", ["--no-such-flag", "--heartbeat-interval=soon", "--enable-v2=maybe"])
def test_an_invalid_flag_exits_with_2(flag: str, tmp_path: Path) -> None:
    done = run(f"--data-dir={tmp_path / 'data'}", flag)
    assert done.returncode == 2
    assert flag.partition("=")[0].lstrip("-") in done.stderr
    assert not (tmp_path / "data").exists()


@pytest.mark.full
@pytest.mark.parametrize(
    "flags",
    [
        ["--listen-client-urls=http://example.com:1", "--advertise-client-urls=http://example.com:1"],
        ["--listen-client-urls=http://127.0.0.1:1"],
        ["--heartbeat-interval=100", "--election-timeout=200"],
        ["--initial-cluster=default=http://127.0.0.1:1,other=http://127.0.0.1:2"],
        ["word"],
    ],
)
def test_an_unusable_configuration_exits_with_1(flags: list[str], tmp_path: Path) -> None:
    done = run(f"--data-dir={tmp_path / 'data'}", *flags)
    assert done.returncode == 1, done.stderr
    assert "Traceback" not in done.stderr
    assert done.stderr.strip()
    assert not (tmp_path / "data").exists()


def test_a_flag_and_its_variable_are_mutually_exclusive(tmp_path: Path) -> None:
    done = run(f"--data-dir={tmp_path}", "--name=a", ETCD_NAME="b")
    assert done.returncode == 1
    assert "conflicting environment variable" in done.stderr


def test_the_help_tolerates_a_closed_pipe() -> None:
    command = f"{shlex.quote(sys.executable)} -m rusd --help 2>&1 | head -1"
    done = subprocess.run(
        ["bash", "-c", command], capture_output=True, text=True, env=environment(), check=True, timeout=100
    )
    assert done.stdout == "Usage:\n"
    assert done.stderr == ""


# -- startup failures ------------------------------------------------------------------------------


@pytest.mark.full
def test_a_port_in_use_causes_one_clear_line_and_touches_nothing(tmp_path: Path) -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        url = f"http://127.0.0.1:{taken.getsockname()[1]}"
        for kind in ("client", "peer"):
            advertise = "advertise-client-urls" if kind == "client" else "initial-advertise-peer-urls"
            flags = [*PORTS, f"--listen-{kind}-urls={url}", f"--{advertise}={url}"]
            if kind == "peer":
                flags.append(f"--initial-cluster=default={url}")
            done = run(f"--data-dir={tmp_path / 'data'}", *flags)
            assert done.returncode == 1
            assert "Traceback" not in done.stderr
            line = fatal(done.stderr)
            assert line["msg"] == "discovery failed"
            assert line["error"] == f"listen tcp {url.removeprefix('http://')}: bind: address already in use"
            assert f"or change --listen-{kind}-urls" in done.stderr
    assert not (tmp_path / "data").exists()


@pytest.mark.full
def test_a_start_waits_for_the_data_directory_and_a_signal_ends_the_wait(tmp_path: Path) -> None:
    with running(tmp_path) as server:
        waiting = subprocess.Popen(
            [sys.executable, "-m", "rusd", f"--data-dir={tmp_path / 'data'}", *PORTS],
            stderr=subprocess.PIPE,
            text=True,
            env=environment(),
        )
        assert waiting.stderr is not None
        with waiting:
            while "server has already been initialized" not in waiting.stderr.readline():
                assert waiting.poll() is None
            waiting.terminate()
            assert waiting.wait(DEADLINE) == -signal.SIGTERM
        assert server.process.poll() is None


@pytest.mark.full
def test_a_data_directory_that_is_a_file_is_refused(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("mine")
    done = run(f"--data-dir={tmp_path / 'file'}", *PORTS)
    assert done.returncode == 1
    assert "Traceback" not in done.stderr
    assert str(tmp_path / "file") in fatal(done.stderr)["error"]
    assert (tmp_path / "file").read_text() == "mine"


@pytest.mark.skipif(os.geteuid() == 0, reason="root may write anywhere")
def test_an_unwritable_folder_is_refused(tmp_path: Path) -> None:
    tmp_path.chmod(0o500)
    done = run(f"--data-dir={tmp_path / 'data'}", *PORTS)
    assert done.returncode == 1
    assert "Permission denied" in fatal(done.stderr)["error"]


@pytest.mark.full
def test_etcds_own_data_is_refused_and_left_alone(tmp_path: Path) -> None:
    (tmp_path / "member" / "snap").mkdir(parents=True)
    (tmp_path / "member" / "snap" / "db").write_bytes(b"bbolt")
    done = run(f"--data-dir={tmp_path}", *PORTS)
    assert done.returncode == 1
    assert "belongs to etcd" in fatal(done.stderr)["error"]
    assert [path.name for path in tmp_path.rglob("*")] == ["member", "snap", "db"]


# -- from startup to exit -------------------------------------------------------------------------------


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_stops_it_gracefully_and_the_parent_sees_the_signal(number: int, tmp_path: Path) -> None:
    with running(tmp_path) as server:
        assert server.end(number) == -number  # a shell reports these as 143 and 130
        (line,) = server.log("received signal; shutting down")
        assert line["signal"] == {signal.SIGTERM: "terminated", signal.SIGINT: "interrupt"}[number]
        assert server.log("closing etcd server")
        assert server.log("closed etcd server")
        levels = {json.loads(line)["level"] for line in server.log_path.read_text().splitlines()}
        assert not levels & {"error", "fatal"}


@pytest.mark.parametrize(
    "name",
    [
        "SIGQUIT",
        "SIGABRT",
        *(
            pytest.param(name, marks=pytest.mark.full)
            for name in ("SIGBUS", "SIGFPE", "SIGILL", "SIGSEGV", "SIGSTKFLT", "SIGSYS", "SIGTRAP")
        ),
    ],
)
def test_a_signal_for_which_etcd_prints_its_stacks_shows_threads_and_tasks(name: str, tmp_path: Path) -> None:
    if name != "SIGQUIT" and sys.platform != "linux":
        pytest.skip("rusd handles this signal only on Linux")
    inherit = "import os, signal, sys; signal.signal(3, signal.SIG_IGN); signal.alarm(600)"  # 3 is SIGQUIT
    script = f"{inherit}; os.execv(sys.argv[1], sys.argv[1:])"
    with running(tmp_path, program=[sys.executable, "-c", script, *MODULE]) as server:
        assert server.end(getattr(signal, name)) == 2
        assert "Thread 0x" in server.log_path.read_text()
        assert re.search(
            r"Task write snapshots .*:\n(  File .*\n)*  File .*snapshotter", server.log_path.read_text()
        )


@pytest.mark.parametrize("name", ["SIGSEGV", "SIGTRAP"])
def test_on_macos_the_signals_of_faults_keep_their_default_action(name: str, tmp_path: Path) -> None:
    script = "import rusd.cli, rusd.server.stack_dump as it; it.system.IS_LINUX = False; rusd.cli.main()"
    no_core = "import resource; resource.setrlimit(resource.RLIMIT_CORE, (0, 0))"
    with running(tmp_path, program=[sys.executable, "-c", f"{no_core}; {script}"]) as server:
        assert server.end(getattr(signal, name)) == -getattr(signal, name)


STUCK = """
import ctypes, os, signal, rusd.cli, rusd.server.process

def stuck_here():
    libc = ctypes.{library}(None)
    mutex = ctypes.create_string_buffer(64)
    libc.pthread_mutex_lock(mutex)
    libc.kill(os.getpid(), signal.SIGQUIT)
    libc.pthread_mutex_lock(mutex)  # no signal interrupts it

rusd.server.process._release_startup_memory = stuck_here
rusd.cli.main()
"""


@pytest.mark.full
@pytest.mark.parametrize("library", ["CDLL", "PyDLL"], ids=["without the GIL", "with the GIL"])
def test_sigquit_ends_a_server_whose_event_loop_is_stuck(library: str) -> None:
    command = [sys.executable, "-c", STUCK.format(library=library), "--data-dir=:memory:", *PORTS]
    done = subprocess.run(
        command, capture_output=True, text=True, timeout=DEADLINE, env=environment(), check=False
    )
    assert "in stuck_here" in done.stderr
    assert done.returncode == 2 or (library, done.returncode) == ("PyDLL", -signal.SIGALRM)


@pytest.mark.full
@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
@pytest.mark.parametrize("name", ["etcd", "etcd-3.5"])
def test_the_process_has_the_name_and_the_arguments_that_it_was_started_with(name, tmp_path: Path) -> None:
    (tmp_path / "rusd").write_text("from rusd.cli import main; main()")
    (tmp_path / name).symlink_to("rusd")
    with running(tmp_path, "--log-level", "info", program=[sys.executable, tmp_path / name]) as server:
        process = Path(f"/proc/{server.process.pid}")
        assert (process / "comm").read_text() == f"{name}\n"
        words = [*map(str, server.process.args), ""]
        can_be_shortened = Path("/proc/sys/kernel/ns_last_pid").exists()  # with the same kernel option
        assert (process / "cmdline").read_text().split("\0") == (words[1:] if can_be_shortened else words)
        assert "PYTHONPATH=" in (process / "environ").read_text()


def test_a_second_signal_does_not_wait_for_clients(tmp_path: Path) -> None:
    with running(tmp_path) as server, socket.create_connection(server.address) as silent:
        silent.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"\0\0\0\4\0\0\0\0\0")
        assert silent.recv(100)
        server.process.send_signal(signal.SIGTERM)
        eventually(lambda: server.log("received signal; shutting down"), "the shutdown begins")
        assert server.end(signal.SIGINT) == -signal.SIGTERM  # it is killed by the first signal


def test_the_ready_file_has_the_ids_and_addresses(tmp_path: Path) -> None:
    ports = (f"--listen-client-http-urls={ANY_PORT}", f"--listen-metrics-urls={ANY_PORT}")
    with running(tmp_path, *ports) as server:
        ready = server.ready
        assert sorted(ready) == [
            "advertise_client_urls",
            "api_version",
            "client_http_urls",
            "client_urls",
            "cluster_id",
            "initial_advertise_peer_urls",
            "member_id",
            "metrics_urls",
            "peer_urls",
            "pid",
        ]
        assert ready["advertise_client_urls"] == ready["client_urls"]
        assert ready["pid"] == server.process.pid
        for url in ready["client_urls"] + ready["peer_urls"]:
            assert re.fullmatch(r"http://127\.0\.0\.1:[1-9]\d*", url)
        for url in ready["client_http_urls"] + ready["metrics_urls"]:
            with urllib.request.urlopen(url + "/health", timeout=DEADLINE) as response:
                assert json.load(response) == {"health": "true", "reason": ""}
        with urllib.request.urlopen(ready["peer_urls"][0] + "/members", timeout=DEADLINE) as response:
            assert f"{json.load(response)[0]['id']:x}" == ready["member_id"]
        assert [path.name for path in tmp_path.iterdir() if path.suffix == ".tmp"] == []


def test_the_ready_file_can_be_standard_output() -> None:
    command = [sys.executable, "-m", "rusd", "--ready-file=-", "--data-dir=:memory:", *PORTS]
    with subprocess.Popen(
        command, env=environment(), stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
    ) as server:
        assert server.stdout is not None
        try:
            ready = json.loads(server.stdout.readline())
        finally:
            server.kill()
    assert ready["pid"] == server.pid
    assert re.fullmatch(r"http://127\.0\.0\.1:[1-9]\d*", ready["client_urls"][0])


@pytest.mark.full
def test_a_server_that_writes_to_standard_output_exits_with_its_parent() -> None:
    """Even if that process is killed, as happens to tests that take too long."""
    command = shlex.join([sys.executable, "-m", "rusd", "--ready-file=-", "--data-dir=:memory:", *PORTS])
    with subprocess.Popen(
        ["sh", "-c", f"{command} & wait"],
        env=environment(),
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
    ) as parent:
        assert parent.stdout is not None
        server = json.loads(parent.stdout.readline())["pid"]
        assert server != parent.pid
        parent.kill()
        assert parent.stdout.read() == b""  # which returns when the server has exited


@pytest.mark.full
def test_a_refused_start_leaves_the_ready_file_of_the_running_server_alone(tmp_path: Path) -> None:
    with running(tmp_path) as server:
        taken = server.ready["client_urls"][0]
        other = ["--data-dir=:memory:", *PORTS, f"--listen-client-urls={taken}"]
        done = run(f"--ready-file={server.ready_file}", *other)
        assert done.returncode == 1
        assert json.loads(server.ready_file.read_text()) == server.ready


@pytest.mark.full
def test_the_ready_file_of_an_exited_process_is_removed(tmp_path: Path) -> None:
    with running(tmp_path) as server:
        server.kill()
        stale = server.ready_file.read_text()
    flags = [flag for flag in PORTS if "initial-cluster" not in flag]
    missing = f"--data-dir={tmp_path / 'other'}"
    ready_file = f"--ready-file={tmp_path / 'ready.json'}"
    done = run(ready_file, missing, *flags, "--initial-cluster=nobody=http://127.0.0.1:1")
    assert done.returncode == 1
    assert stale
    assert not (tmp_path / "ready.json").exists()


def test_the_ready_file_of_an_earlier_process_with_the_same_id_is_removed(tmp_path: Path) -> None:
    """In a container, the server is PID 1 every time."""
    (tmp_path / "taken").write_text("")
    ready_file = tmp_path / "ready.json"
    rusd = [sys.executable, "-m", "rusd", f"--ready-file={ready_file}", f"--data-dir={tmp_path / 'taken'}"]
    script = f"echo '{{\"pid\": '$$'}}' > {shlex.quote(str(ready_file))}; exec {shlex.join([*rusd, *PORTS])}"
    done = subprocess.run(["sh", "-c", script], env=environment(), timeout=DEADLINE, check=False)
    assert done.returncode == 1
    assert not ready_file.exists()


def test_the_token_is_not_written_to_a_file_of_another_user(tmp_path: Path) -> None:
    """In /tmp, any user can create the temporary file first, and read what is written to it."""
    planted = tmp_path / f"ready.json.{os.getpid()}.tmp"
    with planted.open("w+") as others_file:
        planted.chmod(0o666)
        write_ready_file(str(tmp_path / "ready.json"), {"control_token": "secret"})
        assert others_file.read() == ""
    assert stat.S_IMODE((tmp_path / "ready.json").stat().st_mode) == 0o600


@pytest.mark.parametrize("name", ["no/ready", "folder"])
def test_a_ready_file_that_cannot_be_written_causes_one_clear_line(name: str, tmp_path: Path) -> None:
    (tmp_path / "folder").mkdir()
    done = run(f"--ready-file={tmp_path / name}", f"--data-dir={tmp_path / 'data'}", *PORTS)
    assert done.returncode == 1
    assert "Traceback" not in done.stderr
    assert "cannot write the ready file" in fatal(done.stderr)["error"]
    assert sorted(path.name for path in tmp_path.iterdir()) == ["data", "folder"]


def test_a_cluster_without_this_member_is_refused_before_anything_is_created(tmp_path: Path) -> None:
    flags = [flag for flag in PORTS if "initial-cluster" not in flag]
    done = run(f"--data-dir={tmp_path / 'data'}", *flags, "--initial-cluster=nobody=http://127.0.0.1:1")
    assert done.returncode == 1
    assert 'couldn\'t find local name "default"' in fatal(done.stderr)["error"]
    assert not (tmp_path / "data").exists()


def test_the_log_has_the_lines_that_tools_wait_for(tmp_path: Path) -> None:
    with running(tmp_path) as server:
        for message in (
            "Running: ",
            "starting an etcd server",
            "published local member to cluster through raft",
            "now serving peer/client/metrics",
            "ready to serve client requests",
            "serving peer traffic",
        ):
            assert len(server.log(message)) == 1, message
        (line,) = server.log("serving client traffic insecurely; this is strongly discouraged!")
        assert line["traffic"] == "grpc+http"
        assert line["address"] == ":".join(map(str, server.address))
        (line,) = server.log("now serving peer/client/metrics")
        assert line["listen-client-urls"] == server.ready["client_urls"]


def test_a_second_start_finds_the_same_member(tmp_path: Path) -> None:
    with running(tmp_path) as server:
        first = server.ready
        server.end(signal.SIGTERM)
    server.ready_file.unlink()
    with running(tmp_path) as server:
        assert (server.ready["member_id"], server.ready["cluster_id"]) == (
            first["member_id"],
            first["cluster_id"],
        )


@pytest.mark.full
def test_the_write_ahead_log_can_have_its_own_directory(tmp_path: Path) -> None:
    wal_dir = tmp_path / "wal"
    with running(tmp_path, f"--wal-dir={wal_dir}") as server:
        member_id = server.ready["member_id"]
        server.end(signal.SIGTERM)
    assert list(wal_dir.glob("*.wal"))
    done = run(f"--data-dir={tmp_path / 'data'}", *PORTS)
    assert done.returncode == 1
    assert f"use --wal-dir={wal_dir}" in fatal(done.stderr)["error"]
    server.ready_file.unlink()
    with running(tmp_path, f"--wal-dir={wal_dir}") as server:
        assert server.ready["member_id"] == member_id


def test_in_memory_leaves_nothing_behind(tmp_path: Path) -> None:
    with running(tmp_path, data=":memory:", TMPDIR=str(tmp_path)) as server:
        server.kill()
    assert sorted(path.name for path in tmp_path.iterdir()) == ["log", "ready.json"]


def test_without_fsync_it_warns(tmp_path: Path) -> None:
    with running(tmp_path, "--unsafe-no-fsync", data=":memory:") as server:
        warnings = [json.loads(line) for line in server.log_path.read_text().splitlines()]
        assert any("fsync" in line["msg"] for line in warnings if line["level"] == "warn")


@pytest.mark.full
@pytest.mark.skipif(not hasattr(resource, "prlimit"), reason="only Linux limits another process")
async def test_a_log_that_cannot_be_written_stops_it_immediately_and_loses_nothing(tmp_path: Path) -> None:
    acknowledged = 0
    with running(tmp_path) as server:
        resource.prlimit(server.process.pid, resource.RLIMIT_FSIZE, (2_000_000, 2_000_000))
        with trio.fail_after(DEADLINE):
            async with connect(real_environment(), *server.address, LOG) as client:
                with pytest.raises(StatusError):  # noqa: PT012
                    while True:
                        request = rpc_pb2.PutRequest(key=b"%d" % acknowledged, value=bytes(100_000))
                        await client.unary("/etcdserverpb.KV/Put", request.SerializeToString())
                        acknowledged += 1
        assert server.process.wait(DEADLINE) == 1
        (line,) = [json.loads(line) for line in server.log_path.read_text().splitlines() if '"fatal"' in line]
        assert line["msg"].endswith("nothing more can be acknowledged")
    assert acknowledged > 5
    server.ready_file.unlink()
    with running(tmp_path) as server, trio.fail_after(DEADLINE):
        async with connect(real_environment(), *server.address, LOG) as client:
            everything = rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0", count_only=True)
            response = await client.unary("/etcdserverpb.KV/Range", everything.SerializeToString())
            assert rpc_pb2.RangeResponse.FromString(response).count >= acknowledged


def test_it_runs_with_standard_output_and_error_closed(tmp_path: Path) -> None:
    ready_file = tmp_path / "ready.json"
    flags = [f"--ready-file={ready_file}", "--data-dir=:memory:", *PORTS]
    command = f"exec {shlex.join([sys.executable, '-m', 'rusd', *flags])} >&- 2>&-"
    with subprocess.Popen(["sh", "-c", command], env=environment()) as process:
        try:
            url = wait_for_ready_file(ready_file, process)["client_urls"][0]
            with urllib.request.urlopen(url + "/health", timeout=DEADLINE) as response:
                assert json.load(response)["health"] == "true"
            process.send_signal(signal.SIGTERM)
            assert process.wait(DEADLINE) == -signal.SIGTERM
        finally:
            process.kill()


def test_the_log_goes_to_all_outputs(tmp_path: Path) -> None:
    log = tmp_path / "rusd.log"
    log.write_text("kept\n")
    with running(tmp_path, f"--log-outputs={log},stdout", data=":memory:") as server:
        server.end(signal.SIGTERM)
        assert server.log("ready to serve client requests")  # standard output and error, in one file
    first, *lines = log.read_text().splitlines()
    assert first == "kept"
    assert lines == server.log_path.read_text().splitlines()


def test_a_server_that_listens_everywhere_advertises_this_machine(tmp_path: Path) -> None:
    anywhere = "http://0.0.0.0:0"
    flags = ["--name=a", f"--listen-client-urls={anywhere}", f"--listen-peer-urls={anywhere}"]
    server = Running(tmp_path, "--data-dir=:memory:", *flags)
    server.kill()
    if not server.log("detected default host for advertise"):
        pytest.skip("this machine has no route to another network")
    for kind in ("advertise_client_urls", "initial_advertise_peer_urls"):
        assert "0.0.0.0" not in server.ready[kind][0]
        assert "localhost" not in server.ready[kind][0]


def test_a_log_file_that_cannot_be_opened_makes_it_exit_with_1(tmp_path: Path) -> None:
    done = run(f"--log-outputs={tmp_path}/no/log", f"--data-dir={tmp_path / 'data'}", *PORTS)
    assert done.returncode == 1
    assert f"open {tmp_path}/no/log: no such file or directory" in done.stderr
    assert not (tmp_path / "data").exists()


def test_the_init_daemon_is_notified(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)  # the whole path is too long for a socket on macOS
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as daemon:
        daemon.bind("notify")
        daemon.settimeout(DEADLINE)
        with running(tmp_path, data=":memory:", NOTIFY_SOCKET="notify") as server:
            assert daemon.recv(100) == b"READY=1"
            server.end(signal.SIGTERM)
            assert server.log("successfully notified init daemon")


def test_signals_change_the_log_level(tmp_path: Path) -> None:
    with running(tmp_path, "--log-level=error") as server:
        put = urllib.request.Request(server.ready["client_urls"][0] + "/v3/kv/put", b'{"key":"aw=="}')
        urllib.request.urlopen(put, timeout=DEADLINE).close()
        for changes, number in enumerate((signal.SIGUSR1, signal.SIGUSR2), 1):
            server.process.send_signal(number)
            eventually(lambda n=changes: len(server.log("changed log level")) >= n, "the level changes")
            urllib.request.urlopen(put, timeout=DEADLINE).close()
        server.end(signal.SIGTERM)
        assert [line["log-level"] for line in server.log("changed log level")] == ["debug", "error"]
        assert len(server.log("request stats")) == 1


@pytest.mark.full
@pytest.mark.parametrize(
    "of_version",
    [
        "--feature-gates=InitialCorruptCheck=true --watch-progress-notify-interval=5s",
        "--experimental-initial-corrupt-check=true --experimental-watch-progress-notify-interval=5s",
    ],
    ids=["new", "old"],
)
def test_it_starts_with_kubeadms_flags_and_answers_its_probes(of_version: str, tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    own, peer = authority.issue("server"), authority.issue("peer")
    clients, peers, metrics = (f"127.0.0.1:{port}" for port in free_ports(3))
    flags = f"""
        --name=node --snapshot-count=10000 --listen-metrics-urls=http://{metrics} {of_version}
        --listen-client-urls=https://{clients} --advertise-client-urls=https://{clients}
        --listen-peer-urls=https://{peers} --initial-advertise-peer-urls=https://{peers}
        --initial-cluster=node=https://{peers}
        --cert-file={own.cert} --key-file={own.key} --client-cert-auth=true --trusted-ca-file={authority.cert}
        --peer-cert-file={peer.cert} --peer-key-file={peer.key}
        --peer-client-cert-auth=true --peer-trusted-ca-file={authority.cert}
    """
    with running(tmp_path, *flags.split()):
        for path in ("livez", "readyz", "health?exclude=NOSPACE&serializable=true", "health"):
            with urllib.request.urlopen(f"http://{metrics}/{path}", timeout=DEADLINE) as response:
                assert response.status == 200


# -- terminals and locales -------------------------------------------------------------------------

ASCII_LOCALE = {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}


def test_names_and_paths_are_utf8_in_an_ascii_locale(tmp_path: Path) -> None:
    flags = ("--name=Zoë", f"--initial-cluster=Zoë={ANY_PORT}")
    with running(tmp_path, *flags, data=str(tmp_path / "Zoë"), **ASCII_LOCALE) as server:
        assert server.log("starting an etcd server")[0]["name"] == "Zoë"
        assert (tmp_path / "Zoë" / "member").is_dir()
        assert "rusd is listening on" not in server.log_path.read_text()  # that is only for terminals
        assert "scripts/build" not in server.log_path.read_text()


def test_a_program_that_calls_main_runs_once_in_an_ascii_locale() -> None:
    program = "print('begun', flush=True); from rusd.cli import main; main()"
    command = [sys.executable, "-c", program, "--help"]
    output = subprocess.check_output(command, env=environment(**ASCII_LOCALE), timeout=DEADLINE)
    assert output.count(b"begun") == 1


def test_on_a_terminal_startup_ends_with_where_the_server_listens_and_how_to_compile_it() -> None:
    terminal, device = pty.openpty()
    command = [sys.executable, "-m", "rusd", "--data-dir=:memory:", *PORTS]
    with open(terminal) as screen, subprocess.Popen(command, stderr=device, env=environment()) as process:
        os.close(device)
        try:
            messages = (json.loads(line)["msg"] for line in screen)  # programs read terminals too
            line = next(message for message in messages if message.startswith("rusd is listening"))
            process.terminate()  # its lines in the log come after the advice, if there is any
            advice = next(messages)
        finally:
            process.kill()
    assert re.fullmatch(r"rusd is listening on (\S+)\. .* etcdctl --endpoints=\1 put greeting hello", line)
    is_pure = "pure Python" in run("--version").stdout
    assert ("twice as fast, run scripts/build" in advice) == is_pure
