"""HTTP/2 error codes and exceptions (RFC 9113 §5.4 and §7).

A protocol violation by the *peer* is never raised out of this package.  It results in RST_STREAM or GOAWAY,
and an :class:`~rusd.rpc.http2.events.Events` callback.  Misuse by the *caller* raises
:class:`StreamStateError` or :class:`NoNewStreamsError`.
"""

from enum import IntEnum


class ErrorCode(IntEnum):
    """The codes of RFC 9113 §7.  A peer may send others, which are passed on as plain integers."""

    NO_ERROR = 0x0
    PROTOCOL_ERROR = 0x1
    INTERNAL_ERROR = 0x2
    FLOW_CONTROL_ERROR = 0x3
    SETTINGS_TIMEOUT = 0x4
    STREAM_CLOSED = 0x5
    FRAME_SIZE_ERROR = 0x6
    REFUSED_STREAM = 0x7
    CANCEL = 0x8
    COMPRESSION_ERROR = 0x9
    CONNECT_ERROR = 0xA
    ENHANCE_YOUR_CALM = 0xB
    INADEQUATE_SECURITY = 0xC
    HTTP_1_1_REQUIRED = 0xD


class Http2Error(Exception):
    """The base class of this package's exceptions."""


class StreamStateError(Http2Error):
    """The caller tried to send on a stream after it had sent END_STREAM."""


class NoNewStreamsError(Http2Error):
    """A client can't open a stream, for example because of the peer's limit or its GOAWAY."""


class ConnectionViolationError(Http2Error):
    """The peer caused a connection error.  This is always caught within the package."""

    def __init__(self, code: ErrorCode, reason: str) -> None:
        super().__init__(reason)
        self.code = code
        self.reason = reason


class MalformedMessageError(Http2Error):
    """A message's header fields are malformed (RFC 9113 §8.1.1).

    This is always caught within the package.
    """
