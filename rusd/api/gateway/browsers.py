"""Checks for requests that a web page may have sent: the ``Host`` whitelist and CORS.

A browser runs pages from any site on the user's machine, where they could reach an etcd on localhost.  Two
flags restrict that:

* ``--host-whitelist`` protects against DNS rebinding, where a page from ``evil.example`` points that name at
  127.0.0.1.  Such a request still says ``Host: evil.example``.  With TLS this isn't possible, because the
  server has no certificate for that name.
* ``--cors`` lists the origins whose pages may read the responses.  Browsers don't apply CORS to WebSockets,
  so the server itself refuses WebSockets from other origins.  etcd doesn't.

gRPC clients and the peer port aren't affected, because web pages can't talk to them.
"""

import json
from collections.abc import Collection, Sequence

import attrs

from rusd.api.responses import text_response
from rusd.rpc.net import HttpHandler, HttpRequest, HttpResponse
from rusd.rpc.net.http import WebSocketResponse
lazy from rusd.base.logs import Logger
lazy from rusd.rpc.net.http import Header

ANY = "*"

_USUAL_PORTS = {"http": 80, "https": 443}


class BrowserChecks:
    """An HTTP handler that applies the host and CORS checks before passing a request to ``handler``.

    ``hosts`` and ``origins`` are the values of ``--host-whitelist`` and ``--cors``.  A list that is empty or
    contains ``*`` allows everything.
    """

    def __init__(
        self, handler: HttpHandler, *, hosts: Collection[str], origins: Collection[str], log: Logger
    ) -> None:
        self._handler = handler
        self._hosts = frozenset(hosts or (ANY,))
        self._origins = frozenset(origins or (ANY,))
        self._log = log

    async def __call__(self, request: HttpRequest) -> HttpResponse | WebSocketResponse:
        """Handle one HTTP request."""
        host = host_name(_text(request.header(b"host")))
        if not request.secure and ANY not in self._hosts and host not in self._hosts:
            self._log.warn("rejecting HTTP request to prevent DNS rebinding attacks", host=host)
            return text_response(421, _UNKNOWN_HOST.format(host=json.dumps(host, ensure_ascii=False)))
        headers = self._cors_headers(request)
        if request.method == "OPTIONS":
            return HttpResponse(200, headers)
        if request.wants_websocket and not self._may_open_websocket(request):
            origin = _text(request.header(b"origin"))
            self._log.warn("rejecting WebSocket from an origin that is not in --cors", origin=origin)
            return text_response(403, _UNKNOWN_ORIGIN.format(origin=json.dumps(origin, ensure_ascii=False)))
        response = await self._handler(request)
        if isinstance(response, WebSocketResponse):
            return response
        return attrs.evolve(response, headers=[*headers, *response.headers])

    def _may_open_websocket(self, request: HttpRequest) -> bool:
        """Return whether the request has no origin, an allowed origin, or this host as its origin."""
        origin = _text(request.header(b"origin"))
        if not origin or ANY in self._origins:
            return True
        scheme, _, authority = origin.partition("://")
        # Browsers omit the default port, but --cors entries always include a port.
        with_port = f"{origin}:{_USUAL_PORTS.get(scheme, '')}"
        return authority == _text(request.header(b"host")) or not self._origins.isdisjoint(
            (origin, with_port)
        )

    def _cors_headers(self, request: HttpRequest) -> Sequence[Header]:
        if ANY in self._origins:
            origin = b"*"
        else:
            origin = request.header(b"origin") or b""
            if _text(origin) not in self._origins:
                return ()
        return (
            (b"Access-Control-Allow-Headers", b"accept, content-type, authorization"),
            (b"Access-Control-Allow-Methods", b"POST, GET, OPTIONS, PUT, DELETE"),
            (b"Access-Control-Allow-Origin", origin),
        )


def host_name(authority: str) -> str:
    """Return the host part of ``host:port``, stripping the brackets from an IPv6 address.

    As in etcd, anything else is returned unchanged: ``[::1]``, for example, keeps its brackets.
    """
    host, colon, _ = authority.rpartition(":")
    if host.startswith("[") and host.endswith("]"):
        return host[1:-1]
    return host if colon and ":" not in host else authority


def _text(header: bytes | None) -> str:
    return (header or b"").decode(errors="replace")


_UNKNOWN_HOST = """
This server doesn't answer requests for the host {host}, because it isn't in the whitelist.

To allow this host, start the server with --host-whitelist={host}
The check protects servers without TLS from web pages that use DNS rebinding (CVE-2018-5702).
"""

_UNKNOWN_ORIGIN = """
Pages from {origin} can't open WebSockets here.

To allow them, add this origin to --cors.
"""
