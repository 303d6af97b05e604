"""Finds out which protocol a new connection speaks, by its first bytes.

etcd serves gRPC and HTTP/1.1 on the same port.  HTTP/2 begins with a fixed preface (RFC 9113 §3.4), and TLS
with the type of a handshake record (RFC 8446 §5.1).  Everything else is taken for HTTP/1.1, whose parser
answers with an error if it is not.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from enum import Enum

from rusd.environment import Channel
from rusd.rpc.http2 import PREFACE

_TLS_HANDSHAKE = 0x16
_RECEIVE_BYTES = 64 * 1024


WaitReadable = Callable[[Channel], Awaitable[None]]


class Protocol(Enum):
    """The protocol of a new connection."""

    TLS = "tls"
    HTTP2 = "http2"
    HTTP1 = "http1"
    NONE = "none"  # it closed the connection before this was known


def classify(first: bytes) -> Protocol | None:
    """Return the protocol that begins with ``first``, or ``None`` if more bytes are needed."""
    if not first:
        return None
    if first[0] == _TLS_HANDSHAKE:
        return Protocol.TLS
    if first.startswith(PREFACE):
        return Protocol.HTTP2
    return None if PREFACE.startswith(first) else Protocol.HTTP1


async def wait_readable(channel: Channel) -> None:
    """Wait until ``channel`` can be read."""
    await channel.wait_readable()


async def receive_some(channel: Channel, wait: WaitReadable) -> bytes:
    """Return the next bytes, or ``b""`` if the client has closed the connection."""
    while (data := channel.try_receive(_RECEIVE_BYTES)) is None:
        await wait(channel)
    return data


async def sniff(channel: Channel, wait: WaitReadable, data: bytes = b"") -> tuple[Protocol, bytes]:
    """Read until the protocol is known; return it with all bytes read.  Raises what the channel raises.

    ``wait`` is only called if nothing has come yet.  Most clients send something before they are served.
    ``data`` was read before.
    """
    while (protocol := classify(data)) is None:
        more = await receive_some(channel, wait)
        if not more:
            return Protocol.NONE, data
        data += more
    return protocol, data
