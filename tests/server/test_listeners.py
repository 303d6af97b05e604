"""The addresses that a server listens on, and what each of them serves."""

from pathlib import Path
from typing import Any

import h11
import pytest
import trio

import rusd
from etcdpb.rpc_pb2 import MemberAddRequest, PutRequest
from rusd.base.logs import make_logger
from rusd.config import parse_urls
from rusd.environment import Environment
from rusd.rpc.net.client import DEFAULT_LIMITS, over
from rusd.server.listeners import StartError
from rusd.testing import InlineThreads, ListSink, MemoryTransport, TrioClock, local_config, make_environment
from tests.support.calls import connected
from tests.support.http import ask

ANY_PORT = parse_urls("http://127.0.0.1:0")
NEVER = 120.0


@pytest.fixture
def environment() -> Environment:
    """A private network, disk and clock for the test."""
    return make_environment(clock=TrioClock(), transport=MemoryTransport(), threads=InlineThreads())


async def put_over_unix(environment: Environment, path: str) -> None:
    """Write through the client listener at ``path``."""
    log = make_logger(environment.log_sink, environment.clock)
    channel = await environment.transport.connect_unix(path)
    async with over(channel, environment, "localhost", log, limits=DEFAULT_LIMITS) as client:
        await client.unary("/etcdserverpb.KV/Put", PutRequest(key=b"k", value=b"v").SerializeToString())


# -- unix sockets --------------------------------------------------------------------------------


@pytest.mark.parametrize("url", ["unix://localhost:2379", "unix://{}/etcd.sock", "unix:etcd.sock"])
async def test_clients_reach_a_server_at_a_unix_socket(url: str, tmp_path: Path, monkeypatch: Any) -> None:
    monkeypatch.chdir(tmp_path)
    urls = parse_urls(url.format("."))
    environment = make_environment()
    config = local_config(listen_client_urls=urls, advertise_client_urls=urls)
    with trio.fail_after(NEVER):
        async with rusd.serve(config, environment) as server:
            assert server.client_urls == server.advertised_client_urls == [str(urls[0])]
            await put_over_unix(environment, urls[0].host)
        assert list(tmp_path.iterdir()) == []


async def test_a_server_with_only_unix_sockets_still_advertises_its_default_addresses() -> None:
    config = rusd.Config(
        data_dir=":memory:",
        listen_client_urls=parse_urls("unix:client.sock"),
        listen_peer_urls=parse_urls("unix:peer.sock"),
    )
    async with rusd.serve(config, make_environment(transport=MemoryTransport())) as server:
        assert server.advertised_client_urls == ["http://localhost:2379"]
        assert server.advertised_peer_urls == ["http://localhost:2380"]


async def test_members_reach_each_other_at_unix_sockets(autojump_clock: Any) -> None:
    network, clock = MemoryTransport(), TrioClock()
    peers = {"a": "unix://localhost:2381", "b": "unix:b.sock", "c": "unix:///run/c.sock"}
    initial_cluster = ",".join(f"{name}={url}" for name, url in peers.items())
    environments = {
        name: make_environment(clock=clock, transport=network, seed=seed, threads=InlineThreads())
        for seed, name in enumerate(peers)
    }
    servers: dict[str, rusd.Server] = {}

    async def run(name: str, task_status: Any) -> None:
        config = local_config(
            name=name,
            data_dir="/data",
            listen_peer_urls=parse_urls(peers[name]),
            initial_advertise_peer_urls=parse_urls(peers[name]),
            initial_cluster=initial_cluster,
        )
        async with rusd.serve(config, environments[name]) as servers[name]:
            task_status.started()
            await trio.sleep_forever()

    with trio.fail_after(NEVER):
        async with trio.open_nursery() as nursery:
            async with trio.open_nursery() as starting:
                for name in peers:
                    starting.start_soon(nursery.start, run, name)
            async with connected(servers["a"], environments["a"]) as a:
                await a.put(b"k", b"v")
                await trio.sleep(6)  # the members must know each other for 5 s before one is added
                request = MemberAddRequest(peerURLs=["unix://localhost:2384"], isLearner=True)
                response = await a.call("Cluster/MemberAdd", request)
                assert response.member.peerURLs == ["unix://localhost:2384"]
            async with connected(servers["c"], environments["c"]) as c:
                assert await c.value(b"k") == b"v"
            nursery.cancel_scope.cancel()


# -- dedicated ports -----------------------------------------------------------------------------


async def test_http_urls_take_http_away_from_the_client_urls(
    environment: Environment, autojump_clock
) -> None:
    config = local_config(listen_client_http_urls=ANY_PORT, host_whitelist=("good",))
    async with rusd.serve(config, environment) as server:
        (http,), (grpc,) = server.client_http_urls, server.client_urls
        assert http != grpc
        for path in ("/version", "/health", "/readyz"):
            assert (await ask(environment, http, path, host="good")).status == 200
        assert (await ask(environment, http, "/version", host="evil")).status == 421
        async with connected(server, environment) as etcd:
            await etcd.put(b"k")
        with pytest.raises(h11.RemoteProtocolError, match="ConnectionClosed"):
            await ask(environment, grpc, "/version", host="good")


async def test_metrics_urls_serve_health_to_any_host_and_nothing_else(
    environment: Environment, autojump_clock
) -> None:
    config = local_config(listen_metrics_urls=ANY_PORT, host_whitelist=("good",))
    async with rusd.serve(config, environment) as server:
        (url,) = server.metrics_urls
        for path in ("/health", "/livez", "/readyz/linearizable_read"):
            response = await ask(environment, url, path)
            assert response.status == 200
            assert "access-control-allow-origin" not in response.headers
        assert (await ask(environment, url, "/version")).status == 404
        assert (await ask(environment, url, "/health", "OPTIONS")).status == 405


async def test_metrics_urls_report_that_there_is_no_leader_yet(
    environment: Environment, autojump_clock
) -> None:
    config = local_config(
        name="a",
        data_dir="/data",
        listen_metrics_urls=parse_urls("http://127.0.0.1:2381"),
        listen_peer_urls=parse_urls("http://127.0.0.1:2380"),
        initial_advertise_peer_urls=parse_urls("http://127.0.0.1:2380"),
        initial_cluster="a=http://127.0.0.1:2380,b=http://127.0.0.1:3380",
    )

    async def run() -> None:
        async with rusd.serve(config, environment):
            raise AssertionError("half a cluster can't serve clients")

    with trio.fail_after(NEVER):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(run)
            await trio.sleep(1)
            response = await ask(environment, "http://127.0.0.1:2381", "/health")
            assert (response.status, response.body) == (503, '{"health":"false","reason":"RAFT NO LEADER"}\n')
            assert (await ask(environment, "http://127.0.0.1:2381", "/livez")).status == 200
            nursery.cancel_scope.cancel()


# -- binding ---------------------------------------------------------------------------------------


async def test_an_address_cannot_be_both_grpc_only_and_http_only(
    environment: Environment, autojump_clock
) -> None:
    urls = parse_urls("http://127.0.0.1:2379")
    config = local_config(listen_client_urls=urls, listen_client_http_urls=urls)
    with pytest.raises(StartError, match=r"cannot bind both .* on the same url http://127.0.0.1:2379"):
        async with rusd.serve(config, environment):
            pass


@pytest.mark.parametrize("taken", ["http://127.0.0.1:9", "unix:taken.sock"])
async def test_an_address_in_use_releases_all_the_others(
    taken: str, environment: Environment, autojump_clock
) -> None:
    url = parse_urls(taken)[0]
    transport = environment.transport
    other = await (transport.listen_unix(url.host) if url.is_unix else transport.listen(url.host, url.port))
    free = parse_urls("http://127.0.0.1:7,http://127.0.0.1:8,unix:free.sock")
    config = local_config(listen_client_urls=free, listen_metrics_urls=(url,))
    with pytest.raises(StartError, match=f"listen (tcp|unix) {url.authority}: bind: address already in use"):
        async with rusd.serve(config, environment):
            pass
    other.close()
    async with rusd.serve(config, environment):
        pass


async def errors_of_failed_start(environment: Environment, **flags: Any) -> list[str]:
    sink = ListSink()
    with pytest.raises(StartError, match="bind: address already in use"):
        async with rusd.serve(local_config(**flags), environment, log=make_logger(sink, environment.clock)):
            pass
    return [line["msg"] for line in sink.events() if line["level"] == "error"]


@pytest.mark.parametrize("kind", ["peer", "client", "client-http", "metrics"])
@pytest.mark.parametrize(
    ("taken", "address"), [("http://127.0.0.1:9", "port 9"), ("unix:taken.sock", "the socket taken.sock")]
)
async def test_an_address_in_use_is_logged_with_its_flag(
    kind: str, taken: str, address: str, environment: Environment, autojump_clock
) -> None:
    url = parse_urls(taken)[0]
    transport = environment.transport
    other = await (transport.listen_unix(url.host) if url.is_unix else transport.listen(url.host, url.port))
    errors = await errors_of_failed_start(environment, **{f"listen_{kind.replace('-', '_')}_urls": (url,)})
    other.close()
    assert errors == [
        f"{address} is in use; stop the program that is using it, or change --listen-{kind}-urls"
    ]


async def test_a_port_that_is_given_twice_is_not_blamed_on_another_program(
    environment: Environment, autojump_clock
) -> None:
    urls = parse_urls("http://127.0.0.1:9")
    errors = await errors_of_failed_start(environment, listen_client_urls=urls, listen_metrics_urls=urls)
    assert errors == ["port 9 is already in use by --listen-client-urls; change --listen-metrics-urls"]


@pytest.mark.parametrize("reuse", [True, False])
async def test_servers_share_a_port_only_if_both_reuse_it(reuse: bool) -> None:
    sink = ListSink()
    config = local_config(socket_reuse_port=reuse, log_level="info")
    with trio.fail_after(NEVER):
        async with rusd.serve(config, make_environment(log_sink=sink)) as first:
            again = local_config(
                socket_reuse_port=reuse,
                listen_client_urls=parse_urls(first.client_urls[0]),
                listen_peer_urls=parse_urls(first.peer_urls[0]),
            )
            if reuse:
                async with rusd.serve(again, make_environment()) as second:
                    assert second.client_urls == first.client_urls
            else:
                with pytest.raises(StartError, match="address already in use"):
                    async with rusd.serve(again, make_environment()):
                        pass
    lines = sink.events("configuring socket options")
    assert [line["reuse-port"] for line in lines] == [True] * reuse
