"""``rusd.sh`` with a stand-in for uv, so that nothing is downloaded."""

import hashlib
import os
import shutil
import signal
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from rusd.vendoring.command import main
from rusd.vendoring.installer import Installer
from tests.vendoring.test_command import URL, small_wheel

UV = """#!/bin/sh
case $1 in
    venv)
        for folder; do :; done
        while [ "$1" != --python ]; do shift; done
        mkdir -p "$folder/bin" "$folder/lib" && ln -s "$2" "$folder/bin/python"
        echo "home = ${2%/*}" >"$folder/pyvenv.cfg" && : >"$folder/lib/module.py"
        : >"$folder/.lock" && chmod 777 "$folder/.lock"
        printf '#!/bin/sh\\necho "pinned $*"\\n' >"$folder/bin/rusd" && chmod +x "$folder/bin/rusd" ;;
    pip) { pwd; env; } >"$HOME/seen" && eval "${AT_INSTALL:-}" ;;
    *) exit 2 ;;
esac
"""


class Machine:
    """A contributor's machine, with few programs."""

    def __init__(self, folder):
        self.home, self.programs, self.script = folder / "my home", folder / "bin", folder / "kit" / "rusd.sh"
        self.project = folder / "my project, v2"
        self.project.mkdir()
        self.home.mkdir()
        self.programs.mkdir()
        for name in "cat", "chmod", "env", "ln", "mkdir":
            (self.programs / name).symlink_to(shutil.which(name))
        (self.programs / "python3").symlink_to(sys.executable)
        (self.programs / "uv").write_text(UV)
        (self.programs / "uv").chmod(0o755)
        self.vendor(small_wheel(folder))

    def use_python(self, python):
        (self.programs / "python3").unlink()
        (self.programs / "python3").symlink_to(python)

    def use_copy_of_python(self, prefix):
        """Use a copy that has neither pip nor ensurepip."""
        python, code = self.programs / "python3", "import os; print(os.path.dirname(os.__file__), end='')"
        stdlib = Path(subprocess.check_output([python, "-Ic", code], text=True))
        for name in "bin", f"lib/{stdlib.name}":
            (prefix / name).mkdir(parents=True)
        for each in stdlib.iterdir():
            if each.name not in ("ensurepip", "site-packages"):
                (prefix / "lib" / stdlib.name / each.name).symlink_to(each)
        self.use_python(shutil.copy(python, prefix / "bin"))

    def vendor(self, source):
        assert main(["go", str(self.script.parent), f"--from={source}"]) == 0

    def run(self, *arguments, user=None, umask=-1, **variables):
        variables = {"HOME": str(self.home), "PATH": str(self.programs), **variables}
        return subprocess.run(
            [self.script, *arguments],
            env=variables,
            cwd=self.project,
            user=user,
            group=user,
            extra_groups=user and [],
            umask=umask,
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


@pytest.mark.parametrize("condition", ['"$PWD" != /', '"$PWD" = /'], ids=["project's", "default"])
def test_either_version_of_a_version_manager_is_used(machine, condition):
    (shim := machine.programs / "python3").unlink()
    shim.write_text(f'#!/bin/sh\n[ {condition} ] && exec "{sys.executable}" "$@"\n')
    shim.chmod(0o755)
    (machine.project / "shutil.py").write_text("raise SystemExit('a module of the project')")
    assert machine.run("now").stdout == "pinned now\n"


@pytest.mark.parametrize("named", ["{}/my python", "./my python"], ids=["absolute", "relative"])
def test_the_python_in_the_variable_comes_before_the_path(machine, named):
    (python := machine.project / "my python").write_text(
        f'#!/bin/sh\n: >"$HOME/chosen"\nexec "{sys.executable}" "$@"\n'
    )
    python.chmod(0o755)
    assert machine.run("now", PYTHON=named.format(machine.project)).stdout == "pinned now\n"
    assert (machine.home / "chosen").exists()


def test_an_unsuitable_python_in_the_variable_is_skipped_and_named_if_there_is_no_other(machine):
    old = shutil.which("false")
    assert machine.run("now", PYTHON=old).stdout == "pinned now\n"
    shutil.rmtree(machine.home / ".cache")
    (machine.programs / "python3").unlink()
    (machine.programs / "uv").unlink()
    assert f"{old} is older" in machine.run(PYTHON=old).stderr


def test_relative_paths_start_at_the_callers_folder(machine):
    (wheels := machine.project / "wheels").mkdir()
    paths = dict.fromkeys(["UV_CACHE_DIR", "PIP_CACHE_DIR", "PIP_CONFIG_FILE", "SSL_CERT_FILE"], "new")
    machine.run(PATH="../bin", PIP_FIND_LINKS="wheels file:///a", UV_FIND_LINKS="/a,./wheels", **paths)
    seen = set((machine.home / "seen").read_text().splitlines())
    assert {f"{name}={machine.project}/new" for name in paths} < seen
    assert {f"PIP_FIND_LINKS={wheels.as_uri()} file:///a", f"UV_FIND_LINKS=/a,{wheels.as_uri()}"} < seen


def test_a_python_without_ensurepip_gets_the_pinned_pip(machine, tmp_path, monkeypatch):
    (index := machine.project / "index" / "pip").mkdir(parents=True)
    with zipfile.ZipFile(pip := index / "pip-1-py3-none-any.whl", "w") as wheel:
        wheel.writestr("pip/__main__.py", "import os, sys; os.symlink('/bin/echo', sys.prefix + '/bin/rusd')")
    pin = f"pip==1 --hash=sha256:{hashlib.sha256(pip.read_bytes()).hexdigest()}"
    monkeypatch.setattr("rusd.vendoring.script.LOCKED_PIP", pin)
    machine.vendor(small_wheel(tmp_path))
    machine.use_copy_of_python(tmp_path / "python")
    (machine.programs / "uv").unlink()
    assert (
        "has no pip, and pip-1-py3-none-any.whl can't be downloaded" in machine.run(PIP_NO_INDEX="1").stderr
    )
    assert machine.run("now", UV_DEFAULT_INDEX="index", PIP_CONFIG_FILE=os.devnull).stdout == "now\n"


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
    assert "neither uv nor Python 3.15" in message()


def test_the_installer_writes_the_requirements_that_it_installed(machine, tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(machine.home))
    with open(tmp_path / "lock", "w") as lock:
        installer = Installer(tmp_path / "server", source="rusd.whl", requirements="trio", lock=lock.fileno())
        installer.install(uv=str(machine.programs / "uv"))
        installer.check()
    assert (tmp_path / "server" / "requirements.txt").read_text() == "trio\nrusd @ rusd.whl\n"
