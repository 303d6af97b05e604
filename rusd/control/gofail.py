"""A gofail-compatible HTTP interface, so that scripts written for etcd can set crash points.

``PUT /POINT`` sets the terms in its body, ``GET /POINT`` returns them, and ``DELETE /POINT`` removes them.
``GET /POINT/count`` returns how many times they fired.  ``GET /`` lists all points, and ``PUT /failpoints``
sets several.

It runs in its own thread, so that it responds during startup and while the event loop is sleeping at a crash
point.  Because it has no authentication, it listens only on the loopback interface and rejects requests from
web pages.
"""

import ipaddress
import socket
import threading
from functools import partial
from http.server import BaseHTTPRequestHandler
from socketserver import TCPServer
from typing import Any

from rusd.api.gateway.browsers import host_name
from rusd.control.crash_points import POINTS, CrashPoints, check_point, parse_list
from rusd.environment import join_address

MAX_BODY_BYTES = 64 * 1024


def serve_gofail(address: str, points: CrashPoints) -> TCPServer:
    """Start serving on ``address``, the value of ``GOFAIL_HTTP``.  Call the result's ``shutdown()`` to stop.

    Raises :class:`ValueError` if the address is not a loopback address or can't be bound.
    """
    host, _, port = address.rpartition(":")
    host = "127.0.0.1" if host in ("", "localhost") else host.strip("[]")
    if not (port.isascii() and port.isdigit() and int(port) <= 65535 and _is_loopback(host)):
        raise ValueError(
            f'GOFAIL_HTTP must be a loopback address and a port, such as 127.0.0.1:22381, not "{address}"'
        )
    try:
        server = _Server(host, int(port), points)
    except OSError as error:
        raise ValueError(f"cannot listen on GOFAIL_HTTP={address}: {error}") from error
    threading.Thread(target=server.serve_forever, name="gofail", daemon=True).start()
    return server


def url_of(server: TCPServer) -> str:
    """Return the URL that ``server`` listens on."""
    return f"http://{join_address(*server.socket.getsockname()[:2])}"


def _is_loopback(host: str) -> bool:
    try:
        return host == "localhost" or ipaddress.ip_address(host.strip("[]")).is_loopback
    except ValueError:
        return False


class _Server(TCPServer):
    """Handles one connection at a time, to limit the number of file descriptors in use."""

    allow_reuse_address = True

    def __init__(self, host: str, port: int, points: CrashPoints) -> None:
        self.address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        super().__init__((host, port), partial(_Handler, points))

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Suppress the traceback that would be logged when a client disconnects early."""


class _Handler(BaseHTTPRequestHandler):
    timeout = 2.0

    def __init__(self, points: CrashPoints, *arguments: Any) -> None:
        self._points = points
        super().__init__(*arguments)

    def log_message(self, *_: Any, **__: Any) -> None:
        """Suppress the default per-request logging."""

    def do_GET(self) -> None:
        length = self.headers.get("Content-Length", "0")
        if "Origin" in self.headers or not _is_loopback(host_name(self.headers.get("Host", "localhost"))):
            self._send(403, "this interface rejects requests from web pages; use 127.0.0.1 or localhost\n")
        elif "Transfer-Encoding" in self.headers or not length.isdecimal() or int(length) > MAX_BODY_BYTES:
            self._send(400, f"the body needs a Content-Length of at most {MAX_BODY_BYTES}\n")
        else:
            body = self.rfile.read(int(length)).decode(errors="replace")
            with self._points.lock:  # so that the member can't crash before the response is sent
                self._send(*self._respond(self.path.removeprefix("/"), body))

    do_PUT = do_DELETE = do_POST = do_GET  # noqa: N815 - the names that http.server calls

    def _respond(self, key: str, body: str) -> tuple[int, str]:
        try:
            match self.command:
                case "GET":
                    return self._get(key)
                case "PUT":
                    self._points.enable(parse_list(body) if key.lower() == "failpoints" else {key: body})
                case "DELETE" if self._points.setting(check_point(key)) is None:
                    return 400, "failpoint is disabled\n"
                case "DELETE":
                    self._points.disable(key)
                case _:
                    return 405, "use GET, PUT or DELETE\n"
        except ValueError as error:
            return 404 if self.command == "GET" else 400, f"{error}\n"
        return 204, ""

    def _get(self, key: str) -> tuple[int, str]:
        if not key:
            settings = {point: self._points.setting(point) for point in sorted(POINTS)}
            return 200, "".join(f"{point}={one.text if one else ''}\n" for point, one in settings.items())
        wants_count = key.endswith("/count")
        setting = self._points.setting(check_point(key.removesuffix("/count")))
        if setting is None:
            return 500 if wants_count else 404, "failpoint is disabled\n"  # gofail's statuses
        return 200, str(setting.count) if wants_count else f"{setting.text}\n"

    def _send(self, status: int, text: str) -> None:
        body = text.encode(errors="replace")
        self.send_response(status)
        if body:
            self.send_header("Content-Type", "text/plain; charset=utf-8")
            self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
