"""Members on slow links, and on links where only one side can open connections."""

import math
import random
from contextlib import closing, suppress
from functools import partial

import pytest
import trio

from etcdpb import rpc_pb2
from rusd.member.replica.errors import ReplicaError
from rusd.store.state import RequestKind
from rusd.testing import MemoryTransport
from rusd.testing.certificates import Authority
from tests.support.cluster import running_cluster

MBIT = 125_000
LARGE_BUFFERS = 4 * 1024 * 1024
"""Linux lets a socket's buffer grow to this size."""

full = partial(pytest.param, marks=pytest.mark.full)


class Links(MemoryTransport):
    """A network whose links a test can slow down, and on which some members can't open connections."""

    def __init__(self, buffer_bytes=64 * 1024):
        super().__init__(buffer_bytes=buffer_bytes, bandwidth=lambda: self.rate, latency=lambda: self.delay)
        self.rate, self.delay = math.inf, 0.0
        self.barred = set()  # (connecting machine, peer port)
        self.drops = False  # whether barred connections time out instead of being refused
        self.loses = lambda _machine, _data: False  # as with TCP, nothing arrives behind a lost packet
        self.swallowing = set()  # peer ports; the next large packet to each is lost
        self.silent = set()  # peer ports to which all packets are lost
        self.calls = 0

    async def connect(self, host, port, *, machine=""):
        self.calls += 1
        if (machine, port) in self.barred:
            await trio.sleep(math.inf if self.drops else 0)
            raise ConnectionRefusedError
        channel = await super().connect(host, port, machine=machine)
        send = channel.try_send

        def send_or_lose(data):
            is_swallowed = port in self.swallowing and len(data) > 1400
            if is_swallowed:
                self.swallowing.remove(port)
            if is_swallowed or port in self.silent or self.loses(machine, data):
                channel.try_send = len
                return len(data)
            return send(data)

        channel.try_send = send_or_lose
        return channel


def peer_port(name):
    return 20_001 + 10 * "abc".index(name)


def value(size):
    return random.Random(size).randbytes(size)


async def put(machine, key, data):
    """Write without a client, whose own connection would be slow too."""
    request = rpc_pb2.PutRequest(key=key, value=data)
    await machine.replica.propose_and_wait(RequestKind.PUT, request)


async def try_to_put(machine, size):
    with suppress(ReplicaError):
        await put(machine, b"k", value(size))


def peer(member, other):
    return member.components.replication.network.channels[other.id]


def sent_bytes(sender, receiver):
    return peer(sender, receiver).sent_bytes


def complaints(cluster):
    lines = ("lost TCP streaming connection with remote peer", "failed to send database snapshot")
    return [event for one in cluster.machines.values() for line in lines for event in one.sink.events(line)]


@pytest.mark.full
@pytest.mark.parametrize("buffer_bytes", [64 * 1024, LARGE_BUFFERS])
@pytest.mark.parametrize("through", ["leader", "follower"])
async def test_large_values_cause_no_election(autojump_clock, through, buffer_bytes):
    links = Links(buffer_bytes)
    async with running_cluster("a", "b", network=links) as cluster:
        leader, (follower,) = await cluster.leader(), await cluster.followers()
        term, links.rate = leader.replica.term, MBIT
        await put(leader if through == "leader" else follower, b"k", value(400_000))
        assert (leader.replica.is_leader, leader.replica.term) == (True, term)


async def test_a_read_does_not_wait_behind_a_large_value(autojump_clock):
    links = Links()
    async with running_cluster("a", "b", "c", network=links) as cluster, trio.open_nursery() as nursery:
        leader = await cluster.leader()
        links.rate = MBIT
        nursery.start_soon(put, leader, b"k", value(600_000))
        await trio.sleep(0.5)
        with trio.fail_after(0.1):
            await leader.replica.wait_linearizable()


@pytest.mark.full
@pytest.mark.parametrize("buffer_bytes", [64 * 1024, LARGE_BUFFERS])
async def test_a_member_that_catches_up_gets_each_entry_once(autojump_clock, buffer_bytes):
    links = Links(buffer_bytes)
    async with running_cluster("a", "b", "c", network=links) as cluster:
        leader, (follower, _) = await cluster.leader(), await cluster.followers()
        await cluster.stop(follower.name)
        await trio.sleep(1)
        await put(leader, b"k", value(1_000_000))
        before, known = sent_bytes(leader, follower), len(complaints(cluster))
        links.rate = MBIT / 2
        await cluster.start(follower.name)
        await cluster.agree()
        assert sent_bytes(leader, follower) - before < 1_100_000
        assert len(complaints(cluster)) == known


@pytest.mark.full
@pytest.mark.parametrize("buffer_bytes", [64 * 1024, LARGE_BUFFERS])
async def test_a_snapshot_that_makes_progress_is_never_restarted(autojump_clock, buffer_bytes):
    links = Links(buffer_bytes)
    settings = {"snapshot_count": 5, "snapshot_catchup_entries": 1}
    async with running_cluster("a", "b", "c", network=links, **settings) as cluster:
        leader, (follower, _) = await cluster.leader(), await cluster.followers()
        await cluster.stop(follower.name)
        await trio.sleep(3)
        for number in range(20):
            await put(leader, b"k%d" % number, value(100_000))
        await cluster.until(lambda: leader.replica.core.node.log.base_index > 15)
        known, links.rate = len(complaints(cluster)), 0.6 * MBIT
        await cluster.start(follower.name)
        await cluster.agree()
        assert len(leader.sink.events("sending merged snapshot")) == 1
        assert len(complaints(cluster)) == known


async def test_entries_are_not_sent_again_because_the_heartbeats_have_lost_their_connection(autojump_clock):
    links = Links(LARGE_BUFFERS)
    async with running_cluster("a", "b", network=links) as cluster, trio.open_nursery() as nursery:
        leader, (follower,) = await cluster.leader(), await cluster.followers()
        links.rate = 2 * MBIT
        nursery.start_soon(put, leader, b"k", value(800_000))
        await trio.sleep(1)
        peer(leader, follower).heartbeats.send(b"malformed")
        await trio.sleep(6)
        assert peer(leader, follower).disconnections == 1
        assert sent_bytes(leader, follower) < 900_000


@pytest.mark.parametrize("names", ["abc", full("abcde")])
async def test_a_leader_whose_large_packets_are_lost_steps_down(autojump_clock, names):
    links = Links()
    async with running_cluster(*names, network=links) as cluster, trio.open_nursery() as nursery:
        leader, (follower, *_) = await cluster.leader(), await cluster.followers()
        links.loses = lambda machine, data: machine == leader.name and len(data) > 1400
        nursery.start_soon(try_to_put, leader, 5000)
        with trio.fail_after(8):
            await cluster.until(lambda: follower.replica.leader_id not in (0, leader.id))
            await put(follower, b"k", value(5000))
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("trouble", [full("slow links"), "slow disks", "no successor"])
async def test_a_leader_whose_entries_are_slow_stays_leader(autojump_clock, trouble):
    links = Links(LARGE_BUFFERS)
    async with running_cluster("a", "b", "c", network=links) as cluster, trio.open_nursery() as nursery:
        leader, followers = await cluster.leader(), await cluster.followers()
        term = leader.replica.term
        if trouble == "slow links":
            links.rate = MBIT / 4
        elif trouble == "slow disks":
            for follower in followers:
                await cluster.stop(follower.name)
                follower.syncs_in_thread = True
                await cluster.start(follower.name)
            await cluster.agree()
            for follower in followers:
                follower.thread_seconds = lambda: 15.0
        else:
            await cluster.stop(followers[0].name)
            links.loses = lambda _, data: len(data) > 1400
        nursery.start_soon(try_to_put, leader, 500_000)
        await trio.sleep(1)
        for follower in followers:
            links.reset_connections(leader.name, follower.name)
        await trio.sleep(11)
        assert (leader.replica.is_leader, leader.replica.term) == (True, term)


@pytest.mark.full
async def test_a_loss_that_a_new_connection_has_repaired_does_not_count_later(autojump_clock):
    links = Links()
    async with running_cluster("a", "b", "c", network=links) as cluster, trio.open_nursery() as nursery:
        leader, (slow, other) = await cluster.leader(), await cluster.followers()
        await cluster.stop(slow.name)
        slow.syncs_in_thread = True
        await cluster.start(slow.name)
        await cluster.agree()
        term, slow.thread_seconds = leader.replica.term, lambda: 30.0
        for follower in (slow, other):
            links.swallowing.add(peer_port(follower.name))
            nursery.start_soon(try_to_put, leader, 5000)
            await trio.sleep(12)
            assert not links.swallowing
        assert (leader.replica.is_leader, leader.replica.term) == (True, term)


@pytest.mark.full
async def test_a_silent_follower_is_redialed_about_once_a_second(autojump_clock, peer_tls):
    links = Links()
    async with running_cluster("a", "b", "c", network=links, **peer_tls) as cluster:
        silent, _ = await cluster.followers()
        await cluster.stop(silent.name)
        links.calls = 0
        with closing(await links.listen("127.0.0.1", peer_port(silent.name))):
            await trio.sleep(8)
        assert 8 <= links.calls <= 14


@pytest.mark.full
async def test_a_follower_whose_bytes_were_dropped_reconnects_to_both_peers(autojump_clock, peer_tls):
    links = Links()
    async with running_cluster("a", "b", "c", network=links, **peer_tls) as cluster:
        leader, (cut, other) = await cluster.leader(), await cluster.followers()
        links.loses = lambda machine, _: machine == cut.name
        links.silent = {peer_port(cut.name)}
        await trio.sleep(8)
        links.loses, links.silent = lambda *_: False, set()
        await trio.sleep(1.5)
        for one, another in ((cut, leader), (leader, cut), (cut, other), (other, cut)):
            assert all(channel.is_accepted for channel in peer(one, another).channels)


@pytest.mark.parametrize("one_way", [full(False), True])
@pytest.mark.parametrize("seconds", [7, full(9)])
async def test_a_dropped_handshake_does_not_delay_the_next(autojump_clock, peer_tls, seconds, one_way):
    links = Links()
    async with running_cluster("a", "b", network=links, **peer_tls) as cluster:
        links.barred = {("b", peer_port("a"))} if one_way else set()
        links.loses = lambda *_: True
        await trio.sleep(seconds)
        links.loses = lambda *_: False
        await trio.sleep(1.5)
        assert all(channel.is_accepted for channel in peer(cluster["a"], cluster["b"]).channels)


@pytest.fixture
def peer_tls(tmp_path):
    authority = Authority(tmp_path)
    issued = authority.issue("member")
    tls = {"peer_cert_file": issued.cert, "peer_key_file": issued.key, "peer_trusted_ca_file": authority.cert}
    return {name: str(path) for name, path in tls.items()}


@pytest.mark.full
async def test_members_that_are_far_apart_connect_with_tls(autojump_clock, peer_tls):
    links = Links()
    links.delay = 0.6
    settings = peer_tls | {"heartbeat_interval": 1000, "election_timeout": 10_000}
    async with running_cluster("a", "b", network=links, **settings) as cluster:
        await put(cluster["a"], b"k", b"v")
        assert not complaints(cluster)


@pytest.mark.parametrize(
    "barred",
    [
        full({("a", "c"), ("b", "c")}, id="c can't be called"),
        full({("c", "a"), ("c", "b")}, id="c can't call"),
        pytest.param({("a", "b"), ("b", "c"), ("c", "a")}, id="calls go in a circle"),
    ],
)
async def test_two_members_work_together_if_one_can_connect_to_the_other(autojump_clock, barred):
    links = Links()
    links.barred = {(caller, peer_port(called)) for caller, called in barred}
    async with running_cluster("a", "b", "c", network=links) as cluster:
        for successor in cluster.machines.values():
            await (await cluster.leader()).replica.leadership.transfer(successor.id)
            for machine in cluster.machines.values():
                await machine.put(b"k", machine.name.encode())
                await successor.replica.wait_linearizable()
        await cluster.agree()


@pytest.mark.full
async def test_a_firewall_causes_no_election_when_the_peer_opens_a_stream_again(autojump_clock):
    links = Links()
    links.barred, links.drops = {("a", peer_port("b"))}, True
    async with running_cluster("a", "b", network=links) as cluster:
        leader = await cluster.leader()
        await trio.sleep(3)
        term = leader.replica.term
        links.reset_connections("a", "b")
        await trio.sleep(6)
        assert (leader.replica.is_leader, leader.replica.term) == (True, term)


@pytest.mark.full
@pytest.mark.parametrize("can_be_called", [True, False])
async def test_a_late_member_gets_a_snapshot_whichever_side_can_connect(autojump_clock, can_be_called):
    links = Links()
    links.barred = {("c", peer_port(name)) if can_be_called else (name, peer_port("c")) for name in "ab"}
    founders = ",".join(f"{name}=http://127.0.0.1:{peer_port(name)}" for name in "abc")
    settings = {"snapshot_count": 5, "snapshot_catchup_entries": 1, "initial_cluster": founders}
    async with running_cluster("a", "b", network=links, **settings) as cluster:
        leader = await cluster.leader()
        await trio.sleep(3)
        for _ in range(20):
            await put(leader, b"k", b"v")
        late = cluster.add_machine("c")
        await cluster.launch("c")
        await trio.sleep(10)
        assert late.client is not None
        assert 1 <= len(leader.sink.events("sending merged snapshot")) < 10


@pytest.mark.full
async def test_large_values_pass_each_other_on_one_connection(autojump_clock):
    links = Links()
    links.barred = {("a", peer_port("b"))}
    async with running_cluster("a", "b", network=links) as cluster:
        await cluster.leader()
        async with trio.open_nursery() as nursery:
            for name in "abab":
                nursery.start_soon(put, cluster[name], b"k", value(1_000_000))
        assert not complaints(cluster)


async def test_a_member_that_lost_its_data_cannot_take_part_through_its_responses(autojump_clock):
    links = Links()
    async with running_cluster("a", "b", "c", network=links) as cluster:
        leader, (lost, other) = await cluster.leader(), await cluster.followers()
        await cluster.agree()
        await cluster.stop(lost.name)
        # It can't open connections, so no member tells it that it lost its data.
        links.barred = {(lost.name, peer_port(name)) for name in "abc"}
        cluster.add_machine(lost.name)
        blank = await cluster.launch(lost.name)
        await cluster.stop(leader.name)
        await trio.sleep(20)
        assert blank.sink.events("peer became active")
        assert not other.replica.leader_id
        assert "lost its data" in other.sink.events("rejected a peer")[0]["error"]
