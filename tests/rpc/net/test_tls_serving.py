"""A server with a certificate: who is served, who is refused, and what the log says."""

import contextlib
import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from functools import cache
from pathlib import Path
from typing import Any

import attrs
import grpc
import pytest
import trio
import trio.testing

from rusd.base.logs import make_logger
from rusd.environment import Channel
from rusd.rpc.http2 import PREFACE
from rusd.rpc.net import ConnectionLimits, HttpRequest, HttpResponse, connect
from rusd.rpc.net.certificates import TlsSettings
from rusd.rpc.net.slots import Slots
from rusd.rpc.net.tls import TlsDialer, TlsListener
from rusd.testing import ListSink, ManualClock, make_environment
from rusd.testing.certificates import CLIENT, SERVER, Authority, Issued
from rusd.testing.threads import InlineThreads
from tests.support.channels import channel_pair
from tests.support.waiting import until

REFUSED = "rejected connection on client endpoint"


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("tls"))


@pytest.fixture(scope="module")
def mutual(authority: Authority) -> TlsSettings:
    """Both sides have certificates."""
    server = authority.issue("server")
    return TlsSettings(
        cert_file=str(server.cert),
        key_file=str(server.key),
        trusted_ca_file=str(authority.cert),
        client_cert_auth=True,
    )


@pytest.fixture(scope="module")
def alice(authority: Authority) -> Issued:
    return authority.issue("alice", hosts=["alice.example"], usages=[CLIENT])


async def health(request: HttpRequest) -> HttpResponse:
    return HttpResponse(200, body=f"{request.method} {request.path}".encode())


async def get(running: Any, authority: Authority, issued: Issued | None = None) -> bytes:
    """Ask for /health over HTTP/1.1, and return the whole response."""
    context = ssl.create_default_context(cafile=authority.cert)
    if issued is not None:
        context.load_cert_chain(issued.cert, issued.key)
    stream = trio.SSLStream(
        await trio.open_tcp_stream("127.0.0.1", running.port),
        context,
        server_hostname="localhost",
        https_compatible=True,
    )
    async with stream:
        await stream.send_all(b"GET /health HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
        return b"".join([part async for part in stream])


async def refusal(running: Any, authority: Authority, issued: Issued | None) -> str:
    """Return the reason in the log for a client that is refused."""
    with contextlib.suppress(trio.BrokenResourceError):  # an alert, which not all of them get
        assert not await get(running, authority, issued)
    with trio.fail_after(60):
        refused = await until(lambda: [line for line in running.sink.lines if line["msg"] == REFUSED])
    running.sink.lines.clear()
    return str(refused[0]["error"])


async def test_grpc_and_http_share_a_secure_port(
    serve: Any, service: Any, authority: Authority, mutual: TlsSettings, alice: Issued
) -> None:
    async with serve(service.registry, health, tls=mutual) as running:
        response = await get(running, authority, alice)
        credentials = grpc.ssl_channel_credentials(
            authority.cert.read_bytes(), alice.key.read_bytes(), alice.cert.read_bytes()
        )

        def call() -> bytes:
            with grpc.secure_channel(f"localhost:{running.port}", credentials) as channel:
                return bytes(channel.unary_unary("/test.Test/Echo")(b"\n\2hi", timeout=20))

        assert await trio.to_thread.run_sync(call) == b"\n\2hi"
    assert response.endswith(b"GET /health")
    assert service.calls[0].identity == "alice"


@pytest.mark.parametrize("has_grpc", [False, True])
async def test_an_http_handler_learns_the_name_in_the_certificate(
    serve, service, authority, mutual, alice, has_grpc
) -> None:
    seen = []

    async def handler(request):
        seen.append((request.path, request.secure, request.identity))
        return HttpResponse(200)

    own = attrs.evolve(mutual, cert_file=str(alice.cert), key_file=str(alice.key))
    async with serve(service.registry if has_grpc else None, handler, tls=mutual) as running:
        await get(running, authority, alice)
        dialer = TlsDialer(own, running.environment, running.log)
        async with connect(
            running.environment, "127.0.0.1", running.port, running.log, dialer=dialer
        ) as client:
            headers = [(b":method", b"GET"), (b":scheme", b"https"), (b":path", b"/h2")]
            client.engine.http2.open_stream(headers, end_stream=True)
            client.wrote()
            with trio.fail_after(60):
                await until(lambda: len(seen) == 2)
    assert seen == [("/health", True, "alice"), ("/h2", True, "alice")]


@pytest.mark.parametrize(
    ("reply", "reason"),
    [
        (b"", "closed the connection"),
        (b"HTTP/1.1", "first record|packet length too long"),  # the second with cryptography 42
        (None, ""),  # the server stays silent
    ],
)
async def test_a_dialer_closes_its_channel_if_the_handshake_fails(
    mutual, reply, reason, autojump_clock
) -> None:
    environment, (near, far) = make_environment(threads=InlineThreads()), channel_pair()
    dialer = TlsDialer(mutual, environment, make_logger(ListSink(), environment.clock))
    if reply:
        far.try_send(reply)
    elif reply is not None:
        near.stop_receiving()

    with pytest.raises(OSError if reason else trio.TooSlowError, match=reason or None), trio.fail_after(5):
        await dialer.secure(near, "localhost", "h2")

    assert far.try_receive(65536)
    assert far.try_receive(65536) == b""


async def test_the_log_says_why_a_client_was_refused(
    serve: Any, service: Any, authority: Authority, mutual: TlsSettings, alice: Issued, tmp_path: Path
) -> None:
    bob = authority.issue("bob")
    settings = attrs.evolve(mutual, crl_file=str(authority.revoke(bob)), allowed_hosts=["localhost", "*.b"])
    strange = Authority(tmp_path, "strange").issue("alice")
    old = authority.issue("old", days=(-9, -1))
    only_server = authority.issue("web", usages=[SERVER])
    async with serve(service.registry, health, tls=settings) as running:
        assert "didn't provide a certificate" in await refusal(running, authority, None)
        assert "signed by unknown authority" in await refusal(running, authority, strange)
        assert "has expired" in await refusal(running, authority, old)
        assert "incompatible key usage" in await refusal(running, authority, only_server)
        assert "revoked" in await refusal(running, authority, bob)
        assert "authentication failed" in await refusal(running, authority, alice)
        assert (await get(running, authority, authority.issue("carol"))).endswith(b"GET /health")


async def test_a_plain_request_is_refused_where_tls_is_required(
    serve: Any, service: Any, mutual: TlsSettings
) -> None:
    async with serve(service.registry, health, tls=mutual) as running:
        channel = await running.connect()
        channel.try_send(b"GET /health HTTP/1.1\r\n\r\n")
        await channel.wait_readable()
        assert not channel.try_receive(100)
        channel.close()
    assert REFUSED in running.sink.messages()


async def test_a_port_can_serve_both(
    serve: Any, service: Any, authority: Authority, mutual: TlsSettings, alice: Issued
) -> None:
    async with serve(service.registry, health, tls=mutual, plain=True) as running:
        assert (await get(running, authority, alice)).endswith(b"GET /health")
        channel = await running.connect()
        channel.try_send(b"GET /health HTTP/1.1\r\nHost: a\r\n\r\n")
        await channel.wait_readable()
        assert channel.try_receive(1000).endswith(b"GET /health")
        channel.close()


async def test_replaced_certificates_are_used_at_once(serve: Any, service: Any, tmp_path: Path) -> None:
    old, new = Authority(tmp_path, "old"), Authority(tmp_path, "new")
    first, second = old.issue("server", file="first"), new.issue("server", file="second")
    settings = TlsSettings(cert_file=str(tmp_path / "cert"), key_file=str(tmp_path / "key"))
    first.cert.rename(settings.cert_file)
    first.key.rename(settings.key_file)
    async with serve(service.registry, health, tls=settings) as running:
        assert await get(running, old)
        second.key.rename(settings.key_file)
        assert await get(running, old), "with half of the new pair, the old one is still used"
        second.cert.rename(settings.cert_file)
        assert await get(running, new)
    assert "failed to load new certificates; using the previous ones" in running.sink.messages()


@pytest.mark.full
async def test_replacing_certificates_makes_no_request_fail(
    serve: Any, service: Any, authority: Authority, tmp_path: Path
) -> None:
    settings = TlsSettings(cert_file=str(tmp_path / "cert"), key_file=str(tmp_path / "key"))
    issued = [authority.issue("server", file=f"server-{number}") for number in range(5)]
    Path(settings.cert_file).write_bytes(issued[0].cert.read_bytes())
    Path(settings.key_file).write_bytes(issued[0].key.read_bytes())
    answered = 0

    async def ask_again_and_again() -> None:
        nonlocal answered
        while True:
            assert (await get(running, authority)).endswith(b"GET /health")
            answered += 1

    async with serve(service.registry, health, tls=settings) as running, trio.open_nursery() as nursery:
        assert await get(running, authority)  # a server loads its certificates before it serves
        for _ in range(3):
            nursery.start_soon(ask_again_and_again)
        for new in issued:
            for path, data in (
                (settings.key_file, new.key.read_bytes()),
                (settings.cert_file, new.cert.read_bytes()),
            ):
                for part in (data[:100], data):  # written in place, so that half of the file is seen too
                    Path(path).write_bytes(part)
                    before = answered
                    while answered < before + 5:
                        await trio.sleep(0)
        nursery.cancel_scope.cancel()


async def test_a_handshake_times_out_only_while_its_client_is_silent(serve, service, network, mutual) -> None:
    """The server is slow, and then paused.  It has more clients than connection slots."""
    clock, threads, slots = ManualClock(), OneCallAtATime(), Slots(2, closes_idle=True, spares_active=True)

    async def pass_time(*steps: float) -> None:
        for seconds in steps:
            await trio.testing.wait_all_tasks_blocked()
            clock.advance(seconds)
        await trio.testing.wait_all_tasks_blocked()

    async with serve(
        service.registry, health, transport=network, tls=mutual, clock=clock, threads=threads, slots=slots
    ) as running:
        clients = [await running.connect() for _ in range(3)]
        for client in clients:
            client.try_send(client_hello())
        await pass_time(*[10] * 6)
        assert [client.try_receive(10_000) for client in clients] == [None] * 3
        slots.limit = 4
        threads.allow(100)
        await pass_time(0.25, 60, 4.5)
        assert all(client.try_receive(100_000) for client in clients)
        assert [client.try_receive(100) for client in clients] == [None] * 3
        await pass_time(0.5)
        assert [client.try_receive(100) for client in clients] == [b""] * 3


@cache
def client_hello() -> bytes:
    """The first bytes of a client, which then says nothing more."""
    outgoing = ssl.MemoryBIO()
    client = ssl.create_default_context().wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname="localhost")
    with contextlib.suppress(ssl.SSLWantReadError):
        client.do_handshake()
    return outgoing.read()


@pytest.mark.parametrize("max_connections", [None, 5])
async def test_clients_that_connect_at_once_are_all_served(serve, service, mutual, max_connections) -> None:
    limits = ConnectionLimits(max_connections=max_connections)
    async with serve(service.registry, health, tls=mutual, plain=True, limits=limits) as running:
        assert all(await ask_at_once(running, clients=30))


async def ask_at_once(running: Any, clients: int) -> list[bool]:
    """Connect and send requests, all before the server runs.  Return which of them are answered."""
    with trio.fail_after(120), ExitStack() as stack:
        connected = []
        for _ in range(clients):
            client = stack.enter_context(socket.create_connection(("127.0.0.1", running.port)))
            client.sendall(b"GET /health HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
            client.setblocking(False)
            connected.append(client)
        return [await is_answered(client) for client in connected]


async def is_answered(client: socket.socket) -> bool:
    """Wait until the server answers or closes the connection."""
    await trio.lowlevel.wait_readable(client)
    try:
        return bool(client.recv(1000))
    except ConnectionResetError:
        return False


class OneCallAtATime:
    """Threads whose calls wait for :meth:`allow`."""

    def __init__(self) -> None:
        self._allowed = trio.Semaphore(0)
        self.are_exhausted = False
        """Whether the system refuses to start a thread."""

    @property
    def waiting(self) -> int:
        """How many calls wait."""
        return self._allowed.statistics().tasks_waiting

    def allow(self, calls: int = 1) -> None:
        for _ in range(calls):
            self._allowed.release()

    async def run(self, function: Any, *arguments: Any) -> Any:
        await self._allowed.acquire()
        if self.are_exhausted:
            raise RuntimeError("can't start new thread")
        return function(*arguments)


class Handshakes:
    """Clients that have sent their first bytes to a listener whose threads are :class:`OneCallAtATime`."""

    def __init__(self, nursery: trio.Nursery, listener: TlsListener, threads: OneCallAtATime) -> None:
        self._nursery = nursery
        self._listener = listener
        self.threads = threads
        self.clients: dict[str, Channel] = {}

    async def connect(self, names: str) -> None:
        """Open a connection for each name, one after the other."""
        for name in names:
            here, there = channel_pair(first=name)
            self.clients[name] = here
            self._nursery.start_soon(self._accept, there)
            await trio.testing.wait_all_tasks_blocked()

    async def _accept(self, channel: Channel) -> None:
        with trio.CancelScope() as scope:
            await self._listener.accept(channel, client_hello(), scope)

    async def compute(self) -> str:
        """Let a thread compute once.  Return the sorted names of the clients that received a response."""
        self.threads.allow()
        await trio.testing.wait_all_tasks_blocked()
        return "".join(sorted(name for name, channel in self.clients.items() if channel.try_receive(100_000)))


@asynccontextmanager
async def handshakes(
    tls: TlsSettings, sink: ListSink, parallel_threads: int | None = 1
) -> AsyncIterator[Handshakes]:
    threads = OneCallAtATime()
    environment = make_environment(threads=threads, log_sink=sink)
    log = make_logger(sink, environment.clock)
    listener = TlsListener(tls, environment, log, endpoint="client", parallel_threads=parallel_threads)
    threads.allow()
    await listener.load()
    async with trio.open_nursery() as nursery:
        try:
            yield Handshakes(nursery, listener, threads)
        finally:
            threads.allow(100)
            nursery.cancel_scope.cancel()


async def test_the_newest_of_many_clients_goes_first(mutual: TlsSettings) -> None:
    """The oldest ones may have given up, or never meant to answer."""
    async with handshakes(mutual, ListSink()) as server:
        await server.connect("abcd")
        assert await server.compute() == "a"  # no other client was waiting when it arrived
        assert await server.compute() == "d"
        assert await server.compute() == "c"
        assert await server.compute() == "b"


async def test_a_client_that_answers_goes_before_new_ones(mutual: TlsSettings) -> None:
    async with handshakes(mutual, ListSink()) as server:
        await server.connect("a")
        assert await server.compute() == "a"
        await server.connect("bcd")
        server.clients["a"].try_send(b"not what TLS expects")
        await trio.testing.wait_all_tasks_blocked()
        assert await server.compute() == "b"
        assert await server.compute() == "a"  # it gets an alert
        assert await server.compute() == "d"


@pytest.mark.full
async def test_any_number_of_clients_can_wait_for_the_server(mutual: TlsSettings) -> None:
    sink = ListSink()
    async with handshakes(mutual, sink) as server:
        await server.connect([str(number) for number in range(1100)])
        server.threads.allow(1100)
        await trio.testing.wait_all_tasks_blocked()
        assert all(client.try_receive(100_000) for client in server.clients.values())
        assert sink.events(REFUSED) == []


async def test_a_thread_that_cannot_be_started_only_refuses_the_clients_that_need_it(
    mutual: TlsSettings,
) -> None:
    sink = ListSink()
    async with handshakes(mutual, sink) as server:
        await server.connect("abcd")
        server.threads.are_exhausted = True
        assert await server.compute() == ""
        assert await server.compute() == ""
        refused = {line["remote-addr"]: line["error"] for line in sink.events(REFUSED)}
        reason = "failed to start a thread for the handshake: can't start new thread"
        assert refused == dict.fromkeys("ad", reason)
        server.threads.are_exhausted = False
        assert await server.compute() == "c"
        assert await server.compute() == "b"
        await server.connect("e")
        assert await server.compute() == "e"


async def test_handshakes_leave_threads_for_the_log_on_a_large_machine(
    mutual: TlsSettings, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("os.cpu_count", lambda: 64)
    async with handshakes(mutual, ListSink(), parallel_threads=None) as server:
        await server.connect("abcdefgh")
        assert server.threads.waiting == 4


async def test_clients_that_stall_are_disconnected_and_harm_no_others(
    serve: Any, service: Any, authority: Authority, mutual: TlsSettings, alice: Issued
) -> None:
    limits = ConnectionLimits(first_bytes_timeout=1.0)
    clock = ManualClock()
    async with serve(
        service.registry, health, tls=mutual, limits=limits, clock=clock, threads=InlineThreads()
    ) as running:
        stalled = [await running.connect() for _ in range(50)]
        for channel in stalled:
            channel.try_send(b"\x16\x03\x01\x02\x00\x01")
        assert (await get(running, authority, alice)).endswith(b"GET /health")
        await trio.testing.wait_all_tasks_blocked()  # closing a socket with unread bytes would reset it
        for _ in range(2):
            clock.advance(limits.first_bytes_timeout / 2)
            await trio.testing.wait_all_tasks_blocked()
        for channel in stalled:
            await channel.wait_readable()
            assert channel.try_receive(100) == b""
            channel.close()


async def test_clients_that_answer_byte_by_byte_do_not_keep_new_ones_out(mutual: TlsSettings) -> None:
    async with handshakes(mutual, ListSink()) as server:
        await server.connect("abc")
        for _ in "abc":
            await server.compute()
        for name in "abc":
            server.clients[name].try_send(b"\x17\x03\x03\x10\x00")  # the head of a long record
        await trio.testing.wait_all_tasks_blocked()
        await server.connect("n")
        answered = ""
        for _ in range(20):
            for name in "abc":
                server.clients[name].try_send(b"x")
            answered += await server.compute()
        assert answered == "n"


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
async def test_no_session_is_resumed(
    serve: Any,
    service: Any,
    authority: Authority,
    mutual: TlsSettings,
    alice: Issued,
    version: ssl.TLSVersion,
) -> None:
    """Its certificate may have expired since, or its CA may no longer be trusted."""
    context = ssl.create_default_context(cafile=authority.cert)
    context.load_cert_chain(alice.cert, alice.key)
    context.maximum_version = version

    def ask(session: ssl.SSLSession | None) -> ssl.SSLSession | None:
        plain = socket.create_connection(("127.0.0.1", running.port), timeout=120)
        client = stack.enter_context(context.wrap_socket(plain, server_hostname="localhost", session=session))
        client.sendall(b"GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert client.recv(100)
        assert not client.session_reused
        return client.session

    async with serve(service.registry, health, tls=mutual) as running:
        with ExitStack() as stack:
            await trio.to_thread.run_sync(ask, await trio.to_thread.run_sync(ask, None))


@pytest.mark.parametrize("is_secure", [False, True])
@pytest.mark.parametrize(
    ("protocol", "requests"),
    [
        ("http/1.1", [b"GET /health HTTP/1.1\r\nhost: x\r\n\r\n"] * 2),
        (
            "h2",
            [PREFACE + bytes.fromhex("000000040000000000"), bytes.fromhex("000008060000000000") + bytes(8)],
        ),
    ],
    ids=["HTTP", "gRPC"],
)
async def test_a_connection_may_be_idle_at_each_stage(
    serve, service, network, mutual: TlsSettings, is_secure: bool, protocol: str, requests: list[bytes]
) -> None:
    clock = ManualClock()

    async def idle() -> None:
        for _ in range(5):
            await trio.testing.wait_all_tasks_blocked()
            clock.advance(200)

    async with serve(
        service.registry,
        health,
        transport=network,
        clock=clock,
        tls=mutual,
        plain=True,
        threads=InlineThreads(),
    ) as running:
        channel = await running.connect()
        if is_secure:
            await idle()
            dialer = TlsDialer(mutual, running.environment, running.log)
            channel = await dialer.secure(channel, "127.0.0.1", protocol)
        for request in requests:
            await idle()
            assert channel.try_receive(1000) is None
            channel.try_send(request)
            await trio.testing.wait_all_tasks_blocked()
            assert channel.try_receive(1000)
