"""The log lines that scripts wait for.  These tests also pass with ``RUSD_TEST_SERVER=etcd``."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from etcdpb import rpc_pb2
from tests.support.client import Client
from tests.support.members import Members, member_processes
from tests.support.processes import Server, kind_under_test
from tests.support.waiting import eventually

pytestmark = pytest.mark.full  # clusters of processes, in real time

KIND = kind_under_test()

# Bitnami's image restarts a member, and waits for one of these.  All but the first make it delete data.
CONNECTED = "established TCP streaming connection with remote peer"
REMOVED = "the member has been permanently removed from the cluster"
OTHER_ID = "ignored streaming request; ID mismatch"
OTHER_CLUSTER = '"error":"cluster ID mismatch"'


@pytest.fixture
def members(tmp_path: Path) -> Iterator[Members]:
    with member_processes(tmp_path, "abc", "--snapshot-count=5", "--strict-reconfig-check=false") as members:
        members.start(a=KIND, b=KIND, c=KIND)
        yield members


def wait_for(server: Server, *texts: str) -> None:
    for text in texts:
        eventually(lambda text=text: text in server.log_path.read_text(), text)  # type: ignore[misc]


def change_members(
    server: Server, method: str, request: rpc_pb2.MemberRemoveRequest | rpc_pb2.MemberAddRequest
) -> None:
    with Client(server.target) as client:
        eventually(lambda: client.call(f"Cluster/{method}", request).ok, method)


def test_startup_shutdown_and_restart_are_logged(members: Members) -> None:
    always = ("starting etcd server", "added remote peer", CONNECTED, "elected leader", "peer became active")
    ready = ("published local member", "grpc service status changed", "serving client traffic insecurely")
    wait_for(
        members["c"], "starting local member", "added member", "set initial cluster version", *always, *ready
    )
    with Client(members["c"].target) as client:
        for _ in range(10):
            eventually(lambda: client.call("KV/Put", rpc_pb2.PutRequest(key=b"k")).ok, "a write")
    wait_for(members["c"], "saved snapshot")
    wait_for(members["a"], CONNECTED)

    members["c"].terminate()
    wait_for(members["c"], "received signal; shutting down", "closed etcd server")
    wait_for(members["a"], "lost TCP streaming connection with remote peer", "peer became inactive")

    members.start(c=KIND)
    wait_for(members["c"], "restarting local member", "recovered/added member from store", *always, *ready)


def test_only_the_log_of_a_removed_member_says_that_it_was_removed(members: Members) -> None:
    with Client(members["c"].target) as client:
        removed = client.ok("Maintenance/Status", rpc_pb2.StatusRequest()).header.member_id
    members["c"].terminate()
    change_members(members["a"], "MemberRemove", rpc_pb2.MemberRemoveRequest(ID=removed))
    for name in "ab":
        wait_for(members[name], "removed member", "removed remote peer")

    members.launch(c=KIND)
    wait_for(members["c"], REMOVED)
    assert CONNECTED not in members["c"].log_path.read_text()
    for name in "ab":
        assert REMOVED not in members[name].log_path.read_text()


def test_a_member_at_the_address_of_another_one_says_so(members: Members) -> None:
    """``b`` is started with the peer port of ``c``, so ``a`` reaches it under the wrong id."""
    for name in "bc":
        members[name].terminate()
    members.flags.append(f"--listen-peer-urls={members.peer_urls['c']}")
    members.launch(b=KIND)
    wait_for(members["b"], OTHER_ID)


def test_a_member_of_another_cluster_says_so(tmp_path: Path) -> None:
    with member_processes(tmp_path, "ab") as members:
        members.launch(a=KIND)
        members.flags.append("--initial-cluster-token=other")
        members.launch(b=KIND)
        wait_for(members["b"], OTHER_CLUSTER, "request cluster ID mismatch")
