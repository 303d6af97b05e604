"""Normalizes paths with double slashes, dots or escapes, like Go's ``http.ServeMux``."""

import posixpath
import re
from collections.abc import Collection

import attrs

from rusd.api.responses import text_response
from rusd.rpc.net import HttpHandler, HttpRequest, HttpResponse
from rusd.rpc.net.http import WebSocketResponse

_BAD_ESCAPE = re.compile(r"%(?![0-9A-Fa-f]{2})")
_NEEDLESS_ESCAPE = re.compile(r"%(?:2[de]|3[0-9]|[46][1-9a-f]|[57][0-9a]|5f|7e)", re.IGNORECASE)
"""Matches percent-escapes for letters, digits and ``-._~``, which never need escaping (RFC 3986 §2.3)."""

_HTML = str.maketrans({"&": "&amp;", "<": "&lt;", ">": "&gt;", '"': "&#34;", "'": "&#39;"})


class CleanPaths:
    """An HTTP handler that redirects ``//health`` to ``/health``, and passes clean paths on to ``handler``.

    Double slashes come from appending a path to an endpoint that ends with a slash.  A path listed in
    ``folders``, such as ``/v3``, is redirected to the same path with a trailing slash.
    """

    def __init__(self, handler: HttpHandler, folders: Collection[str] = ()) -> None:
        self._handler = handler
        self._folders = folders

    async def __call__(self, request: HttpRequest) -> HttpResponse | WebSocketResponse:
        """Handle one HTTP request."""
        path = request.path
        if not path.startswith("/") or _BAD_ESCAPE.search(path):
            return text_response(400, "a path must begin with /, and each % needs two hexadecimal digits")
        query = request.target[len(path) :]
        clean = posixpath.normpath("/" + path.lstrip("/"))
        if clean != "/" and (path.endswith("/") or clean in self._folders):
            clean += "/"
        if clean != path:
            return _redirect(request.method, clean + query)
        if "%" in path:
            plain = _NEEDLESS_ESCAPE.sub(lambda escape: chr(int(escape[0][1:], 16)), path)
            request = attrs.evolve(request, target=plain + query)
        return await self._handler(request)


def _redirect(method: str, target: str) -> HttpResponse:
    """Return a 307 redirect, which makes clients resend the same method and body."""
    target = target.replace("/\\", "/%5C")  # browsers would treat /\example.com as another host
    headers = [(b"Location", target.encode())]
    if method in ("GET", "HEAD"):
        headers.append((b"Content-Type", b"text/html; charset=utf-8"))
    link = f'<a href="{target.translate(_HTML)}">Temporary Redirect</a>.\n\n' if method == "GET" else ""
    return HttpResponse(307, headers, link.encode())
