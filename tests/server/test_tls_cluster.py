"""Members that check each other's certificates."""

import socket
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest
import trio

import rusd
from etcdpb.rpc_pb2 import MemberUpdateRequest
from rusd.testing import local_config
from rusd.testing.certificates import Authority, Issued
from rusd.testing.ports import free_ports
from tests.support.cluster import Machine, running_cluster

REFUSED = "rejected connection on peer endpoint"


def settings(issued: Issued) -> dict[str, Any]:
    return {"peer_cert_file": str(issued.cert), "peer_key_file": str(issued.key)}


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("tls"))


@pytest.fixture(scope="module")
def mutual(authority: Authority) -> Mapping[str, Any]:
    """All members have the same certificate, and accept only certificates from their CA."""
    trust = {"peer_client_cert_auth": True, "peer_trusted_ca_file": str(authority.cert)}
    return settings(authority.issue("member")) | trust


def refusals(machine: Machine) -> set[str]:
    return {str(event["error"]) for event in machine.sink.events(REFUSED)}


@pytest.mark.full
async def test_a_member_with_a_wrong_certificate_can_neither_take_part_nor_vote(
    autojump_clock: Any, mutual: Mapping[str, Any], tmp_path: Path
) -> None:
    strange = Authority(tmp_path, "strange").issue("member")
    async with running_cluster("a", "b", "c", **mutual) as cluster:
        leader = await cluster.leader()
        await leader.put(b"k", b"1")
        follower, other = await cluster.followers()
        await cluster.stop(other.name)
        await cluster.launch(other.name, **settings(strange))
        await leader.put(b"k", b"2")
        await trio.sleep(20)
        assert other.client is None, "it serves, although it can't know of a leader"
        assert "tls: failed to verify certificate: x509: certificate signed by unknown authority" in refusals(
            leader
        )
        alerts = {event["error"] for event in other.sink.events("TLS connection to a server failed")}
        assert alerts == {"remote error: tls: unknown certificate authority"}

        await cluster.stop(leader.name)
        await trio.sleep(20)
        assert follower.replica.leader_id == 0, "the vote of a stranger was counted"

        await cluster.stop(other.name)
        await cluster.start(other.name)
        assert await other.value(b"k") == b"2"


@pytest.mark.parametrize(
    ("hosts", "flags", "reason"),
    [
        (["10.1.1.1"], {}, "x509: certificate is valid for 10.1.1.1, not 127.0.0.1"),
        (["127.0.0.1"], {"peer_cert_allowed_cn": "a"}, "client certificate authentication failed"),
        (["127.0.0.1"], {"peer_cert_allowed_hostname": "b.c"}, "client certificate authentication failed"),
    ],
)
async def test_a_certificate_from_the_right_ca_is_not_enough(
    autojump_clock: Any,
    mutual: Mapping[str, Any],
    authority: Authority,
    hosts: list[str],
    flags: dict[str, str],
    reason: str,
) -> None:
    wrong = settings(authority.issue("other", hosts=hosts))
    # Members have two certificates: one to serve with, and one to call the others with.
    wrong = {name.replace("peer_", "peer_client_"): value for name, value in wrong.items()}
    async with running_cluster("a", "b", "c", **mutual) as cluster:
        follower = (await cluster.followers())[0]
        await cluster.stop(follower.name)
        for machine in cluster.machines.values():
            if machine is not follower:
                await cluster.stop(machine.name)
                await cluster.launch(machine.name, **flags)
        await cluster.launch(follower.name, **wrong)
        others = [machine for machine in cluster.machines.values() if machine is not follower]
        await cluster.until(lambda: any(reason in refusals(machine) for machine in others))


def listening(*urls: str) -> dict[str, str]:
    return {"listen_peer_urls": ",".join(urls), "initial_advertise_peer_urls": urls[0]}


@pytest.mark.parametrize(
    ("scheme", "steps"),
    [
        pytest.param("https", "ua ra ub rb uc rc", marks=pytest.mark.long),
        pytest.param("https", "ua ub uc ra rb rc", marks=pytest.mark.full),
        pytest.param("https", "ra ua rb ub rc uc", marks=pytest.mark.long),
        pytest.param("http", "ua ra ub rb uc rc", marks=pytest.mark.full),
        pytest.param("http", "ua ub uc ra rb rc", marks=pytest.mark.long),
        pytest.param("http", "ra ua rb ub rc uc", marks=pytest.mark.long),
    ],
)
async def test_all_members_serve_while_tls_is_switched(scheme, steps, autojump_clock, mutual):
    """A step updates a member's URL (u), or restarts the member with its new listener (r)."""
    # In these two orders, members without TLS have to call those with TLS.
    needs_certificates = steps.startswith("ua ub" if scheme == "https" else "ra")
    none = dict.fromkeys(mutual, "") | {"peer_client_cert_auth": False}
    async with running_cluster("a", "b", "c", **(mutual if scheme == "http" else {})) as cluster:
        if scheme == "https" and needs_certificates:
            for name in "abc":
                await cluster.stop(name)
                await cluster.start(name, **mutual)
        for step, name in steps.split():
            machine = cluster[name]
            url = f"{scheme}://127.0.0.1:{machine.port + 1}"
            if step == "u":
                await machine.call("Cluster/MemberUpdate", MemberUpdateRequest(ID=machine.id, peerURLs=[url]))
            else:
                await cluster.stop(name)
                certificates = mutual if scheme == "https" or needs_certificates else none
                await cluster.start(name, **listening(url), **certificates)
            await trio.sleep(1)
            for each in cluster.machines.values():
                await each.put(b"k")
        await cluster.agree()


async def test_a_member_that_listens_with_and_without_tls_gets_tls_when_its_url_says_so(
    autojump_clock, mutual
):
    async with running_cluster("a", "b") as cluster:
        a, b = cluster["a"], cluster["b"]
        secure = f"https://127.0.0.1:{b.port + 2}"
        await cluster.stop("a")
        await cluster.start("a", **mutual)
        await cluster.stop("b")
        await cluster.start("b", **listening(b.peer_url, secure), **mutual)
        await a.call("Cluster/MemberUpdate", MemberUpdateRequest(ID=b.id, peerURLs=[secure]))
        await trio.sleep(1)
        assert [server.connections for server in b.components.peer_servers] == [0, 2]


async def test_generated_certificates_need_no_setup(autojump_clock: Any, tmp_path: Path) -> None:
    generated = {"peer_cert_file": "", "peer_auto_tls": True, "data_dir": str(tmp_path)}
    async with running_cluster("a", "b", "c", **generated) as cluster:
        leader = await cluster.leader()
        await leader.put(b"k", b"1")
        for machine in cluster.machines.values():
            assert await machine.value(b"k") == b"1"
    assert (tmp_path / "fixtures" / "peer" / "cert.pem").exists()


@pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="this machine has no IPv6")
async def test_members_that_listen_on_ipv4_and_ipv6_form_a_cluster(
    mutual: Mapping[str, Any], tmp_path: Path
) -> None:
    """Their sockets report a peer's address as ::ffff:127.0.0.1, but its certificate has 127.0.0.1."""
    ports = dict(zip("ab", free_ports(2), strict=True))
    urls = {name: f"https://127.0.0.1:{port}" for name, port in ports.items()}
    ready: list[str] = []

    async def run(name: str, host: str) -> None:
        config = local_config(
            name=name,
            data_dir=str(tmp_path / name),
            listen_peer_urls=f"https://{host}:{ports[name]}",
            initial_advertise_peer_urls=urls[name],
            initial_cluster=",".join(map("=".join, urls.items())),
            **mutual,
        )
        async with rusd.serve(config):  # it is ready once both members have acknowledged a write
            ready.append(name)
            if len(ready) == len(ports):
                nursery.cancel_scope.cancel()
            await trio.sleep_forever()

    with trio.fail_after(120):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(run, "a", "[::]")
            nursery.start_soon(run, "b", "0.0.0.0")

    assert sorted(ready) == ["a", "b"]
