"""The commands of the archive, with a stand-in for the archive's Python."""

import signal
import subprocess
import sys

import pytest

from scripts import archive, compiled
from tests.support.tools import program

pytestmark = [
    pytest.mark.full,
    pytest.mark.skipif(sys.platform != "linux", reason="the archive is for Linux"),
]

INTERRUPTED_PYTHON = f"""#!{sys.executable}
import os, signal, sys
signal.raise_signal(signal.SIGINT)
os.execv(sys.executable, [sys.executable, *sys.argv[1:]])
"""


@pytest.mark.parametrize("command", ["etcd", "etcdutl"])
def test_ctrl_c_while_python_starts_exits_the_command_quietly(command, tmp_path) -> None:
    program(compiled.c_compiler())
    archive.add_commands(tmp_path / "bin")
    python = tmp_path / archive.PYTHON
    python.parent.mkdir(parents=True)
    python.write_text(INTERRUPTED_PYTHON)
    python.chmod(0o755)
    done = subprocess.run([tmp_path / "bin" / command, "--help"], capture_output=True, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (-signal.SIGINT, b"", b"")
