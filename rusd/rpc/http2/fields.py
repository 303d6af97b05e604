"""Validates the header fields of requests, responses and trailers (RFC 9113 §8).

The HPACK decoder validates individual fields with :func:`is_sound`, once per literal.  The other functions
here rely on that, and check only the section as a whole: pseudo-headers, connection-specific fields and
content-length.
"""

import re
from typing import Final

from rusd.rpc.http2.errors import MalformedMessageError

_METHOD: Final = 1
_SCHEME: Final = 2
_PATH: Final = 4
_AUTHORITY: Final = 8
_STATUS: Final = 16
_FORBIDDEN: Final = -1
_TE: Final = -2
_CONTENT_LENGTH: Final = -3

_SPECIAL: Final[dict[bytes, int]] = {
    b":method": _METHOD,
    b":scheme": _SCHEME,
    b":path": _PATH,
    b":authority": _AUTHORITY,
    b":status": _STATUS,
    b"connection": _FORBIDDEN,
    b"proxy-connection": _FORBIDDEN,
    b"keep-alive": _FORBIDDEN,
    b"transfer-encoding": _FORBIDDEN,
    b"upgrade": _FORBIDDEN,
    b"te": _TE,
    b"content-length": _CONTENT_LENGTH,
}

_REQUIRED: Final = _METHOD | _SCHEME | _PATH

REGULAR: Final = 16
UNCOMMON: Final = 32
UNSOUND: Final = 64
"""Bit flags that classify a field; see :func:`traits`.  The lower bits identify the pseudo-headers."""

COMMON_REQUESTS: Final = frozenset({_REQUIRED | REGULAR, _REQUIRED | _AUTHORITY | REGULAR})
"""The combinations of :func:`traits` that are known to pass :func:`check_request`.  Others may pass too."""

_COMMON_NAMES: Final = frozenset(
    {
        b"accept",
        b"accept-encoding",
        b"authorization",
        b"client-api-version",
        b"content-type",
        b"grpc-accept-encoding",
        b"grpc-encoding",
        b"grpc-timeout",
        b"token",
        b"user-agent",
    }
)
"""Names of regular fields that may appear in a request any number of times, in any order, with any value."""
_MAX_LENGTH_DIGITS: Final = 18

# §8.2.1 forbids control characters, upper case, non-ASCII and inner colons in names.  Other characters that
# RFC 9110 excludes from tokens (quotes, brackets) are accepted, as in other implementations.
_NAME: Final = re.compile(rb":(?:method|scheme|path|authority|status)|[!-9;-@\[-~]+").fullmatch
# A value has no NUL, CR or LF, and no white space at either end.  This form is fast for long values.
_VALUE: Final = re.compile(rb"(?:[^\x00\r\n \t](?:[^\x00\r\n]*[^\x00\r\n \t])?)?").fullmatch


def is_sound(name: bytes, value: bytes) -> bool:
    """Return whether a field is well-formed: a lower-case name or known pseudo-header, with a valid value."""
    return (name in _COMMON_NAMES or _NAME(name) is not None) and is_sound_value(value)


def is_sound_value(value: bytes) -> bool:
    """Return whether ``value`` is a well-formed field value."""
    # Most values are plain words, for which isalnum takes half the time.
    return value.isalnum() or _VALUE(value) is not None


def traits(name: bytes, value: bytes) -> int:
    """Return a bit that classifies a field: a pseudo-header, :data:`REGULAR` or :data:`UNCOMMON`.

    A request whose bits are in :data:`COMMON_REQUESTS` needs no further field validation.  The HPACK decoder
    stores the bit with each table entry, because most requests repeat the fields of earlier ones.
    """
    if name in _COMMON_NAMES or (name == b"te" and value == b"trailers"):
        return REGULAR
    if name == b":method":
        return _METHOD if value == b"POST" else UNCOMMON
    kind = _SPECIAL.get(name, 0)
    return kind if value and 0 < kind < _STATUS else UNCOMMON


def check_request(headers: list[tuple[bytes, bytes]]) -> int:
    """Check a request's header section (§8.3.1); return its content-length, or -1.

    Raises :class:`MalformedMessageError`.
    """
    seen = 0
    regular = connect = False
    length = -1
    for name, value in headers:
        kind = _SPECIAL.get(name)
        if kind is None:
            regular = True
        elif kind > 0:
            if regular or seen & kind or kind == _STATUS:
                raise MalformedMessageError(f"pseudo-header {name!r} repeated or misplaced")
            if not value and kind != _AUTHORITY:
                raise MalformedMessageError(f"pseudo-header {name!r} is empty")
            seen |= kind
            if kind == _METHOD:
                connect = value == b"CONNECT"
        elif kind == _TE and value == b"trailers":  # gRPC sends this with each request
            regular = True
        else:
            regular = True
            length = _check_special(kind, name, value, length)
    if connect:
        if seen != _METHOD | _AUTHORITY:
            raise MalformedMessageError("CONNECT takes :method and :authority only")
    elif seen & _REQUIRED != _REQUIRED:
        raise MalformedMessageError("a request needs :method, :scheme and :path")
    return length


def check_response(headers: list[tuple[bytes, bytes]]) -> tuple[bool, int]:
    """Check a response's header section (§8.3.2); return (informational, content-length or -1).

    Raises :class:`MalformedMessageError`.
    """
    status = b""
    regular = False
    length = -1
    for name, value in headers:
        kind = _SPECIAL.get(name)
        if kind is None:
            regular = True
        elif kind > 0:
            if regular or status or kind != _STATUS:
                raise MalformedMessageError(f"pseudo-header {name!r} repeated or misplaced")
            status = value
        else:
            regular = True
            length = _check_special(kind, name, value, length)
    if len(status) != 3 or not status.isdigit():
        raise MalformedMessageError("a response needs a :status of three digits")
    return status[0] == ord("1"), length


def check_trailers(headers: list[tuple[bytes, bytes]]) -> None:
    """Check that a trailer section has no pseudo-headers or connection-specific fields (§8.1).

    Raises :class:`MalformedMessageError`.
    """
    for name, value in headers:
        kind = _SPECIAL.get(name)
        if kind is None:
            continue
        if kind > 0:
            raise MalformedMessageError(f"pseudo-header {name!r} in trailers")
        _check_special(kind, name, value, -1)


def _check_special(kind: int, name: bytes, value: bytes, length: int) -> int:
    """Check a field that HTTP/2 restricts (§8.2.2); return the content-length known so far."""
    if kind == _FORBIDDEN:
        raise MalformedMessageError(f"connection-specific field {name!r}")
    if kind == _TE:
        if value != b"trailers":
            raise MalformedMessageError("te may only be trailers")
        return length
    if not value.isdigit() or len(value) > _MAX_LENGTH_DIGITS or length not in (-1, int(value)):
        raise MalformedMessageError("bad content-length")
    return int(value)
