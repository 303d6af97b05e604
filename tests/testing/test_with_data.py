"""Direct key access, checkpoints and restarts, which work the same on a server, a cluster and a real etcd."""

import threading
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import grpc
import pytest
import trio

from etcdpb import rpc_pb2
from rusd.control import data
from rusd.testing import Cluster, Etcd
from rusd.testing.real_etcd import RealEtcd
from tests.support.tools import etcd_binary
from tests.support.waiting import eventually
from tests.testing.clients import SECONDS, Client

FAST = {"heartbeat_interval": 50, "election_timeout": 500}
KINDS = ["server", "cluster", pytest.param("real etcd", marks=pytest.mark.full)]


def make(kind: str, **settings: Any) -> Any:
    if kind != "real etcd":
        return Etcd(**settings) if kind == "server" else Cluster(3, **FAST, **settings)
    return RealEtcd(str(etcd_binary()), **FAST, **settings)


@pytest.fixture(scope="module", params=KINDS)
def shared(request: pytest.FixtureRequest) -> Iterator[Any]:
    with make(request.param) as etcd:
        yield etcd


@pytest.fixture
def etcd(shared: Any) -> Iterator[Any]:
    empty = shared.checkpoint()
    yield shared
    shared.clear_faults()
    shared.restore(empty)
    shared.clear_calls()


@pytest.fixture
def client(etcd: Any) -> Iterator[Client]:
    with Client((etcd[etcd.leader] if isinstance(etcd, Cluster) else etcd).endpoint) as client:
        yield client


def leases(client: Client) -> set[int]:
    response = client.call("Lease/LeaseLeases", rpc_pb2.LeaseLeasesRequest(), rpc_pb2.LeaseLeasesResponse)
    return {lease.ID for lease in response.leases}


def revoke(client: Client, lease: int) -> None:
    client.call("Lease/LeaseRevoke", rpc_pb2.LeaseRevokeRequest(ID=lease), rpc_pb2.LeaseRevokeResponse)


def test_the_tests_reads_and_writes_bypass_faults_and_the_call_log(etcd: Any) -> None:
    etcd.fail("*", "no leader", times=None)
    revision = etcd.put("jobs/2", "ü")
    assert etcd.put(b"jobs/1", b"") == revision + 1
    etcd.put(b"\xff\xff1", b"\xff")
    assert (etcd.get("jobs/2"), etcd.get(b"jobs/1"), etcd.get("jobs/")) == ("ü".encode(), b"", None)
    assert list(etcd.items("jobs/").items()) == [(b"jobs/1", b""), (b"jobs/2", "ü".encode())]
    assert etcd.items(b"\xff\xff") == {b"\xff\xff1": b"\xff"}
    assert len(etcd.items()) == 3
    assert etcd.calls == []
    assert "put jobs/2" in str(etcd.timeline)


def test_a_restore_is_one_new_revision_that_watchers_see(etcd: Any, client: Client) -> None:
    for key in "changed", "deleted", "same":
        etcd.put(key, "old")
    saved = etcd.checkpoint(exclude=["own/"])
    client.call("KV/DeleteRange", rpc_pb2.DeleteRangeRequest(key=b"deleted"), rpc_pb2.DeleteRangeResponse)
    for key in "changed", "own/1", *(f"new/{number}" for number in range(150)):
        revision = etcd.put(key, "new")
    etcd.compact()
    everything = rpc_pb2.WatchCreateRequest(key=b"\0", range_end=b"\0", start_revision=revision + 1)
    responses = client.watch(iter([rpc_pb2.WatchRequest(create_request=everything)]))
    assert next(responses).created

    assert etcd.restore(saved) == 152

    assert etcd.items() == {b"changed": b"old", b"deleted": b"old", b"own/1": b"new", b"same": b"old"}
    assert [event.kv.mod_revision for event in next(responses).events] == [revision + 1] * 152
    assert etcd.restore(saved) == 0


def test_a_restore_spares_the_lease_of_an_excluded_key_that_is_gone(etcd: Any, client: Client) -> None:
    first, second = client.grant(600), client.grant(600)
    client.put(b"own/lock", b"1", first)
    client.put(b"later/lock", b"1", second)
    saved = etcd.checkpoint(exclude=["own/"])
    everything = rpc_pb2.DeleteRangeRequest(key=b"\0", range_end=b"\0")
    client.call("KV/DeleteRange", everything, rpc_pb2.DeleteRangeResponse)
    assert etcd.restore(saved, exclude=["later/"]) == 0
    assert leases(client) == {first, second}


def test_a_restore_ends_delays_and_undoes_their_writes(etcd: Any, client: Client) -> None:
    saved = etcd.checkpoint()
    etcd.delay("write", 3600)
    put = client.begin("KV/Put", rpc_pb2.PutRequest(key=b"late"), rpc_pb2.PutResponse)
    eventually(lambda: etcd.calls, "the write has arrived")
    etcd.clear_faults()
    assert etcd.get("late") is None  # it is still in flight, so that a test can overtake it
    assert etcd.restore(saved) == 1
    put.result()
    assert etcd.items() == {}


def test_a_restore_ends_the_delays_of_released_calls_in_order(etcd: Any, client: Client) -> None:
    saved = etcd.checkpoint()
    etcd.delay("write", 3600)
    held = etcd.hold("write", times=None)
    puts = [client.begin("KV/Put", rpc_pb2.PutRequest(key=key), rpc_pb2.PutResponse) for key in (b"a", b"b")]
    held.wait(60, 2)
    with pytest.raises(TimeoutError):
        held.release(timeout=0.01)
    assert etcd.restore(saved) == 2
    assert [put.exception() for put in puts] == [None, None]


def test_a_restore_brings_leases_back_and_revokes_new_ones(etcd: Any, client: Client) -> None:
    ended, kept = client.grant(600), client.grant(600)
    client.put(b"a", b"1", ended)
    client.put(b"b", b"1", kept)
    saved = etcd.checkpoint(exclude=["own/"])
    revoke(client, ended)
    new, own = client.grant(600), client.grant(600)
    client.put(b"b", b"1", new)
    client.put(b"own/1", b"1", own)

    assert etcd.restore(saved) == 4

    assert leases(client) == {ended, kept, own}
    assert list(etcd.items()) == [b"a", b"b", b"own/1"]
    revoke(client, ended)
    revoke(client, kept)
    assert list(etcd.items()) == [b"own/1"]


def test_the_preset_leaves_kubernetes_own_keys_and_leases_alone(etcd: Any, client: Client) -> None:
    saved = etcd.checkpoint()
    own = [b"/registry/leases/kube-system/apiserver-a", b"/registry/masterleases/1", b"compact_rev_key"]
    for key in own:
        etcd.put(key, "1")
    reused = client.grant(600)
    etcd.put("/registry/events/default/a", "1", lease=reused)
    assert etcd.restore(saved, preset="kubernetes") == 1
    assert list(etcd.items()) == own
    assert leases(client) == {reused}


def test_a_full_quota_stops_only_clients_and_ends_with_a_restore(etcd: Any, client: Client) -> None:
    saved = etcd.checkpoint()
    etcd.fill_quota()
    etcd.put("a", "1")
    with pytest.raises(grpc.RpcError, match="database space exceeded"):
        client.put(b"a", b"2")
    etcd.restore(saved)
    client.put(b"a", b"2")


@pytest.mark.parametrize("kind", KINDS)
def test_a_restore_can_be_larger_than_a_request(kind: str) -> None:
    # In a cluster on a busy machine, a megabyte can delay the heartbeats until there is an election.
    value = bytes(10_000 if kind == "cluster" else 1_000_000)
    with make(kind, max_request_bytes=len(value) * 3 // 2) as etcd:
        for key in "abc":
            etcd.put(key, value)
        saved = etcd.checkpoint()
        for key in "abc":
            etcd.put(key, "")
        assert etcd.restore(saved) == 3
        assert etcd.items() == dict.fromkeys((b"a", b"b", b"c"), value)


@pytest.mark.parametrize("kind", KINDS)
def test_access_control_and_keys_survive_a_restart(kind: str) -> None:
    with make(kind, auth=True) as etcd:
        before = etcd.env
        saved = etcd.checkpoint()
        etcd.put("a", "1")
        etcd.restart()
        assert etcd.env == before
        assert etcd.env["ETCDCTL_USER"] == f"root:{etcd.password}"
        with Client((etcd[0] if kind == "cluster" else etcd).endpoint) as client:
            with pytest.raises(grpc.RpcError, match="user name is empty"):
                client.get(b"a")
            login = rpc_pb2.AuthenticateRequest(name=etcd.user, password=etcd.password)
            assert client.call("Auth/Authenticate", login, rpc_pb2.AuthenticateResponse).token
        assert etcd.get("a") == b"1"
        etcd.compact()
        assert etcd.restore(saved) == 1


def test_a_restore_through_a_follower_also_resets_lease_ttls() -> None:
    with make("cluster", frozen_time=True) as cluster, Client(cluster[0].endpoint) as client:
        client.put(b"a", b"1", client.grant(60))
        saved = cluster.checkpoint()
        cluster.advance(50)
        assert cluster[(cluster.leader + 1) % 3].restore(saved) == 0
        cluster.advance(50)
        assert cluster.get("a") == b"1"
        cluster.advance(15)
        assert cluster.get("a") is None


def test_a_restore_can_repeat_until_nothing_writes(monkeypatch: pytest.MonkeyPatch) -> None:
    written, restore_once, began = threading.Event(), data.restore_once, []

    async def restore_in_step(*arguments: Any) -> Any:
        """Make the second round wait for the writer, however slow that is."""
        began.append(trio.current_time())
        if len(began) == 2:
            assert await trio.to_thread.run_sync(written.wait, SECONDS)
        return await restore_once(*arguments)

    monkeypatch.setattr(data, "restore_once", restore_in_step)
    with Etcd() as etcd, ExitStack() as stack:
        saved = etcd.checkpoint()
        client = stack.enter_context(Client(etcd.endpoint))
        etcd.put("a", "1")
        watch = rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"a"))
        responses = client.watch(iter([watch]))
        assert next(responses).created

        def write_back_twice() -> None:
            for _ in range(2):
                while next(responses).events[-1].kv.version:  # until the key is deleted
                    pass
                etcd.put("a", "again")
                written.set()

        writer = threading.Thread(target=write_back_twice)
        writer.start()
        stack.callback(writer.join)
        with pytest.raises(TimeoutError, match="clients are still writing after 0 s: a; stop those clients"):
            etcd.restore(saved, until_quiet=0.2, timeout=0)
        assert began[1] >= began[0] + 0.2
        writer.join()
        assert etcd.restore(saved, until_quiet=0.01) == 1
        assert etcd.items() == {}


def test_errors_for_invalid_arguments_explain_the_fix() -> None:
    with Etcd() as etcd:
        with pytest.raises(TypeError, match="the value must be str or bytes, not 1"):
            etcd.put("a", 1)
        with pytest.raises(ValueError, match="a key must not be empty"):
            etcd.get("")
        with pytest.raises(ValueError, match="requested lease not found"):
            etcd.put("a", "1", lease=7)
        with pytest.raises(TypeError, match=r"needs the result of checkpoint\(\), not 3"):
            etcd.restore(3)
        with pytest.raises(TypeError, match="exclude must be a list of prefixes"):
            etcd.checkpoint(exclude=3)
        with pytest.raises(ValueError, match="until_quiet must be a finite number of seconds"):
            etcd.restore(etcd.checkpoint(), until_quiet=-1)


@pytest.mark.full
def test_the_commands_of_a_follower_wait_for_the_election_after_its_leader_is_killed():
    with Cluster(3, heartbeat_interval=20, election_timeout=200) as cluster:
        for command in (
            lambda member: member.put("a", "1"),
            lambda member: member.compact(),
            lambda member: member.delete("a"),
            lambda member: member.fill_quota(),
        ):
            leader = cluster.leader
            cluster.kill(leader)
            command(cluster[(leader + 1) % 3])
            cluster.restart(leader)
        assert cluster.items() == {}
