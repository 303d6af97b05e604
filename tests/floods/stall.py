"""Thousands of TLS handshakes that stall: ``python -m tests.floods.stall PORT CONNECTIONS SECONDS CURVE``.

Each connection sends the first message of a handshake and then nothing more.
"""

import contextlib
import select
import socket
import ssl
import sys
import time

CONNECTING_AT_ONCE = 500


def client_hello(curve: str) -> bytes:
    """Return the first bytes of a TLS client that offers only ``curve``, which is an OpenSSL name."""
    context = ssl.create_default_context()
    context.set_ecdh_curve(curve)
    outgoing = ssl.MemoryBIO()
    client = context.wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname="localhost")
    with contextlib.suppress(ssl.SSLWantReadError):
        client.do_handshake()
    return outgoing.read()


def main(port: int, connections: int, seconds: float, curve: str) -> None:
    """Open connections as fast as the server accepts them, and keep them open for ``seconds``."""
    hello = client_hello(curve)
    connecting: dict[int, socket.socket] = {}
    stalled: list[socket.socket] = []
    poll = select.poll()
    print("ready", flush=True)
    sys.stdin.readline()
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        while len(connecting) < CONNECTING_AT_ONCE and len(connecting) + len(stalled) < connections:
            sock = socket.socket()
            sock.setblocking(False)
            sock.connect_ex(("127.0.0.1", port))
            connecting[sock.fileno()] = sock
            poll.register(sock, select.POLLOUT)
        for descriptor, _ in poll.poll(50):
            poll.unregister(descriptor)
            sock = connecting.pop(descriptor)
            with contextlib.suppress(OSError):
                sock.send(hello)
            stalled.append(sock)
    print(len(stalled), flush=True)


if __name__ == "__main__":
    main(int(sys.argv[1]), int(sys.argv[2]), float(sys.argv[3]), sys.argv[4])
