"""Paste the commands of the documentation into a shell, page by page, and compare what they print.

Each page gets an empty folder that looks like the repository, and its own network, where all the usual
ports are free.  When the shell exits, the system kills all servers that it started.

The README, the installation and the opening of the chaos guide are pasted by a new user, who really installs
rusd.
"""

import re
import subprocess
import sys
import textwrap
from pathlib import Path
from typing import Any

import pytest

from tests.interop.conftest import ROOT
from tests.support.new_user import new_user
from tests.support.pages import is_printed
from tests.support.tools import etcd_binary, missing, program

pytestmark = pytest.mark.interop

PAGES = {
    "docs/start.md": "",
    "docs/service.md": "scripts/serve",
    "docs/troubleshooting.md": "scripts/serve",
    "docs/reference/command-line.md": "",
    "docs/reference/server-flags.md": "",
    "docs/access-control.md": "scripts/serve",
    "docs/chaos.md": "",
    "docs/reference/chaos/runs.md": "",
    "docs/reference/chaos/checks.md": "",
    "docs/reference/chaos/faults.md": "",
    "docs/course.md": "",
    "docs/http.md": "scripts/serve",
    "docs/reference/metrics.md": "scripts/serve",
    "docs/migration.md": "etcd\netcdctl put greeting hello",
    "docs/raft.md": "",
    "docs/tls.md": "",
    "examples/recipes/README.md": "",
}
"""Each page, and the commands that its reader has already run."""

SERVER = re.compile(
    r"(scripts/serve|rusd(?= --)|etcd|\.venv/bin/python examples/tls/cluster\.py)\b(?!.*&$)", re.DOTALL
)
PROGRAM = ".venv/bin/python - <<'END'"
COMMAND = re.compile(
    r"etcdctl|etcdutl|curl|kill|rusd|rusdutl|export|cluster=|# rusd with"
    rf"|{re.escape(PROGRAM)}|{SERVER.pattern}"
)
NOT_RUN = re.compile(
    r"rusd explore|pipx|pip install|python3 -m venv|tar |docker|curl -N|\$ rusdutl"
    r"|scripts/test|sudo|python -m|# test|> | *role|State |Two candidates|servers a|CHAOS_SERVER|PASS"
)
"""These have tests of their own: installing, watches, the lessons, the simulation, the explorer and chaos."""

SHELL = r"""
set -eu
stop() {
    kill $(jobs -p) 2>/dev/null || true
    wait || true
}
ready() {  # returns when all servers that were started accept clients
    for server in $(jobs -p); do
        until [ -e "$STARTED/$server" ]; do
            kill -0 $server
            sleep 0.05
        done
    done
}
fails() {
    if "$@" 2>error; then
        echo "this should have failed: $*" >&2
        exit 1
    fi
    cat error
}
"""

CHAOS_OPENING = (ROOT / "docs" / "chaos.md").read_text().partition("\n## ")[0]

NOT_FOR_A_NEW_USER = ("scripts/test", "pip install", "rusd explore")
"""The first would run these tests again.  The others need the reader's project, which the tutorials have."""

READY_ON_THE_DEFAULT_PORT = """
ready() {
    until curl --silent --fail localhost:2379/health; do
        kill -0 $!
        sleep 0.2
    done
}
"""

PROGRAMS = {
    "scripts/serve": """exec rusd "$@" """,
    "bin/rusd": """
        case "${1:-}" in
            "" | --*) export ETCD_READY_FILE=$STARTED/$$ ;;
        esac
        exec "$PYTHON" -m rusd "$@"
    """,
    "bin/rusdutl": """exec "$PYTHON" -m rusd.rusdutl "$@" """,
    "bin/etcd": """
        (until etcdctl endpoint health; do sleep 0.05; done; touch "$STARTED/$$") >health 2>&1 &
        exec "$ETCD/etcd" "$@"
    """,
    "bin/etcdctl": """exec "$ETCD/etcdctl" "$@" """,
    "bin/etcdutl": """exec "$ETCD/etcdutl" "$@" """,
    ".venv/bin/pip": "",  # everything is installed
    # A program that runs a server prints its first line when clients can connect.
    ".venv/bin/python": """
        exec "$PYTHON" "$@" > >(while read -r line; do touch "$STARTED/$$"; echo "$line"; done)
    """,
}


def blocks(page: str) -> list[str]:
    """Return the blocks of commands and output on a page.  A program in Python becomes a command."""
    page = re.sub(r"^```python\n[^`]*^def test_[^`]*^```$", "", page, flags=re.MULTILINE)  # needs pytest
    page = re.sub(r"^```python\n([\s\S]*?)^```$", rf"```sh\n{PROGRAM}\n\1END\n```", page, flags=re.MULTILINE)
    page = re.sub(r"^```(?!sh\n)\w+\n[\s\S]*?^```$", "", page, flags=re.MULTILINE)
    found = re.finditer(r"^```sh\n([\s\S]*?)^```$|(?:^    .*\n(?:\n(?=    ))?)+", page, re.MULTILINE)
    return [textwrap.dedent(block[1] or block[0]).strip("\n") for block in found]


def pasted(block: str) -> str:
    """Return the commands of a block for :data:`SHELL`."""
    if block.startswith(PROGRAM):
        return block.replace(PROGRAM, f"{PROGRAM} &", 1) + "\nready" if "sleep_forever" in block else block
    lines = re.split(r"(?<!\\)\n(?! )", block)
    for number, line in enumerate(lines):
        if SERVER.match(line):
            lines[number] = f"stop\n{line} &\nready"
        elif line.startswith("cluster="):  # the jobs of the page are numbered from 1
            lines[number] = f"stop\n{line}"
        elif line.endswith(" &") and not line.startswith("for "):  # all members of a cluster start together
            lines[number] = f"{line}\nready"
        elif line.startswith("etcdctl member add"):  # refused until the members have been connected for 5 s
            lines[number] = f"until {line}; do sleep 0.1; done"
        elif "# Error: " in line:
            lines[number] = f"fails {line}"
        elif line.startswith("rusd chaos"):  # check the options, and run nothing
            lines[number] = line.replace("/usr/local/bin/etcd", "$ETCD/etcd") + " --show-schedule"
        elif "--step" in line:  # this needs a terminal
            lines[number] = ""
    return "\n".join([*lines, "ready"])


def check_output(script: list[str], expected: list[str], **options: Any) -> None:
    """Run commands in their own network, and compare the output.  ``options`` are for ``subprocess``."""
    unshare = [program("unshare"), "--map-current-user", "--keep-caps", "--net"]
    unshare += ["--pid", "--mount-proc", "--fork", "--kill-child"]
    # Only `ip` needs the capabilities.
    setup = f'{program("ip")} link set lo up && exec {program("setpriv")} --inh-caps=-all bash -c "$0"'
    shell = [*unshare, "sh", "-c", setup]
    options |= {"stdin": subprocess.DEVNULL, "capture_output": True, "text": True, "timeout": 600}
    if subprocess.run([*shell, "true"], check=False, **options).returncode:
        missing("this system doesn't let a test have its own network")
    done = subprocess.run([*shell, "\n".join([SHELL, *script])], check=False, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    for block in expected:
        assert is_printed(block, done.stdout), f"not printed:\n{block}\nbut:\n{done.stdout}"


def test_a_new_user_gets_from_the_readme_to_a_chaos_test_that_passes() -> None:
    program("/usr/bin/pipx")
    program("curl")
    readme = blocks((ROOT / "README.md").read_text())
    pipx = blocks((ROOT / "docs" / "start.md").read_text())[0]
    with new_user() as user:
        script, expected = [READY_ON_THE_DEFAULT_PORT, '[ "$(id -u)" != 0 ]'], []
        for block in [*readme, pipx, *blocks(CHAOS_OPENING)]:
            if "…" in block:
                expected.append(block)
            elif SERVER.match(block):
                script += [pasted(block), "stop"]
            elif not block.startswith(NOT_FOR_A_NEW_USER):
                script.append(block)
            if block == pipx:  # a new terminal, in which only the wheel that pipx has built remains
                script.append(f"cd; . ~/.bashrc; rm -r {user.clone}")
        check_output(script, [*expected, "\nPASS "], cwd=user.clone, env=user.variables, **user.account)
    assert readme[:2] == ["scripts/serve", "scripts/test"]


@pytest.mark.parametrize("page", PAGES)
def test_commands_work_when_they_are_pasted(page: str, tmp_path: Path) -> None:
    for path, command in PROGRAMS.items():
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).write_text(f"#!/bin/bash\n{command}\n")
        (tmp_path / path).chmod(0o755)
    (tmp_path / "examples").symlink_to(ROOT / "examples")
    (tmp_path / "started").mkdir()

    script, expected = [pasted(PAGES[page]) if PAGES[page] else ""], []
    for block in blocks((ROOT / page).read_text().removeprefix(CHAOS_OPENING)):
        if COMMAND.match(block) and not NOT_RUN.match(block):
            script.append(pasted(block))
        elif not NOT_RUN.match(block):
            expected.append(block)
    environment = {
        "HOME": str(tmp_path),
        "STARTED": str(tmp_path / "started"),
        "PATH": f"{tmp_path}/bin:/usr/sbin:/usr/bin:/sbin:/bin",
        "PYTHON": sys.executable,
        "PYTHONUNBUFFERED": "1",
        "PYTHONPATH": str(ROOT),
        "ETCD": str(etcd_binary().parent),
        "ETCD_BIN": str(etcd_binary()),
    }
    check_output(script, expected, cwd=tmp_path, env=environment)
