"""The health checks and metrics of a member that an outage has left without a leader.

The real response is edited, so that this works in a server and in the proxy.
"""

import re
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from urllib.parse import parse_qs

import attrs

from rusd.api.responses import NOSNIFF, TEXT
from rusd.rpc.net import HttpRequest, HttpResponse

HealthHandler = Callable[[HttpRequest], Awaitable[HttpResponse]]

_LEADER_METRICS = re.compile(rb"^(etcd_server_(?:has|is)_leader) 1$", re.MULTILINE)
_READ_PASSES = b"[+]linearizable_read ok\n"
_READ_FAILS = b"[-]linearizable_read failed: etcdserver: request timed out\n"


async def without_leader(handler: HealthHandler, request: HttpRequest) -> HttpResponse:
    """Return what ``handler`` would respond without a leader.  In etcd, ``/readyz`` takes 7 s to fail."""
    if request.method != "GET":
        return await handler(request)
    match request.path:
        case "/health" if parse_qs(request.query).get("serializable", [""])[0] != "true":
            response, body = await _read(handler, request)
            if response.status == 200:  # otherwise it reports an alarm, which comes first
                return _unavailable(b'{"health":"false","reason":"RAFT NO LEADER"}')
        case "/readyz" | "/readyz/linearizable_read":
            verbose = attrs.evolve(request, target=f"{request.path}?verbose&{request.query}")
            _, body = await _read(handler, verbose)
            if _READ_PASSES not in body:  # the check is excluded, or really fails
                return await handler(request)
            checks = [line for line in body.splitlines(keepends=True) if line.startswith(b"[")]
            return _unavailable(b"".join(checks).replace(_READ_PASSES, _READ_FAILS))
        case "/metrics":
            response, body = await _read(handler, request)
            body = _LEADER_METRICS.sub(rb"\1 0", body)
        case _:
            return await handler(request)
    return attrs.evolve(response, body=body)


async def _read(handler: HealthHandler, request: HttpRequest) -> tuple[HttpResponse, bytes]:
    """Return a response and its whole body, as text without compression."""
    headers = [pair for pair in request.headers if pair[0] not in (b"accept", b"accept-encoding")]
    response = await handler(attrs.evolve(request, headers=headers))
    if isinstance(response.body, bytes):
        return response, response.body
    async with aclosing(response.body) as parts:
        return response, b"".join([part async for part in parts])


def _unavailable(text: bytes) -> HttpResponse:
    return HttpResponse(503, [TEXT, NOSNIFF], text + b"\n")
