"""Run etcdctl, command by command, against the reference and the server under test.

Scripts depend on its output, so the output must be the same, including errors and exit codes.
"""

import json
import urllib.request
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.interop.etcdctl import TWO, Etcdctl, fails, same, start_two, works
from tests.support.processes import Server
from tests.support.waiting import eventually

pytestmark = pytest.mark.interop

JSON, FIELDS, TABLE = "--write-out=json", "--write-out=fields", "--write-out=table"


@pytest.fixture
def both(tmp_path: Path) -> Iterator[TWO]:
    """etcdctl against a fresh reference, and against a fresh server under test."""
    with start_two(tmp_path) as pair:
        yield pair


def remembers(both: TWO, name: str, pattern: str, *arguments: str) -> None:
    """Run a command on both and store a part of each output, for example a lease id, as ``name``."""
    reference, actual = (one.remember(name, pattern, *arguments) for one in both)
    assert actual == reference


def watches_the_same(both: TWO, watch: Sequence[str], commands: Sequence[Sequence[str]], lines: int) -> None:
    """Watch on both while ``commands`` run, and require ``lines`` equal lines of output."""
    watchers = [one.background(*watch) for one in both]
    for command in commands:
        works(both, *command)
    for watcher in watchers:
        watcher.wait_for_lines(lines)
    printed = [watcher.stop() for watcher in watchers]
    assert printed[1] == printed[0]
    assert len(printed[0]) == lines


def test_put_and_get(both: TWO) -> None:
    for number in range(12):
        works(both, "put", f"k{number:02}", f"value {number}")
    works(both, "put", "k03", "again", "--prev-kv")
    works(both, "put", "k03", "--ignore-value")
    works(both, "put", "from stdin", stdin="a value\nof two lines")
    works(both, "put", "bytes", "\x01\x02")
    fails(both, "put", "missing", "--ignore-value")
    fails(both, "put", "k03", "x", "--lease=1234")
    fails(both, "put", "k03", "x", "--ignore-lease", "--lease=1")
    fails(both, "put", "", "x")
    for output in ("--write-out=simple", JSON, FIELDS, "--write-out=protobuf"):
        works(both, "get", "k03", output)
        works(both, "get", "k", "--prefix", output)
        works(both, "get", "k", "--prefix", "--stream", output)
    works(both, "get", "k03", "k06")
    works(both, "get", "k06", "k03")
    works(both, "get", "k06", "--from-key", "--limit=3")
    works(both, "get", "", "--prefix", "--keys-only")
    works(both, "get", "", "--from-key", "--count-only", FIELDS)
    works(both, "get", "missing", JSON)
    works(both, "get", "k03", "--hex")
    works(both, "get", "k03", "--print-value-only", "--consistency=s")
    for target in ("CREATE", "KEY", "MODIFY", "VALUE", "VERSION"):
        for order in ("ASCEND", "DESCEND"):
            # Few enough for etcd to keep the order of ties.
            works(both, "get", "k00", "k06", f"--sort-by={target}", f"--order={order}", "--limit=5")
        works(both, "get", "k00", "k06", f"--sort-by={target}", "--stream")
    fails(both, "get", "k00", "k06", "--order=DESCEND", "--stream")
    works(both, "get", "k03", "--rev=5", JSON)
    fails(both, "get", "k03", "--rev=5000")


def test_del(both: TWO) -> None:
    for key in ("a", "b", "c", "d/1", "d/2", "e"):
        works(both, "put", key, f"value of {key}")
    works(both, "del", "a", "--prev-kv")
    works(both, "del", "a")
    works(both, "del", "b", "d", JSON)
    works(both, "del", "d/", "--prefix", "--prev-kv", FIELDS)
    works(both, "del", "", "--from-key")
    fails(both, "del", "")
    works(both, "get", "", "--prefix", JSON)


def test_txn(both: TWO) -> None:
    works(both, "put", "a", "1")
    passing = 'value("a") = "1"\nversion("a") > "0"\ncreate("b") = "0"\n\nput b 2\nget a\ndel a\n\nget a\n\n'
    works(both, "txn", stdin=passing)
    works(both, "txn", stdin=passing)
    works(both, "txn", "--interactive", stdin='mod("b") < "1000"\n\nget "" --from-key\n\n\n')
    works(both, "txn", JSON, stdin='version("b") = "1"\n\nput c "with space"\n\nput d 1\n\n')
    works(both, "txn", FIELDS, stdin='value("b") != "2"\n\nget b\n\nput e 1\nget e\n\n')
    fails(both, "txn", stdin='value("a") = "1"\n\nput a 1\nput a 2\n\n\n')
    works(both, "get", "", "--prefix", JSON)


def test_a_user_without_access_control(both: TWO) -> None:
    works(both, "--user=root:secret", "put", "a", "1")
    works(both, "--user=root", "--password=secret", "get", "a")
    works(both, "auth", "status")
    works(both, "user", "list")
    works(both, "role", "list")


def test_compaction(both: TWO) -> None:
    for number in range(10):
        works(both, "put", "k", str(number))
    works(both, "compaction", "5")
    fails(both, "compaction", "5")
    fails(both, "compaction", "500")
    fails(both, "compaction", "x")
    fails(both, "get", "k", "--rev=4")
    works(both, "get", "k", "--rev=5", JSON)
    works(both, "compact", "8", "--physical=true")
    works(both, "get", "k", "--rev=8", FIELDS)
    works(both, "endpoint", "hashkv", JSON)
    fails(both, "watch", "k", "--rev=3")


def test_leases(both: TWO) -> None:
    granted = r"lease ([0-9a-f]+) granted"
    remembers(both, "one", granted, "lease", "grant", "5000")
    remembers(both, "two", granted, "lease", "grant", "6000")
    works(both, "put", "a", "1", "--lease=${one}")
    works(both, "put", "b", "1", "--lease=${one}")
    works(both, "put", "b", "2", "--ignore-lease")
    works(both, "put", "c", "1", "--lease=${two}")
    works(both, "get", "", "--prefix", JSON)
    works(both, "lease", "timetolive", "${two}", "--keys")
    works(both, "lease", "timetolive", "${one}", JSON)
    works(both, "lease", "timetolive", "${two}", "--keys", FIELDS)
    works(both, "lease", "timetolive", "1234")
    works(both, "lease", "keep-alive", "${one}", "--once")
    fails(both, "lease", "keep-alive", "1234", "--once")
    lists = [sorted(one.run("lease", "list").stdout.splitlines()) for one in both]
    assert lists[0] == lists[1]
    works(both, "lease", "revoke", "${one}")
    fails(both, "lease", "revoke", "${one}")
    works(both, "lease", "timetolive", "${one}")
    works(both, "lease", "list")
    works(both, "get", "", "--prefix", JSON)
    works(both, "lease", "revoke", "${two}", JSON)
    fails(both, "lease", "grant", "9000000001")
    fails(both, "lease", "grant", "x")


def test_a_lease_kept_alive(both: TWO) -> None:
    def keep_alive(etcdctl: Etcdctl) -> list[str]:
        """Return the output of renewals over more than one TTL.  A machine stall can expire the lease."""
        for _ in range(3):
            etcdctl.remember("lease", r"lease ([0-9a-f]+) granted", "lease", "grant", "2")
            printed = etcdctl.background("lease", "keep-alive", "${lease}").first_lines(5)
            if not any("expired" in line for line in printed):
                break
        return printed

    with ThreadPoolExecutor() as pool:
        reference, actual = pool.map(keep_alive, both)
    assert actual == reference == ["lease <lease> keepalived with TTL(2)"] * 5


def test_watch(both: TWO) -> None:
    works(both, "put", "k1", "1")
    works(both, "put", "k2", "2")
    changes = [("put", "k1", "3"), ("del", "k2"), ("put", "other", "x"), ("put", "k3", "4")]
    watches_the_same(both, ["watch", "k", "--prefix", "--rev=2"], changes, 15)
    watches_the_same(both, ["watch", "k1", "k3", "--rev=2", "--prev-kv"], [], 16)
    watches_the_same(both, ["watch", "k1", "--rev=3", FIELDS], [], 11)
    watches_the_same(both, ["watch", "k", "--prefix", "--rev=5", JSON], [], 1)
    watches_the_same(both, ["watch", "k1", "--rev=2", "--", "sh", "-c", "echo $ETCD_WATCH_EVENT_TYPE"], [], 8)


def test_watch_interactively(both: TWO) -> None:
    works(both, "put", "k1", "1")
    works(both, "put", "j1", "1")
    stdin = "watch k --prefix --rev=1\nwatch j1 --rev=1\n"
    watchers = [one.background("watch", "--interactive", stdin=stdin) for one in both]
    for watcher in watchers:
        watcher.wait_for_lines(6)
    printed = [sorted(watcher.stop()) for watcher in watchers]
    assert printed[0] == printed[1]


def test_lock(both: TWO) -> None:
    works(both, "lock", "name", "echo", "under the lock")
    fails(both, "lock", "name", "--ttl=20", "--", "sh", "-c", "exit 3")
    holders = [one.background("lock", "name") for one in both]
    held = [holder.wait_for_lines(1)[:1] for holder in holders]  # an empty one may follow
    waiters = [one.background("lock", "name", "echo", "second") for one in both]
    works(both, "get", "name", "--prefix", "--keys-only", "--limit=1")
    for holder in holders:
        holder.stop()
    second = [waiter.wait_for_lines(1)[:1] for waiter in waiters]
    assert (held[0], second[0]) == (held[1], second[1])
    assert second[0] == ["second"]


def test_elect(both: TWO) -> None:
    leaders = [one.background("elect", "name", "first value") for one in both]
    led = [leader.wait_for_lines(2) for leader in leaders]
    observers = [one.background("elect", "--listen", "name") for one in both]
    observed = [observer.wait_for_lines(2) for observer in observers]
    for leader in leaders:
        leader.stop()
    for one in both:
        one.background("elect", "name", "second value")
    followed = [observer.wait_for_lines(4) for observer in observers]
    assert (led[0], observed[0], followed[0]) == (led[1], observed[1], followed[1])


def test_cluster_and_maintenance(both: TWO) -> None:
    works(both, "put", "k", "1")
    for output in ("--write-out=simple", JSON, FIELDS, TABLE):
        works(both, "member", "list", output)
        works(both, "endpoint", "status", output)
        works(both, "endpoint", "health", output)
        works(both, "endpoint", "hashkv", output)
        same(both, "alarm", "list", output)
    works(both, "alarm", "disarm")
    works(both, "defrag")
    works(both, "snapshot", "save", "snapshot.db")
    works(both, "get", "k", JSON)
    works(both, "version")


def test_members(both: TWO) -> None:
    url = "--peer-urls=http://127.0.0.1:1"
    remembers(both, "member", r"Member +([0-9a-f]+) added", "member", "add", "other", "--learner", url)
    works(both, "member", "list", TABLE)
    again = "member", "add", "again", "--learner", url
    for one in both:  # ids depend on the current second, and a duplicate id gives a different error
        eventually(lambda one=one: "ID already" not in one.run(*again).stderr, "another id")
    fails(both, *again)
    fails(both, "member", "add", "another", "--learner", "--peer-urls=http://127.0.0.1:2")
    fails(both, "member", "promote", "${member}")
    works(both, "member", "update", "${member}", "--peer-urls=http://127.0.0.1:2")
    fails(both, "move-leader", "${member}")
    works(both, "member", "remove", "${member}")
    fails(both, "member", "remove", "${member}")
    fails(both, "member", "remove", "1234")
    works(both, "member", "list", JSON)


def test_downgrade(both: TWO) -> None:
    fails(both, "downgrade", "validate", "3.5")
    fails(both, "downgrade", "validate", "x")
    works(both, "downgrade", "validate", "3.6")
    works(both, "downgrade", "enable", "3.6")
    for one in both:  # the response to the next command depends on it
        wait_for_cluster_version(one.server, "3.6.0")
    fails(both, "downgrade", "enable", "3.6")
    works(both, "downgrade", "cancel")


def wait_for_cluster_version(server: Server, version: str) -> None:
    """Wait until the server has changed the version, which it does every few seconds."""

    def current() -> str:
        with urllib.request.urlopen(f"{server.url}/version", timeout=60) as response:
            return json.load(response)["etcdcluster"]

    eventually(lambda: current() == version, f"the cluster has version {version}")


def test_a_full_database(tmp_path: Path) -> None:
    """The steps that operators take to clear a NOSPACE alarm."""
    large = "v" * 600_000
    # etcd learns the size of its database with each batch, by default 100 ms later.
    with start_two(tmp_path, "--quota-backend-bytes=1000000", "--backend-batch-limit=1") as both:
        works(both, "put", "large", stdin=large)
        fails(both, "put", "second", stdin=large)
        works(both, "alarm", "list")
        fails(both, "put", "k", "v")
        fails(both, "lease", "grant", "60")
        works(both, "get", "large", "--keys-only")
        works(both, "endpoint", "status")
        fails(both, "endpoint", "health")
        works(both, "del", "large")
        works(both, "alarm", "disarm")
        fails(both, "put", "second", stdin=large)  # the deleted value is still in the history
        works(both, "compact", "3", "--physical")
        works(both, "defrag")
        works(both, "alarm", "disarm")
        works(both, "alarm", "list")
        works(both, "put", "second", stdin=large)


@pytest.mark.long
def test_check_perf(both: TWO) -> None:
    # Both at once, because each takes a minute.  The verdicts are about speed, so they aren't compared.
    with ThreadPoolExecutor(2) as pool:
        results = list(pool.map(lambda one: one.run("check", "perf", "--load=s", seconds=180), both))
    for result in results:
        for judged in ("Throughput", "lowest request", "tddev"):
            assert judged in result.stdout, result


@pytest.mark.long
def test_check_datascale(both: TWO) -> None:
    fails(both, "check", "datascale", "--load=other")
    for load, prefix in (("s", "/small/"), ("m", "/medium/")):
        command = ("check", "datascale", f"--load={load}", f"--prefix={prefix}")
        results = [one.run(*command, "--auto-compact", "--auto-defrag", seconds=600) for one in both]
        # Only standard output is compared, because the progress is on standard error.
        assert results[0].stdout == results[1].stdout
        assert "PASS: Approximate system memory used : SIZE" in results[0].stdout
        assert [result.status for result in results] == [0, 0]
