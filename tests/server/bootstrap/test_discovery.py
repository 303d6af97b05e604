"""Members that find each other through DNS or another etcd.  Both services run on loopback."""

import socket
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import attrs
import dns.message
import dns.rcode
import dns.rrset
import pytest
import trio

import rusd
from rusd.base.logs import make_logger
from rusd.base.tasks.together import gather
from rusd.config import Config, UsageError
from rusd.environment import DnsServiceRecords, Environment
from rusd.server.bootstrap.dns_discovery import discover
from rusd.server.listeners import StartError
from rusd.store.state import member_id
from rusd.testing import (
    InlineThreads,
    ListSink,
    MemoryDisk,
    MemoryTransport,
    TrioClock,
    local_config,
    make_environment,
)
from rusd.testing.certificates import Authority
from rusd.testing.ports import free_ports
from tests.support import access
from tests.support.calls import Calls, connected
from tests.support.waiting import until

NEVER = 120.0
DOMAIN = "cluster.test"
SIZE = b"/_etcd/registry/t/_config/size"
MEMBERS = b"/_etcd/registry/t/members"
WAITING = "waiting for peers from discovery service"
RETRY = "retry connecting to discovery service"


class Hosts:
    """A resolver that needs no DNS server."""

    async def addresses(self, host: str) -> Sequence[str]:
        if host not in ("localhost", "127.0.0.1"):
            raise OSError("no such host")
        return ["::1", "127.0.0.1"] if host == "localhost" else [host]

    async def address(self, host: str) -> str:
        return (await self.addresses(host))[-1]


@attrs.frozen
class Founder:
    """A member that has not started yet."""

    config: Config
    environment: Environment
    sink: ListSink

    @property
    def url(self) -> str:
        return str(self.config.initial_advertise_peer_urls[0])

    async def run(self, task_status: Any = trio.TASK_STATUS_IGNORED) -> None:
        async with rusd.serve(self.config, self.environment) as server:
            task_status.started(server)
            await trio.sleep_forever()

    async def refusal(self) -> str:
        with trio.fail_after(NEVER), pytest.raises(StartError) as caught:
            await self.run()
        return str(caught.value)

    async def logged(self, message: str, times: int = 1) -> list[dict[str, Any]]:
        with trio.fail_after(NEVER):
            await until(lambda: len(self.sink.events(message)) >= times, every=0.5)  # on the mock clock
        return self.sink.events(message)


def founder(name: str, url: str, world: Mapping[str, Any], **settings: Any) -> Founder:
    """``world`` has the parts of the environment that the members share."""
    sink = ListSink()
    config = local_config(
        name=name,
        data_dir="/data",
        listen_peer_urls=url.replace("localhost", "127.0.0.1"),
        initial_advertise_peer_urls=url,
        log_level="info",
        **{"initial_cluster": ""} | settings,
    )
    environment = make_environment(seed=ord(name[0]), log_sink=sink)
    return Founder(config, attrs.evolve(environment, resolver=Hosts(), **world), sink)


async def assert_they_form_a_cluster(founders: Sequence[Founder]) -> list[rusd.Server]:
    with trio.fail_after(NEVER):
        async with trio.open_nursery() as nursery:
            servers = await gather(partial(nursery.start, each.run) for each in founders)
            async with connected(servers[0], founders[0].environment) as first:
                await first.put(b"k", b"v")
            async with connected(servers[-1], founders[-1].environment) as last:
                assert await last.value(b"k") == b"v"
                members = await last.members()
            nursery.cancel_scope.cancel()
    assert {member.name: list(member.peerURLs) for member in members} == {
        each.config.name: [str(url) for url in each.config.initial_advertise_peer_urls] for each in founders
    }
    return servers


@pytest.fixture
def world() -> dict[str, Any]:
    """An in-memory network and Trio's clock, so that ``autojump_clock`` skips all waiting."""
    return {"clock": TrioClock(), "transport": MemoryTransport(), "threads": InlineThreads()}


# -- through DNS ------------------------------------------------------------------------------------


@asynccontextmanager
async def dns_server(records: Mapping[str, Sequence[str]]) -> AsyncIterator[DnsServiceRecords]:
    """Serve SRV ``records``, each like ``"2380 host."``, and yield a client for this server."""

    async def answer() -> None:
        while True:
            packet, sender = await listener.recvfrom(4096)
            response = dns.message.make_response(dns.message.from_wire(packet))
            name = response.question[0].name
            if found := [f"0 0 {record}" for record in records.get(str(name), ())]:
                response.answer.append(dns.rrset.from_text(name, 60, "IN", "SRV", *found))
            else:
                response.set_rcode(dns.rcode.NXDOMAIN)
            await listener.sendto(response.to_wire(), sender)

    with trio.socket.socket(type=socket.SOCK_DGRAM) as listener:
        await listener.bind(("127.0.0.1", 0))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(answer)
            yield DnsServiceRecords(listener.getsockname(), timeout=NEVER)
            nursery.cancel_scope.cancel()


@attrs.frozen
class Records:
    """SRV records without a server: service → ports on localhost."""

    ports: Mapping[str, Sequence[int]]

    async def servers(self, name: str) -> Sequence[tuple[str, int]]:
        service = name.removesuffix(f"._tcp.{DOMAIN}")
        if service not in self.ports:
            raise OSError(f"lookup {name}: no such host")
        return [("localhost", port) for port in self.ports[service]]


async def test_three_members_bootstrap_a_cluster_through_dns() -> None:
    ports = free_ports(3)
    records = [*(f"{port} localhost." for port in ports), "2380 gone.cluster.test.", "0 ."]
    async with dns_server({f"_etcd-server-blue._tcp.{DOMAIN}.": records}) as resolver:
        settings = {"discovery_srv": DOMAIN, "discovery_srv_name": "blue"}
        founders = [
            founder(name, f"http://localhost:{port}", {"service_records": resolver}, **settings)
            for name, port in zip("ab0", ports, strict=True)  # 0 is also the first name for the others
        ]
        await assert_they_form_a_cluster(founders)

    lines = founders[0].sink.events("got bootstrap from DNS for etcd-server")
    assert len(lines) == 3
    assert f"a={founders[0].url}" in [line["node"] for line in lines]


@pytest.mark.parametrize(
    ("records", "message"),
    [
        ({}, f"records for _etcd-server lookup _etcd-server._tcp.{DOMAIN}: no such host"),
        ({"_etcd-server": ["1 localhost."]}, 'cannot find local etcd member "a" in SRV records'),
        ({"_etcd-server": ["1 gone.test."]}, "lookup gone.test: no such host"),
        (
            {"_etcd-server-ssl": ["2380 localhost."]},
            "scheme mismatch with expected peer http://localhost:2380",
        ),
    ],
)
async def test_a_member_that_is_not_in_dns_is_refused(records: Mapping[str, Any], message: str) -> None:
    async with dns_server({f"{name}._tcp.{DOMAIN}.": each for name, each in records.items()}) as resolver:
        world = {"service_records": resolver, "transport": MemoryTransport()}
        refusal = await founder("a", "http://localhost:2380", world, discovery_srv=DOMAIN).refusal()

    assert refusal.startswith("error setting up initial cluster: ")
    assert message in refusal


@attrs.frozen
class Zone:
    """Hosts with several addresses, each of which has an SRV record.  The order differs in each response."""

    hosts: Mapping[str, list[str]]

    async def servers(self, name: str) -> Sequence[tuple[str, int]]:
        return [] if "-ssl" in name else [(host, 2380) for host in self.hosts]

    async def addresses(self, host: str) -> Sequence[str]:
        found = self.hosts.get(host, [host])
        found.append(found.pop(0))
        return list(found)


@pytest.mark.parametrize("advertised", ["10.0.0.9", "10.0.0.10", "[fd00::9]", "north"])
@pytest.mark.parametrize("turns", range(4))
async def test_a_member_finds_its_record_by_any_of_its_addresses(advertised: str, turns: int) -> None:
    shared = "172.17.0.1"
    zone = Zone({"north": ["10.0.0.9", "10.0.0.10", "fd00::9", shared], "south": ["10.0.0.2", shared]})
    for _ in range(turns):
        await zone.addresses("north")
    config = local_config(
        name="a",
        initial_advertise_peer_urls=f"http://{advertised}:2380",
        initial_cluster="",
        discovery_srv=DOMAIN,
    )
    environment = attrs.evolve(make_environment(), resolver=zone, service_records=zone)

    members = await discover(config, environment, make_logger(ListSink(), environment.clock))

    assert sorted(members.split(",")) == ["0=http://south:2380", "a=http://north:2380"]
    stranger = attrs.evolve(config, initial_advertise_peer_urls="http://10.0.0.5:2380")
    with pytest.raises(UsageError, match="cannot find local etcd member"):
        await discover(stranger, environment, make_logger(ListSink(), environment.clock))


async def test_a_restart_needs_no_dns(autojump_clock: Any, world: dict[str, Any]) -> None:
    ports = {"_etcd-server": [1]}
    alone = founder(
        "a", "http://localhost:1", world | {"service_records": Records(ports)}, discovery_srv=DOMAIN
    )
    await assert_they_form_a_cluster([alone])
    ports.clear()
    await assert_they_form_a_cluster([alone])


async def test_https_and_http_members_bootstrap_one_cluster(
    autojump_clock: Any, world: dict[str, Any], tmp_path: Path
) -> None:
    authority = Authority(tmp_path)
    issued = authority.issue("member")
    settings = {
        "discovery_srv": DOMAIN,
        "peer_cert_file": str(issued.cert),
        "peer_key_file": str(issued.key),
        "peer_trusted_ca_file": str(authority.cert),
    }
    world["service_records"] = Records({"_etcd-server-ssl": [1], "_etcd-server": [2, 3]})
    urls = {"a": "https://localhost:1", "b": "http://localhost:2", "c": "http://localhost:3"}

    await assert_they_form_a_cluster([founder(name, url, world, **settings) for name, url in urls.items()])


@pytest.mark.parametrize("has_ca", [False, True])
async def test_only_without_a_ca_of_their_own_new_peers_must_have_a_certificate_for_the_domain(
    has_ca: bool, autojump_clock: Any, world: dict[str, Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    authority = Authority(tmp_path)
    monkeypatch.setenv("SSL_CERT_FILE", str(authority.cert))
    issued = authority.issue("member", hosts=["localhost", "127.0.0.1"] if has_ca else [DOMAIN])
    settings = {"discovery_srv": DOMAIN, "peer_cert_file": str(issued.cert), "peer_key_file": str(issued.key)}
    settings["peer_trusted_ca_file"] = str(authority.cert) if has_ca else ""
    world["service_records"] = Records({"_etcd-server-ssl": [1, 2]})

    await assert_they_form_a_cluster(
        [founder(name, f"https://localhost:{port}", world, **settings) for name, port in (("a", 1), ("b", 2))]
    )


# -- through another etcd ---------------------------------------------------------------------------

SERVICE = "127.0.0.1:2379"


@asynccontextmanager
async def service(world: Mapping[str, Any], size: bytes | None, **settings: Any) -> AsyncIterator[Calls]:
    """Run a discovery service at ``SERVICE``, with the size of the cluster ``t``."""
    environment = attrs.evolve(make_environment(), **world)
    config = local_config(**{"listen_client_urls": f"http://{SERVICE}", "bcrypt_cost": 4} | settings)
    async with rusd.serve(config, environment) as server, connected(server, environment) as calls:
        if size is not None:
            await calls.put(SIZE, size)
        yield calls


def registering(name: str, port: int, world: Mapping[str, Any], **settings: Any) -> Founder:
    settings = {"discovery_token": "t", "discovery_endpoints": SERVICE} | settings
    return founder(name, f"http://127.0.0.1:{port}", world, **settings)


async def test_three_members_bootstrap_a_cluster_through_another_etcd() -> None:
    closed, port, *ports = free_ports(5)
    endpoints = f"127.0.0.1:{closed},http://127.0.0.1:{port}"
    async with service({}, b"3", listen_client_urls=f"http://127.0.0.1:{port}") as calls:
        founders = [
            registering(name, each, {}, discovery_endpoints=endpoints)
            for name, each in zip("abc", ports, strict=True)
        ]
        servers = await assert_they_form_a_cluster(founders)

        for each, server in zip(founders, servers, strict=True):
            assert server.member_id == member_id((each.url,), "t")
            assert (
                await calls.value(b"%b/%x" % (MEMBERS, server.member_id))
                == f"{server.name}={each.url}".encode()
            )


async def test_an_extra_member_is_refused_and_a_restart_needs_no_service(
    autojump_clock: Any, world: dict[str, Any]
) -> None:
    first = registering("a", 1, world)
    async with service(world, b"1") as calls:
        await calls.put(MEMBERS + b"/junk", b"no member")
        await assert_they_form_a_cluster([first])
        refusal = await registering("b", 2, world).refusal()
        assert (await calls.get(MEMBERS, MEMBERS + b"0")).count == 2

    assert refusal.startswith(
        "failed to join discovery cluster (discovery: cluster is full); use a new token"
    )
    await assert_they_form_a_cluster([first])
    assert first.sink.events(
        "discovery token is ignored since cluster already initialized; valid logs are found"
    )


@pytest.mark.parametrize(
    ("size", "other", "settings", "message"),
    [
        (
            None,
            b"",
            {},
            f"size key not found); set the number of members with 'etcdctl put {SIZE.decode()} 3'",
        ),
        (b"0", b"", {}, "size key is bad"),
        (b"three", b"", {}, "size key is bad"),
        (b"2", b"b=nowhere", {}, "invalid peer URL"),
        (b"2", b"a=http://127.0.0.1:2", {}, 'several members have the name "a"'),
        (b"2", b"b=http://127.0.0.1:1", {}, "has duplicate url"),
        (b"1", b"", {"initial_cluster_state": "existing"}, "discovery URL should not be set when joining"),
        (b"1", b"", {"discovery_endpoints": "localhost"}, 'invalid endpoint "localhost"'),
        (b"1", b"", {"discovery_cacert": "/no/ca.crt"}, "/no/ca.crt"),
    ],
)
async def test_discovery_that_cannot_succeed_says_why(
    size: bytes | None,
    other: bytes,
    settings: dict[str, Any],
    message: str,
    autojump_clock: Any,
    world: dict[str, Any],
) -> None:
    async with service(world, size) as calls:
        await calls.put(MEMBERS + b"/other", other)
        assert message in await registering("a", 1, world, **settings).refusal()


async def test_a_member_waits_for_a_service_that_starts_late_and_restarts(
    autojump_clock: Any, world: dict[str, Any]
) -> None:
    member, stored = registering("a", 1, world), world | {"disk": MemoryDisk()}
    async with trio.open_nursery() as nursery:
        nursery.start_soon(member.run)
        assert [line["backoff"] for line in await member.logged(RETRY, 2)] == ["2s", "4s"]
        async with service(stored, b"2", data_dir="/service"):
            await member.logged(WAITING)
        async with service(stored, None, data_dir="/service"):
            await member.logged(WAITING, 2)
            with trio.fail_after(NEVER):
                await nursery.start(registering("b", 2, world).run)
        await member.logged("ready to serve client requests")
        nursery.cancel_scope.cancel()


async def test_a_member_that_lost_its_data_does_not_bootstrap_the_cluster_again(
    autojump_clock: Any, world: dict[str, Any]
) -> None:
    async with service(world, b"2"), trio.open_nursery() as nursery:
        nursery.start_soon(registering("a", 1, world).run)
        async with trio.open_nursery() as first_run:
            await first_run.start(registering("b", 2, world).run)
            await trio.sleep(1)
            first_run.cancel_scope.cancel()
        assert "has already been bootstrapped" in await registering("b", 2, world).refusal()
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("login", ["password", "user:password", "token"])
async def test_a_member_logs_in_to_the_service(
    login: str, autojump_clock: Any, world: dict[str, Any]
) -> None:
    async with service(world, b"1") as calls:
        await access.enable(calls)
        ((_, token),) = (await access.log_in(calls, "root", "r"))["metadata"]
        settings = {
            "password": {"discovery_user": "root", "discovery_password": "r"},
            "user:password": {"discovery_user": "root:r"},
            "token": {"discovery_auth_token": token.decode()},
        }[login]

        assert "authentication failed" in await registering("a", 1, world, discovery_user="root:x").refusal()
        await assert_they_form_a_cluster([registering("a", 1, world, **settings)])


async def test_a_login_is_harmless_without_access_control(autojump_clock: Any, world: dict[str, Any]) -> None:
    async with service(world, b"1"):
        await assert_they_form_a_cluster([registering("a", 1, world, discovery_user="root:r")])


@pytest.mark.parametrize("trust", ["name", "skip", "none"])
async def test_the_service_can_use_tls(
    trust: str, autojump_clock: Any, world: dict[str, Any], tmp_path: Path
) -> None:
    authority = Authority(tmp_path)
    server, client = authority.issue("service", hosts=["service.test"]), authority.issue("client")
    secure = {
        "listen_client_urls": f"http://{SERVICE},https://127.0.0.1:2479",
        "cert_file": str(server.cert),
        "key_file": str(server.key),
        "trusted_ca_file": str(authority.cert),
    }
    member = registering(
        "a",
        1,
        world,
        discovery_endpoints="127.0.0.1:2479",
        discovery_cert=str(client.cert),
        discovery_key=str(client.key),
        discovery_cacert=str(authority.cert),
        discovery_server_name="service.test" if trust == "name" else "",
        discovery_insecure_skip_tls_verify=trust == "skip",
    )
    async with service(world, b"1", **secure), trio.open_nursery() as nursery:
        if trust == "none":
            nursery.start_soon(member.run)
            (line,) = await member.logged("failed to get cluster size from discovery service")
            assert "failed to verify certificate" in line["error"]
        else:
            await assert_they_form_a_cluster([member])
        nursery.cancel_scope.cancel()


async def test_secure_transport_needs_no_other_flag(autojump_clock, world):
    member = registering("a", 1, world, discovery_insecure_transport=False)
    secure = {"listen_client_urls": f"http://127.0.0.1:2479,https://{SERVICE}", "auto_tls": True}
    async with service(world, b"1", **secure), trio.open_nursery() as nursery:
        nursery.start_soon(member.run)
        (line,) = await member.logged("failed to get cluster size from discovery service")
        assert "failed to verify certificate" in line["error"]
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(
    ("stage", "settings", "seconds"),
    [
        ("connecting", {"discovery_dial_timeout": 9}, 9),
        ("reading", {"discovery_request_timeout": 8}, 8),
        ("watching", {"discovery_keepalive_time": 30, "discovery_keepalive_timeout": 15}, 45),
    ],
    ids=["dial", "request", "keepalive"],
)
async def test_a_member_gives_up_on_a_silent_service_after_its_timeout(
    stage, settings, seconds, autojump_clock, world
):
    network = world["transport"]
    member = registering("a", 1, world | {"transport": network.machine("a")}, **settings)
    cut = partial(network.part, [("a", ""), ("", "a")])
    async with service(world, b"2"), trio.open_nursery() as nursery:
        if stage != "watching":
            cut()
        nursery.start_soon(member.run)
        if stage == "watching":
            await member.logged(WAITING)
            cut()
        began, before = trio.current_time(), len(member.sink.events())
        await until(lambda: any(each["level"] == "warn" for each in member.sink.events()[before:]), every=0.5)
        assert seconds - 1 <= trio.current_time() - began <= 1.25 * seconds  # keepalives are not exact
        nursery.cancel_scope.cancel()
