"""Detects a new connection's protocol from its first bytes.

etcd serves gRPC and HTTP/1.1 on the same port.  HTTP/2 starts with a fixed preface (RFC 9113 §3.4), and TLS
with the handshake record type (RFC 8446 §5.1).  Anything else is assumed to be HTTP/1.1, whose parser
responds with an error if it is not.
"""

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
    NONE = "none"  # the client disconnected before its protocol was known


def classify(first: bytes) -> Protocol | None:
    """Identify the protocol from a connection's ``first`` bytes.  Return ``None`` if more are needed."""
    if not first:
        return None
    if first[0] == _TLS_HANDSHAKE:
        return Protocol.TLS
    if first.startswith(PREFACE):
        return Protocol.HTTP2
    return None if PREFACE.startswith(first) else Protocol.HTTP1


async def wait_readable(channel: Channel) -> None:
    """Wait until ``channel`` is readable."""
    await channel.wait_readable()


async def receive_some(channel: Channel, wait: WaitReadable) -> bytes:
    """Return the next bytes, or ``b""`` if the client has closed the connection."""
    while (data := channel.try_receive(_RECEIVE_BYTES)) is None:
        await wait(channel)
    return data


async def sniff(channel: Channel, wait: WaitReadable, data: bytes = b"") -> tuple[Protocol, bytes]:
    """Read until the protocol is known, and return it with all bytes read.  Channel errors propagate.

    ``data`` is input that was already read.  ``wait`` is called only if no input is available; most clients
    have sent some by the time they are served.
    """
    while (protocol := classify(data)) is None:
        more = await receive_some(channel, wait)
        if not more:
            return Protocol.NONE, data
        data += more
    return protocol, data
