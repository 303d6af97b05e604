"""Encrypted channels: handshakes, bytes in both directions, and their ends."""

import ssl
from collections.abc import Callable
from pathlib import Path
from typing import Any

import attrs
import pytest
import trio
import trio.testing

from rusd.environment import Channel, SocketTransport
from rusd.rpc.net.certificates import TlsSettings
from rusd.rpc.net.openssl import Session
from rusd.rpc.net.tls import TlsChannel
from rusd.rpc.net.tls_files import make_context
from rusd.testing.certificates import Authority
from tests.support.channels import channel_pair

Pair = tuple[TlsChannel, TlsChannel]


async def here(step: Callable[[], Any]) -> Any:
    """Compute a step of a handshake in the event loop."""
    return step()


def as_client(settings: TlsSettings) -> Session:
    return Session(make_context(settings, False, []), "localhost", "h2")


def as_server(settings: TlsSettings) -> Session:
    return Session(make_context(settings, True, []))


@pytest.fixture(scope="module")
def settings(tmp_path_factory: pytest.TempPathFactory) -> TlsSettings:
    authority = Authority(tmp_path_factory.mktemp("tls"))
    server = authority.issue("server")
    return TlsSettings(
        cert_file=str(server.cert), key_file=str(server.key), trusted_ca_file=str(authority.cert)
    )


async def secured(settings: TlsSettings, one: Channel, other: Channel) -> Pair:
    """A client and a server that have done their handshake over ``one`` and ``other``."""
    client = TlsChannel(one, as_client(settings))
    server = TlsChannel(other, as_server(settings))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(client.handshake, here)
        nursery.start_soon(server.handshake, here)
    return client, server


async def send_all(channel: TlsChannel, data: bytes) -> None:
    while data:
        data = data[channel.try_send(data) :]
        if data:
            await channel.wait_writable()


async def receive(channel: TlsChannel, size: int) -> bytes:
    data = b""
    while len(data) < size:
        await channel.wait_readable()
        more = channel.try_receive(65536)
        assert more != b"", "the stream has ended"
        data += more or b""
    return data


async def test_bytes_arrive_in_both_directions(settings: TlsSettings) -> None:
    client, server = await secured(settings, *channel_pair())

    for size in (1, 100, 16384, 16385, 300_000):
        data = bytes(range(256)) * (size // 256 + 1)
        for sender, receiver in ((client, server), (server, client)):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(send_all, sender, data[:size])
                assert await receive(receiver, size) == data[:size]

    assert client.session.connection.get_alpn_proto_negotiated() == b"h2"


@pytest.mark.parametrize(
    ("client", "server", "version", "cipher"),
    [
        ({}, {}, "TLSv1.3", "TLS_AES_128_GCM_SHA256"),
        ({}, {"max_version": "TLS1.2"}, "TLSv1.2", "ECDHE-ECDSA-AES128-GCM-SHA256"),
        ({"max_version": "TLS1.2"}, {}, "TLSv1.2", "ECDHE-ECDSA-AES128-GCM-SHA256"),
        (
            {"max_version": "TLS1.2"},
            {"cipher_suites": ["TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384"]},
            "TLSv1.2",
            "ECDHE-ECDSA-AES256-GCM-SHA384",
        ),
        ({"max_version": "TLS1.2"}, {"min_version": "TLS1.3"}, "", ""),
        ({"max_version": "TLS1.2"}, {"cipher_suites": ["TLS_RSA_WITH_AES_128_CBC_SHA"]}, "", ""),
        ({"max_version": "TLS1.2"}, {"cipher_suites": ["TLS_RSA_WITH_3DES_EDE_CBC_SHA"]}, "", ""),
    ],
)
def test_versions_and_cipher_suites_follow_the_flags(
    settings: TlsSettings, client: dict[str, Any], server: dict[str, Any], version: str, cipher: str
) -> None:
    one, other = as_client(attrs.evolve(settings, **client)), as_server(attrs.evolve(settings, **server))
    one.handshake(b"")
    if not version:
        with pytest.raises(OSError, match=r"only unsupported versions|no cipher suite supported by both"):
            other.handshake(one.take_output())
        return
    for _ in range(2):
        other.handshake(one.take_output())
        one.handshake(other.take_output())
    assert one.connection.get_protocol_version_name() == version
    assert one.connection.get_cipher_name() == cipher


async def test_unread_replies_to_key_updates_are_buffered_up_to_a_limit(settings: TlsSettings) -> None:
    client, server = await secured(settings, *channel_pair(buffer_bytes=5000))

    def receive_and_reply() -> bytes | None:
        client.try_send(b"x")
        server.session.encrypt(bytes(600_000))  # stands in for replies, because pyOpenSSL can't update keys
        server.session.has_output = True
        return server.try_receive(100)

    assert receive_and_reply() == b"x"
    with pytest.raises(OSError, match="keeps requesting key updates"):
        receive_and_reply()


@pytest.mark.parametrize("buffer_bytes", [500, 5000])  # the first is too small even for the handshake
async def test_a_full_socket_loses_and_repeats_nothing(settings: TlsSettings, buffer_bytes: int) -> None:
    client, server = await secured(settings, *channel_pair(buffer_bytes=buffer_bytes))

    for repeats in (500, 1, 100, 500, 1):  # a partial send must not affect the next message
        data = bytes(range(251)) * repeats
        async with trio.open_nursery() as nursery:
            nursery.start_soon(send_all, client, data)
            assert await receive(server, len(data)) == data


async def test_everything_that_is_decrypted_is_returned_at_once(settings: TlsSettings) -> None:
    # The poller waits for the socket.  It would not notice what is left inside.
    client, server = await secured(settings, *channel_pair())
    for _ in range(50):
        client.try_send(b"x" * 1000)

    assert len(server.try_receive(65536) or b"") == 50_000
    assert server.try_receive(65536) is None


async def test_the_end_of_the_stream_is_noticed_when_it_arrives_with_data(settings: TlsSettings) -> None:
    """Some clients say that they have finished, and wait for the server to close the connection."""
    listener = await SocketTransport().listen("127.0.0.1", 0)
    context = ssl.create_default_context(cafile=settings.trusted_ca_file)
    context.load_cert_chain(settings.cert_file, settings.key_file)
    stream = trio.SSLStream(
        await trio.open_tcp_stream(*listener.address),
        context,
        server_hostname="localhost",
    )
    server = TlsChannel(await listener.accept(), as_server(settings))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(stream.do_handshake)
        await server.handshake(here)
    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(say_goodbye, stream)
            await trio.testing.wait_all_tasks_blocked(0.01)

            assert server.try_receive(65536) == b"last words"
            await trio.lowlevel.wait_readable(server.fileno())  # as the poller does
            assert server.try_receive(65536) == b""
            server.close()
    listener.close()


async def say_goodbye(stream: trio.SSLStream[trio.SocketStream]) -> None:
    await stream.send_all(b"last words")
    await stream.aclose()


async def test_a_closed_connection_ends_cleanly(settings: TlsSettings) -> None:
    client, server = await secured(settings, *channel_pair())
    client.try_send(b"bye")
    client.close()

    assert server.try_receive(65536) == b"bye"
    assert server.try_receive(65536) == b""


async def test_a_cut_connection_ends_too(settings: TlsSettings) -> None:
    one, other = channel_pair()
    _, server = await secured(settings, one, other)
    one.close()

    assert server.try_receive(65536) == b""


async def test_damaged_bytes_are_an_error(settings: TlsSettings) -> None:
    one, other = channel_pair()
    _, server = await secured(settings, one, other)
    one.try_send(b"\x17\x03\x03\x00\x20" + b"?" * 32)

    with pytest.raises(OSError, match=r"(?i)mac"):
        server.try_receive(65536)


async def test_bytes_after_the_handshake_are_not_lost(settings: TlsSettings, tmp_path: Path) -> None:
    """A client sends its request together with the end of the handshake."""
    one, other = channel_pair()
    client = TlsChannel(one, as_client(settings))
    server = TlsChannel(other, as_server(settings))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(client.handshake, here)
        await trio.testing.wait_all_tasks_blocked()
        nursery.start_soon(server.handshake, here)
        nursery.start_soon(send_when_ready, client, b"request")

    with trio.fail_after(60):
        await server.wait_readable()
    assert server.try_receive(65536) == b"request"


async def send_when_ready(channel: TlsChannel, data: bytes) -> None:
    with trio.fail_after(60):
        while channel.session.certificate is None:
            await trio.lowlevel.checkpoint()
    channel.try_send(data)
