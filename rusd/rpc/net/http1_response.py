"""Serializes HTTP/1.1 response heads.  h11 is ten times slower, because it validates each header."""

from collections.abc import Sequence
from http import HTTPStatus
from typing import Final
from wsgiref.handlers import format_date_time

from rusd.rpc.net.http import Header, HttpResponse

LAST_CHUNK: Final = b"0\r\n\r\n"

_REASONS: Final = {status.value: status.phrase for status in HTTPStatus}
_WITHOUT_LINE_BREAKS: Final = bytes.maketrans(b"\r\n\0", b"   ")


def response_head(
    response: HttpResponse, length: int | None, now: float, *, is_last: bool, may_chunk: bool
) -> bytes:
    """Serialize the status line and headers.  ``length`` is the body size, or None if it is unknown.

    ``now`` is used for the Date header.  ``is_last`` means that the connection closes after this response.
    """
    status, headers = response.status, response.headers
    reason = _REASONS.get(status) or f"status code {status}"  # as in Go
    fields = b"".join(
        [b"%b: %b\r\n" % (name, value.translate(_WITHOUT_LINE_BREAKS)) for name, value in headers]
    )
    lines = b"HTTP/1.1 %d %b\r\n%bDate: %b\r\n" % (
        status,
        reason.encode(),
        fields,
        format_date_time(now).encode(),
    )
    if not has_length(headers):
        if length is not None:
            lines += b"content-length: %d\r\n" % length
        elif may_chunk:
            lines += b"Transfer-Encoding: chunked\r\n"
    return lines + (b"Connection: close\r\n\r\n" if is_last else b"\r\n")


def has_length(headers: Sequence[Header]) -> bool:
    """Return whether ``headers`` include Content-Length."""
    return any(name.lower() == b"content-length" for name, _ in headers)
