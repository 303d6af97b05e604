"""``rusd.sh`` with a stand-in for uv, so that nothing is downloaded."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys

import pytest

from rusd.vendoring.command import main
from tests.vendoring.test_command import URL, small_wheel

UV = """#!/bin/sh
case $1 in
    venv)
        for folder; do :; done
        mkdir -p "$folder/bin" && ln -s /bin/sh "$folder/bin/python"
        printf '#!/bin/sh\\necho "pinned $*"\\n' >"$folder/bin/rusd" && chmod +x "$folder/bin/rusd" ;;
    pip) { pwd; env; } >"$HOME/seen" && eval "${AT_INSTALL:-}" ;;
    *) exit 2 ;;
esac
"""


class Machine:
    """A contributor's machine, with few programs."""

    def __init__(self, folder):
        self.home, self.programs, self.script = folder / "my home", folder / "bin", folder / "kit" / "rusd.sh"
        self.home.mkdir()
        self.programs.mkdir()
        for name in "cat", "chmod", "env", "ln", "mkdir":
            (self.programs / name).symlink_to(shutil.which(name))
        (self.programs / "python3").symlink_to(sys.executable)
        (self.programs / "uv").write_text(UV)
        (self.programs / "uv").chmod(0o755)
        self.vendor(small_wheel(folder))

    def vendor(self, source):
        assert main(["go", str(self.script.parent), f"--from={source}"]) == 0

    def run(self, *arguments, **variables):
        variables = {"HOME": str(self.home), "PATH": str(self.programs), **variables}
        return subprocess.run(
            [self.script, *arguments],
            env=variables,
            capture_output=True,
            text=True,
            start_new_session=True,
            check=False,
        )


@pytest.fixture
def machine(tmp_path):
    return Machine(tmp_path)


def test_only_the_first_run_installs(machine):
    first, second = machine.run("a b"), machine.run("--install", RUSD_NO_DOWNLOAD="1")
    assert (first.stdout, first.stderr.count("\n"), second.stderr) == ("pinned a b\n", 1, "")
    assert first.stderr.startswith("Installing rusd")
    assert second.stdout.startswith(str(servers := machine.home / ".cache" / "rusd" / "servers"))
    assert servers.stat().st_mode & 0o077 == 0


def test_rusd_bin_overrides_the_pin_but_the_path_does_not(machine):
    (machine.programs / "rusd").symlink_to(shutil.which("echo"))
    assert machine.run("own", RUSD_BIN="rusd").stdout == "own\n"
    assert os.listdir(machine.home) == []
    assert machine.run("one", RUSD_BIN=str(machine.script)).stdout == "pinned one\n"


def test_an_interrupted_install_starts_again(machine):
    assert machine.run(AT_INSTALL="kill -9 0").returncode == -signal.SIGKILL
    again = machine.run("now")
    assert (again.stdout, again.stderr[:15]) == ("pinned now\n", "Installing rusd")


@pytest.mark.parametrize("damage", ["moved", "without Python"])
def test_a_damaged_install_is_replaced(machine, damage):
    machine.run()
    if damage == "moved":
        machine.home = machine.home.rename(machine.home.with_name("other"))
    else:
        next(machine.home.glob(".cache/rusd/servers/*/bin/python")).unlink()
    assert machine.run().stderr.startswith("Installing rusd")
    assert machine.run().stderr == ""


def test_the_install_uses_the_index_and_proxy_but_not_the_project(machine):
    ignored = dict.fromkeys(
        ["UV_CONSTRAINT", "PIP_TARGET", "PYTHONPATH", "VIRTUAL_ENV", "GIT_DIR"], "project"
    )
    machine.run(PIP_INDEX_URL="mirror", HTTPS_PROXY="proxy", **ignored)
    folder, *variables = (machine.home / "seen").read_text().splitlines()
    assert folder == "/"
    assert {"UV_INDEX_URL=mirror", "HTTPS_PROXY=proxy"} < set(variables)
    assert "project" not in {line.partition("=")[2] for line in variables}


def test_a_failure_says_what_is_missing(machine):
    def message(**variables):
        done = machine.run(**variables)
        assert (done.returncode, done.stdout) == (1, "")
        assert "set RUSD_BIN" in done.stderr.splitlines()[-1]
        return done.stderr

    assert "RUSD_NO_DOWNLOAD forbids" in message(RUSD_NO_DOWNLOAD="1")
    assert "set RUSD_CACHE_DIR or HOME" in message(HOME="")
    assert "To use another folder" in message(RUSD_CACHE_DIR="/dev/null/cache")
    next(machine.script.parent.glob("*.whl")).write_text("a pointer of Git LFS")
    assert "is missing or damaged" in message()
    machine.vendor(URL)
    assert "git is not on PATH" in message()
    (machine.programs / "python3").unlink()
    assert "uv could neither find nor download Python" in message()
    (machine.programs / "uv").unlink()
    assert "neither uv nor Python 3.11" in message()
