"""``rusd.testing.Etcd``: a server for one test, whatever the test runs on."""

import asyncio
import socket
import threading

import grpc
import pytest
import trio

import rusd
from rusd.testing import Etcd
from tests.testing.clients import Client


def refuses_connections(etcd: Etcd) -> bool:
    try:
        socket.create_connection((etcd.host, etcd.port)).close()
    except ConnectionRefusedError:
        return True
    return False


def test_a_server_serves_inside_its_block_and_is_gone_after_it() -> None:
    before = threading.active_count()
    with Etcd() as etcd, Client(etcd.endpoint) as client:
        client.put(b"k", b"v")
        assert client.get(b"k") == b"v"
        assert etcd.url == f"http://{etcd.host}:{etcd.port}"
        assert etcd.env == {"ETCDCTL_ENDPOINTS": etcd.url}
    assert refuses_connections(etcd)
    assert threading.active_count() == before


def test_two_servers_share_nothing() -> None:
    with Etcd() as one, Etcd() as other, Client(one.endpoint) as client, Client(other.endpoint) as stranger:
        client.put(b"k", b"v")
        assert stranger.get(b"k") is None


async def test_it_works_under_trio() -> None:
    async with Etcd() as etcd:
        assert not refuses_connections(etcd)
    assert refuses_connections(etcd)


def test_it_works_under_asyncio() -> None:
    async def main() -> None:
        async with Etcd() as etcd:
            assert not refuses_connections(etcd)
        assert refuses_connections(etcd)

    asyncio.run(main())


def test_settings_are_passed_to_the_server() -> None:
    with Etcd(quota_backend_bytes=1000) as etcd, Client(etcd.endpoint) as client:
        with pytest.raises(grpc.RpcError, match="database space exceeded"):
            client.put(b"k", bytes(2000))
        assert "exceeded backend quota; raising alarm" in etcd.log


def test_an_unknown_setting_is_refused_at_once_and_changes_nothing() -> None:
    with Etcd() as etcd:
        with pytest.raises(TypeError, match="no setting 'max_txn'; similar ones are: max_txn_ops"):
            etcd.configure(max_txn=1, max_request_bytes=1)
        with pytest.raises(TypeError, match="frozen_time can't be changed; pass it to Etcd"):
            etcd.configure(frozen_time=True)
        etcd.restart()
        with Client(etcd.endpoint) as client:
            client.put(b"k", b"v")
        assert etcd.get("k") == b"v"


def test_a_server_that_cannot_start_says_why_and_leaves_nothing_behind() -> None:
    before = threading.active_count()
    with socket.create_server(("127.0.0.1", 0)) as other:
        url = f"http://127.0.0.1:{other.getsockname()[1]}"
        with pytest.raises(rusd.StartError, match=r"(?s)in use.*configuring client listeners"):
            Etcd(listen_client_urls=url, advertise_client_urls=url).__enter__()
    assert threading.active_count() == before


def test_the_address_of_a_server_that_was_not_started_is_an_error() -> None:
    with pytest.raises(RuntimeError, match="use it in a with statement"):
        _ = Etcd().url


async def test_a_cancelled_block_stops_its_server() -> None:
    with trio.CancelScope() as scope:
        async with Etcd() as etcd:
            scope.cancel()
            await trio.sleep_forever()
    assert refuses_connections(etcd)


def test_a_start_that_asyncio_cancels_leaves_no_server() -> None:
    etcd = Etcd()

    async def main() -> None:
        async with asyncio.timeout(0), etcd:
            await asyncio.Event().wait()

    with pytest.raises(TimeoutError):
        asyncio.run(main())
    assert refuses_connections(etcd)


def test_a_fault_before_the_start_is_refused() -> None:
    with pytest.raises(RuntimeError, match="use it in a with statement"):
        Etcd().fail("KV/Put", "no leader")


def test_frozen_time_is_suggested_for_a_similar_name() -> None:
    with pytest.raises(TypeError, match="similar ones are: frozen_time"):
        Etcd(frozen=True)
