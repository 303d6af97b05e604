"""``rusd run``: what its command gets, how signals reach it, and what is left afterwards."""

import json
import os
import pty
import re
import select
import shlex
import signal
import socket
import subprocess
import sys
from contextlib import contextmanager, suppress
from http.client import HTTPException

import pytest

from rusd.environment.system.processes import is_stopped
from rusd.testing.ports import free_port
from rusd.testing.run.command import main
from tests.support.processes import started
from tests.support.waiting import eventually
from tests.test_cli import DEADLINE, MODULE, environment
from tests.testing.pages import fake_browser, poll, states

RUN = (*MODULE, "run")
NO_SERVER = "--members=0"

CLIENT = """
import json, os, ssl, urllib.request

def post(url, body, token=""):
    headers = {"Authorization": token} if token else {}
    request = urllib.request.Request(url, json.dumps(body).encode(), headers)
    context = ssl.create_default_context(cafile=os.environ["ETCDCTL_CACERT"]) if "https" in url else None
    return json.load(urllib.request.urlopen(request, context=context))

def call(path, token="", **body):
    return post(os.environ["ETCDCTL_ENDPOINTS"].split(",")[0] + "/v3/" + path, body, token)

def control(path, **body):
    return post(os.environ["RUSD_CONTROL_URL"] + path, body, "Bearer " + os.environ["RUSD_CONTROL_TOKEN"])
"""

REPORTER = """
import os, signal
numbers = [signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR2]
signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
print("ready", flush=True)
while (number := signal.sigwait(numbers)) != signal.SIGUSR2:
    print(number.name, flush=True)
"""
"""Prints the signals that it gets, until SIGUSR2."""


def python(code):
    return [sys.executable, "-Sc", code]


def client(code):
    return python(CLIENT + code)


@pytest.fixture
def variables(tmp_path):
    """The environment of a run.  Its temporary folder must be empty at the end."""
    folder = tmp_path / "tem p'orary"
    folder.mkdir()
    yield environment(TMPDIR=str(folder))
    assert not list(folder.iterdir())


@pytest.fixture
def start(variables, tmp_path):
    @contextmanager
    def start(*words, **options):
        streams = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        command = [*options.pop("before", ()), *RUN, *words]
        with started(command, env=variables, cwd=tmp_path, text=True, **streams, **options) as process:
            yield process

    return start


@pytest.fixture
def run(start):
    def run(*words, text="", **options):
        with start(*words, **options) as process:
            output, errors = process.communicate(text, DEADLINE)
        # On a busy machine, any command may take long enough to get the warning about an unused server.
        return process.returncode, output, re.sub("rusd run: the command (neither|did not) .*\n", "", errors)

    return run


def processes():
    """Return the id, the parent and the group of each process that has not exited."""
    table = subprocess.check_output(["ps", "-A", "-o", "pid=,ppid=,pgid=,stat="], text=True)
    return [tuple(map(int, row[:3])) for row in map(str.split, table.splitlines()) if "Z" not in row[3]]


def living(pids):
    return {pid for pid, _, _ in processes()} & set(pids)


def descendants(parent):
    table, found = processes(), [parent]
    for each in found:
        found += [pid for pid, its_parent, _ in table if its_parent == each]
    return found[1:]


# -- what the command gets --------------------------------------------------------------------------


def test_the_command_gets_the_streams_and_arguments_and_sets_the_exit_status(run) -> None:
    reader, writer = os.pipe()
    code = f"import os, sys; os.write({writer}, b'more'); print(input(), sys.argv[1:]); sys.exit('bad')"
    with open(reader, "rb", buffering=0) as inherited, open(writer):
        result = run(NO_SERVER, *python(code), "--help", "--", "--size", text="in\n", pass_fds=[writer])
        assert result == (1, "in ['--help', '--', '--size']\n", "bad\n")
        assert inherited.read(10) == b"more"


def test_a_fault_that_hit_nothing_fails_the_run_until_it_is_cleared(run) -> None:
    code = 'control("/delay", method="read", seconds=1)\n'
    status, _, errors = run(*client(code))
    assert status == 1 and "If that is intended, send /clear-faults" in errors
    assert run(*client(code + 'control("/clear-faults")')) == (0, "", "")


@pytest.mark.parametrize("status", [0, 3])
def test_a_call_that_could_trigger_a_bug_of_etcd_prints_a_hint(run, status) -> None:
    code = f"""
call("kv/put", key="aw==", lease=call("lease/grant", TTL=60)["ID"])
call("kv/range", key="aw==", keys_only=True)
raise SystemExit({status})
"""
    found, _, errors = run(*client(code))
    assert found == status and errors.count("hint etcd-bug") == 1 and "keys_only" in errors


def test_the_command_finds_a_prepared_server_and_its_last_calls_are_shown(run) -> None:
    port = free_port()
    code = """
print(json.dumps([os.environ[name] for name in ("ETCDCTL_ENDPOINTS", "RUSD_ENDPOINT", "MINE", "OTHER")]))
assert call("kv/range", key="YQ==")["count"] == "1"
control("/fail", method="write", error="no leader")
for operations in ([{"request_range": {"key": "YQ=="}}] * 2, [{"request_put": {"key": "Yg=="}}]):
    try:
        call("kv/txn", success=operations)
    except OSError:
        pass
raise SystemExit(7)
"""
    setup = shlex.join(client("print(call('kv/put', key='YQ=='))"))
    flags = [f"--port={port}", "--env", "MINE", "--env=OTHER=x://{host}/{port}", "--flag=--max-txn-ops=1"]
    status, output, errors = run(*flags, "--setup", setup, "-v", "--", *client(code))
    address = f"127.0.0.1:{port}"
    assert status == 7
    assert json.loads(output) == [f"http://{address}", address, address, f"x://127.0.0.1/{port}"]
    assert re.fullmatch(
        r"rusd run: .* 7\. Its last calls.*\n.*Range a.*\n.*\n.*too many operations.*\n.*no leader.*\n",
        errors,
    )


@pytest.mark.full
def test_killing_removing_or_wiping_a_member_is_not_reported_as_a_server_death(run) -> None:
    code = """
import time
name, password = os.environ["ETCDCTL_USER"].split(":")
token = call("auth/authenticate", name=name, password=password)["token"]
members = {each["name"]: each["ID"] for each in call("cluster/member/list", token)["members"]}
assert len(os.environ["RUSD_ENDPOINT"].split(",")) == len(members) == 5
control("/move-leader", to=0)
control("/kill", member=1)
control("/restart", member=1)
call("cluster/member/remove", token, ID=members["member4"])
try:
    control("/restart", member=3, wiped=True)
except OSError:
    time.sleep(1)  # let rusd check for dead members, which the test can't observe
    print(call("kv/put", token, key="YQ==")["header"]["revision"])
"""
    flags = ["--members=5", "--tls", "--auth", "--flag=--strict-reconfig-check=false"]
    assert run(*flags, "--", *client(code)) == (0, "2\n", "")


def test_etcd_on_the_path_is_rusd_whatever_python_the_command_prefers(run, tmp_path) -> None:
    (tmp_path / "other").mkdir()
    (tmp_path / "other" / "rusd.py").write_text("raise SystemExit('another module')")
    script = """
        export PYTHONPATH=other PYTHONHOME=/nowhere PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION=none
        [ "$TEST_ASSET_ETCD" = "$(command -v etcd)" ] && "$MINE" --version && etcdutl version
    """
    status, output, errors = run(NO_SERVER, "--env=MINE={etcd}", "--", "sh", "-c", script)
    assert (status, errors) == (0, "")
    assert re.fullmatch(r"etcd Version: .*\(rusd .*rusdutl version.*", output, re.DOTALL)


def test_a_failure_shows_the_last_writes_to_the_commands_own_etcd(run, tmp_path) -> None:
    code = """
import base64, subprocess
flags = [f"--{name}-urls=http://127.0.0.1:0" for name in ("listen-client", "advertise-client", "listen-peer")]
etcd = subprocess.Popen(["etcd", "--ready-file=-", "--log-level=error", *flags], stdout=subprocess.PIPE)
os.environ["ETCDCTL_ENDPOINTS"] = json.loads(etcd.stdout.readline())["client_urls"][0]
key = base64.b64encode(b"/registry/pods/default/a").decode()
value = base64.b64encode(b'{"kind": "Pod", "metadata": {}}').decode()
call("kv/txn", compare=[{"key": key}], success=[{"request_put": {"key": key, "value": value}}])
etcd.terminate()
raise SystemExit(3)
"""
    status, _, errors = run(NO_SERVER, "--verbose", "--", *client(code))
    assert status == 3
    assert re.search(rf"the last writes .*{tmp_path.name} \(.*\n[ .\d]+create Pod default/a\n$", errors)


def test_a_script_without_a_shebang_runs_as_in_a_shell(run, tmp_path) -> None:
    (tmp_path / "script").write_text('echo "$1"')
    (tmp_path / "script").chmod(0o755)
    assert run(NO_SERVER, "--", "./script", "a b") == (0, "a b\n", "")


def test_the_etcdctl_variables_can_be_omitted_and_flags_produce_warnings(run, variables) -> None:
    variables["ETCDCTL_ENDPOINTS"] = "another.invalid:2379"
    flags = ("--no-etcdctl-env", "--flag=--peer-auto-tls", "--flag=--log-outputs=stdout")
    _, output, errors = run(*flags, "env")
    assert "ETCDCTL_ENDPOINTS=" not in output
    assert "RUSD_ENDPOINT=" in output
    assert "ready to serve client requests" in output
    assert re.fullmatch("rusd run: --peer-auto-tls has no effect: .*\n", errors)


HEALTH = shlex.join(client("urllib.request.urlopen(os.environ['ETCDCTL_ENDPOINTS'] + '/version')"))
OWN_ETCD = "etcd --wrong 2>/dev/null"


@pytest.mark.full
@pytest.mark.parametrize(
    ("flag", "script", "status", "advice"),
    [
        (f"--setup={HEALTH}", "etcd --version", 0, "rusd run: .* neither called .*--port.*--env.*\n"),
        (NO_SERVER, "false", 1, "rusd run: .* did not start .*\n"),
        ("--members=1", HEALTH, 0, ""),
        ("--members=1", OWN_ETCD, 2, ""),
        ("--members=1", f"{HEALTH}; {OWN_ETCD}", 2, "rusd run: .* pass --members 0.\n"),
        ("--env=DB", ": bin/tox -e py", 0, ".* neither .*\n.* `pass_env = ETCDCTL_., RUSD_., DB`.\n"),
    ],
    ids=["unused", "not started", "called", "started", "both", "tox"],
)
def test_a_command_that_does_not_use_rusd_gets_advice(variables, flag, script, status, advice) -> None:
    code = "import sys, rusd.testing.run.command as run; run.MOMENT_SECONDS = 0; run.main(sys.argv[1:])"
    command = [sys.executable, "-c", code, flag, "sh", "-c", script]
    done = subprocess.run(
        command, env=variables, capture_output=True, text=True, timeout=DEADLINE, check=False
    )
    assert done.returncode == status
    assert re.fullmatch(advice, done.stderr)


# -- errors -----------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("words", "status", "message"),
    [
        (["no-such-command"], 127, "command not found: no-such-command"),
        (["make test"], 127, "command not found: make test; to run a shell command line, use: .*"),
        (["./plain"], 126, "./plain can't be run: Permission denied; .* chmod \\+x"),
        (["./orphan"], 126, "./orphan can't be run: its interpreter is missing"),
        (["--setup=echo why; exit 3", "echo"], 125, "--setup failed with exit status 3\n  why"),
    ],
)
def test_a_command_that_does_not_start_gets_one_message(run, tmp_path, words, status, message) -> None:
    (tmp_path / "plain").touch()
    (tmp_path / "orphan").write_text("#!/nowhere/python\n")
    (tmp_path / "orphan").chmod(0o755)
    result = run(NO_SERVER, *words)
    assert result[:2] == (status, "")
    assert re.fullmatch(f"rusd run: {message}\n", result[2])


@pytest.mark.parametrize("ports", ["{}", "0,0,{}"])
def test_a_port_in_use_is_not_shared(run, ports) -> None:
    with socket.create_server(("127.0.0.1", 0), reuse_port=True) as other:
        port = other.getsockname()[1]
        status, output, errors = run("--members=3", f"--port={ports.format(port)}", "--", "echo", "started")
    assert (status, output) == (125, "")
    assert re.fullmatch(f"rusd run: .* port {port} is in use; .*\n", errors)


@pytest.mark.full
@pytest.mark.parametrize("count", [1, 3])
def test_the_first_member_or_each_member_gets_its_port(run, count) -> None:
    ports = [str(free_port()) for _ in range(count)]
    status, output, _ = run("--members=3", "--port", ",".join(ports), "printenv", "RUSD_ENDPOINT")
    endpoints = output.strip().split(",")
    assert (status, len(endpoints)) == (0, 3)
    assert endpoints[:count] == [f"127.0.0.1:{port}" for port in ports]


@pytest.mark.full
def test_port_0_needs_no_server(run) -> None:
    assert run(NO_SERVER, "--port=0", "true") == (0, "", "")


def test_a_server_death_is_reported_even_if_the_command_failed_first(start) -> None:
    with start("--", "sh", "-c", "echo ready; read line; exit 1") as process:
        assert process.stdout.readline() == "ready\n"
        (supervisor,) = (pid for pid in descendants(process.pid) if os.getpgid(pid) == pid)
        os.kill(supervisor, signal.SIGSTOP)
        before = descendants(process.pid)
        process.stdin.close()
        eventually(lambda: len(descendants(process.pid)) < len(before), "the command has exited")
        os.kill(supervisor, signal.SIGKILL)
        assert process.stderr.read().startswith("rusd run: the server died with signal 9")
        assert process.wait(DEADLINE) == 125


def test_a_server_death_terminates_the_command(start) -> None:
    with start("--", "sh", "-c", "echo ready; exec sleep 600") as process:
        assert process.stdout.readline() == "ready\n"
        others = descendants(process.pid)
        (supervisor,) = (pid for pid in others if os.getpgid(pid) == pid)
        os.kill(supervisor, signal.SIGKILL)
        assert re.fullmatch("rusd run: the server died with signal 9 .*\n", process.stderr.read())
        assert process.wait(DEADLINE) == 125
    assert not living(others)


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("", "specify a command"),
        ("--members 26 true", "--members must be 0 to 25"),
        ("--members 0 --tls true", "--tls needs a server"),
        ("--members 0 --env ADDRESS true", "--env needs a server"),
        ("--max-txn-ops=5 true", "use --flag=--max-txn-ops=5"),
        ("--flag max-txn-ops true", "needs a complete flag"),
        ("--port 70000 true", "expected a port number up to 65535"),
        ("--port 2379, true", "expected a port number up to 65535"),
        ("--members 3 --port 2379,2380,2379 true", "port 2379 is repeated"),
        ("--members 0 --port 2379,2380 true", "--port needs a server"),
        ("--env 127.0.0.1:2379 true", "expected a variable name"),
    ],
)
def test_the_error_for_an_invalid_flag_explains_the_fix(line, advice, capsys) -> None:
    with pytest.raises(SystemExit) as end:
        main(line.split())
    assert end.value.code == 2
    assert advice in capsys.readouterr().err


# -- signals ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("before", ["", "import os; os.setpgid(0, 0)"], ids=["same group", "own group"])
def test_each_signal_reaches_the_command_once(variables, before) -> None:
    command = [*RUN, NO_SERVER, "--", *python(before + REPORTER)]
    with subprocess.Popen(command, env=variables, stdout=subprocess.PIPE, process_group=0) as process:
        try:
            assert process.stdout.readline() == b"ready\n"
            # The command handles its own copy while rusd is stopped, so a duplicate would be visible.
            os.kill(process.pid, signal.SIGSTOP)
            os.killpg(process.pid, signal.SIGINT)
            if not before:
                assert process.stdout.readline() == b"SIGINT\n"
            os.kill(process.pid, signal.SIGCONT)
            if before:
                assert process.stdout.readline() == b"SIGINT\n"
            for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
                os.kill(process.pid, number)
                assert process.stdout.readline().decode() == f"{number.name}\n"
            os.kill(process.pid, signal.SIGUSR2)
            assert process.communicate(timeout=DEADLINE)[0] == b""
        finally:
            process.kill()
    assert process.returncode == 0


def test_a_signal_that_the_caller_ignores_stays_ignored(run) -> None:
    script = "kill -HUP $$; echo alive; kill -PIPE $$"
    assert run(NO_SERVER, "--", "sh", "-c", script, before=["nohup"]) == (-signal.SIGPIPE, "alive\n", "")


@pytest.mark.parametrize(
    ("number", "flag"),
    [
        (signal.SIGTERM, "--tls"),
        (signal.SIGKILL, "--tls"),
        pytest.param(signal.SIGINT, NO_SERVER, marks=pytest.mark.full),
        pytest.param(signal.SIGHUP, NO_SERVER, marks=pytest.mark.full),
    ],
)
def test_nothing_is_left_after_a_signal(start, number, flag) -> None:
    code = """if True:
        import signal, subprocess
        signal.signal(signal.SIGINT, signal.SIG_DFL)
        daemon = subprocess.Popen(["sleep", "600"], start_new_session=True)
        print("ready", flush=True)
        daemon.wait()
    """
    with start(flag, "--", *python(code)) as process:
        assert process.stdout.readline() == "ready\n"
        others = descendants(process.pid)
        assert len(others) == 4
        process.send_signal(number)
        assert process.wait(DEADLINE) == -number
        if number == signal.SIGKILL:
            eventually(lambda: not living(others), "the supervisor has cleaned up")
        assert not living(others)
        assert process.stderr.read() == ""


def test_a_signal_during_the_setup_keeps_the_command_from_starting(start) -> None:
    setup = "trap 'exit 0' TERM; kill -TERM $PPID; while :; do sleep 0.01; done"
    with start(NO_SERVER, "--setup", setup, "--", "echo", "started") as process:
        assert process.communicate(timeout=DEADLINE) == ("", "")
    assert process.returncode == -signal.SIGTERM


@pytest.mark.parametrize(("number", "status"), [(signal.SIGCONT, 3), (signal.SIGKILL, -signal.SIGKILL)])
def test_in_a_terminal_rusd_stops_only_as_long_as_its_command(variables, number, status) -> None:
    ours, theirs = pty.openpty()
    login = python("import os, sys; os.login_tty(0); os.execv(sys.argv[1], sys.argv[1:])")
    command = [*login, *RUN, NO_SERVER, "sh", "-c", "echo $$; kill -STOP $$; exit 3"]
    with (
        open(ours) as terminal,
        open(theirs),
        subprocess.Popen(command, stdin=theirs, env=variables) as process,
    ):
        try:
            pid = int(terminal.readline())
            eventually(lambda: is_stopped(process.pid), "rusd has stopped")
            os.kill(pid, number)
            assert process.wait(DEADLINE) == status
        finally:
            process.kill()


@pytest.mark.parametrize("names", [("SIGTSTP", "SIGCONT"), ("SIGCONT", "SIGTSTP")], ids="-".join)
@pytest.mark.parametrize(("send", "is_for_group"), [("killpg", True), ("kill", False)])
def test_ctrl_z_and_fg_are_not_repeated_if_rusd_reads_them_late(names, send, is_for_group) -> None:
    code = f"""
import os, signal
from rusd.testing.run.signals import Signals
signals = Signals()
for name in {names}:
    os.{send}(os.getpid(), signal.Signals[name])
print([signals.wait(), signals.wait()])
signals.close()
"""
    shown = subprocess.check_output(
        [sys.executable, "-c", code], process_group=0, timeout=DEADLINE, text=True
    )
    assert shown == f"{[(signal.Signals[name].value, is_for_group) for name in names]}\n"


class Terminal:
    """An interactive bash."""

    def __init__(self, descriptor):
        self._descriptor = descriptor
        self._shown = ""

    def type(self, keys, expected):
        os.write(self._descriptor, keys.encode())
        while expected not in self._shown:
            assert select.select([self._descriptor], [], [], 60)[0], self._shown
            self._shown += os.read(self._descriptor, 4096).decode()
        self._shown = self._shown.partition(expected)[2]


def test_job_control_works_and_the_server_outlives_ctrl_c(variables, tmp_path) -> None:
    code = """
import select, signal
def read():
    while not select.select([0], [], [], 0.1)[0]:  # a plain read would miss a signal sent just before it
        pass
    return os.read(0, 100)
put = lambda: call("kv/put", key="YQ==")["header"]["revision"]
signal.signal(signal.SIGINT, lambda *_: os.write(1, f"revision {put()}!".encode()))
signal.signal(signal.SIGCONT, lambda *_: os.write(1, b"goes on"))
os.write(1, b"waits")
while line := read().strip():
    os.write(1, line.upper())
raise SystemExit(5)
"""
    (tmp_path / "program.py").write_text(CLIENT + code)
    ours, theirs = pty.openpty()
    login = python("import os; os.login_tty(0); os.execvp('bash', ['bash', '--norc', '--noediting', '-i'])")
    variables |= {"PS1": "prompt>", "HISTFILE": os.devnull, "LC_ALL": "C"}
    with open(theirs), subprocess.Popen(login, stdin=theirs, env=variables, cwd=tmp_path) as shell:
        try:
            terminal = Terminal(ours)
            terminal.type("", "prompt>")
            terminal.type(shlex.join([*RUN, "--", sys.executable, "-S", "program.py"]) + "\n", "waits")
            terminal.type("one\n", "ONE")
            terminal.type("\x03", "revision 2!")
            terminal.type("\x1a", "Stopped")
            terminal.type("fg\n", "goes on")
            terminal.type("\x03", "revision 3!")
            terminal.type("two\n", "TWO")
            terminal.type("\n", "prompt>")
            terminal.type("echo status=$?\n", "status=5")
        finally:
            for pid in [*descendants(shell.pid), shell.pid]:
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            os.close(ours)


# -- the timeline page ------------------------------------------------------------------------------


def test_a_failed_run_saves_its_page_without_the_arguments(run, variables, tmp_path) -> None:
    variables["RUSD_TIMELINE_DIR"] = "pages"
    code = "control('/put', key='the-key', value='hunter2'); raise SystemExit(3)"
    result = run(*client(code))
    page = tmp_path / "pages" / f"{os.path.basename(sys.executable)}.html"
    assert result == (3, "", f"rusd run: timeline page: {page}\n")
    assert "the-key" in page.read_text()
    assert "hunter2" not in page.read_text()


def test_a_page_that_opens_after_the_command_gets_its_calls(start, variables, tmp_path) -> None:
    variables["RUSD_TIMELINE_DIR"] = "pages"
    code = "call('kv/put', key='YQ=='); print(os.environ['RUSD_TIMELINE_URL'])"
    with fake_browser(tmp_path) as browser:
        variables["BROWSER"] = browser.command
        # The outer run ends all processes that the inner one leaves.
        with start(NO_SERVER, *RUN, "--open", *client(code)) as process:
            url = process.stdout.readline().strip()
            assert process.stderr.readline() == f"timeline page: {url}\n"
            assert "Waiting up to" in process.stderr.readline()
            browser.check_opened(url)
            assert len(poll(url)["entries"]) == 1
            with pytest.raises((OSError, HTTPException)):
                eventually(lambda: not poll(url), "the server stops")
            output, _ = process.communicate("", DEADLINE)
        assert (process.returncode, output) == (0, "")
        assert living([browser.pid])
    assert not (tmp_path / "pages").exists()


@pytest.mark.parametrize("folder", ["", "pages"])
def test_ctrl_c_saves_an_open_page_or_says_how(start, variables, tmp_path, folder) -> None:
    variables |= {"BROWSER": "none", "RUSD_TIMELINE_DIR": folder}
    with start("--open", "sh", "-c", "echo ready; exec cat") as process:
        assert process.stdout.readline() == "ready\n"
        process.send_signal(signal.SIGINT)
        assert process.wait(DEADLINE) == -signal.SIGINT
        errors = process.stderr.read()
    assert (str(tmp_path / "pages/sh.html") if folder else "press its Save button") in errors


def test_ctrl_c_saves_the_page_even_if_the_commands_exit_is_noticed_first(start, variables, tmp_path) -> None:
    variables |= {"BROWSER": "none", "RUSD_TIMELINE_DIR": "pages"}
    with start("--open", "sh", "-c", "echo $$; exec cat") as process:
        command = int(process.stdout.readline())
        process.send_signal(signal.SIGSTOP)
        eventually(lambda: is_stopped(process.pid), "rusd run is suspended")
        for pid in (process.pid, command):
            os.kill(pid, signal.SIGINT)
        eventually(lambda: not living([command]), "the command exits")
        process.send_signal(signal.SIGCONT)
        assert process.wait(DEADLINE) == -signal.SIGINT
    assert len(list(tmp_path.glob("pages/*.html"))) == 1


def test_a_failed_setup_opens_no_page(run, variables) -> None:
    variables["BROWSER"] = "none"
    assert run("--open", "--setup=false", "true")[2] == "rusd run: --setup failed with exit status 1\n"


@pytest.mark.parametrize("keys", ["\n", "\x03"], ids=["enter", "ctrl-c"])
def test_at_a_terminal_the_page_outlives_the_command(variables, tmp_path, keys) -> None:
    ours, theirs = pty.openpty()
    login = python("import os, sys; os.login_tty(0); os.execv(sys.argv[1], sys.argv[1:])")
    command = [*login, *RUN, "--open", "sh", "-c", 'printf %s "$RUSD_TIMELINE_URL" >url; exit 4']
    variables["BROWSER"] = "none"
    with open(theirs), subprocess.Popen(command, stdin=theirs, env=variables, cwd=tmp_path) as process:
        try:
            Terminal(ours).type("typed too early\n", "Press Enter or Ctrl-C")
            assert states((tmp_path / "url").read_text()) == ["leader"]
            os.write(ours, keys.encode())
            assert process.wait(DEADLINE) == 4
        finally:
            process.kill()
            os.close(ours)
