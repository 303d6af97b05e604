"""Refuses requests to the JSON gateway whose client certificate names a user.

When access control is enabled, a gRPC client can authenticate with its certificate's common name.  The JSON
gateway accepts only tokens.  Instead of ignoring the name, it refuses the request, as etcd does.
"""

from collections.abc import Callable
from urllib.parse import unquote

from rusd.api.responses import text_response
from rusd.rpc.net import HttpHandler, HttpRequest, HttpResponse
from rusd.rpc.net.http import WebSocketResponse

_PATHS = ("/v3/", "/v3beta/")
_REFUSED = "CommonName of client sending a request against gateway will be ignored and not used as expected"


class ClientNameCheck:
    """An HTTP handler that rejects gateway requests whose client certificate names a user.

    The check applies only while ``is_auth_enabled()`` is true.  All other requests are passed to ``handler``.
    """

    def __init__(self, handler: HttpHandler, is_auth_enabled: Callable[[], bool]) -> None:
        self._handler = handler
        self._is_auth_enabled = is_auth_enabled

    async def __call__(self, request: HttpRequest) -> HttpResponse | WebSocketResponse:
        """Handle one HTTP request."""
        if request.identity and unquote(request.path).startswith(_PATHS) and self._is_auth_enabled():
            return text_response(400, _REFUSED)
        return await self._handler(request)
