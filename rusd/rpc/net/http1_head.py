"""Parses the head of an HTTP/1.1 request: its request line and headers.  Sans-IO.

h11 rejects some requests that Go's server accepts: ones with leading empty lines or a non-ASCII target.  Its
header regex also takes seconds on 20,000 spaces.  So the headers are split here, and h11 sees only the ones
that control message framing and the connection.
"""

import re
from typing import NamedTuple
from urllib.parse import quote_from_bytes

import h11

from rusd.rpc.net.http import Header

_END = re.compile(rb"\n\r?\n")
_ASCII = bytes(range(128))
_EMPTY_LINE_BYTES = 4
"""The maximum number of line break bytes to skip before a request.

Some clients follow a POST body with a line break that isn't counted in its length.
"""

_LONGEST_LINE_BYTES = 64 * 1024

_NAME = re.compile(rb"[-!#$%&'*+.^_`|~0-9A-Za-z]++")
_CONTROL = re.compile(rb"[\x00\x0b\x0c\r]")
_FOLD = re.compile(rb"\n[ \t]++")
_FOR_H11 = frozenset((b"connection", b"content-length", b"expect", b"host", b"transfer-encoding", b"upgrade"))
_FOR_H11_BYTES = 8 * 1024
_SIMPLE_LINE = re.compile(rb"(GET|POST) (/[!-~]*+) HTTP/1\.1\r")


class SimpleHead(NamedTuple):
    """The head of an HTTP/1.1 GET or POST request that has a known body length and needs no negotiation.

    Nearly all requests are like this.  They bypass h11, which takes longer to parse one than the server takes
    to handle a put.
    """

    method: str
    target: str
    length: int
    keeps_alive: bool


class Head:
    """A request line with its headers, whose names are in lower case.  ``size`` is their total size in bytes.

    Raises :class:`h11.RemoteProtocolError` if the headers that h11 needs are too large.
    """

    def __init__(self, line: bytes, headers: list[Header], size: int) -> None:
        self.size = size
        self.headers = headers
        self._line = line
        self._framing = [field for field in headers if field[0] in _FOR_H11]
        if size > _FOR_H11_BYTES and len(self.for_h11) - len(line) > _FOR_H11_BYTES:
            raise _too_large(f"the Host, Connection and similar headers exceed {_FOR_H11_BYTES} bytes")
        self.simple = self._as_simple()

    @property
    def for_h11(self) -> bytes:
        """The head with only those headers that h11 needs."""
        return b"%s\n%s\r\n" % (self._line, b"".join([b"%s: %s\r\n" % field for field in self._framing]))

    @property
    def asks_to_close(self) -> bool:
        """Whether the client wants the connection closed after the response."""
        options = b",".join([value for name, value in self._framing if name == b"connection"])
        return b"close" in [option.strip() for option in options.lower().split(b",")]

    def _as_simple(self) -> SimpleHead | None:
        line, fields = _SIMPLE_LINE.fullmatch(self._line), dict(self._framing)
        if line is None or len(fields) < len(self._framing) or fields.pop(b"host", None) is None:
            return None
        length = fields.pop(b"content-length", b"0")
        connection = fields.pop(b"connection", b"keep-alive").lower()
        if fields or not length.isdigit() or len(length) > 9 or connection not in (b"keep-alive", b"close"):
            return None
        return SimpleHead(line[1].decode(), line[2].decode(), int(length), connection != b"close")


class Received:
    """A buffer of received, unparsed bytes.  ``max_bytes`` and ``max_headers`` limit each request head."""

    def __init__(self, *, max_bytes: int, max_headers: int) -> None:
        self._data = bytearray()
        self._max_bytes = max_bytes
        self._max_headers = max_headers
        self._searched = 0

    def __len__(self) -> int:
        return len(self._data)

    def add(self, data: bytes) -> None:
        """Append bytes from the client."""
        self._data += data

    def put_back(self, data: bytes) -> None:
        """Push back the bytes that h11 did not consume after a request."""
        self._data[:0] = data

    def take(self, max_bytes: int) -> bytes:
        """Remove and return up to ``max_bytes`` bytes."""
        data = bytes(self._data[:max_bytes])
        del self._data[:max_bytes]
        return data

    def take_head(self) -> Head | None:
        """Remove and return the next head, if it is complete.  Raises :class:`h11.RemoteProtocolError`."""
        data = self._data
        start = data[:_EMPTY_LINE_BYTES]
        skipped = len(start) - len(start.lstrip(b"\r\n"))
        if len(data) > skipped and data[skipped] <= ord(" "):  # binary data, which may have no line at all
            raise h11.RemoteProtocolError("illegal request line")
        end = _END.search(data, max(skipped, self._searched - 2))
        if (end.end() if end else len(data)) > self._max_bytes:
            raise _too_large(f"the headers exceed {self._max_bytes} bytes")
        if end is None:
            self._searched = len(data)
            return None
        self._searched = 0
        line, _, headers = self.take(end.end())[skipped:].partition(b"\n")
        if len(line) > _LONGEST_LINE_BYTES:
            raise h11.RemoteProtocolError(f"the URL exceeds {_LONGEST_LINE_BYTES} bytes", 414)
        if headers.count(b"\n") - 1 > self._max_headers:
            raise _too_large(f"the request has more than {self._max_headers} headers")
        if not line.isascii():
            line = quote_from_bytes(line, safe=_ASCII).encode()
        return Head(line, _split(headers), len(line) + len(headers))


def _split(lines: bytes) -> list[Header]:
    """Parse a block of header lines that ends with an empty line."""
    headers = []
    for line in _FOLD.sub(b" ", lines.replace(b"\r\n", b"\n")).split(b"\n")[:-2]:
        name, colon, value = line.partition(b":")
        if not colon or not _NAME.fullmatch(name) or _CONTROL.search(value):
            raise h11.RemoteProtocolError(f"illegal header line: {line[:100]!r}")
        headers.append((name.lower(), value.strip(b" \t")))
    return headers


def _too_large(reason: str) -> h11.RemoteProtocolError:
    return h11.RemoteProtocolError(reason, error_status_hint=431)
