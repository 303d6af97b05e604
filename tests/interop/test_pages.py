"""Paste the commands of the documentation into a shell, page by page, and compare what they print.

Each page gets an empty folder that looks like the repository, and its own network, where all the usual
ports are free.  When the shell exits, the system kills all servers that it started.
"""

from __future__ import annotations

import re
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

from tests.interop.conftest import ROOT
from tests.support.pages import is_printed
from tests.support.tools import etcd_binary, missing, program

pytestmark = pytest.mark.interop

PAGES = {
    "README.md": "",
    "docs/start.md": "",
    "docs/service.md": "scripts/serve",
    "docs/troubleshooting.md": "scripts/serve",
    "docs/reference/command-line.md": "",
    "docs/reference/server-flags.md": "",
    "docs/access-control.md": "scripts/serve",
    "docs/chaos.md": "",
    "docs/chaos/checks.md": "",
    "docs/chaos/faults.md": "",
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
    r"|scripts/test|sudo|python -m|# test|> | *role|State |Two candidates|CHAOS_SERVER|PASS"
)
"""These have tests of their own: installing, watches, the lessons, the simulation, the explorer and chaos."""

SHELL = r"""
set -eu
ip link set lo up
export HOME=$PWD PATH=$PWD/bin:$PATH STARTED=$PWD/started
mkdir started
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


@pytest.mark.parametrize("page", PAGES)
def test_commands_work_when_they_are_pasted(page: str, tmp_path: Path) -> None:
    unshare = [program("unshare"), "--user", "--map-root-user", "--net", "--pid", "--fork", "--kill-child"]
    if subprocess.run(
        [*unshare, program("ip"), "link"], capture_output=True, check=False, timeout=100
    ).returncode:
        missing("this system doesn't let a test have its own network")
    for path, command in PROGRAMS.items():
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).write_text(f"#!/bin/bash\n{command}\n")
        (tmp_path / path).chmod(0o755)
    (tmp_path / "examples").symlink_to(ROOT / "examples")

    script, expected = [SHELL, pasted(PAGES[page]) if PAGES[page] else ""], []
    for block in blocks((ROOT / page).read_text()):
        if COMMAND.match(block) and not NOT_RUN.match(block):
            script.append(pasted(block))
        elif not NOT_RUN.match(block):
            expected.append(block)
    environment = {
        "PATH": "/usr/sbin:/usr/bin:/sbin:/bin",
        "PYTHON": sys.executable,
        "PYTHONUNBUFFERED": "1",
        "PYTHONPATH": str(ROOT),
        "ETCD": str(etcd_binary().parent),
        "ETCD_BIN": str(etcd_binary()),
    }
    done = subprocess.run(
        [*unshare, "bash", "-c", "\n".join(script)],
        cwd=tmp_path,
        env=environment,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    for block in expected:
        assert is_printed(block, done.stdout), f"not printed:\n{block}\nbut:\n{done.stdout}"
