"""Validates gRPC request headers, and builds response headers and trailers.

The checks, their order and their messages match grpc-go's server transport.  Requests that violate HTTP/2
itself have already been rejected.
"""

from collections.abc import Callable, Sequence
from typing import Final

from rusd.rpc.grpc.call import Call
from rusd.rpc.grpc.framing import is_compressed
from rusd.rpc.grpc.metadata import Header, decode_binary, to_headers
from rusd.rpc.grpc.quote import quote
from rusd.rpc.grpc.status import Code, StatusError, encode_message
from rusd.rpc.http2 import encode_static

GRPC: Final = b"application/grpc"


def refusal(headers: Sequence[Header]) -> tuple[bytes, StatusError] | None:
    """Return the HTTP status and gRPC error for invalid request headers, or ``None`` if they are valid.

    For requests that have only common headers (:func:`rusd.rpc.http2.fields.traits`), checking the content
    type is enough.
    """
    names = [name for name, _ in headers]
    hosts = names.count(b"host")
    if hosts > 1:
        return b"400", StatusError(
            Code.INTERNAL,
            f"num values of :authority: {names.count(b':authority')}, num values of host: {hosts}, "
            "both must only have 1 value as per HTTP/2 spec",
        )
    fields = dict(headers)
    content_type = fields.get(b"content-type", b"")
    if not is_grpc(content_type):
        text = f"invalid gRPC request content-type {quote(content_type)}"
        return b"415", StatusError(Code.INVALID_ARGUMENT, text)
    for name, value in headers:
        if name.endswith(b"-bin"):
            try:
                decode_binary(name, value)
            except StatusError as error:
                return b"400", error
    method = fields.get(b":method", b"")
    if method != b"POST":
        text = f"Received a HEADERS frame with :method {quote(method)} which should be POST"
        return b"405", StatusError(Code.INTERNAL, text)
    return None


def no_leader() -> StatusError:
    """Return the error for a call that requires a leader when there is none."""
    return StatusError(Code.UNAVAILABLE, "etcdserver: no leader")


class CallFilter:
    """Decides which calls the server accepts in its current state.

    For example, a learner serves only a few methods.

    ``allowed_paths`` are the methods that may be called, or None for all.  The owner changes them while the
    server runs.  ``refusal`` creates the error for all other methods.

    A test can set ``on_unread``, to learn of each call that fails before its handler gets it.
    """

    __slots__ = ("allowed_paths", "has_leader", "on_unread", "refusal")

    def __init__(
        self, has_leader: Callable[[], bool] = lambda: True, refusal: Callable[[], StatusError] = no_leader
    ) -> None:
        self.has_leader = has_leader
        self.allowed_paths: frozenset[bytes] | None = None
        self.refusal = refusal
        self.on_unread: Callable[[Call, StatusError], None] | None = None

    def error_for(self, path: bytes, needs_leader: bool) -> StatusError | None:
        """Return the error with which the server must refuse a call now, if any."""
        if needs_leader and not self.has_leader():
            return no_leader()
        return None if self.allowed_paths is None or path in self.allowed_paths else self.refusal()


def wants_leader(headers: Sequence[Header]) -> bool:
    """Return whether the call should fail if there is no leader (etcd's ``hasleader`` metadata)."""
    return next((value for name, value in headers if name == b"hasleader"), b"") == b"true"


def server_stopped() -> StatusError:
    """Return the error for calls that are ended because the server is shutting down.

    etcd's clients reconnect automatically after UNAVAILABLE, unless the message is the one from
    :func:`no_leader`.
    """
    return StatusError(Code.UNAVAILABLE, "etcdserver: server stopped")


def is_grpc(content_type: bytes) -> bool:
    """Return whether the content type is ``application/grpc``, with an optional ``+`` or ``;`` subtype."""
    return content_type == GRPC or content_type.startswith((GRPC + b"+", GRPC + b";"))


def reply_type(content_type: bytes) -> bytes:
    """Return the response's content type.  It keeps the request's subtype, always separated by ``+``."""
    subtype = content_type[len(GRPC) + 1 :]
    return GRPC + b"+" + subtype if subtype else GRPC


def response_block(content_type: bytes, encoding: bytes = b"") -> bytes:
    """Return the encoded headers of a successful response, given the request's content type and encoding."""
    headers = [(b":status", b"200"), (b"content-type", reply_type(content_type))]
    if is_compressed(encoding):
        headers.append((b"grpc-encoding", encoding))
    return encode_static(headers)


OK_TRAILERS_BLOCK: Final = encode_static([(b"grpc-status", b"0"), (b"grpc-message", b"")])


def status_trailers(error: StatusError) -> list[Header]:
    """Return the trailers that report ``error`` to the client."""
    return [
        (b"grpc-status", b"%d" % error.code),
        (b"grpc-message", encode_message(error.message)),
        *to_headers(error.trailers),
    ]
