"""Node: the npm package etcd3, which uses grpc-js."""

from pathlib import Path

import pytest

from tests.interop.conftest import run
from tests.support.processes import Server
from tests.support.tools import program

pytestmark = pytest.mark.interop

CHECKS = ["put and get", "txn", "watch", "lease", "lock", "election", "big values", "maintenance"]


def test_node_etcd3_works(server: Server, node_folder: Path, login: dict[str, str]) -> None:
    command = [program("node"), str(node_folder / "drive.cjs"), server.url]
    assert run(command, extra=login) == CHECKS
