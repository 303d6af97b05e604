"""gRPC's status codes, and their encoding in HTTP/2 headers.

The codes, and the percent-encoding of ``grpc-message``, are described in gRPC's "PROTOCOL-HTTP2" and "Status
codes" documents.  Where they leave room for interpretation, this module follows grpc-go, because etcd's
clients expect that.
"""

import re
from collections.abc import Sequence
from enum import IntEnum
from typing import Final


class Code(IntEnum):
    """gRPC's status codes."""

    OK = 0
    CANCELLED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16


GO_NAMES: Final = (
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
)

DEADLINE_EXCEEDED_TEXT: Final = "context deadline exceeded"
CANCELLED_TEXT: Final = "context canceled"


class StatusError(Exception):
    """A gRPC status other than OK.

    A handler raises it to fail its call, and the client raises it to the caller.  ``trailers`` is metadata
    that is sent with the status.
    """

    def __init__(self, code: Code, message: str = "", trailers: Sequence[tuple[str, bytes]] = ()) -> None:
        super().__init__(code, message)
        self.code = code
        self.message = message
        self.trailers = tuple(trailers)

    def again(self) -> StatusError:
        """Return a copy of this error.  Use it to raise an error that is stored in an object.

        Raising the original could create a reference cycle: from the error to its traceback, to the frames,
        and back to the object that stores the error.
        """
        return StatusError(self.code, self.message, self.trailers)

    def __str__(self) -> str:
        """Format the error as Go does, because etcd includes this text in some responses."""
        return f"rpc error: code = {GO_NAMES[self.code]} desc = {self.message}"


def unexpected_error(error: Exception) -> StatusError:
    """Return the status for a call whose handler raised the unexpected exception ``error``."""
    return StatusError(Code.UNKNOWN, f"unexpected error in handler: {type(error).__name__}")


def deadline_exceeded() -> StatusError:
    """Return the status of a call whose deadline has passed."""
    return StatusError(Code.DEADLINE_EXCEEDED, DEADLINE_EXCEEDED_TEXT)


# -- grpc-message ----------------------------------------------------------------

# Everything but printable ASCII; also "%", and a space at either end, which RFC 9113 §8.2.1 forbids.
_UNSAFE: Final = re.compile(rb"[^ -$&-~]|\A | \Z")
_ESCAPE: Final = re.compile(rb"%([0-9A-Fa-f]{2})")


def encode_message(message: str) -> bytes:
    """Return the ``grpc-message`` value for ``message``: UTF-8, with all but printable ASCII as ``%XX``."""
    return _UNSAFE.sub(lambda match: b"%%%02X" % match[0][0], message.encode("utf-8", "replace"))


def decode_message(value: bytes) -> str:
    """Decode a ``grpc-message`` value.  Malformed escapes are left unchanged."""
    return _ESCAPE.sub(lambda match: bytes((int(match[1], 16),)), value).decode("utf-8", "replace")


# -- for clients: the status of responses without grpc-status ----------------------------

_FROM_HTTP_STATUS: Final = {
    400: Code.INTERNAL,
    401: Code.UNAUTHENTICATED,
    403: Code.PERMISSION_DENIED,
    404: Code.UNIMPLEMENTED,
    429: Code.UNAVAILABLE,
    502: Code.UNAVAILABLE,
    503: Code.UNAVAILABLE,
    504: Code.UNAVAILABLE,
}

# Keyed by the error codes of RFC 9113 §7.  All others mean INTERNAL.
_FROM_RESET: Final = {
    0x3: Code.RESOURCE_EXHAUSTED,  # FLOW_CONTROL_ERROR
    0x7: Code.UNAVAILABLE,  # REFUSED_STREAM
    0x8: Code.CANCELLED,  # CANCEL
    0xB: Code.RESOURCE_EXHAUSTED,  # ENHANCE_YOUR_CALM
    0xC: Code.PERMISSION_DENIED,  # INADEQUATE_SECURITY
}


def code_from_http_status(status: int) -> Code:
    """Return the code for a response without ``grpc-status``, using gRPC's "HTTP to gRPC status" mapping."""
    return _FROM_HTTP_STATUS.get(status, Code.UNKNOWN)


def code_from_reset(error_code: int) -> Code:
    """Return the code for a stream that ended in RST_STREAM with ``error_code``."""
    return _FROM_RESET.get(error_code, Code.INTERNAL)
