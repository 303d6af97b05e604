"""All auth, user and role commands of etcdctl, allowed and refused, on etcd and on the server under test."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.interop.etcdctl import TWO, fails, same, start_two, works

pytestmark = pytest.mark.interop

JSON, FIELDS, TABLE = "--write-out=json", "--write-out=fields", "--write-out=table"
ROOT, ALICE, BOB, ADMIN = "--user=root:rp", "--user=alice:ap", "--user=bob:bp", "--user=admin:dp"


@pytest.fixture
def both(tmp_path: Path) -> Iterator[TWO]:
    """etcdctl against a fresh reference, and against a fresh server under test."""
    with start_two(tmp_path, "--bcrypt-cost=4") as pair:
        yield pair


@pytest.fixture
def secured(both: TWO) -> TWO:
    """Both servers with access control.

    ``alice`` may read and write ``a/…`` and read ``shared``, ``bob`` has no role, and ``admin`` is an
    administrator.
    """
    for name, password in (("root", "rp"), ("alice", "ap"), ("bob", "bp"), ("admin", "dp")):
        works(both, "user", "add", f"{name}:{password}")
    works(both, "role", "add", "writer")
    works(both, "role", "grant-permission", "writer", "readwrite", "a/", "--prefix")
    works(both, "role", "grant-permission", "writer", "read", "shared")
    works(both, "user", "grant-role", "alice", "writer")
    works(both, "user", "grant-role", "admin", "root")
    for key in ("a/1", "shared", "secret"):
        works(both, "put", key, "1")
    works(both, "user", "grant-role", "root", "root")
    works(both, "auth", "enable")
    return both


def test_users(both: TWO) -> None:
    works(both, "user", "add", "alice:ap")
    fails(both, "user", "add", "alice:other")
    works(both, "user", "add", "bob", "--new-user-password=bp")
    works(both, "user", "add", "carol", "--interactive=false", stdin="cp\n")
    works(both, "user", "add", "dave", "--no-password", JSON)
    works(both, "user", "add", "eve:", FIELDS)
    fails(both, "user", "add", ":password")
    fails(both, "user", "add", "")
    fails(both, "user", "add", f"frank:{'x' * 73}")
    works(both, "user", "add", "name with spaces:p:q")
    for output in ("--write-out=simple", JSON, FIELDS, TABLE):
        same(both, "user", "list", output)
        same(both, "user", "get", "alice", output)
    works(both, "role", "add", "r")
    works(both, "role", "grant-permission", "r", "read", "k")
    works(both, "user", "grant-role", "alice", "r")
    works(both, "user", "grant-role", "alice", "r")
    works(both, "user", "grant-role", "alice", "root", JSON)
    fails(both, "user", "grant-role", "alice", "unknown")
    fails(both, "user", "grant-role", "unknown", "r")
    works(both, "user", "get", "alice")
    same(both, "user", "get", "alice", "--detail")
    fails(both, "user", "get", "unknown")
    works(both, "user", "revoke-role", "alice", "root")
    fails(both, "user", "revoke-role", "alice", "root")
    fails(both, "user", "revoke-role", "unknown", "r")
    works(both, "user", "passwd", "alice", "--interactive=false", stdin="new\n")
    fails(both, "user", "passwd", "unknown", "--interactive=false", stdin="new\n")
    works(both, "user", "delete", "bob")
    fails(both, "user", "delete", "bob")
    fails(both, "user", "delete")
    works(both, "auth", "status", JSON)


def test_roles(both: TWO) -> None:
    works(both, "role", "add", "r")
    fails(both, "role", "add", "r")
    fails(both, "role", "add", "")
    works(both, "role", "add", "empty", JSON)
    grant = ("role", "grant-permission", "r")
    works(both, *grant, "readwrite", "one")
    works(both, *grant, "read", "b", "d")
    works(both, *grant, "write", "prefix/", "--prefix")
    works(both, *grant, "read", "from", "--from-key")
    works(both, *grant, "write", "", "--prefix")
    works(both, *grant, "read", "one")  # replaces the first one
    works(both, *grant, "read", "one", "onf", FIELDS)
    fails(both, *grant, "read", "d", "b")
    works(both, *grant, "read", "")
    fails(both, *grant, "everything", "k")
    fails(both, "role", "grant-permission", "unknown", "read", "k")
    for output in ("--write-out=simple", JSON, FIELDS, TABLE):
        same(both, "role", "list", output)
        same(both, "role", "get", "r", output)
    works(both, "role", "get", "empty")
    fails(both, "role", "get", "unknown")
    fails(both, "role", "get", "root")
    works(both, "role", "add", "root")
    works(both, "role", "get", "root")
    works(both, "role", "revoke-permission", "r", "b", "d")
    works(both, "role", "revoke-permission", "r", "prefix/", "--prefix")
    works(both, "role", "revoke-permission", "r", "from", "--from-key", JSON)
    fails(both, "role", "revoke-permission", "r", "b", "c")
    fails(both, "role", "revoke-permission", "unknown", "b")
    works(both, "role", "get", "r")
    works(both, "user", "add", "alice:ap")
    works(both, "user", "grant-role", "alice", "r")
    works(both, "role", "delete", "r")
    fails(both, "role", "delete", "r")
    works(both, "user", "get", "alice")


def test_enabling_and_disabling(both: TWO) -> None:
    works(both, "auth", "status")
    works(both, "auth", "disable")
    fails(both, "auth", "enable")
    works(both, "user", "add", "root:rp")
    works(both, "auth", "enable")  # etcdctl grants the role root
    works(both, "auth", "status")
    works(both, ROOT, "auth", "status", JSON)
    works(both, ROOT, "auth", "enable")
    fails(both, "auth", "disable")
    fails(both, "--user=root:wrong", "auth", "disable")
    fails(both, ROOT, "user", "delete", "root")
    fails(both, ROOT, "user", "revoke-role", "root", "root")
    fails(both, ROOT, "role", "delete", "root")
    works(both, ROOT, "auth", "disable", JSON)
    works(both, ROOT, "auth", "status")  # logging in is refused, which etcdctl ignores
    works(both, "user", "delete", "root")


@pytest.mark.parametrize("user", ["", ALICE, BOB, ADMIN, ROOT, "--user=alice:wrong", "--user=unknown:x"])
def test_each_command_as_each_user(secured: TWO, user: str) -> None:
    def run(*arguments: str, stdin: str = "") -> None:
        same(secured, *([user] if user else []), *arguments, stdin=stdin)

    run("put", "a/2", "2")
    run("put", "secret", "2")
    run("put", "shared", "2", "--prev-kv")
    run("get", "a/1")
    run("get", "a/", "--prefix")
    run("get", "", "--prefix")
    run("get", "shared", "--consistency=s")
    run("get", "secret", JSON)
    run("del", "a/2", "--prev-kv")
    run("del", "secret")
    run("txn", stdin='value("shared") = "1"\n\nput a/1 2\n\nget a/1\n\n')
    run("txn", stdin='value("shared") = "1"\n\nput a/1 2\n\nget secret\n\n')
    run("txn", stdin='value("secret") = "1"\n\nput a/1 2\n\n\n')
    run("compact", "3")
    run("lease", "grant", "5000")
    run("lease", "list")
    run("lease", "timetolive", "1234", "--keys")
    run("lease", "revoke", "1234")
    run("lease", "keep-alive", "1234", "--once")
    run("endpoint", "status")
    run("endpoint", "health")
    run("endpoint", "hashkv")
    run("alarm", "list")
    run("alarm", "disarm")
    run("defrag")
    run("member", "list")
    run("member", "remove", "1234")
    run("member", "update", "1234", "--peer-urls=http://127.0.0.1:1")
    run("member", "promote", "1234")
    run("move-leader", "1234")
    run("downgrade", "validate", "3.6")
    run("downgrade", "cancel")
    run("user", "list")
    run("user", "get", "alice")
    run("user", "get", "root")
    run("user", "get", "alice", "--detail")
    run("user", "add", "new:p")
    run("user", "passwd", "new", "--interactive=false", stdin="n\n")
    run("user", "grant-role", "new", "writer")
    run("user", "revoke-role", "new", "writer")
    run("user", "delete", "new")
    run("role", "list")
    run("role", "get", "writer")
    run("role", "get", "root")
    run("role", "add", "reader")
    run("role", "grant-permission", "reader", "read", "k")
    run("role", "revoke-permission", "reader", "k")
    run("role", "delete", "reader")
    run("auth", "status")
    run("auth", "enable")
    run("auth", "disable")
    run("get", "secret")


def test_permission_changes_take_effect_immediately(secured: TWO) -> None:
    works(secured, ALICE, "put", "a/1", "2")
    works(secured, ROOT, "role", "revoke-permission", "writer", "a/", "--prefix")
    fails(secured, ALICE, "put", "a/1", "3")
    works(secured, ALICE, "get", "shared")
    works(secured, ROOT, "user", "passwd", "alice", "--interactive=false", stdin="new\n")
    fails(secured, ALICE, "get", "shared")
    works(secured, "--user=alice:new", "get", "shared")
    works(secured, ROOT, "role", "delete", "writer")
    fails(secured, "--user=alice:new", "get", "shared")
    works(secured, ROOT, "user", "delete", "alice")
    fails(secured, "--user=alice:new", "get", "shared")


def test_watches(secured: TWO) -> None:
    for user, keys, lines in (  # an event has three lines, and a refusal two
        (ALICE, ("a/", "--prefix"), 3),
        (ALICE, ("", "--prefix"), 2),
        (ALICE, ("secret",), 2),
        ("--user=bob:bp", ("shared",), 2),
    ):
        watchers = [one.background(user, "watch", *keys, "--rev=2") for one in secured]
        for watcher in watchers:
            watcher.wait_for_lines(lines)
        printed = [watcher.stop() for watcher in watchers]
        assert printed[0] == printed[1]
