"""``rusd explore``, with etcdctl in shell scripts."""

import os
import pty
import select
import shlex
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from rusd.explore.frontends.command import main
from tests.support.processes import started
from tests.support.tools import PATIENT_LOGIN, etcd_binary

SECONDS = 100  # only a test that hangs takes this long

pytestmark = pytest.mark.full

ROOT = Path(__file__).resolve().parents[2]
RUSD = [sys.executable, "-m", "rusd"]

INCREMENT = "n=$(etcdctl get n --print-value-only) && etcdctl put n $((n + 1))"
COUNTER = ["--setup", "etcdctl put n 0", "--actor", INCREMENT, "--actor", INCREMENT]
IS_TWO = ["--check", 'n=$(etcdctl get n --print-value-only); echo "n is $n"; test $n = 2']


@pytest.fixture
def sandbox(tmp_path):
    """Arguments for ``subprocess`` that run a command in its own folder, with etcdctl on the path."""
    folder = etcd_binary().parent
    variables = {"PATH": f"{folder}:{os.environ['PATH']}", "PYTHONPATH": str(ROOT), "TERM": "xterm"}
    return {"cwd": tmp_path, "env": os.environ | PATIENT_LOGIN | variables, "text": True}


def explore(sandbox, *arguments):
    command = [*RUSD, "explore", *arguments]
    return subprocess.run(command, **sandbox, capture_output=True, timeout=SECONDS, check=False)


@pytest.mark.full
def test_a_finding_has_status_1_and_a_command_that_replays_it(sandbox):
    done = explore(
        sandbox, *COUNTER, *IS_TWO, "--jobs", "2", "--report", "page.html", "--junit=a.xml", "--first"
    )
    assert done.returncode == 1
    assert done.stderr.startswith("The first run took ")
    assert done.stdout.startswith("n is 1 (run 3 of the search; no fault)\n")
    assert "b  | OK" in done.stdout
    assert "n is 1" in (sandbox["cwd"] / "page.html").read_text()
    command = shlex.split(done.stdout.rpartition("Repeat it:  rusd explore")[2].splitlines()[0])
    reports = {path: path.read_text() for path in (sandbox["cwd"] / "page.html", sandbox["cwd"] / "a.xml")}
    assert explore(sandbox, *command).stdout.startswith("n is 1 (replayed; no fault)\n")
    assert {path: path.read_text() for path in reports} == reports


@pytest.mark.full
def test_the_check_learns_who_gave_up_and_a_terminal_shows_progress(sandbox):
    check = 'test -d "$RUSD_RUN_DIR" && echo "[$RUSD_GAVE_UP]" >> seen'
    arguments = ["--actor", "etcdctl put $RUSD_ACTOR 1"] * 2 + ["--check", check, "--faults", "crash"]
    screen, terminal = pty.openpty()
    with open(screen, "rb", buffering=0) as shown, open(terminal) as stderr:
        done = subprocess.run(
            [*RUSD, "explore", *arguments, "--no-skip"],
            **sandbox,
            stdout=subprocess.PIPE,
            stderr=stderr,
            check=False,
        )
        assert b"exploring: " in shown.read(4096)
    assert done.returncode == 0
    assert done.stdout.startswith("Nothing was found: ")
    assert set((sandbox["cwd"] / "seen").read_text().splitlines()) == {"[]", "[a]", "[b]", "[a b]"}


@pytest.mark.full
def test_a_service_is_restarted_after_a_crash(sandbox):
    service = "etcdctl put up yes && exec sleep 1000"
    done = explore(
        sandbox, "--service", service, "--check", "etcdctl get up | grep yes", "--faults=crash", "--depth=1"
    )
    assert (done.returncode, done.stdout) == (
        0,
        "Nothing was found: all 3 schedules with up to 1 fault or change of order\n",
    )


@pytest.mark.full
def test_an_actor_that_fails_before_the_others_have_started_is_a_finding(sandbox):
    done = explore(sandbox, "--actor", "exit 3", "--actor", "etcdctl put k 1")
    assert done.stdout.startswith("a fails without any fault: exit status 3")


@pytest.mark.full
def test_a_command_that_fails_an_assertion_after_a_fault_is_a_finding(sandbox):
    actor = "etcdctl put k 1 || { echo 'assertion failed: not saved'; exit 1; }"
    assert explore(sandbox, "--actor", actor, "--faults", "lost").stdout.startswith(
        "assertion failed: not saved"
    )


@pytest.mark.full
@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--actor", "true"], "no actor made a call"),
        (["--actor", "etcdctl put k 1", "--actor", "./missing"], "b failed: exit status 127"),
        (
            ["--actor", "true", "--setup", "echo broken; false"],
            "setup  | broken\nNothing could be explored: --setup",
        ),
        (["--actor", "etcdctl put k 1", "--check", "./missing"], "--check could not be started"),
    ],
)
def test_status_2_means_that_nothing_was_explored(sandbox, arguments, message):
    done = explore(sandbox, *arguments)
    assert (done.returncode, done.stdout) == (2, "")
    assert message in done.stderr


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--faults", "lost,melt"], "no fault 'melt'"),
        (["--runs", "0"], "--runs must be"),
        (["--jobs", "0"], "--jobs must be"),
        (["--duration", "soon"], "such as 30, 30s or 5m"),
        (["--allow", "no-recovry"], "Did you mean no-recovery?"),
        (["--port", "2379", "--jobs", "2"], "--port needs --jobs 1"),
        (["--replay", "?"], "not a replay token"),
        (["--report", "/no/folder/page.html"], "--report must name a file"),
        (["--etcd-binary", "/no/etcd"], "--etcd-binary must be an executable program"),
    ],
)
def test_invalid_flags_are_rejected(arguments, message, capsys):
    with pytest.raises(SystemExit, match="2"):
        main(["--actor", "true", *arguments])
    assert message in capsys.readouterr().err


@pytest.mark.full
@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc and timeout")
@pytest.mark.parametrize(
    "start",
    [
        "timeout 600 sleep 600",
        "setsid sleep 600",
        "env -i setsid sleep 600",
        "env -i setpriv --reuid 65534 setsid sleep 600",
    ],
)
def test_a_child_with_a_group_or_a_session_of_its_own_is_killed_after_its_run(sandbox, start):
    if "setpriv" in start and os.geteuid():
        pytest.skip("only root can become another user")
    os.mkfifo(sandbox["cwd"] / "alive")
    alive = os.open(sandbox["cwd"] / "alive", os.O_RDONLY | os.O_NONBLOCK)
    with open(alive, "rb") as pipe:
        assert not explore(
            sandbox, "--actor", f"etcdctl put k 1; ({start} > alive &); etcdctl put k 2", "--depth=0"
        ).returncode
        hangup = select.poll()
        hangup.register(pipe, select.POLLHUP)
        assert hangup.poll(30_000)


SIGNAL_AT_THE_END = """
import multiprocessing.util, signal
from rusd.explore.frontends.jobs import Jobs

def play(plan, mode):
    multiprocessing.util.Finalize(None, signal.raise_signal, [signal.SIGTERM], exitpriority=0)

multiprocessing.process.BaseProcess.terminate = lambda _: None  # the signal arrives a moment later instead
with Jobs(play, 1) as jobs:
    jobs.play_many([None], None)
"""


SIGNAL_AT_THE_START = """
import os, signal, sys
from rusd.explore.frontends.jobs import Jobs, interrupt_once

interrupt_once()
sys.unraisablehook = lambda _: None  # so that no second signal is sent
os.register_at_fork(after_in_child=lambda: signal.raise_signal(signal.SIGTERM))
with Jobs(lambda plan, mode: os.write(2, b"it runs"), 1) as jobs:
    try:
        jobs.play_many([None], None)
    except Exception as error:
        assert "worker exited" in str(error)
    else:
        raise AssertionError("the signal was lost")
"""

SIGNAL_IN_A_FINALIZER = """
import signal, time, weakref
from rusd.explore.frontends.jobs import interrupt_once

interrupt_once()
try:
    weakref.finalize(set(), signal.raise_signal, signal.SIGTERM)
    while True:
        time.sleep(0.01)
except KeyboardInterrupt as interruption:
    assert interruption.args == (signal.SIGTERM,)
"""


@pytest.mark.parametrize(
    "code", [SIGNAL_AT_THE_START, SIGNAL_IN_A_FINALIZER, SIGNAL_AT_THE_END], ids=["start", "finalizer", "end"]
)
def test_a_signal_at_a_bad_moment_stops_a_worker_quietly(code):
    command = [sys.executable, "-c", code]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=SECONDS, check=False)
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.full
@pytest.mark.parametrize(("number", "jobs"), [(signal.SIGINT, 1), (signal.SIGTERM, 2)])
def test_a_signal_leaves_no_process_and_no_folder(sandbox, number, jobs):
    os.mkfifo(sandbox["cwd"] / "alive")
    # From the second run on, the actor and its child keep the pipe open for as long as they live.
    stay = 'exec 3> alive; echo "$RUSD_RUN_DIR" >&3; sleep 1000 & wait'
    command = [
        *RUSD,
        "explore",
        "--actor",
        f"mkdir first || {{ {stay}; }}; etcdctl put k 1",
        f"--jobs={jobs}",
    ]
    with started(command, **sandbox, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        with open(os.open(sandbox["cwd"] / "alive", os.O_RDONLY | os.O_NONBLOCK)) as alive:
            ready, _, _ = select.select([alive, process.stdout], [], [], SECONDS)
            assert ready == [alive], process.communicate(timeout=10)[1]
            os.set_blocking(alive.fileno(), True)
            folder = alive.readline().strip()
            process.send_signal(number)
            alive.read()
        output, errors = process.communicate(timeout=SECONDS)
    assert (
        output
        == "Nothing was found so far: 1 schedule tried, but not all; an interruption ended the search\n"
    )
    assert errors.startswith("The first run took ") and "Traceback" not in errors
    assert process.returncode == 128 + number
    assert not os.path.exists(folder)


def test_a_test_that_fails_after_a_fault_is_listed_but_is_not_a_bug(sandbox):
    suite = "etcdctl put k 1 || { echo '--- FAIL: TestPut (0s)'; echo '  AssertionError: want 1'; exit 1; }"
    done = explore(
        sandbox, "--actor", suite, "--faults", "lost,late", "--report=page.html", "--junit=junit.xml"
    )
    assert (done.returncode, done.stdout.count("  a  | --- FAIL")) == (0, 1)
    for text in (done.stdout, *((sandbox["cwd"] / name).read_text() for name in ("page.html", "junit.xml"))):
        assert "TestPut fails after [lost]" in text and "want 1" in text
    done = explore(sandbox, "--actor", suite.replace("||", "&&"))
    assert done.stdout.startswith("a fails without any fault: the test TestPut has failed")


def test_each_way_in_which_a_test_fails_is_listed(sandbox):
    suite = "etcdctl put k 1 || { echo '--- FAIL: TestPut (0s)'; echo got $(etcdctl get k | wc -l); exit 1; }"
    output = explore(sandbox, "--actor", suite, "--faults=lost,applied", "--depth=1").stdout
    assert "| got 0" in output and "| got 2" in output


@pytest.mark.long
@pytest.mark.parametrize(
    ("second", "is_sender"), [("while sleep 0.1; do :; done", True), ("sleep 8; etcdctl watch j", False)]
)
def test_a_slow_starting_service_is_not_mistaken_for_a_source_of_requests(sandbox, second, is_sender):
    flags = ["--faults=none", "--depth=0", "--patience=1"]
    done = explore(sandbox, "--service", "etcdctl watch k", "--service", second, *flags)
    assert (done.returncode, "b makes no call" in done.stdout) == (0, is_sender)


def test_a_written_baseline_makes_the_same_search_pass(sandbox):
    search = [*COUNTER, *IS_TWO, "--faults=none", "--depth=1"]
    done = explore(sandbox, *search, "--write-baseline", "known")
    assert (done.returncode, done.stderr.splitlines()[-1]) == (0, "Added 1 bug to known.")
    assert "--depth=1 --replay " in done.stdout
    done = explore(sandbox, *search, "--baseline", "known")
    assert (done.returncode, done.stdout.splitlines()[0]) == (0, "Accepted by known:4: n is 1")


def test_all_commands_get_the_certificates(sandbox):
    actor = 'etcdctl put k 2 && test -s "$ETCDCTL_KEY" && echo "$ETCDCTL_ENDPOINTS" | grep https://'
    commands = ["--setup", "etcdctl put k 1", "--actor", actor, "--check", "etcdctl get k | grep 2"]
    assert explore(sandbox, *commands, "--tls", "--auth", "--faults=none").returncode == 0


def test_a_service_that_cannot_start_has_its_output_printed_first_and_only_once(sandbox):
    done = explore(sandbox, "--service", "echo no config; exit 3", "--patience=1")
    assert (done.returncode, done.stderr.count("no config")) == (2, 1)
    assert done.stderr.startswith("a  | no config\na ended with exit status 3 before its first call")
