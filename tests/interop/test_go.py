"""Go: etcd's own clientv3 and its recipes, from the small module next to this file."""

import subprocess

import pytest

from tests.interop.conftest import run
from tests.support.processes import Server, started

pytestmark = pytest.mark.interop

CHECKS = [
    *("put and get", "errors", "txn", "watch", "watch of a compacted past", "many watchers", "big values"),
    *("deadlines", "lease", "mutex", "election", "maintenance"),
]


def test_clientv3_works(server: Server, go_client: str, login: dict[str, str]) -> None:
    assert run([go_client, server.url], extra=login) == CHECKS


def test_a_clientv3_watch_survives_a_restart(server: Server, go_client: str) -> None:
    with started(
        [go_client, server.url, "restart"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as client:
        assert client.stdin is not None
        assert client.stdout is not None
        assert client.stdout.readline() == "ok watching\n"
        server.restart()
        client.stdin.write("\n")
        client.stdin.flush()
        assert client.stdout.readline() == "ok restart\n"
