"""A connection that has ended leaves no reference cycle, whatever its protocol and however it ended.

A server process never frees a cycle that has survived one collection (:mod:`rusd.base.collector`).  Unlike
``test_leftovers.py``, these tests also find cycles that consist only of a library's objects.
"""

import gc
import socket
import ssl
import struct
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from itertools import batched
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing

import rusd
from etcdpb.rpc_pb2 import LeaseKeepAliveRequest
from rusd.environment import RealClock
from rusd.member.peers import PeerError, fetch_version
from rusd.member.peers.context import FETCH_PATH, MESSAGES_PATH, PROBE_PATH, SNAPSHOT_PATH
from rusd.testing import ListSink, local_config, make_environment
from rusd.testing.certificates import Authority
from tests.cluster.test_transfers import forgetful_cluster, installed, leave_behind
from tests.server.test_leftovers import FRAMES, JSON_WATCH, STATES, WATCH, call, opening, post, web_socket
from tests.support.calls import connected
from tests.support.cluster import running_cluster
from tests.support.waiting import until

pytestmark = pytest.mark.usefixtures("no_collector")

Exchange = tuple[bytes, ...]
"""In turn, the bytes that a client sends and those that it waits for.  Then it closes the connection."""

WATCHING = web_socket("/v3/watch", JSON_WATCH)
MASK = bytes(4)
RENEWING = opening() + call(1, "/etcdserverpb.Lease/LeaseKeepAlive", b"\x08\x05", end=False), b"\x10\x05"
NOT_PROTOBUF = FRAMES.data(1, b"\0\0\0\0\1\xff"), b"unmarshal"

CLIENTS: dict[str, Exchange] = STATES | {
    "with a WebSocket that it has closed": (WATCHING + b"\x88\x82" + MASK + b"\x03\xe8", b"\x88\x02"),
    "with a WebSocket that it has pinged": (WATCHING + b"\x89\x84" + MASK + b"ping", b"ping"),
    "in the middle of a WebSocket frame": (WATCHING + b"\x81\x8a" + MASK + b"{", b"created"),
    "in the middle of a WebSocket message": (WATCHING + b"\x01\x81" + MASK + b"{", b"created"),
    "after an unmasked WebSocket frame": (WATCHING + b"\x81\x01{", b"\x88"),
    "after a WebSocket text that is not UTF-8": (WATCHING + b"\x81\x81" + MASK + b"\xff", b"\x88"),
    "after a bad WebSocket handshake": (WATCHING.replace(b"version: 13", b"version: 12"), b"400"),
    "before its WebSocket is accepted": (WATCHING, b""),
    "with a WebSocket for an unknown path": (web_socket("/v3/unknown"), b"Not Found"),
    "with a lock over a WebSocket that failed": (
        web_socket("/v3/lock/lock", b'{"name":"bA==","lease":12345}'),
        b"lease not found",
    ),
    "in the middle of a long answer over a WebSocket": (
        web_socket("/v3/kv/range", b'{"key":"bA==","range_end":"bQ=="}'),
        b"create_revision",
    ),
    "in the middle of a snapshot in JSON": (post("/v3/maintenance/snapshot", b"{}"), b"blob"),
    "after a malformed stream in JSON": (post("/v3/watch", b"{"), b"unexpected EOF"),
    "in the middle of a chunk": (
        b"POST /v3/kv/put HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n"
        b"expect: 100-continue\r\n\r\n9\r\n{",
        b"Continue",
    ),
    "after a URL that is too long": (b"GET /%s HTTP/1.1\r\nhost: x\r\n\r\n" % (b"x" * 70_000), b"414"),
    "after a malformed renewal": (*RENEWING, *NOT_PROTOBUF),
    "after its last renewal": (*RENEWING, FRAMES.data(1, end=True), b"grpc-status"),
    "in the middle of a renewal": (*RENEWING, FRAMES.data(1, b"\0\0\0"), b""),
    "after a malformed watch request": (*STATES["with a watch"], *NOT_PROTOBUF),
    "after its last watch request": (*STATES["with a watch"], FRAMES.data(1, end=True), b""),
    "after a call of an unknown method": (opening() + call(1, "/unknown/Method"), b"unknown service"),
}

REFUSED: dict[str, Exchange] = {
    "gRPC": (opening() + b"".join(call(n, *WATCH, end=False) for n in range(1, 19, 2)), b"too many open"),
    "JSON": (post("/v3/watch", JSON_WATCH), b"too many open"),
    "WebSocket": (WATCHING, b"too many open"),
}

PEERS: dict[str, Exchange] = {
    "in HTTP/1.1": (b"GET /version HTTP/1.1\r\nhost: x\r\n\r\n", b"etcdserver"),
    "in the middle of a frame": (opening() + call(1, MESSAGES_PATH)[:20], FRAMES.settings_ack()),
    **{
        f"refused at {path}": (opening() + call(1, path), b"grpc-status")
        for path in (MESSAGES_PATH, SNAPSHOT_PATH, FETCH_PATH, PROBE_PATH)
    },
}

endings = pytest.mark.parametrize("resets", [False, True], ids=["closed", "reset"])
security = pytest.mark.parametrize(
    "is_secure", [False, pytest.param(True, marks=pytest.mark.full)], ids=["plain", "TLS"]
)


def garbage() -> Counter[str]:
    """Collect the unreachable cycles, and count their objects by type."""
    gc.set_debug(gc.DEBUG_SAVEALL)
    try:
        gc.collect()
        return Counter(type(each).__qualname__ for each in gc.garbage)
    finally:
        gc.set_debug(0)
        gc.garbage.clear()
        gc.collect()


async def garbage_of(scene: Callable[[], Awaitable[object]]) -> Counter[str]:
    """Return the garbage that ``scene`` leaves every time.  An import of a module leaves some only once."""
    for _ in range(3):
        await scene()
        await trio.testing.wait_all_tasks_blocked()
        if not (found := garbage()):
            break
    return found


def tls_context(protocol: str = "http/1.1") -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.set_alpn_protocols([protocol])
    return context


def visit(url: str, exchange: Exchange, resets: bool, uses_tls: bool) -> None:
    """Run ``exchange`` on a blocking socket, because Trio's streams would make cycles of their own."""
    link = socket.create_connection(("127.0.0.1", int(url.rpartition(":")[2])), timeout=100)
    link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    if uses_tls:
        protocol = "h2" if exchange[0].startswith(FRAMES.preface) else "http/1.1"
        link = tls_context(protocol).wrap_socket(link)
    with link:
        for sent, awaited in batched(exchange, 2, strict=True):
            link.sendall(sent)
            received = b""
            while awaited not in received:
                part = link.recv(65536)
                assert part, f"{awaited!r} is not in {received!r}"
                received += part
        if resets:
            link.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


async def cycles_left_by(
    server: rusd.Server, url: str, exchanges: dict[str, Exchange], *, resets: bool, uses_tls: bool
) -> dict[str, Counter[str]]:
    """Run each of ``exchanges``, and return the garbage of those that leave any."""
    listeners: Sequence[Any] = [*server.components.client_servers, *server.components.peer_servers]
    health = b"GET /version HTTP/1.1\r\nhost: x\r\n\r\n", b"etcdserver"

    async def scene(exchange: Exchange) -> None:
        await trio.to_thread.run_sync(visit, url, exchange, resets, uses_tls)
        # Once a later connection has been served, the first one has at least been accepted.
        await trio.to_thread.run_sync(visit, url, health, False, url.startswith("https"))
        await until(lambda: not any(listener.connections for listener in listeners))

    found = {name: await garbage_of(partial(scene, exchange)) for name, exchange in exchanges.items()}
    return {name: objects for name, objects in found.items() if objects}


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Any]:
    issued = Authority(tmp_path_factory.mktemp("tls")).issue("server")
    files = {"cert_file": str(issued.cert), "key_file": str(issued.key)}
    return files | {f"peer_{name}": path for name, path in files.items()}


@asynccontextmanager
async def serving(pair: dict[str, Any]) -> AsyncIterator[rusd.Server]:
    """Run a server with 2 MB of values.  Its first URL for clients and for peers is plain, the second TLS."""
    urls = "http://127.0.0.1:0,https://127.0.0.1:0"
    environment = make_environment(clock=RealClock(), log_sink=ListSink())
    config = local_config(listen_client_urls=urls, listen_peer_urls=urls, **pair)
    async with rusd.serve(config, environment) as server:
        async with connected(server, environment) as etcd:
            for number in range(20):
                await etcd.put(b"l%d" % number, bytes(100_000))
        gc.collect()
        gc.freeze()  # makes the later collections fast
        yield server


@endings
@security
async def test_a_client_leaves_no_cycle(pair: dict[str, Any], resets: bool, is_secure: bool) -> None:
    async with serving(pair) as server:
        url = server.client_urls[is_secure]
        assert await cycles_left_by(server, url, CLIENTS, resets=resets, uses_tls=is_secure) == {}


@endings
@security
async def test_a_refused_call_leaves_no_cycle(pair: dict[str, Any], resets: bool, is_secure: bool) -> None:
    async with serving(pair) as server:
        server.components.context.budget.calls.limit = 0
        url = server.client_urls[is_secure]
        assert await cycles_left_by(server, url, REFUSED, resets=resets, uses_tls=is_secure) == {}


@endings
@security
async def test_a_stranger_at_the_peer_port_leaves_no_cycle(
    pair: dict[str, Any], resets: bool, is_secure: bool
) -> None:
    async with serving(pair) as server:
        url = server.peer_urls[is_secure]
        assert await cycles_left_by(server, url, PEERS, resets=resets, uses_tls=is_secure) == {}


def client_hello() -> bytes:
    outgoing = ssl.MemoryBIO()
    with pytest.raises(ssl.SSLWantReadError):
        tls_context().wrap_bio(ssl.MemoryBIO(), outgoing).do_handshake()
    return outgoing.read()


@endings
async def test_a_failed_tls_handshake_leaves_no_cycle(pair: dict[str, Any], resets: bool) -> None:
    hello, handshake, alert = client_hello(), b"\x16\x03", b"\x15\x03"
    exchanges = {
        "in the middle of its hello": (hello[:100], b""),
        "after its hello": (hello, handshake),
        "after a malformed hello": (hello[:9] + bytes(len(hello) - 9), alert),
        "after a damaged record": (hello + b"\x17\x03\x03\x00\x20" + bytes(32), handshake),
        "without TLS": (b"GET / HTTP/1.1\r\n\r\n", b""),
    }
    async with serving(pair) as server:
        for url in server.client_urls[1], server.peer_urls[1]:
            assert await cycles_left_by(server, url, exchanges, resets=resets, uses_tls=False) == {}


async def test_a_refused_certificate_leaves_no_cycle(pair: dict[str, Any], tmp_path: Path) -> None:
    stranger, trusted = Authority(tmp_path, "strange").issue("client"), Authority(tmp_path, "trusted")
    context = tls_context()
    context.load_cert_chain(stranger.cert, stranger.key)

    def be_refused(port: int) -> None:
        link = context.wrap_socket(socket.create_connection(("127.0.0.1", port), timeout=100))
        with link, pytest.raises(ssl.SSLError, match="alert"):
            link.recv(1)

    async with serving(pair | {"trusted_ca_file": str(trusted.cert)}) as server:

        async def scene() -> None:
            await trio.to_thread.run_sync(be_refused, int(server.client_urls[1].rpartition(":")[2]))
            await until(lambda: not any(each.connections for each in server.components.client_servers))

        assert await garbage_of(scene) == {}


@pytest.mark.parametrize(
    "response",
    [
        b"HTTP/1.1 503\r\n\r\n",
        b"HTTP/1.1 200\r\ncontent-length: 9\r\n\r\n{",
        b"nonsense\r\n\r\n",
        b"HTTP/1.1 200\r\nno colon\r\n\r\n",
    ],
)
async def test_a_failed_query_of_a_peer_leaves_no_cycle(response: bytes) -> None:
    environment = make_environment(clock=RealClock())

    def answer(listener: socket.socket) -> None:
        with listener.accept()[0] as link:
            link.recv(65536)
            link.sendall(response)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(100)

        async def scene() -> None:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(trio.to_thread.run_sync, answer, listener)
                with suppress(PeerError):
                    await fetch_version(environment, f"http://127.0.0.1:{listener.getsockname()[1]}")

        assert await garbage_of(scene) == {}


@security
async def test_the_connections_between_members_leave_no_cycle(
    autojump_clock: trio.testing.MockClock, is_secure: bool
) -> None:
    """They carry forwarded calls and snapshots, and they time out, are reset and are refused."""
    async with forgetful_cluster("a", "b", "c", peer_auto_tls=is_secure) as cluster:

        async def scene() -> None:
            leader, absent = await leave_behind(cluster, running=True)
            snapshots = installed(absent)
            await trio.sleep(60)
            cluster.network.heal()
            await cluster.until(lambda: installed(absent) > snapshots)
            await absent.put(b"k", b"forwarded")
            cluster.network.reset_connections(leader.name, absent.name)
            await leader.put(b"k", b"")
            await cluster.agree()

        assert await garbage_of(scene) == {}
        await cluster.stop("c")  # the server itself is garbage, but only once
        assert await garbage_of(partial(trio.sleep, 60)) == {}


async def test_a_renewal_that_is_abandoned_while_it_is_forwarded_leaves_no_cycle(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with running_cluster("a", "b", "c") as cluster:
        follower, _ = await cluster.followers()

        async def scene() -> None:
            async with follower.open("Lease/LeaseKeepAlive") as stream:
                await stream.send(LeaseKeepAliveRequest(ID=5))
                await stream.receive()  # only later renewals are forwarded in batches
                cluster.isolate(follower)
                await stream.send(LeaseKeepAliveRequest(ID=5))
                stream.end()
                assert await stream.is_silent()
            await trio.testing.wait_all_tasks_blocked()
            cluster.network.heal()

        assert await garbage_of(scene) == {}
