"""Adding, promoting, moving and removing members in whole clusters."""

from collections.abc import Callable
from typing import Any

import pytest
import trio

from etcdpb import rpc_pb2
from etcdpb.rpc_pb2 import (
    LeaseGrantRequest,
    MemberAddRequest,
    MemberListRequest,
    MemberPromoteRequest,
    MemberRemoveRequest,
    MemberUpdateRequest,
    PutRequest,
    RangeRequest,
    WatchRequest,
)
from rusd.config import parse_urls
from rusd.environment.memory_network import MemoryChannel, MemoryTransport
from rusd.member.peers.service import Service
from rusd.rpc.grpc import StatusError
from rusd.server.lifecycle import RemovedError
from rusd.server.listeners import StartError
from tests.support.cluster import Cluster, Machine, running_cluster

HEALTHY_SECONDS = 6.0
LEARNER = ("FAILED_PRECONDITION", "etcdserver: rpc not supported for learner")


async def add(machine: Machine, url: str, *, learner: bool = False) -> Any:
    return await machine.call("Cluster/MemberAdd", MemberAddRequest(peerURLs=[url], isLearner=learner))


async def failure_to_join(cluster: Cluster, name: str, initial_cluster: str) -> str:
    error = await cluster.failure_to_start(
        name, initial_cluster=initial_cluster, initial_cluster_state="existing"
    )
    assert isinstance(error, StartError)
    return str(error)


# -- adding -----------------------------------------------------------------------------------


@pytest.mark.parametrize("through", ["leader", "follower"])
async def test_a_learner_is_added_catches_up_and_is_promoted(through: str, autojump_clock: Any) -> None:
    async with running_cluster("a", "b", "c") as cluster:
        leader = await cluster.leader()
        asked = leader if through == "leader" else (await cluster.followers())[0]
        await leader.put(b"k", b"v")
        await trio.sleep(HEALTHY_SECONDS)
        machine = cluster.add_machine("d")

        added = await add(asked, machine.peer_url, learner=True)
        assert (added.member.name, added.member.isLearner) == ("", True)
        assert added.member.ID in [member.ID for member in added.members]
        assert len(added.members) == 4
        assert added.header.revision == 0
        early = await asked.refused("Cluster/MemberPromote", MemberPromoteRequest(ID=added.member.ID))
        assert early == (
            "FAILED_PRECONDITION",
            "etcdserver: can only promote a learner member which is in sync with leader",
        )

        await cluster.join("d")
        assert machine.id == added.member.ID
        assert (await machine.status()).isLearner
        assert await machine.value(b"k", serializable=True) == b"v"
        promoted = await asked.call("Cluster/MemberPromote", MemberPromoteRequest(ID=machine.id))
        assert not any(member.isLearner for member in promoted.members)
        assert promoted.header.member_id == asked.id
        assert await machine.value(b"k") == b"v"
        again = await asked.refused("Cluster/MemberPromote", MemberPromoteRequest(ID=machine.id))
        assert again == ("FAILED_PRECONDITION", "etcdserver: can only promote a learner member")


async def test_a_learner_serves_only_its_status_and_serializable_ranges(autojump_clock: Any) -> None:
    async with running_cluster("a", "b", "c") as cluster:
        await trio.sleep(HEALTHY_SECONDS)
        machine = cluster.add_machine("d")
        await add(cluster["a"], machine.peer_url, learner=True)
        await cluster.join("d")

        for name, request in (
            ("KV/Range", RangeRequest(key=b"k")),
            ("KV/Put", PutRequest(key=b"k")),
            ("Lease/LeaseGrant", LeaseGrantRequest(TTL=10)),
            ("Cluster/MemberList", MemberListRequest()),
            ("Maintenance/Alarm", rpc_pb2.AlarmRequest()),
        ):
            assert await machine.refused(name, request) == LEARNER
        async with machine.open("Watch/Watch") as stream:
            await stream.send(WatchRequest())
            with pytest.raises(StatusError, match="rpc not supported for learner"):
                await stream.receive()
        assert await machine.value(b"k", serializable=True) is None
        too_many = await cluster["a"].refused(
            "Cluster/MemberAdd", MemberAddRequest(peerURLs=["http://1.1.1.1:1"], isLearner=True)
        )
        assert too_many == ("FAILED_PRECONDITION", "etcdserver: too many learner members in cluster")


async def test_a_single_member_cluster_accepts_a_second_voter_that_has_not_started(
    autojump_clock: Any,
) -> None:
    async with running_cluster("a") as cluster:
        machine = cluster.add_machine("b")
        added = await add(cluster["a"], machine.peer_url)
        assert len(added.members) == 2
        await cluster.join("b")
        await machine.put(b"k", b"v")
        assert await cluster["a"].value(b"k") == b"v"


async def test_a_member_joins_a_leader_whose_peer_url_was_updated(autojump_clock: Any) -> None:
    async with running_cluster() as cluster:
        first, second = cluster.add_machine("a"), cluster.add_machine("b")
        old = "http://127.0.0.1:1"
        await cluster.start("a", initial_cluster=f"a={old}", initial_advertise_peer_urls=parse_urls(old))
        await first.call("Cluster/MemberUpdate", MemberUpdateRequest(ID=first.id, peerURLs=[first.peer_url]))
        await add(first, second.peer_url)
        await cluster.join("b")
        await second.put(b"k", b"v")
        await cluster.agree()


async def test_a_member_joins_only_a_cluster_whose_members_it_lists(autojump_clock: Any) -> None:
    async with running_cluster("a", "b", "c") as cluster:
        await trio.sleep(HEALTHY_SECONDS)
        machine = cluster.add_machine("d")
        all_members = cluster.initial_cluster("a", "b", "c", "d")
        before = await failure_to_join(cluster, "d", all_members)
        assert before.endswith("}: member count is unequal")
        assert "Attributes:{Name:a ClientURLs:[http://127.0.0.1:20000]}" in before
        await add(cluster["a"], machine.peer_url)
        other = all_members.replace(cluster["b"].peer_url, "http://127.0.0.1:1")
        assert "PeerURLs: no match found for existing member" in await failure_to_join(cluster, "d", other)
        nobody = "d=http://127.0.0.1:20031,x=http://127.0.0.1:1"
        assert await failure_to_join(cluster, "d", nobody) == (
            "cannot fetch cluster info from peer urls: "
            "could not retrieve cluster information from the given URLs"
        )


async def test_founders_that_start_together_are_ready_immediately(autojump_clock: Any) -> None:
    """No member waits for a response from one that is still bootstrapping, or for an election timeout."""
    start = trio.current_time()
    async with running_cluster("a", "b", "c", "d", "e") as cluster:
        await cluster["a"].put(b"k", b"v")
        assert trio.current_time() - start < 0.5


@pytest.mark.parametrize("state", ["new", "existing"])
async def test_a_member_that_lost_its_data_is_refused_with_advice(state: str, autojump_clock: Any) -> None:
    async with running_cluster("a", "b", "c") as cluster:
        identity = f"{cluster['c'].id:x}"
        await cluster.stop("c")
        cluster.add_machine("c")
        error = await cluster.failure_to_start("c", initial_cluster_state=state)
        assert isinstance(error, StartError)
        assert str(error).startswith(f"member {identity} has already been bootstrapped")
        assert f"etcdctl member remove {identity}" in str(error)


@pytest.mark.parametrize(("names", "wiped"), [("ab", "b"), ("abc", "bc")])
async def test_the_advice_for_lost_data_works_without_a_majority(names, wiped, autojump_clock):
    async with running_cluster(*names) as cluster:
        await cluster["a"].put(b"k", b"v")
        for name in wiped:
            await cluster.stop(name)
            cluster.add_machine(name)
        assert "once with --force-new-cluster" in str(await cluster.failure_to_start("b"))
        await cluster.stop("a")
        await cluster.start("a", force_new_cluster=True)
        await cluster.stop("a")
        await cluster.start("a")
        for count, name in enumerate(wiped, 2):
            await trio.sleep(HEALTHY_SECONDS)
            await add(cluster["a"], cluster.add_machine(name).peer_url)
            listed = cluster.initial_cluster(*names[:count])
            await cluster.start(name, initial_cluster=listed, initial_cluster_state="existing")
            assert await cluster[name].value(b"k") == b"v"


class Firewall(MemoryTransport):
    """A network in which calls to the port ``closed`` are refused, or get no response if ``drops`` is set."""

    def __init__(self, *, drops: bool) -> None:
        super().__init__()
        self.closed = 0
        self._drops = drops

    async def connect(self, host: str, port: int, *, machine: str = "") -> MemoryChannel:
        if port == self.closed and self._drops:
            await trio.sleep_forever()
        return await super().connect(host, 1 if port == self.closed else port, machine=machine)


@pytest.mark.parametrize("drops", [False, True])
async def test_a_new_member_that_cannot_be_dialled_joins_and_votes(drops, autojump_clock):
    network = Firewall(drops=drops)
    async with running_cluster("a", network=network) as cluster:
        await add(cluster["a"], cluster.add_machine("b").peer_url)
        await cluster.join("b")  # not a founder, so the first log entries don't name it
        await cluster["a"].call("Maintenance/MoveLeader", rpc_pb2.MoveLeaderRequest(targetID=cluster["b"].id))
        await trio.sleep(HEALTHY_SECONDS)
        new = cluster.add_machine("c")
        network.closed = new.port + 1
        await add(cluster["b"], new.peer_url)
        await cluster.join("c")
        await cluster.stop("a")
        await new.put(b"k", b"v")
        await cluster.stop("c")
        await cluster.join("c")
        assert await new.value(b"k") == b"v"


async def test_a_new_member_that_cannot_be_dialled_joins_after_a_restart_without_entries(autojump_clock):
    network = Firewall(drops=False)
    async with running_cluster("a", "b", network=network) as cluster:
        await trio.sleep(HEALTHY_SECONDS)
        new = cluster.add_machine("c")
        network.closed = new.port + 1
        await add(cluster["a"], new.peer_url)
        with pytest.MonkeyPatch.context() as patch, trio.move_on_after(0.5) as first_start:
            patch.setattr(Service, "receive_answer", lambda *_: None)
            await cluster.join("c")
        assert first_start.cancelled_caught
        await cluster.stop("c")
        with trio.fail_after(25):
            await cluster.join("c")
        await new.put(b"k", b"v")


async def test_a_member_that_lost_its_data_is_refused_by_members_that_start_after_it(
    autojump_clock: Any,
) -> None:
    """Otherwise ``b`` and ``c`` could elect a leader that is missing entries ``a`` and ``c`` acknowledged."""
    async with running_cluster("a", "b", "c") as cluster:
        await cluster.stop("b")
        await cluster["a"].put(b"k", b"v")
        await cluster.stop("a")
        await cluster.stop("c")
        empty = cluster.add_machine("c")
        await cluster.launch("c")
        await trio.sleep(HEALTHY_SECONDS)
        await empty.stop()  # a restart does not make it trustworthy
        await cluster.launch("c")
        await cluster.launch("b")
        await empty.ended.wait()
        assert "has already been bootstrapped" in str(empty.failure)
        await cluster.start("a")
        await cluster["b"].wait_serving()
        assert await cluster["b"].value(b"k") == b"v"


class SlowReader(MemoryTransport):
    """A network that holds back the first bytes of a connection, once ``is_slow(machine, port)`` says so."""

    def __init__(self) -> None:
        super().__init__()
        self.is_slow: Callable[[str, int], bool] = lambda _machine, _port: False
        self.link = ("", "")

    async def connect(self, host: str, port: int, *, machine: str = "") -> MemoryChannel:
        channel = await super().connect(host, port, machine=machine)
        if self.is_slow(machine, port):
            self.part([self.link])
        return channel


@pytest.mark.parametrize("state", ["new", "existing"])
async def test_a_new_member_stays_if_a_follower_reads_late_that_it_was_blank(
    state: str, autojump_clock: Any
) -> None:
    network = SlowReader()
    async with running_cluster(network=network) as cluster:
        *_, new = (cluster.add_machine(name) for name in "abc")
        founders = cluster.initial_cluster(*"abc")
        await cluster.launch("a", initial_cluster=founders)
        await cluster.start("b", initial_cluster=founders)
        await cluster["a"].wait_serving()
        (follower,) = await cluster.followers()
        network.link = ("c", follower.name)
        network.is_slow = lambda machine, port: (
            (machine, port) == ("c", follower.port + 1) and any("newRaft" in line for line in new.sink.lines)
        )
        await cluster.start("c", initial_cluster=founders, initial_cluster_state=state)
        await cluster.agree()
        network.is_slow = lambda _machine, _port: False
        network.heal()
        await trio.sleep(1)
        assert follower.sink.events("rejected a peer")
        assert new.is_running
        assert new.components.replication.network.can_talk_to(follower.id)


# -- refused ------------------------------------------------------------------------------------


async def test_invalid_members_are_refused_with_etcds_messages(autojump_clock: Any) -> None:
    async with running_cluster("a", "b", "c") as cluster:
        await trio.sleep(HEALTHY_SECONDS)
        taken = cluster["a"].peer_url
        not_found = ("NOT_FOUND", "etcdserver: member not found")
        exists = ("FAILED_PRECONDITION", "etcdserver: Peer URLs already exists")
        bad = ("INVALID_ARGUMENT", "etcdserver: given member URLs are invalid")
        leader, follower = await cluster.leader(), (await cluster.followers())[0]
        for machine in (leader, follower):
            for name, request, refusal in (
                ("MemberAdd", MemberAddRequest(peerURLs=[taken]), exists),
                ("MemberAdd", MemberAddRequest(peerURLs=[]), bad),
                ("MemberAdd", MemberAddRequest(peerURLs=["http://1.1.1.1"]), bad),
                ("MemberRemove", MemberRemoveRequest(ID=1), not_found),
                ("MemberPromote", MemberPromoteRequest(ID=1), not_found),
                ("MemberUpdate", MemberUpdateRequest(ID=1, peerURLs=["http://1.1.1.1:1"]), not_found),
                ("MemberUpdate", MemberUpdateRequest(ID=cluster["b"].id, peerURLs=[taken]), exists),
            ):
                assert await machine.refused(f"Cluster/{name}", request) == refusal


async def test_changes_that_endanger_the_quorum_are_refused(autojump_clock: Any) -> None:
    async with running_cluster("a", "b", "c") as cluster:
        young = await cluster["a"].refused(
            "Cluster/MemberAdd", MemberAddRequest(peerURLs=["http://1.1.1.1:1"])
        )
        assert young == ("UNAVAILABLE", "etcdserver: unhealthy cluster")
        await trio.sleep(HEALTHY_SECONDS)
        await cluster.stop("c")
        await cluster.leader()
        await trio.sleep(HEALTHY_SECONDS)
        down = await cluster["a"].refused(
            "Cluster/MemberAdd", MemberAddRequest(peerURLs=["http://1.1.1.1:1"])
        )
        assert down == ("UNAVAILABLE", "etcdserver: unhealthy cluster")
        alive = await cluster["a"].refused("Cluster/MemberRemove", MemberRemoveRequest(ID=cluster["b"].id))
        assert alive == ("UNAVAILABLE", "etcdserver: unhealthy cluster")
        await cluster["a"].call("Cluster/MemberRemove", MemberRemoveRequest(ID=cluster["c"].id))


# -- removing and moving ---------------------------------------------------------------------------


@pytest.mark.parametrize("leads", [False, True])
async def test_a_removed_member_says_so_and_never_comes_back(leads: bool, autojump_clock: Any) -> None:
    async with running_cluster("a", "b", "c") as cluster:
        await trio.sleep(HEALTHY_SECONDS)
        leader = await cluster.leader()
        gone, rest = leader, (await cluster.followers())[0]
        if not leads:
            gone, rest = rest, leader
        identity = gone.id
        response = await gone.call("Cluster/MemberRemove", MemberRemoveRequest(ID=identity))
        assert identity not in [member.ID for member in response.members]
        await gone.ended.wait()
        assert isinstance(gone.failure, BaseExceptionGroup)
        assert gone.failure.subgroup(RemovedError)
        (line,) = gone.sink.events("server error")
        assert line["error"] == "the member has been permanently removed from the cluster"
        await cluster.leader()
        await rest.put(b"k", b"v")

        again = await rest.refused("Cluster/MemberRemove", MemberRemoveRequest(ID=identity))
        assert again == ("NOT_FOUND", "etcdserver: member not found")
        gone.sink.lines.clear()
        assert isinstance(await cluster.failure_to_start(gone.name), RemovedError)


async def test_a_member_moves_to_another_address(autojump_clock: Any) -> None:
    async with running_cluster("a", "b", "c") as cluster:
        mover = (await cluster.followers())[0]
        identity = mover.id
        await cluster.stop(mover.name)
        new = parse_urls("http://127.0.0.1:29999")
        leader = await cluster.leader()
        response = await leader.call(
            "Cluster/MemberUpdate", MemberUpdateRequest(ID=identity, peerURLs=[str(new[0])])
        )
        assert [list(member.peerURLs) for member in response.members if member.ID == identity] == [
            [str(new[0])]
        ]
        await cluster.start(mover.name, listen_peer_urls=new, initial_advertise_peer_urls=new)
        await leader.put(b"k", b"v")
        assert await mover.value(b"k") == b"v"
        assert mover.id == identity


async def test_the_last_member_of_a_lost_cluster_continues_alone_when_forced(autojump_clock: Any) -> None:
    async with running_cluster("a", "b", "c") as cluster:
        await cluster["a"].put(b"k", b"v")
        for name in "abc":
            await cluster.stop(name)
        machine = await cluster.start("b", force_new_cluster=True)
        assert [member.ID for member in await machine.members()] == [machine.id]
        assert await machine.value(b"k") == b"v"
        await machine.put(b"k", b"w")
        await cluster.stop("b")
        await cluster.start("b")
        assert [member.ID for member in await machine.members()] == [machine.id]
        assert await machine.value(b"k") == b"w"
