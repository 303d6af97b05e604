"""The processes of a user's command are found and killed, even if they leave its session."""

import os
import select
import shlex
import signal
import subprocess
import sys
from contextlib import contextmanager

import pytest

from rusd.testing.commands import ProcessTree
from tests.support.processes import started
from tests.support.systems import needs_psutil
from tests.test_cli import DEADLINE, environment

pytestmark = needs_psutil

DAEMON = shlex.join(
    [sys.executable, "-Sc", "import os, time; os.setsid(); print(os.getpid(), flush=True); time.sleep(600)"]
)
"""Leaves its session, and prints its id."""


def is_closed(pipe):
    """Wait until no process has the other end."""
    return select.select([pipe], [], [], DEADLINE)[0] and not pipe.read()


@contextmanager
def running(command, **changes):
    """Yield a command's process tree, its first process, and the id that it prints."""
    tree = ProcessTree()
    with subprocess.Popen(command, shell=True, stdout=subprocess.PIPE, **tree.options({}) | changes) as shell:
        tree.adopt(shell.pid)
        try:
            yield tree, shell, int(shell.stdout.readline())
        finally:
            tree.kill()
            shell.kill()
        assert is_closed(shell.stdout)


@pytest.mark.usefixtures("each_system")
@pytest.mark.parametrize("has_session", [True, False], ids=["as for explore", "as for run"])
def test_a_daemon_outlives_its_session_and_is_named_when_it_is_killed(has_session):
    with running(f"{DAEMON} &", start_new_session=has_session) as (tree, shell, daemon):
        shell.wait()
        assert tree.kill(daemons=False) == {}
        tree.forget_leader()
        assert tree.send(0) == {daemon}
        assert "python" in tree.kill()[daemon].lower()
        assert not tree.send(0)


@pytest.mark.usefixtures("like_macos")
def test_on_macos_a_command_with_hidden_variables_is_found_in_the_callers_session():
    with running(f"{DAEMON} & wait", start_new_session=False, env={}) as (tree, shell, daemon):
        assert tree.send(0) == {shell.pid, daemon}


GUARDED = """
import os, subprocess, sys
from rusd.testing.commands import ProcessTree

tree = ProcessTree()
tree.guard()
if not os.fork():  # this copy must not keep the guard waiting
    os.close(1)
    os._exit(len(os.read(0, 1)))
shell = subprocess.Popen(sys.argv[1], shell=True, **tree.options({}))
tree.adopt(shell.pid)
shell.wait()
"""


def test_a_guard_kills_the_command_and_its_daemon_when_the_tool_is_killed():
    command = [sys.executable, "-c", GUARDED, f"{DAEMON} & sleep 600"]
    with started(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment()) as tool:
        assert int(tool.stdout.readline())
        os.kill(tool.pid, signal.SIGKILL)
        assert is_closed(tool.stdout)


ORPHANS = """
import os, subprocess
from rusd.environment.system.processes import adopt_orphans
from rusd.testing.commands import ProcessTree

adopt_orphans()  # as process 1 does
tree = ProcessTree()
with subprocess.Popen("sleep 600 & sleep 600 &", shell=True, **tree.options({})) as shell:
    tree.adopt(shell.pid)
assert len(tree.send(0)) == 2
tree.kill()
try:
    print("left:", os.waitpid(-1, os.WNOHANG))
except ChildProcessError:
    print("no child is left")
"""


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux lets a process adopt orphans")
def test_adopted_orphans_are_reaped():
    output = subprocess.check_output([sys.executable, "-c", ORPHANS], env=environment(), timeout=DEADLINE)
    assert output == b"no child is left\n"
