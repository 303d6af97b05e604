"""Each TLS flag applies to its own ports, and to no other.  The client is Python's ``ssl`` module."""

import ssl
from contextlib import asynccontextmanager, nullcontext
from datetime import UTC, datetime

import pytest
import trio
from cryptography import x509

import rusd
from rusd.base.logs import make_logger
from rusd.rpc.grpc import StatusError
from rusd.rpc.net import connect
from rusd.rpc.net.certificates import TlsSettings
from rusd.rpc.net.tls import TlsDialer
from rusd.server.listeners import StartError
from rusd.testing import ListSink, local_config, make_environment
from rusd.testing.certificates import CLIENT, SERVER, Authority
from tests.support import access
from tests.support.calls import ConnectedCalls, connected
from tests.support.cluster import running_cluster

PORTS = {"client": "listen_client_http_urls", "metrics": "listen_metrics_urls", "peer": "listen_peer_urls"}
CLIENTS, PEERS = {"client", "metrics"}, {"peer"}
EVERY_PORT = CLIENTS | PEERS
AES_128, AES_256 = "ECDHE-ECDSA-AES128-GCM-SHA256", "ECDHE-ECDSA-AES256-GCM-SHA384"


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    return Authority(tmp_path_factory.mktemp("tls"))


@pytest.fixture(scope="module")
def pairs(authority):
    """The flags for a server with one certificate for its clients, and another for its peers."""
    return pair(authority.issue("for-clients")) | pair(authority.issue("for-peers"), "peer_")


@pytest.fixture(scope="module")
def mutual(authority, pairs):
    return pairs | {"trusted_ca_file": str(authority.cert), "peer_trusted_ca_file": str(authority.cert)}


def pair(issued, prefix=""):
    return {f"{prefix}cert_file": str(issued.cert), f"{prefix}key_file": str(issued.key)}


class Ports:
    def __init__(self, server):
        config = server.components.inputs.config
        self._numbers = {name: getattr(config, field)[0].port for name, field in PORTS.items()}

    async def visit(self, issued=None, *, version=None, cipher=None):
        """Return the certificate of each port that answers a request from a client with this certificate."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        if issued:
            context.load_cert_chain(issued.cert, issued.key)
        if version:
            context.minimum_version = context.maximum_version = version
        if cipher:
            context.set_ciphers(cipher)
        found = {}
        for name, number in self._numbers.items():
            async with await trio.open_tcp_stream("127.0.0.1", number) as plain:
                stream = trio.SSLStream(plain, context, https_compatible=True)
                try:
                    await stream.send_all(b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n")
                    if (await stream.receive_some()).startswith(b"HTTP/1.1"):
                        found[name] = x509.load_der_x509_certificate(stream.getpeercert(binary_form=True))
                except trio.BrokenResourceError:
                    pass
        return found

    async def admitting(self, issued=None, **options):
        return set(await self.visit(issued, **options))


@asynccontextmanager
async def serving(**flags):
    urls = dict.fromkeys(PORTS.values(), "https://127.0.0.1:0")
    with trio.fail_after(60):
        async with rusd.serve(local_config(log_level="fatal", **urls, **flags)) as server:
            yield Ports(server)


async def test_each_port_presents_its_own_certificate(pairs):
    async with serving(**pairs) as ports:
        names = {port: each.subject.rfc4514_string() for port, each in (await ports.visit()).items()}
    assert names == {"client": "CN=for-clients", "metrics": "CN=for-clients", "peer": "CN=for-peers"}


@pytest.mark.parametrize("side", ["client", "peer"])
async def test_a_certificate_is_generated_for_one_side(side, authority):
    own, other, generated = ("", "peer_", CLIENTS) if side == "client" else ("peer_", "", PEERS)
    flags = {f"{own}auto_tls": True, "self_signed_cert_validity": 3} | pair(authority.issue("given"), other)
    async with serving(**flags) as ports:
        found = await ports.visit()
    assert {port for port, each in found.items() if each.issuer == each.subject} == generated
    assert round((found[side].not_valid_after_utc - datetime.now(UTC)).days / 365) == 3


async def test_each_port_trusts_only_its_own_authority(authority, mutual, tmp_path):
    other = Authority(tmp_path, "other")
    async with serving(**mutual | {"peer_trusted_ca_file": str(other.cert)}) as ports:
        assert await ports.admitting(authority.issue("visitor")) == CLIENTS
        assert await ports.admitting(other.issue("visitor")) == PEERS
        assert await ports.admitting() == set()


@pytest.mark.parametrize("side", ["client", "peer"])
async def test_a_certificate_is_required_without_an_authority_too(side, pairs):
    flag, others = ("client_cert_auth", PEERS) if side == "client" else ("peer_client_cert_auth", CLIENTS)
    async with serving(**pairs, **{flag: True}) as ports:
        assert await ports.admitting() == others


@pytest.mark.parametrize("is_required", [False, True])
async def test_a_certificate_names_the_user_only_with_client_cert_auth(is_required, authority, mutual):
    urls = {"listen_client_urls": "http://127.0.0.1:0,https://127.0.0.1:0"}
    config = local_config(**urls, **mutual, client_cert_auth=is_required, bcrypt_cost=4)
    environment = make_environment(log_sink=ListSink())
    log = make_logger(environment.log_sink, environment.clock)
    dialer = TlsDialer(
        TlsSettings(**pair(authority.issue("root")), trusted_ca_file=str(authority.cert)), environment, log
    )
    async with rusd.serve(config, environment) as server, connected(server, environment) as plain:
        await access.enable(plain)
        port = int(server.client_urls[1].rpartition(":")[2])
        async with connect(environment, "127.0.0.1", port, log, dialer=dialer) as client:
            with nullcontext() if is_required else pytest.raises(StatusError, match="user name is empty"):
                assert await ConnectedCalls(client).put(b"k") == 2


@pytest.mark.parametrize("rule", ["crl_file", "cert_allowed_cn", "cert_allowed_hostname"])
@pytest.mark.parametrize("side", ["client", "peer"])
async def test_a_rule_refuses_a_certificate_at_its_own_ports(side, rule, authority, mutual):
    good, bad = (authority.issue(name, hosts=[f"{name}.test", "127.0.0.1"]) for name in ("good", "bad"))
    values = {
        "crl_file": authority.revoke(bad),
        "cert_allowed_cn": "good",
        "cert_allowed_hostname": "good.test",
    }
    async with serving(**mutual, **{f"{side}_{rule}": str(values[rule])}) as ports:
        assert await ports.admitting(good) == EVERY_PORT
        assert await ports.admitting(bad) == (PEERS if side == "client" else CLIENTS)


@pytest.mark.parametrize("skips", [False, True])
async def test_peers_and_monitors_need_a_certificate_for_their_address(skips, authority, mutual):
    async with serving(**mutual, peer_skip_client_san_verification=skips) as ports:
        admitting = await ports.admitting(authority.issue("elsewhere", hosts=["10.1.1.1"]))
    assert admitting == ({"client", "peer"} if skips else {"client"})


@pytest.mark.parametrize("limit", ["min", "max"])
async def test_all_ports_refuse_a_version_beyond_a_limit(limit, pairs):
    old, new = ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3
    value, inside, outside = ("TLS1.3", new, old) if limit == "min" else ("TLS1.2", old, new)
    for flags in (pairs, {"auto_tls": True, "peer_auto_tls": True}):
        async with serving(**flags, **{f"tls_{limit}_version": value}) as ports:
            assert await ports.admitting(version=inside) == EVERY_PORT
            assert await ports.admitting(version=outside) == set()


async def test_all_ports_refuse_a_cipher_suite_that_is_not_listed(pairs):
    for flags in (pairs, {"auto_tls": True, "peer_auto_tls": True}):
        async with serving(**flags, cipher_suites="TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256") as ports:
            assert await ports.admitting(version=ssl.TLSVersion.TLSv1_2, cipher=AES_128) == EVERY_PORT
            assert await ports.admitting(version=ssl.TLSVersion.TLSv1_2, cipher=AES_256) == set()


@pytest.mark.parametrize("flag", ["client_cert_file", "client_key_file"])
async def test_half_of_the_unused_pair_for_calling_the_client_port_is_refused_as_in_etcd(flag):
    with pytest.raises(StartError, match="must both be present or both absent"):
        async with rusd.serve(local_config(**{flag: "x"})):
            pass


async def test_a_revoked_member_cannot_vote_on_the_connections_that_others_open(autojump_clock, authority):
    trust = {"peer_trusted_ca_file": str(authority.cert)}
    revoked = authority.issue("revoked")
    async with running_cluster("a", "b", **trust, **pair(authority.issue("member"), "peer_")) as cluster:
        for name in "ab":
            await cluster.stop(name)
        await cluster.launch("a", peer_crl_file=str(authority.revoke(revoked)))
        await cluster.launch("b", **pair(revoked, "peer_"))
        await trio.sleep(6)
        assert [cluster[name].latest_replica.leader_id for name in "ab"] == [0, 0]
        assert "revoked" in cluster["a"].sink.events("rejected connection on peer endpoint")[0]["error"]


async def test_a_member_calls_its_peers_with_its_client_certificate(autojump_clock, authority):
    flags = pair(authority.issue("serving", usages=[SERVER]), "peer_")
    flags |= pair(authority.issue("calling", usages=[CLIENT]), "peer_client_")
    async with running_cluster("a", "b", **flags, peer_trusted_ca_file=str(authority.cert)) as cluster:
        assert await cluster["a"].put(b"k") == 2
