"""The user's scripts, the flags that name them, and the example with real processes."""

import json
import os
import re
import signal
import subprocess
import sys
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from pathlib import Path

import psutil
import pytest
import trio

from chaos.__main__ import NOTHING, PASSED, main
from chaos.command.endpoints import settings_of
from chaos.command.flags import make_parser
from chaos.external import script_runner
from chaos.external.scripts import Invocation, Scripts
from rusd.testing.ports import free_ports
from tests.support.processes import started
from tests.support.waiting import eventually

EXAMPLES = Path(__file__).parents[3] / "examples" / "chaos"
PATIENCE = 100


async def play(breaking: str, healing: str, seconds=PATIENCE, hold=trio.lowlevel.checkpoint) -> list[str]:
    """Run a pair of scripts, and return their output and problems."""
    said: list[str] = []
    variables = {"MEMBER": "2", "MEMBER_NAME": "$(echo x); '"}
    invocation = Invocation(variables, hold, said.append, lambda problem, _: said.append(problem))
    await Scripts("test", breaking, healing, seconds, grace=0).play(invocation)
    return said


async def test_values_are_variables_and_a_failed_break_is_healed() -> None:
    said = await play('echo "$MEMBER_NAME"; exit 3', "cat; echo healed", hold=trio.sleep_forever)
    assert said == ["$(echo x); '", "--break with MEMBER=2 exited with status 3", "healed"]


async def test_a_cancelled_fault_is_healed() -> None:
    said: list[str] = []

    async def hold() -> None:
        scope.cancel()
        await trio.sleep_forever()

    with trio.CancelScope() as scope:
        await Scripts("test", "true", "echo healed", PATIENCE).play(Invocation({}, hold, said.append, print))
    assert said == ["healed"]


async def test_a_cancelled_break_finishes_before_the_heal_starts(tmp_path) -> None:
    begun, go, said = tmp_path / "begun", tmp_path / "go", []
    os.mkfifo(go)
    scripts = Scripts("test", f"touch {begun}; cat {go}", "echo healed", PATIENCE)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(scripts.play, Invocation({}, trio.sleep_forever, said.append, print))
        await trio.to_thread.run_sync(eventually, begun.exists, "the script has begun")
        nursery.cancel_scope.cancel()
        go.write_text("broken")
    assert said == ["broken", "healed"]


@pytest.fixture
def job(tmp_path):
    """Start the supervisor as the tool does, and close its pipes as the tool's SIGKILL does."""
    with ExitStack() as stack:
        output = stack.enter_context((tmp_path / "output").open("w")).fileno()

        def start(breaking: str, healing: str, seconds: float) -> subprocess.Popen:
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "pass_fds": [output]}
            process = subprocess.Popen([sys.executable, script_runner.__file__], cwd=tmp_path, **pipes)
            steps = {"break": [breaking, output], "heal": [healing, output]}
            with process.stdin, process.stdout:
                job = {**steps, "seconds": seconds, "environment": dict(os.environ)}
                process.stdin.write(f"{json.dumps(job)}\n".encode())
            return stack.enter_context(process)

        yield start


def test_the_heal_waits_for_the_break_when_the_tool_is_gone(job, tmp_path) -> None:
    os.mkfifo(tmp_path / "go")
    process = job("cat go", "echo healed", PATIENCE)
    with (tmp_path / "go").open("w") as go:  # this returns when --break reads
        process.terminate()  # as from `pkill`
        go.write("broken\n")
    assert process.wait(PATIENCE) == 0
    assert (tmp_path / "output").read_text() == "broken\nhealed\n"


async def test_a_slow_break_is_stopped_and_a_slow_heal_is_not() -> None:
    said = await play("exec sleep 600", "exec sleep 600", seconds=0.01)
    breaking, healing = (int(re.search(r"did not exit .* process (\d+)", one)[1]) for one in said)
    is_healing = psutil.pid_exists(healing)
    os.kill(healing, signal.SIGKILL)
    assert is_healing
    assert not psutil.pid_exists(breaking)


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_stopping_a_command_kills_all_its_processes_except_servers() -> None:
    serve = "import os, signal, socket; held = socket.create_server(('127.0.0.1', 0))"
    serve += "; print(os.getpid()); signal.pause()"
    command = ["/bin/sh", "-c", 'sleep 600 & echo $!; "$0" -uc "$1" & wait', sys.executable, serve]
    with subprocess.Popen(command, start_new_session=True, stdout=subprocess.PIPE) as shell:
        late, member = (psutil.Process(int(shell.stdout.readline())) for _ in range(2))
        script_runner.stop(shell)
        is_spared = member.status() != psutil.STATUS_ZOMBIE
        member.kill()
    assert is_spared
    with suppress(psutil.NoSuchProcess):
        assert late.status() == psutil.STATUS_ZOMBIE


async def test_a_variable_is_empty_only_where_a_default_expects_that() -> None:
    said: list[str] = []
    invocation = Invocation(
        {"MEMBER_NAME": "", "MEMBER_HOST": ""}, trio.lowlevel.checkpoint, said.append, print
    )
    await Scripts("test", "printenv MEMBER_NAME", "echo ${MEMBER_HOST:-default}", PATIENCE).play(invocation)
    assert said == ["unknown.invalid", "default"]


async def test_a_break_that_kills_its_supervisor_is_healed() -> None:
    lost, healed = await play("kill -9 $PPID", "echo healed")
    assert (lost.startswith("--break with MEMBER=2 was lost"), healed) == (True, "healed")


@pytest.mark.parametrize(
    ("command", "needs"),
    [
        ("docker compose kill etcd$MEMBER", ""),
        ("rm -rf data/$MEMBER_NAME", "MEMBER_NAME"),
        ('ssh "${MEMBER_HOST}" kill ${LEADER:?}', "MEMBER_HOST LEADER"),
        ("ssh $MEMBER_HOST-old true", "MEMBER_HOST"),
        ("sudo MEMBER_NAME=$MEMBER_NAME true", "MEMBER_NAME"),
        ("echo ${MEMBER_NAME:-unknown} $MEMBER_NAMES LEADER", ""),
        ("MEMBER_NAME=etcd$MEMBER; docker kill $MEMBER_NAME", ""),
        ('echo "kill MEMBER_NAME=[$MEMBER_NAME]"', "MEMBER_NAME"),
        ("./lose", "MEMBER_NAME"),
        ("cd . && sh 'lose'", "MEMBER_NAME"),
        ("MEMBER_NAME=etcd$MEMBER ./lose", ""),
        ("python3 lose.py", "MEMBER_ENDPOINT"),
    ],
)
def test_the_variables_of_a_command_and_of_its_files_are_found(command, needs, tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "lose").write_text("# not $LEADER\nrm -rf data/$MEMBER_NAME\n")
    (tmp_path / "lose.py").write_text('stop(os.environ["MEMBER_ENDPOINT"])')
    assert Scripts("test", "true", command, 1).needs == set(needs.split())


async def test_a_scripts_daemon_keeps_running_in_another_session() -> None:
    (pid,) = map(int, await play("true", "sleep 600 & echo $!"))
    session = os.getsid(pid)
    os.kill(pid, signal.SIGKILL)
    assert session != os.getsid(0)


def settings(*given: str):
    words = ["--endpoints=b:1,a:2", "--seed=1", *given]
    return settings_of(make_parser().parse_args(words), words)


@pytest.mark.parametrize(
    "login",
    [
        ["--user", "me:s e"],
        ["--user=me:s e"],
        ["--user=me", "--password", "s e"],
        ["--user=me", "--password=s e"],
        [],
    ],
)
def test_the_repeat_command_has_no_password(login, monkeypatch) -> None:
    monkeypatch.setenv("ETCDCTL_USER", "other:x" if login else "me:s e")
    found = settings(*login, "--break=etcdctl --user 'me:s e' defrag", "--heal=true")
    assert (found.credentials.user, found.credentials.password) == ("me", "s e")
    assert "s e" not in found.command


def test_addresses_keep_their_order_and_get_tls_from_a_variable(monkeypatch) -> None:
    monkeypatch.setenv("ETCDCTL_CACERT", "ca.crt")
    assert list(map(str, settings().urls)) == ["https://b:1", "https://a:2"]


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        ("--break=a --heal=b", "so it needs --endpoints"),
        ("--endpoints=", "takes addresses"),
        ("--endpoints=:1", "takes addresses"),
        ("--endpoints=me:x@", "must not contain credentials"),
        ("--endpoints= --break=a", "needs one --heal"),
        ("--endpoints= --name=a", "needs its own --name"),
        ("--endpoints= --shrink", "--shrink applies only to a cluster that rusd starts"),
        ("--endpoints= --workloads=intruder", "needs its own users"),
        ("--endpoints= --hold=0", "positive"),
    ],
)
def test_a_bad_command_line_is_refused(arguments, said, capsys, monkeypatch) -> None:
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", "not used")
    with pytest.raises(SystemExit):
        main(arguments.split())
    assert said in capsys.readouterr().err


@pytest.fixture(scope="module")
def example(tmp_path_factory):
    """The folder of the example's running cluster, the command that tests it, and its variables."""
    data, script = tmp_path_factory.mktemp("cluster"), str(EXAMPLES / "processes.sh")
    ports = " ".join(map(str, free_ports(6)))
    env = {
        **os.environ,
        "DATA": str(data),
        "PORTS": ports,
        "SERVER": f"{sys.executable} -m rusd",
        "SCRIPT": script,
    }
    endpoints = subprocess.check_output([script, "endpoints"], env=env, text=True).strip()
    scripts = ['--break="$SCRIPT" kill $MEMBER', '--heal="$SCRIPT" start $MEMBER']
    subprocess.run([script, "start", *"123"], env=env, check=True)
    try:
        yield (
            data,
            [sys.executable, "-m", "chaos", f"--endpoints={endpoints}", f"--report={data}", *scripts],
            env,
        )
    finally:
        subprocess.run([script, "kill", *"123"], env=env, check=False)


@pytest.mark.full
@pytest.mark.parametrize(
    ("number", "status"),
    [
        (None, PASSED),
        pytest.param(signal.SIGINT, NOTHING, marks=pytest.mark.long),
        pytest.param(signal.SIGTERM, NOTHING, marks=pytest.mark.long),
        pytest.param(signal.SIGKILL, -9, marks=pytest.mark.long),
    ],
)
def test_the_example_passes_and_is_healed_after_any_signal(example, number, status) -> None:
    data, command, env = example
    eventually(lambda: all(map(is_healthy, env["PORTS"].split()[:3])), "all members are healthy")
    with started([*command, "--duration=1", f"--hold={600 if number else 1}"], env=env) as process:
        if number:
            eventually(lambda: not (data / "1.pid").exists(), "the member has stopped")
            process.send_signal(number)
            eventually((data / "1.pid").exists, "the member has started")
            process.send_signal(number)
        assert process.wait(PATIENCE) == status
    eventually(lambda: is_healthy(env["PORTS"].split()[0]), "the member is healthy")


def is_healthy(port: str) -> bool:
    with suppress(OSError), closing(HTTPConnection("127.0.0.1", int(port), timeout=PATIENCE)) as connection:
        connection.request("GET", "/health")
        return connection.getresponse().status == 200
    return False
