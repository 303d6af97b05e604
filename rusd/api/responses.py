"""HTTP responses formatted the way Go's HTTP server and JSON encoder format them."""

import json

from rusd.rpc.net import HttpResponse

TEXT = (b"Content-Type", b"text/plain; charset=utf-8")
NOSNIFF = (b"X-Content-Type-Options", b"nosniff")


def json_response(value: object, *, status: int = 200, newline: bool = False) -> HttpResponse:
    """Return a response containing ``value`` as compact JSON.

    If ``newline`` is true, append a newline, as Go's ``json.Encoder`` does but ``json.Marshal`` doesn't.
    """
    encoded = json.dumps(value, separators=(",", ":"), ensure_ascii=False).encode()
    return HttpResponse(status, [(b"Content-Type", b"application/json")], encoded + b"\n" * newline)


def text_response(status: int, text: str) -> HttpResponse:
    """Return an error as a line of text, like Go's ``http.Error``."""
    return HttpResponse(status, [TEXT, NOSNIFF], text.encode(errors="replace") + b"\n")


def not_found() -> HttpResponse:
    """Return the response for an unknown path."""
    return text_response(404, "404 page not found")


def method_not_allowed(allowed: str) -> HttpResponse:
    """Return a 405 response, with ``allowed`` in the ``Allow`` header unless it is empty."""
    response = text_response(405, "Method Not Allowed")
    headers = [*response.headers, (b"Allow", allowed.encode())] if allowed else response.headers
    return HttpResponse(response.status, headers, response.body)
