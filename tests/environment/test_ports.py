"""Ports that stay reserved while a server is down."""

import socket

import pytest

from rusd.environment.system.ports import reserve_fixed_port, reserve_port
from rusd.testing.ports import free_port

HOST = "127.0.0.1"


@pytest.mark.usefixtures("each_system")
def test_a_reserved_port_refuses_clients_unless_its_server_listens():
    with reserve_port() as reserved:
        address = reserved.getsockname()
        for _ in range(2):
            with pytest.raises(ConnectionRefusedError):
                socket.create_connection(address, timeout=60)
            with socket.create_server(address, reuse_port=True) as server, socket.create_connection(address):
                server.accept()[0].close()


@pytest.mark.usefixtures("each_system")
def test_a_port_that_is_reserved_or_in_use_is_not_reserved_again():
    port = free_port()
    with reserve_fixed_port(HOST, port), pytest.raises(OSError, match="in use"):
        reserve_fixed_port(HOST, port)
    with socket.create_server((HOST, port), reuse_port=True), pytest.raises(OSError, match="in use"):
        reserve_fixed_port(HOST, port)


@pytest.mark.usefixtures("like_macos")
def test_on_macos_no_tcp_socket_holds_the_port_because_it_would_let_clients_hang():
    with reserve_port() as reserved, socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        probe.bind(reserved.getsockname())
        assert reserved.type == socket.SOCK_DGRAM
