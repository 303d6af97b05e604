"""Runs the shell scripts in a folder of their own."""

import shlex
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from benchmarks.soak.cluster import consecutive_ports
from tests.support.tools import program
from tests.support.waiting import eventually

ROOT = Path(__file__).parents[3]
SECONDS = 100
SLEEPER = 'echo "$0" "$@"; [ "$1" = --version ] || exec sleep 300'
RUSD = f'exec {shlex.quote(sys.executable)} -m rusd "$@"'
BASIC_TOOLS = "awk cat cut date dirname grep ls mkdir nohup od paste readlink rm rmdir sed sleep tail tr wc"


def write_program(path: Path, code: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{code}\n")
    path.chmod(0o755)


class Shell:
    """A copy of the scripts, with a folder and ports of their own, and only the most basic programs."""

    def __init__(self, home: Path) -> None:
        self.home = home
        self.folder = home / "cluster"
        self.scripts = shutil.copytree(ROOT / "chaos" / "shell", home / "clone" / "chaos" / "shell")
        self.port = consecutive_ports(6)[0]
        self.variables = {
            "HOME": str(home),
            "PATH": str(home / "bin"),
            "PYTHONPATH": str(ROOT),
            "CHAOS_DIR": str(self.folder),
            "CHAOS_SERVER": str(home / "server"),
            "CHAOS_PORT": str(self.port),
            "CHAOS_WAIT": "0",
        }
        write_program(home / "server", SLEEPER)
        (home / "bin").mkdir()
        self.install(*BASIC_TOOLS.split())

    def install(self, *names: str) -> None:
        for name in names:
            (self.home / "bin" / name).symlink_to(sys.executable if name == "python3" else program(name))

    def use_server(self, code: str) -> None:
        """Use a server that answers or exits, and so is worth waiting for."""
        write_program(self.home / "server", code)
        self.variables["CHAOS_WAIT"] = "80"

    def imitate_macos(self) -> None:
        """Let bash run the scripts, with ps instead of /proc."""
        self.install("ps")
        for script in self.scripts.iterdir():
            text = script.read_text().replace("/proc/", "/missing/")
            script.write_text(text.replace("#!/bin/sh", f"#!{program('bash')} --posix"))

    def insert_after(self, script: str, text: str, code: str) -> None:
        """Add a line to a script, to cause a fault at exactly that point."""
        before, after = (self.scripts / script).read_text().split(text)
        (self.scripts / script).write_text(f"{before}{text}\n{code}\n{after}")

    def run(self, script: str, *arguments: str, status: int = 0, **variables: str) -> str:
        """Run a script, and return its output."""
        done = subprocess.run(
            [self.scripts / script, *arguments],
            env=self.variables | variables,
            cwd=self.home,
            capture_output=True,
            text=True,
            timeout=SECONDS,
            check=False,
        )
        assert done.returncode == status, done.stderr
        return done.stdout + done.stderr

    def spawn(self, script: str, *arguments: str, **options: Any) -> subprocess.Popen[bytes]:
        """Start a script without waiting for it."""
        return subprocess.Popen(
            [self.scripts / script, *arguments], env=self.variables, cwd=self.home, **options
        )

    def up(self) -> list[str]:
        """Return the names of the running members."""
        lines = self.run("cluster.sh", "status").splitlines()
        return [line.split()[0] for line in lines if line.split()[1] == "up,"]

    def command_of(self, name: str) -> str:
        """Return the command line that a sleeping server has logged."""
        log = self.folder / name / "log"
        eventually(lambda: log.exists() and log.read_text().endswith("\n"), "the server logs its command")
        return log.read_text()


def is_alive(pid_file: Path) -> bool:
    stat = Path(f"/proc/{pid_file.read_text().strip()}/stat")
    try:
        return ") Z " not in stat.read_text()
    except FileNotFoundError, ProcessLookupError:
        return False


on_both_systems = pytest.mark.parametrize("shell", ["linux", "macos"], indirect=True)
