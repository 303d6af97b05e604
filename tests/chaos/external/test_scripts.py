"""The user's scripts, the flags that name them, and the example with real processes."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from contextlib import closing, suppress
from http.client import HTTPConnection
from pathlib import Path

import pytest
import trio

from chaos.__main__ import NOTHING, PASSED, main
from chaos.command.endpoints import settings_of
from chaos.command.flags import make_parser
from chaos.external.scripts import Scripts, Turn
from chaos.ports import free_ports
from tests.support.processes import started

EXAMPLES = Path(__file__).parents[3] / "examples" / "chaos"
PATIENCE = 100


async def play(breaking: str, healing: str, seconds=PATIENCE, hold=trio.lowlevel.checkpoint) -> list[str]:
    """The output and the problems of two scripts."""
    said: list[str] = []
    variables = {"MEMBER": "2", "MEMBER_NAME": "$(echo x); '"}
    turn = Turn(variables, hold, lambda: True, said.append, lambda problem, _: said.append(problem))
    await Scripts("test", breaking, healing, seconds).play(turn)
    return said


async def test_values_are_variables_and_a_failed_break_is_healed() -> None:
    said = await play('echo "$MEMBER_NAME"; exit 3', "cat; echo healed", hold=trio.sleep_forever)
    assert said == ["$(echo x); '", "--break with MEMBER=2 ended with exit status 3", "healed"]


async def test_a_cancelled_fault_is_healed() -> None:
    said: list[str] = []

    async def hold() -> None:
        scope.cancel()
        await trio.sleep_forever()

    with trio.CancelScope() as scope:
        await Scripts("test", "true", "echo healed", PATIENCE).play(Turn({}, hold, bool, said.append, print))
    assert said == ["healed"]


async def test_scripts_that_hang_are_ended() -> None:
    first, second = await play("sleep 600", "sleep 600", seconds=0.01)
    assert first.startswith("--break with MEMBER=2 did not end")
    assert second.startswith("--heal with MEMBER=2 did not end")


async def test_a_daemon_of_a_script_lives_on_in_another_session() -> None:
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
        ["--us=me:s e"],
        ["--user=me", "--pass", "s e"],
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


def test_the_new_flags_make_no_abbreviation_ambiguous() -> None:
    parse = make_parser().parse_args
    assert parse(["--en=A", "--p=1", "--c=a b", "--sc=x", "--re=r"]) == parse(
        ["--env=A", "--port=1", "--command=a b", "--scenarios=x", "--report=r"]
    )


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        ("--break=a --heal=b", "give its addresses with --endpoints"),
        ("--endpoints=", "takes addresses"),
        ("--endpoints=:1", "takes addresses"),
        ("--endpoints=me:x@", "takes no login"),
        ("--endpoints= --break=a", "needs one --heal"),
        ("--endpoints= --name=a", "a --name of its own"),
        ("--endpoints= --shr", "--shrink is for a cluster that rusd starts"),
        ("--endpoints= --workloads=intruder", "needs users of its own"),
        ("--endpoints= --hold=0", "positive"),
    ],
)
def test_a_bad_command_line_is_refused(arguments, said, capsys, monkeypatch) -> None:
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", "not used")
    with pytest.raises(SystemExit):
        main(arguments.split())
    assert said in capsys.readouterr().err


def wait_for(condition) -> None:
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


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
    wait_for(lambda: all(map(is_healthy, env["PORTS"].split()[:3])))
    with started([*command, "--duration=1", f"--hold={600 if number else 1}"], env=env) as process:
        if number:
            wait_for(lambda: not (data / "1.pid").exists())
            process.send_signal(number)
            wait_for((data / "1.pid").exists)
            process.send_signal(number)
        assert process.wait(PATIENCE) == status
    wait_for(lambda: is_healthy(env["PORTS"].split()[0]))


def is_healthy(port: str) -> bool:
    with suppress(OSError), closing(HTTPConnection("127.0.0.1", int(port), timeout=PATIENCE)) as connection:
        connection.request("GET", "/health")
        return connection.getresponse().status == 200
    return False
