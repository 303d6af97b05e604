"""Real listening sockets."""

import errno
import os
import socket
from contextlib import ExitStack, closing
from typing import Any

import pytest
import trio
import trio.testing

from rusd.environment import SocketTransport, system


async def test_other_tasks_run_while_many_clients_connect() -> None:
    listener = await SocketTransport().listen("127.0.0.1", 0)
    turns = 0

    async def other() -> None:
        nonlocal turns
        while True:
            await trio.lowlevel.checkpoint()
            turns += 1

    with ExitStack() as clients:
        for _ in range(100):
            clients.enter_context(socket.create_connection(listener.address))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(other)
            for _ in range(100):
                (await listener.accept()).close()
            nursery.cancel_scope.cancel()
    listener.close()

    assert turns > 50


@pytest.mark.parametrize("is_waiting", [False, True])
async def test_closing_a_listener_ends_the_accepting_task(is_waiting: bool) -> None:
    listener = await SocketTransport().listen("127.0.0.1", 0)

    async def accept() -> None:
        with pytest.raises(trio.ClosedResourceError):
            await listener.accept()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(accept)
        if is_waiting:
            await trio.testing.wait_all_tasks_blocked()
        listener.close()


@pytest.mark.parametrize("wait", ["wait_readable", "wait_writable"])
async def test_waiting_on_a_closed_channel_reports_that_it_is_closed(wait: str) -> None:
    transport = SocketTransport()
    with closing(await transport.listen("127.0.0.1", 0)) as listener:
        channel = await transport.connect(*listener.address)
        channel.close()
        with pytest.raises(trio.ClosedResourceError):
            await getattr(channel, wait)()


def has_ipv6() -> bool:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


@pytest.mark.skipif(not has_ipv6(), reason="this machine has no IPv6")
@pytest.mark.parametrize("host", ["0.0.0.0", "::"])
@pytest.mark.parametrize(("client", "shown"), [("127.0.0.1", "127.0.0.1"), ("::1", "[::1]")])
async def test_a_wildcard_address_listens_on_ipv4_and_ipv6(host: str, client: str, shown: str) -> None:
    with closing(await SocketTransport().listen(host, 0)) as listener:
        port = listener.address[1]
        assert (listener.address, listener.name) == ((host, port), f"[::]:{port}")
        with socket.create_connection((client, port)) as sock, closing(await listener.accept()) as channel:
            assert channel.peer == f"{shown}:{sock.getsockname()[1]}"


@pytest.mark.parametrize("host", ["0.0.0.0", "::"])
async def test_without_ipv6_a_wildcard_address_listens_on_ipv4(host: str, monkeypatch: Any) -> None:
    class OnlyIpv4(socket.socket):
        def __init__(self, family: int) -> None:
            if family == socket.AF_INET6:
                raise OSError(errno.EAFNOSUPPORT, "Address family not supported by protocol")
            super().__init__(family)

    monkeypatch.setattr(socket, "socket", OnlyIpv4)
    with closing(await SocketTransport().listen(host, 0)) as listener:
        assert listener.name == f"0.0.0.0:{listener.address[1]}"


@pytest.mark.skipif(not system.IS_LINUX, reason="imitates macOS on Linux")
@pytest.mark.parametrize("like_macos", [False, True])
async def test_an_accepted_connection_has_the_idle_time_of_keepalive(like_macos, monkeypatch) -> None:
    option = socket.TCP_KEEPIDLE
    with socket.create_server(("127.0.0.1", 0)) as sock:
        address = sock.getsockname()
        with closing(await SocketTransport(listening={address: sock}).listen(*address)) as listener:
            if like_macos:
                monkeypatch.setattr(system, "IS_LINUX", False)
                monkeypatch.delattr(socket, "TCP_KEEPIDLE")
                monkeypatch.setattr(socket, "TCP_KEEPALIVE", option, raising=False)
                sock.setsockopt(socket.IPPROTO_TCP, option, 7200)  # so that there is nothing to inherit
            with socket.create_connection(address), closing(await listener.accept()) as channel:
                with socket.socket(fileno=os.dup(channel.fileno())) as accepted:
                    assert accepted.getsockopt(socket.IPPROTO_TCP, option) == 30
