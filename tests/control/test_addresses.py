"""A client is identified by the address that it connects to."""

import socket
import ssl
import urllib.request
from pathlib import Path
from typing import Any

import grpc
import pytest

from etcdpb import rpc_pb2
from rusd.testing import Cluster, Etcd
from rusd.testing.certificates import Authority
from rusd.testing.ports import free_port
from tests.control.targets import JsonClient
from tests.testing.clients import SECONDS, Client


def test_an_address_has_every_format_and_is_stable_for_its_name() -> None:
    with Etcd() as etcd:
        worker = etcd.address_for("worker")
        assert worker.url == f"http://{worker.endpoint}" == f"http://{worker.host}:{worker.port}"
        assert worker.env == {"ETCDCTL_ENDPOINTS": worker.url}
        assert etcd.address_for("worker").port == worker.port != etcd.port
        for endpoint in (worker.endpoint, etcd.endpoint):
            JsonClient(endpoint).get(b"k")
        assert [call.client for call in etcd.calls] == ["worker", ""]
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection((worker.host, worker.port))


@pytest.mark.parametrize("kind", [Client, JsonClient])
def test_a_name_can_be_any_printable_text(target: Any, kind: Any) -> None:
    name = "café@host:1 100%"
    with kind(target.address_for(name).endpoint) as client:
        client.get(b"k")
    assert [call.client for call in target.calls] == [name]


@pytest.mark.parametrize("name", ["", "a\nb", "x" * 101, None, b"worker"])
def test_an_invalid_name_is_rejected(name: Any) -> None:
    with (
        Etcd() as etcd,
        pytest.raises(ValueError, match='a string of 1 to 100 printable characters, such as "worker"'),
    ):
        etcd.address_for(name)


def test_addresses_refuse_connections_until_their_member_restarts() -> None:
    with Cluster(1) as cluster:
        before = cluster.address_for("before")
        cluster.kill(0)
        during = cluster.address_for("during")
        for address in (before, during):
            with pytest.raises(ConnectionRefusedError):
                socket.create_connection((address.host, address.port))
        cluster.restart(0)
        for address in (before, during):
            JsonClient(address.endpoint).get(b"k")
        assert [call.client for call in cluster.calls] == ["before", "during"]


def test_a_named_client_sees_its_own_addresses_in_the_member_list() -> None:
    with Cluster(2) as cluster:
        worker = cluster.address_for("worker")
        for endpoint, urls in ((worker.endpoint, worker.urls), (cluster[0].endpoint, cluster.urls)):
            with Client(endpoint) as client:
                request = rpc_pb2.MemberListRequest(linearizable=True)
                members = client.call("Cluster/MemberList", request, rpc_pb2.MemberListResponse).members
            assert sorted(url for member in members for url in member.clientURLs) == sorted(urls)


def test_client_names_work_over_tls(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    issued, url = authority.issue("etcd"), "https://127.0.0.1:0"
    files = {"cert_file": str(issued.cert), "key_file": str(issued.key)}
    with Etcd(listen_client_urls=url, advertise_client_urls=url, **files) as etcd:
        worker = etcd.address_for("worker")
        context = ssl.create_default_context(cafile=authority.cert)
        urllib.request.urlopen(
            f"{worker.url}/v3/kv/range", b'{"key":"aw=="}', SECONDS, context=context
        ).close()
        credentials = grpc.ssl_channel_credentials(authority.cert.read_bytes())
        with grpc.secure_channel(worker.endpoint, credentials, [("grpc.enable_http_proxy", 0)]) as channel:
            request = rpc_pb2.RangeRequest(key=b"k").SerializeToString()
            channel.unary_unary("/etcdserverpb.KV/Range")(request, timeout=SECONDS)
        assert etcd.calls_matching(client="worker") == ["KV/Range"] * 2


def test_a_fixed_port_is_rejected_while_in_use_and_is_reusable_right_afterwards() -> None:
    port = free_port()
    for _ in range(2):
        with Etcd() as etcd, Etcd() as second:
            assert etcd.address_for("worker", port=port).port == port == etcd.address_for("worker").port
            JsonClient(f"127.0.0.1:{port}").get(b"k")  # the server closes first, so the connection lingers
            with pytest.raises(ValueError, match=f"^port {port} is in use"):
                second.address_for("worker", port=port)
            with etcd.outage(client="worker"), pytest.raises(ValueError, match="is in use"):
                second.address_for("worker", port=port)
            assert second.address_for("worker").port != port


def test_a_fixed_port_is_not_shared_with_a_program_that_sets_reuse_port() -> None:
    with socket.create_server(("127.0.0.1", 0), reuse_port=True) as program, Etcd() as etcd:
        with pytest.raises(ValueError, match="is in use"):
            etcd.address_for("worker", port=program.getsockname()[1])
        with pytest.raises(ValueError, match="is in use"):
            etcd.address_for("worker", port=etcd.port)


@pytest.mark.parametrize("kind", [Client, JsonClient])
def test_the_endpoints_of_a_client_share_its_name_and_look_like_members(kind: Any) -> None:
    with Etcd() as etcd:
        worker = etcd.address_for("worker#1", endpoints=3)
        assert worker.env["ETCDCTL_ENDPOINTS"].split(",") == worker.urls
        etcd.restart()
        etcd.clear_calls()
        for index in (2, 0, 1):
            with kind(worker.endpoints[index]) as client:
                client.get(b"k")
        assert [(entry.client, entry.endpoint) for entry in etcd.timeline] == [
            ("worker#1", index) for index in (2, 0, 1)
        ]
        with Client(worker.endpoints[1]) as client:
            request = rpc_pb2.MemberListRequest()
            members = client.call("Cluster/MemberList", request, rpc_pb2.MemberListResponse).members
        assert [list(member.clientURLs) for member in members] == [[url] for url in worker.urls]
        assert len({member.ID for member in members}) == len({member.name for member in members}) == 3


@pytest.mark.parametrize(
    ("name", "options", "text"),
    [
        ("new", {"port": 65536}, "at most 65535"),
        ("new", {"port": "2379"}, "must be an integer"),
        ("new", {"endpoints": 0}, "at least 1"),
        ("new", {"endpoints": 10}, "at most 9"),
        ("old", {"endpoints": 3}, "already has the address"),
    ],
)
def test_invalid_ports_and_endpoints_are_rejected(name: str, options: Any, text: str) -> None:
    with Etcd() as etcd:
        etcd.address_for("old")
        with pytest.raises(ValueError, match=text):
            etcd.address_for(name, **options)
