"""``/debug/tasks``, and the diagram of it in docs/internals/architecture.md."""

import re
from pathlib import Path
from urllib.request import urlopen

import pytest

import rusd
from rusd.testing import Cluster, Etcd, local_config, make_environment
from tests.support.client import Client
from tests.support.http import ask
from tests.support.waiting import eventually
from tests.test_cli import running

PAGE = Path(__file__).parents[2] / "docs" / "internals" / "architecture.md"
ONLY_FOR_TESTS = re.compile(r"crash points|SerialQueue\.run|accept at|read from memory")
"""The tasks for crash points, named addresses and links in memory, which a plain server doesn't have."""
LEADER_WITH_A_WATCH = """\
server
├─ abandoned lock keys
│  └─ try again
├─ clients at 127.0.0.1:2379
│  ├─ connection of 127.0.0.1:34030
│  │  └─ watch stream of 127.0.0.1:34030
│  ├─ connection of 127.0.0.1:34042
│  ├─ end many streams at 127.0.0.1:2379
│  ├─ new connections at 127.0.0.1:2379
│  ├─ send responses at 127.0.0.1:2379
│  └─ timeouts at 127.0.0.1:2379
├─ cluster version
│  ├─ cluster version timer
│  └─ downgrade check
├─ compaction
├─ end calls without a leader
├─ free large objects
├─ JSON gateway
├─ lease expiry
├─ peers
│  ├─ deadlines of calls to peers
│  ├─ heartbeats to b
│  │  ├─ read responses
│  │  └─ timeouts
│  ├─ heartbeats to c
│  │  ├─ read responses
│  │  └─ timeouts
│  ├─ replicate to b
│  │  ├─ read responses
│  │  └─ timeouts
│  └─ replicate to c
│     ├─ read responses
│     └─ timeouts
├─ peers at 127.0.0.1:2380
│  ├─ connection of 127.0.0.1:30008
│  ├─ connection of 127.0.0.1:30010
│  ├─ connection of 127.0.0.1:30012
│  ├─ connection of 127.0.0.1:30014
│  ├─ end many streams at 127.0.0.1:2380
│  ├─ new connections at 127.0.0.1:2380
│  ├─ send responses at 127.0.0.1:2380
│  └─ timeouts at 127.0.0.1:2380
├─ promote new members
├─ read from connections
├─ replica
│  ├─ apply entries
│  ├─ log writer
│  ├─ raft
│  ├─ raft ticks
│  └─ snapshot transfers
├─ stop if removed
├─ stop if the data is lost
├─ watch progress
├─ watchers that are behind
└─ write snapshots
"""


def tasks(url: str) -> str:
    with urlopen(f"{url}/debug/tasks", timeout=30) as response:
        return response.read().decode()


def paths(tree: str) -> set[str]:
    """Return each task with its ancestors, without the ports and names that differ from run to run."""
    found, above = set(), []
    for line in re.sub(r"[\d.]+:\d+|(?<=replicate to )\w+|(?<=heartbeats to )\w+", "X", tree).splitlines():
        name = line.lstrip("│├└─ ")
        above[(len(line) - len(name)) // 3 :] = [re.sub(r" \(\d+ tasks\)", "", name)]
        found.add(" / ".join(above))
    return {path for path in found if not ONLY_FOR_TESTS.search(path)}


def test_the_page_shows_a_part_of_the_tree() -> None:
    (picture,) = re.findall(r"^server\n(?:[│├└ ].*\n)+", PAGE.read_text(), re.MULTILINE)
    assert paths(picture) <= paths(LEADER_WITH_A_WATCH)


def test_the_tasks_of_a_leader_with_a_watch() -> None:
    expected = paths(LEADER_WITH_A_WATCH)
    with Cluster(3, enable_pprof=True) as cluster:
        leader = cluster[cluster.leader]
        with Client(leader.endpoint) as client, client.watch() as watch:
            watch.create(b"key")
            try:
                eventually(lambda: paths(tasks(leader.url)) == expected, "only lasting tasks are left")
            except AssertionError:
                pytest.fail(f"the tree is:\n{tasks(leader.url)}")


def test_identical_tasks_share_a_line() -> None:
    with Etcd(enable_pprof=True) as etcd, Client(etcd.endpoint) as client:
        with client.watch() as one, client.watch() as other:
            one.create(b"a")
            other.create(b"b")
            assert re.search(r"─ watch stream of 127.0.0.1:\d+ \(2 tasks\)\n", tasks(etcd.url))


async def test_a_server_shows_only_its_own_tasks_and_only_if_asked_to() -> None:
    environment = make_environment()
    async with (
        rusd.serve(local_config(enable_pprof=True), environment) as shown,
        rusd.serve(local_config(), environment) as plain,
    ):
        url = shown.client_urls[0]
        assert (await ask(environment, url, "/debug/tasks")).body.count("lease expiry") == 1
        assert (await ask(environment, url, "/debug/tasks", "POST")).status == 405
        assert (await ask(environment, plain.client_urls[0], "/debug/tasks")).status == 404


def test_a_server_with_the_control_api_shows_its_tasks(tmp_path: Path) -> None:
    with running(tmp_path, "--control=127.0.0.1:0", data=":memory:") as server:
        assert "lease expiry" in tasks(server.ready["client_urls"][0])
