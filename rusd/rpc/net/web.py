"""Serves plain HTTP requests over HTTP/2, with the same handlers as HTTP/1.1."""

from collections.abc import Sequence
from contextlib import aclosing
from functools import partial
from typing import Final
from wsgiref.handlers import format_date_time

import trio

from rusd.base.logs import Logger
from rusd.base.tasks.signal import Signal
from rusd.environment import Clock
from rusd.rpc.grpc.status import Code, StatusError
from rusd.rpc.grpc.web_call import WebCall
from rusd.rpc.net.http import Header, HttpHandler, HttpRequest, HttpResponse
from rusd.rpc.net.streams import LongAnswerParts

_PART_BYTES: Final = 64 * 1024
_BODY_PART_BYTES: Final = 8 * 1024
_HANDLER_BYTES: Final = 2 * 1024
"""The memory charged per handler.  It is small enough that the limit on open calls is reached first."""

_PLAIN_TEXT: Final = (b"content-type", b"text/plain; charset=utf-8")
_ONLY_HTTP1: Final = frozenset((b"connection", b"keep-alive", b"transfer-encoding", b"upgrade"))


async def answer(call: WebCall, handler: HttpHandler, clock: Clock, log: Logger) -> None:
    """Pass the request in ``call`` to ``handler``, and send its response."""
    request = _request(call)
    call.hold(_HANDLER_BYTES)
    response = HttpResponse(413, [_PLAIN_TEXT], b"request body too large")
    if not call.too_large:
        try:
            answered = await handler(request)
            if isinstance(answered, HttpResponse):  # a WebSocket needs a header that HTTP/2 forbids
                response = answered
        except Exception as error:
            log.error("http handler failed", path=request.target, error=error)
            response = HttpResponse(500, [_PLAIN_TEXT], b"Internal Server Error\n")
    call.hold(len(response.body) if isinstance(response.body, bytes) else response.held_bytes)
    headers = [(name.lower(), value) for name, value in response.headers]
    headers.append((b"date", format_date_time(clock.time()).encode()))
    body = response.body
    if isinstance(body, bytes) and not any(name == b"content-length" for name, _ in headers):
        headers.append((b"content-length", b"%d" % len(body)))
    call.begin([(b":status", b"%d" % response.status), *_allowed(headers)])
    parts = LongAnswerParts(call)
    if not isinstance(body, bytes):
        try:
            async with aclosing(body):
                if request.method != "HEAD":
                    async for part in body:
                        await _send_part(call, parts, part, response.whole_lines)
                        del part  # a watch may wait for days
        except ConnectionAbortedError:  # the body can't be completed, so reset the stream
            raise StatusError(Code.UNAVAILABLE, "the response is incomplete") from None
    elif request.method != "HEAD":
        for start in range(0, len(body), _PART_BYTES):
            await parts.send(body[start : start + _PART_BYTES])
    call.end()


async def _send_part(call: WebCall, parts: LongAnswerParts, part: bytes, whole_lines: bool) -> None:
    start = 0
    while whole_lines and (end := part.find(b"\n", start, -1) + 1):
        call.send_part(part[start:end])
        start = end
    await parts.send(part[start:])


def _request(call: WebCall) -> HttpRequest:
    fields = dict(call.headers)
    headers = [(name, value) for name, value in call.headers if not name.startswith(b":")]
    if b"host" not in fields:
        headers.append((b"host", fields.get(b":authority", b"")))
    return HttpRequest(
        method=fields.get(b":method", b"").decode("latin-1"),
        target=call.path,
        headers=headers,
        body=b"" if call.is_streamed else bytes(call.body),
        peer=call.peer,
        secure=True,
        identity=call.identity,
        receive_body=partial(_receive_body, call) if call.is_streamed else None,
        is_abandoned=call.is_abandoned,
        hold=call.hold,
    )


async def _receive_body(call: WebCall) -> bytes:
    """Return the next bytes of a streamed body, or ``b""`` at its end."""
    await trio.lowlevel.checkpoint()
    while call.open and not call.body and not call.ended:
        arrived = Signal()
        call.on_body = arrived.set
        await arrived.wait()
    return call.take(_BODY_PART_BYTES) if call.open else b""


def _allowed(headers: Sequence[Header]) -> Sequence[Header]:
    """Leave out the headers that HTTP/2 forbids (RFC 9113 §8.2.2)."""
    return [(name, value) for name, value in headers if name not in _ONLY_HTTP1]
