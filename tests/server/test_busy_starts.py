"""New clusters on a machine so busy that members read each other's messages late.

``RUSD_CLUSTER_STARTS=500 scripts/test -m long tests/server/test_busy_starts.py`` sets the number of starts.
"""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.client import Client
from tests.support.members import Members, member_processes
from tests.support.orphans import die_with_parent
from tests.support.waiting import eventually


@pytest.fixture
def busy_machine() -> Iterator[None]:
    loops = [
        subprocess.Popen([sys.executable, "-c", "while True: pass"], preexec_fn=die_with_parent)  # noqa: PLW1509
        for _ in range(2)
    ]
    yield
    for loop in loops:
        loop.kill()
        loop.wait()


def is_settled(members: Members) -> bool:
    """Return whether all members have accepted each other.  No refusal can be in flight after that."""
    for name, server in members.servers.items():
        assert server.running, f"{name} has ended:\n{server.log_tail()}"
    return all(
        each.log_path.read_text().count("peer became active") >= 2 for each in members.servers.values()
    )


@pytest.mark.long
@pytest.mark.parametrize("start", range(int(os.environ.get("RUSD_CLUSTER_STARTS", "50"))))
def test_no_founder_exits(start: int, tmp_path: Path, busy_machine: None) -> None:
    with member_processes(tmp_path / "cluster", "abc") as members:
        members.start(a="rusd", b="rusd", c="rusd")
        eventually(lambda: is_settled(members), "all members are connected")
        for server in members.servers.values():
            with Client(server.target) as client:
                client.put(b"start", b"%d" % start)
    shutil.rmtree(tmp_path / "cluster")  # hundreds of logs would fill the disk
