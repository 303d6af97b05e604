"""A sans-IO implementation of HTTP/2 (RFC 9113) for clients and servers, independent of gRPC.

=============  =====================================================================
connection     parses frames and reports them.  Start reading here
sending        sends headers and data, and queues them for flow control
streams        the states of a stream as a table; flow-control windows
hpack          header compression (RFC 7541)
fields         validates header fields
settings       the values of SETTINGS
floods         limits on useless work that a peer causes
events         Role, and Events: the callbacks of a connection
frames         constants and builders of the frame layer
errors         error codes and exceptions
=============  =====================================================================

PRIORITY frames are checked, but have no effect.  PUSH_PROMISE is an error.  Unknown types and flags are
ignored, and padding counts towards the window.

The peer may change its settings at any time.  A lower initial window shrinks the windows of open streams,
even below zero.  A smaller HPACK table is acknowledged in the next header block.  Our own settings apply once
the peer has acknowledged them.
"""

from rusd.rpc.http2.connection import Connection
from rusd.rpc.http2.errors import ErrorCode, NoNewStreamsError, StreamStateError
from rusd.rpc.http2.events import Events, Role
from rusd.rpc.http2.floods import FloodLimits
from rusd.rpc.http2.frames import PREFACE
from rusd.rpc.http2.hpack import encode_static
from rusd.rpc.http2.sending import Sender
from rusd.rpc.http2.settings import Settings

__all__ = [
    "PREFACE",
    "Connection",
    "ErrorCode",
    "Events",
    "FloodLimits",
    "NoNewStreamsError",
    "Role",
    "Sender",
    "Settings",
    "StreamStateError",
    "encode_static",
]
