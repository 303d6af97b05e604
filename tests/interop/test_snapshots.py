"""Snapshots that move between rusd and a real etcd."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from etcdpb import rpc_pb2
from tests.interop import whole_state
from tests.support.client import Client
from tests.support.processes import Server
from tests.support.tools import PATIENT_LOGIN, etcd_binary

pytestmark = pytest.mark.interop


def run(program: str, *arguments: object) -> str:
    """Run ``etcdctl`` or ``etcdutl``, and return its output.  It must succeed."""
    command, env = [str(etcd_binary(program)), *map(str, arguments)], os.environ | PATIENT_LOGIN
    done = subprocess.run(command, env=env, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


def rusdutl(*arguments: object, status: int = 0) -> str:
    """Run ``rusdutl``, and return its output.  It must exit with ``status``."""
    command = [sys.executable, "-m", "rusd.rusdutl", *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == status, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout + done.stderr


def ctl(server: Server, *arguments: object) -> str:
    return run("etcdctl", f"--endpoints={server.target}", *arguments)


def dump_state(server: Server, lease: str) -> dict[str, Any]:
    """Return what must survive: keys at several revisions, the lease, and the hash of the whole history."""
    hashes = json.loads(ctl(server, "endpoint", "hashkv", "--write-out=json"))[0]["HashKV"]
    seen: dict[str, Any] = {name: hashes[name] for name in ("hash", "compact_revision", "hash_revision")}
    for revision in (0, 25, 40):
        response = json.loads(ctl(server, "get", "", "--from-key", f"--rev={revision}", "--write-out=json"))
        seen[f"keys at {revision}"] = response["kvs"]
    held = json.loads(ctl(server, "lease", "timetolive", lease, "--keys", "--write-out=json"))
    seen["lease"] = held["granted-ttl"], held["keys"]
    return seen


def fill(server: Server) -> str:
    """Make a history of more than 40 revisions that was compacted at 20.  Return a lease."""
    with Client(server.target) as client:
        lease = client.grant(0, 1000).ID
        client.put(b"leased", b"value", lease=lease)
        for number in range(40):
            puts = [
                rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"%d" % key, value=b"v" * number))
                for key in range(number % 9, 15)
            ]
            client.ok("KV/Txn", rpc_pb2.TxnRequest(success=puts))
        client.delete(b"3", b"6")
        client.put(b"4", b"again")
        client.ok("KV/Compact", rpc_pb2.CompactionRequest(revision=20, physical=True))
    return f"{lease:x}"


@pytest.fixture
def rusd(tmp_path: Path) -> Iterator[Server]:
    (tmp_path / "rusd").mkdir()
    with Server("rusd", tmp_path / "rusd", sync=False) as server:
        yield server


def test_etcd_serves_a_snapshot_of_rusd(rusd: Server, tmp_path: Path) -> None:
    lease = fill(rusd)
    before = dump_state(rusd, lease)
    file = tmp_path / "snapshot.db"
    assert "Server version 3.7.0" in ctl(rusd, "snapshot", "save", file)
    status = json.loads(run("etcdutl", "snapshot", "status", file, "--write-out=json"))
    assert (status["revision"], status["totalKey"], status["version"]) == (
        before["hash_revision"],
        14,
        "3.7.0",
    )
    (tmp_path / "etcd").mkdir()
    run("etcdutl", "snapshot", "restore", file, "--data-dir", tmp_path / "etcd" / "data")
    with Server("etcd", tmp_path / "etcd", sync=False) as etcd:
        assert dump_state(etcd, lease) == before
        ctl(etcd, "del", "", "--from-key")
        ctl(etcd, "compact", before["hash_revision"] + 1)
        ctl(etcd, "defrag")


def test_rusd_serves_a_snapshot_of_etcd(tmp_path: Path) -> None:
    (tmp_path / "etcd").mkdir()
    file = tmp_path / "snapshot.db"
    with Server("etcd", tmp_path / "etcd", sync=False) as etcd:
        lease = fill(etcd)
        before = dump_state(etcd, lease)
        ctl(etcd, "snapshot", "save", file)
    (tmp_path / "rusd").mkdir()
    rusdutl("snapshot", "restore", file, "--data-dir", tmp_path / "rusd" / "data")
    with Server("rusd", tmp_path / "rusd", sync=False) as rusd:
        assert dump_state(rusd, lease) == before


def test_a_data_directory_moves_to_rusd_and_back(tmp_path: Path) -> None:
    """The member keeps its name, its URLs and its id."""
    for name in ("one", "two", "three"):
        (tmp_path / name).mkdir()
    # With this flag, a put doesn't reach etcd's database for a long time.
    with Server("etcd", tmp_path / "one", ["--backend-batch-interval=1h"]) as first:
        lease = fill(first)
        ctl(first, "endpoint", "hashkv")  # this flushes the earlier writes to the database
        ctl(first, "put", "last", "value")
        flags = f"--data-dir={first.data_dir}", f"--output-dir={tmp_path / 'two' / 'data'}"
        first.kill()
        assert "stop it with SIGTERM" in rusdutl("migrate", *flags, status=1)
        first.start()
        before, members = dump_state(first, lease), ctl(first, "member", "list")
        first.terminate()
    rusdutl("migrate", *flags)
    with Server("rusd", tmp_path / "two") as second:
        assert (dump_state(second, lease), ctl(second, "member", "list")) == (before, members)
        ctl(second, "put", "later", "value")
        before = dump_state(second, lease)
        second.kill()  # everything acknowledged is in the log
    flags = f"--data-dir={second.data_dir}", f"--output-dir={tmp_path / 'three' / 'data'}"
    rusdutl("migrate", *flags)
    with Server("etcd", tmp_path / "three") as third:
        assert (dump_state(third, lease), ctl(third, "member", "list")) == (before, members)
        ctl(third, "put", "later", "again")
        third.restart()
        assert "again" in ctl(third, "get", "later")


ROOT, USER = "--user=root:secret", "--user=ann:hidden"


def check_users(server: Server) -> None:
    """Ann may use only keys that begin with "a"."""
    assert ctl(server, ROOT, "user", "list").split() == ["ann", "root"]
    assert "[a, b)" in ctl(server, ROOT, "role", "get", "letters")
    assert ctl(server, USER, "get", "apple", "--print-value-only") == "green\n"
    done = subprocess.run(
        [str(etcd_binary("etcdctl")), f"--endpoints={server.target}", USER, "get", "b"],
        env=os.environ | PATIENT_LOGIN,
        capture_output=True,
        text=True,
        check=False,
        timeout=100,
    )
    assert "permission denied" in done.stderr


def test_users_and_roles_move_too(tmp_path: Path) -> None:
    for name in ("one", "two", "three"):
        (tmp_path / name).mkdir()
    with Server("rusd", tmp_path / "one", sync=False) as first:
        ctl(first, "role", "add", "letters")
        ctl(first, "role", "grant-permission", "letters", "readwrite", "a", "b")
        for user in ("root:secret", "ann:hidden"):
            ctl(first, "user", "add", user)
        ctl(first, "user", "grant-role", "root", "root")
        ctl(first, "user", "grant-role", "ann", "letters")
        ctl(first, "auth", "enable")
        ctl(first, USER, "put", "apple", "green")
        check_users(first)
    log = rusdutl("wal", "dump", first.data_dir)
    assert "ann: put apple = green" in log
    assert "hashedPassword" not in log
    rusdutl("migrate", f"--data-dir={first.data_dir}", f"--output-dir={tmp_path / 'two' / 'data'}")
    file = tmp_path / "snapshot.db"
    with Server("etcd", tmp_path / "two", sync=False) as second:
        check_users(second)
        ctl(second, ROOT, "snapshot", "save", file)
    rusdutl("snapshot", "restore", file, "--data-dir", tmp_path / "three" / "data")
    with Server("rusd", tmp_path / "three", sync=False) as third:
        check_users(third)


@pytest.mark.parametrize("keys", [500, pytest.param(100_000, marks=pytest.mark.long)])
def test_everything_survives_a_round_trip_through_etcd(keys: int, tmp_path: Path) -> None:
    login = f"--user={whole_state.ROOT}:{whole_state.PASSWORD}"
    for name in ("one", "two", "three"):
        (tmp_path / name).mkdir()
    with Server("rusd", tmp_path / "one", sync=False) as first, Client(first.target) as client:
        whole_state.fill(client, keys)
        before = whole_state.dump_state(client)
        ctl(first, login, "snapshot", "save", tmp_path / "rusd.db")
    run("etcdutl", "snapshot", "restore", tmp_path / "rusd.db", "--data-dir", tmp_path / "two" / "data")
    with Server("etcd", tmp_path / "two", sync=False) as second, Client(second.target) as client:
        assert not before.items() ^ whole_state.dump_state(client).items()
        ctl(second, login, "snapshot", "save", tmp_path / "etcd.db")
    rusdutl("snapshot", "restore", tmp_path / "etcd.db", "--data-dir", tmp_path / "three" / "data")
    with Server("rusd", tmp_path / "three", sync=False) as third, Client(third.target) as client:
        assert not before.items() ^ whole_state.dump_state(client).items()
