"""A member whose peer's URL leads to a proxy that doesn't forward TCP."""

from contextlib import suppress

import pytest
import trio
from OpenSSL import SSL

from etcdpb import rpc_pb2
from rusd.base.logs import make_logger
from rusd.rpc.net.certificates import TlsSettings
from rusd.rpc.net.sniff import receive_some, wait_readable
from rusd.rpc.net.tls import TlsDialer
from rusd.testing import make_environment
from rusd.testing.certificates import Authority
from rusd.testing.threads import InlineThreads
from tests.rpc.http2.conftest import FrameFactory
from tests.support.cluster import running_cluster

FRAMES = FrameFactory()
BAD_REQUEST = b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n"
BAD_GATEWAY = FRAMES.settings() + FRAMES.headers(1, [(b":status", b"502"), (b"content-type", b"text/html")])


async def logged_errors(kit, scheme, respond, **options):
    """Return what a member logs in 9 s about a peer at whose address ``respond`` gets each connection."""

    async def serve(channel):
        with suppress(OSError):
            await respond(channel)

    async with kit.running() as cluster, trio.open_nursery() as nursery:
        member = await cluster.start(1, **options)
        listener = await cluster.network.listen("127.0.0.1", 0)
        member.transport.set_members({2: [f"{scheme}://127.0.0.1:{listener.address[1]}"]})
        with trio.move_on_after(9):
            while True:
                nursery.start_soon(serve, await listener.accept())
        nursery.cancel_scope.cancel()
    return [line["error"] for line in member.sink.events("failed to reach the peer")]


@pytest.mark.parametrize(
    ("answer", "cause"),
    [
        (BAD_REQUEST, "speaks HTTP/1, not HTTP/2: its response starts with 'HTTP/1.1 '"),
        (
            b"<!DOCTYPE HTML>\n<html>",
            "speaks another protocol, not HTTP/2: its response starts with '<!DOCTYPE'",
        ),
        (BAD_GATEWAY, "502 (Bad Gateway)"),
    ],
    ids=["HTTP/1.1", "no status line", "HTTP/2 only up to the proxy"],
)
async def test_a_proxys_response_is_logged_with_advice(kit, autojump_clock, answer, cause):
    async def respond(channel):
        await receive_some(channel, wait_readable)
        channel.try_send(answer)
        channel.close()

    first, second = await logged_errors(kit, "http", respond)
    assert first == second
    assert cause in first
    assert "must forward TCP" in first


async def test_a_proxy_that_waits_for_the_end_of_the_stream_is_named(kit, autojump_clock):
    async def respond(channel):
        channel.try_send(FRAMES.settings())
        while await receive_some(channel, wait_readable):
            channel.try_send(FRAMES.window_update(0, 1))  # a sign of life, like a ping ack

    (line,) = await logged_errors(kit, "http", respond)
    assert "doesn't answer the call" in line
    assert "must forward TCP" in line


async def test_a_member_that_joins_names_the_proxy_before_its_own_port(autojump_clock):
    async def refuse(listener):
        while True:
            channel = await listener.accept()
            channel.try_send(BAD_REQUEST)

    async with running_cluster("a") as cluster, trio.open_nursery() as nursery:
        url = "http://127.0.0.1:7"
        nursery.start_soon(refuse, await cluster.network.listen("127.0.0.1", 7))
        await cluster["a"].call("Cluster/MemberAdd", rpc_pb2.MemberAddRequest(peerURLs=[url]))
        new = cluster.add_machine("b")
        await cluster.launch(
            "b",
            initial_cluster=f"a={cluster['a'].peer_url},b={url}",
            initial_advertise_peer_urls=url,
            initial_cluster_state="existing",
        )
        await cluster.until(lambda: new.sink.events("failed to reach the peer"))
        (line,) = new.sink.events("failed to reach the peer")
        assert line["urls"] == [url]
        assert "must forward TCP" in line["error"]
        nursery.cancel_scope.cancel()


async def test_a_proxy_that_refuses_http2_in_its_handshake_is_named_too(kit, autojump_clock, tmp_path):
    def refuse(_connection, _protocols):
        raise SSL.Error

    issued = Authority(tmp_path).issue("proxy")
    context = SSL.Context(SSL.TLS_SERVER_METHOD)
    context.use_certificate_file(str(issued.cert))
    context.use_privatekey_file(str(issued.key))
    context.set_alpn_select_callback(refuse)

    async def respond(channel):
        connection = SSL.Connection(context)
        connection.set_accept_state()
        connection.bio_write(await receive_some(channel, wait_readable))
        with suppress(SSL.Error):
            connection.do_handshake()
        channel.try_send(connection.bio_read(1000))

    environment = make_environment(threads=InlineThreads())
    log = make_logger(environment.log_sink, environment.clock)
    dialer = TlsDialer(TlsSettings(self_signed=True), environment, log)
    first, _ = await logged_errors(kit, "https", respond, dialer=dialer)
    assert "does not support HTTP/2" in first
    assert "must forward TCP" in first
