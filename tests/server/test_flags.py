"""The effects of the flags that no test of a feature shows.  ``tests/config/effects.txt`` has all flags."""

import json
import os
from contextlib import asynccontextmanager

import pytest
import trio

import rusd
from etcdpb import rpc_pb2
from rusd.server.listeners import StartError
from rusd.testing import ListSink, MemoryDisk, local_config, make_environment
from tests.floods.conftest import FRAMES, WATCH, request
from tests.floods.test_crowds import connect_without_reading
from tests.support import access
from tests.support.calls import connected
from tests.support.cluster import running_cluster
from tests.support.http import ask
from tests.support.inprocess import running

# -- addresses and files


async def test_each_kind_of_url_has_its_own_port_and_is_advertised_as_given():
    ports = {"client": 1, "client_http": 2, "peer": 3, "metrics": 4}
    flags = {f"listen_{kind}_urls": f"http://127.0.0.1:{port}" for kind, port in ports.items()}
    advertised = {
        "advertise_client_urls": "http://127.0.0.1:5",
        "initial_advertise_peer_urls": "http://127.0.0.1:6",
    }
    async with running(**flags, **advertised, name="a", initial_cluster="a=http://127.0.0.1:6") as etcd:
        paths = {}
        for kind in ("client_http", "peer", "metrics"):
            for path in ("/version", "/members", "/metrics"):
                if (await ask(etcd.environment, flags[f"listen_{kind}_urls"], path)).status == 200:
                    paths.setdefault(kind, []).append(path)
        assert paths == {
            "client_http": ["/version", "/metrics"],
            "peer": ["/version", "/members"],
            "metrics": ["/metrics"],
        }
        (await etcd.environment.transport.connect("127.0.0.1", ports["client"])).close()
        (member,) = await etcd.members()
        assert (member.name, *member.clientURLs, *member.peerURLs) == ("a", *advertised.values())


async def test_the_data_and_the_log_have_their_own_folders():
    disk = MemoryDisk()
    async with running(disk=disk, data_dir="/one", wal_dir="/two"):
        assert disk.list_directory("/") == ["one", "two"]
        assert not disk.exists("/one/member/wal")
        assert any(name.endswith(".wal") for name in disk.list_directory("/two"))


@pytest.mark.parametrize("is_unsafe", [False, True])
async def test_a_write_is_synced_unless_that_is_turned_off(is_unsafe, tmp_path, monkeypatch):
    syncs = []
    for name in ("sync_data", "sync_all"):
        monkeypatch.setattr(f"rusd.environment.disk.{name}", lambda *_: syncs.append(1))
    config = local_config(data_dir=str(tmp_path), unsafe_no_fsync=is_unsafe, log_level="error")
    async with rusd.serve(config) as server, connected(server, make_environment()) as etcd:
        syncs.clear()
        await etcd.put(b"k")
        assert bool(syncs) != is_unsafe


# -- the log


async def test_the_log_has_the_given_level_and_format():
    async with running(log_level="info", log_format="console") as etcd:
        assert any(b"\tinfo\t" in os.fsencode(line) for line in etcd.sink.lines)
    async with running(log_level="error") as etcd:
        assert not etcd.sink.lines


async def test_a_full_log_is_rotated(tmp_path):
    log = tmp_path / "etcd.log"
    log.write_bytes(bytes(1 << 20))
    rotation = {"enable_log_rotation": True, "log_rotation_config_json": '{"maxsize": 1}'}
    async with rusd.serve(local_config(log_outputs=str(log), log_level="info", **rotation)):
        pass
    assert [each.stat().st_size for each in tmp_path.glob("etcd-*.log")] == [1 << 20]
    assert json.loads(log.read_text().partition("\n")[0])["level"] == "info"


@pytest.mark.parametrize("kind", ["apply", "unary_request"])
async def test_each_limit_on_durations_has_its_own_warning(kind):
    limits = {"warning_apply_duration": 1000, "warning_unary_request_duration": 1000}
    config, sink = local_config(**limits | {f"warning_{kind}_duration": 1e-9}), ListSink()
    environment = make_environment(log_sink=sink)
    async with rusd.serve(config, environment) as server, connected(server, environment) as etcd:
        await etcd.put(b"k")
    assert bool(sink.events("apply request took too long")) == (kind == "apply")
    assert bool(sink.events("request stats")) == (kind == "unary_request")


async def test_only_etcds_logger_is_accepted():
    with pytest.raises(StartError, match='unknown logger option "other"'):
        async with running(logger="other"):
            pass


# -- clients


@pytest.mark.parametrize("is_enabled", [False, True])
async def test_the_gateway_can_be_turned_off(is_enabled):
    async with running(enable_grpc_gateway=is_enabled) as etcd:
        answer = await ask(
            etcd.environment, etcd.server.client_urls[0], "/v3/kv/range", "POST", b'{"key":"aw=="}'
        )
        assert answer.status == (200 if is_enabled else 404)


class Connection:
    """An HTTP/2 connection with one open stream, which never answers a ping."""

    def __init__(self, etcd, channel):
        self._etcd, self._channel = etcd, channel

    async def exchange(self, data=b"", seconds=0):
        """Let time pass, send ``data``, and return the frames that arrive.  None means the end."""
        await self._etcd.pass_time(seconds)
        if data:
            self._channel.try_send(data)
            await self._etcd.pass_time(0)
        received = self._channel.try_receive(1 << 16)
        return None if received == b"" else FRAMES.parse(received or b"")


@asynccontextmanager
async def watching(**flags):
    async with running(**flags) as etcd:
        opening = (
            FRAMES.preface + FRAMES.settings() + FRAMES.settings_ack() + FRAMES.headers(1, request(WATCH))
        )
        connection = Connection(etcd, await connect_without_reading(etcd, opening))
        await connection.exchange()
        yield connection


async def test_a_stream_beyond_the_limit_is_refused():
    async with watching(max_concurrent_streams=2) as connection:
        frames = await connection.exchange(
            FRAMES.headers(3, request(WATCH)) + FRAMES.headers(5, request(WATCH))
        )
        assert [(each.stream_id, each.code) for each in frames if each.kind == "RST_STREAM"] == [(5, 7)]


@pytest.mark.parametrize(("seconds", "is_closed"), [(29, True), (31, False)])
async def test_a_client_may_ping_only_as_often_as_allowed(seconds, is_closed):
    async with watching(grpc_keepalive_min_time=30) as connection:
        frames = [each for _ in range(4) for each in await connection.exchange(FRAMES.ping(), seconds)]
        assert any(b"too_many_pings" in each.payload for each in frames) == is_closed


async def test_a_silent_client_is_pinged_and_then_disconnected():
    async with watching(grpc_keepalive_interval=100, grpc_keepalive_timeout=50) as connection:
        events = {}
        for second in range(1, 200):
            frames = await connection.exchange(seconds=1)
            for kind in ["end"] if frames is None else [each.kind for each in frames]:
                events.setdefault(kind, second)
        assert 100 <= events["PING"] <= 125  # up to a quarter late
        assert 50 <= min(events.get("GOAWAY", 999), events["end"]) - events["PING"] <= 51


async def test_passwords_are_hashed_at_the_given_cost():
    async with running(bcrypt_cost=5) as etcd:
        await access.enable(etcd)
        assert etcd.server.components.context.machine.auth.password_hash("root").startswith(b"$2a$05$")


async def test_an_unused_token_expires_after_its_ttl():
    async with running(auth_token_ttl=20, bcrypt_cost=4) as etcd:
        await access.enable(etcd)
        login, read = await access.log_in(etcd, "root", "r"), rpc_pb2.RangeRequest(key=b"k")
        await etcd.pass_time(18)
        await etcd.call("KV/Range", read, **login)
        await etcd.pass_time(22)
        assert (await etcd.refused("KV/Range", read, **login))[1] == "etcdserver: invalid auth token"


# -- Raft


async def test_a_follower_waits_for_the_election_timeout_and_the_leader_sends_heartbeats(autojump_clock):
    async with running_cluster("a", "b", "c", heartbeat_interval=1000, election_timeout=10_000) as cluster:
        await trio.sleep(5)
        leader, (follower, _) = await cluster.leader(), await cluster.followers()
        beats = []
        network = leader.components.replication.network
        send = network.send
        network.send = lambda messages, *more: (beats.append(trio.current_time()), send(messages, *more))
        await trio.sleep(10)
        assert len(set(beats)) == 10
        await cluster.stop(leader.name)
        await trio.sleep(8.5)
        assert follower.replica.leader_id == leader.id
        await trio.sleep(12)
        assert follower.replica.leader_id != leader.id


@pytest.mark.parametrize("advances", [False, True])
async def test_the_first_election_can_skip_its_timeout(advances, autojump_clock):
    began = trio.current_time()
    async with running_cluster("a", "b", election_timeout=5000, initial_election_tick_advance=advances):
        assert (trio.current_time() - began < 4.9) == advances


@pytest.mark.parametrize("pre_vote", [False, True])
async def test_an_isolated_member_raises_its_term_only_without_pre_vote(pre_vote, autojump_clock):
    async with running_cluster("a", "b", pre_vote=pre_vote) as cluster:
        (follower,) = await cluster.followers()
        term = follower.replica.term
        cluster.isolate(follower)
        await trio.sleep(5)
        assert (follower.replica.term == term) == pre_vote


@pytest.mark.parametrize("is_strict", [False, True])
async def test_a_member_that_would_cost_the_quorum_is_added_only_without_the_check(is_strict, autojump_clock):
    async with running_cluster("a", "b", "c", strict_reconfig_check=is_strict) as cluster:
        leader, (follower, _) = await cluster.leader(), await cluster.followers()
        await cluster.stop(follower.name)
        await trio.sleep(6)
        add = rpc_pb2.MemberAddRequest(peerURLs=["http://127.0.0.1:9"])
        if is_strict:
            assert "unhealthy cluster" in (await leader.refused("Cluster/MemberAdd", add))[1]
        else:
            assert len((await leader.call("Cluster/MemberAdd", add)).members) == 4
