"""The network code, which reads calls from sockets and passes them to their handlers.  Only its gRPC client
is public.

===============  ====================================================================
server           serves a listener: accepting, telling protocols apart, draining
grpc_connection  a client's HTTP/2 connection and the tasks of its handlers
link             moves bytes between a socket and an HTTP/2 connection.  Start reading here
poller           the one task that reads for all idle connections
flusher          one send per connection for what is written outside turns
streams          what the task of a handler waits on
watchdog         time-outs of an HTTP/2 connection; keepalive pings
timer            the task behind deadlines and time-outs
http1            a client's HTTP/1.1 connection
web              ordinary HTTP requests on a client's HTTP/2 connection
http             requests and responses, for http1 and its handlers
client           calls to another server
tls              encrypted connections, and their handshakes
openssl          one TLS connection in OpenSSL
callbacks        what OpenSSL asks during a handshake; handshake_records finds the certificates for it
tls_files        makes OpenSSL's context from certificates, keys and CAs
admission        slows down hosts whose handshakes stall
certificates     a server's certificates, and what those of clients must say
issuing          makes certificates and keys
self_signed      certificates for --auto-tls
sniff            which protocol a connection speaks
limits           what clients can make a server do or keep
===============  ====================================================================
"""

from typing import TYPE_CHECKING

from rusd.rpc.net.flusher import Flusher
from rusd.rpc.net.http import HttpHandler, HttpRequest, HttpResponse
from rusd.rpc.net.limits import ConnectionLimits
from rusd.rpc.net.server import Server

if TYPE_CHECKING:
    from rusd.rpc.net.client import Answer, Client, ClientStream, connect

__all__ = [
    "Answer",
    "Client",
    "ClientStream",
    "ConnectionLimits",
    "Flusher",
    "HttpHandler",
    "HttpRequest",
    "HttpResponse",
    "Server",
    "connect",
]


def __getattr__(name: str) -> object:
    """Import the client on first use, because a member without peers needs none."""
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from rusd.rpc.net import client

    return getattr(client, name)
