"""The HTTP side of the lab: the page, its events and its commands.

Because the API can kill members and write keys, it requires the token from the URL that the lab prints (see
``docs/lab.md`` and :mod:`rusd.control.requests`).  Only the page itself and rusd's source code, which contain
no secrets, are served without the token.

Commands are POST requests:

* ``/kill``, ``/restart``, ``/pause``, ``/resume`` and ``/move_leader`` take a ``member``.  So does
  ``/timeout``, which starts an election without PreVote.
* ``/speed`` takes a ``factor``, and 0 stops time.  ``/step`` runs until the next message is sent or arrives.
* ``/cut`` cuts the link between ``from`` and ``to``, or all links of ``from``.  ``/heal`` restores all links.
* ``/drop`` drops a ``share`` of the messages, from 0 to 1.  ``/drop_message`` drops the one with this ``id``.
* ``/put``, ``/get`` and ``/delete`` take a ``key``, and ``/put`` a ``value``.  They go to the leader, unless
  the request names a ``member``.  After one second, their result is ``{"pending": true}``, and the outcome is
  in the events.  With a ``tag``, it is also in a ``response`` event that has this tag.
* ``/load`` takes ``writes_per_second``, up to 1,000.
* ``/rule`` starts a new cluster.  ``breaks`` names a mutant (``docs/raft.md#the-rules``), or is ``null``.

The response is ``{"result": …}``, or ``{"error": "…"}`` with a status of 400 or more.

With GET, ``/state`` returns the settings and addresses, and ``/keys?prefix=a`` returns keys and watches.
``/events`` streams server-sent events (:mod:`rusd.teaching.events`), and ``/events?from=start`` starts with
the oldest.
"""

import json
from collections.abc import AsyncGenerator, Callable, Mapping
from html import escape
from importlib.resources import files
from typing import Any
from urllib.parse import parse_qs, unquote

import trio

from rusd.api.responses import json_response
from rusd.base.logs import make_logger
from rusd.control.requests import Guard, error_response, run_command
from rusd.environment import Environment
from rusd.rpc.net import ConnectionLimits, Flusher, HttpRequest, HttpResponse, Server
from rusd.teaching.lab.cluster import Lab

_HTML = (b"Content-Type", b"text/html; charset=utf-8")
_POLICY = (
    b"default-src 'none'; script-src 'unsafe-inline' data:; style-src 'unsafe-inline'; img-src data:;"
    b" font-src data:; connect-src 'self'; base-uri 'none'; frame-ancestors 'none'"
)
_SAFE = (
    (b"Content-Security-Policy", _POLICY),
    (b"Referrer-Policy", b"no-referrer"),
    (b"X-Content-Type-Options", b"nosniff"),
    (b"Cache-Control", b"no-store"),
)


class LabApi:
    """The HTTP handler.  ``page`` returns the page as HTML."""

    def __init__(self, lab: Lab, token: str, page: Callable[[], str]) -> None:
        self._lab = lab
        self._page = page
        self._guard = Guard(token, None, "at the end of the URL that `rusd lab` prints")
        self._commands: Mapping[str, Callable[..., Any]] = {
            "/speed": lab.speed,
            "/step": lab.step,
            "/kill": lab.kill,
            "/restart": lab.restart,
            "/pause": lab.pause,
            "/resume": lab.resume,
            "/cut": lab.cut,
            "/heal": lab.heal,
            "/drop": lab.drop,
            "/drop_message": lab.drop_message,
            "/timeout": lab.timeout,
            "/move_leader": lab.move_leader,
            "/put": lab.put,
            "/delete": lab.delete,
            "/get": lab.get,
            "/load": lab.load,
            "/rule": lab.rule,
        }

    async def __call__(self, request: HttpRequest) -> HttpResponse:
        """Handle one request."""
        refusal = self._guard.foreign_page_refusal(request)
        if refusal is not None:
            return refusal
        if request.method == "GET" and request.path == "/":
            return HttpResponse(200, (_HTML, *_SAFE), self._page().encode())
        if request.method == "GET" and request.path.startswith("/code/"):
            return _show_code(unquote(request.path.removeprefix("/code/")))
        refusal = self._guard.refusal(request)
        if refusal is not None:
            return refusal
        match request.method, request.path:
            case "GET", "/events":
                headers = ((b"Content-Type", b"text/event-stream"), (b"Cache-Control", b"no-store"))
                from_start = parse_qs(request.query).get("from") == ["start"]
                return HttpResponse(200, headers, _stream(self._lab, from_start=from_start))
            case "GET", "/state":
                return json_response(self._lab.state())
            case "GET", "/keys":
                query = parse_qs(request.query)
                return json_response(self._lab.keys(query.get("prefix", [""])[0]))
            case "POST", path if path in self._commands:
                return await run_command(self._commands[path], request.body)
        commands = ", ".join(f"POST {path}" for path in self._commands)
        return error_response(
            404, f"unknown route; the routes are: {commands}, GET /events, GET /state, GET /keys"
        )


async def _stream(lab: Lab, *, from_start: bool) -> AsyncGenerator[bytes]:
    """Yield the events as server-sent events."""
    listener = lab.feed.listen(from_start=from_start)
    try:
        while True:
            await trio.lowlevel.checkpoint()
            message = listener.past.pop(0) if listener.past else await listener.receive.receive()
            yield (
                b"data: " + json.dumps(message, separators=(",", ":"), ensure_ascii=False).encode() + b"\n\n"
            )
    finally:
        lab.feed.leave(listener)


def _show_code(path: str) -> HttpResponse:
    """Render a rusd source file as a web page with an anchor for each line, such as ``#L12``."""
    package, _, inner = path.partition("/")
    names = inner.split("/")
    if package != "rusd" or not path.endswith(".py") or not all(names) or {".", ".."} & set(names):
        return error_response(404, "only rusd's Python files are served, for example code/rusd/raft/node.py")
    try:
        source = files("rusd").joinpath(*names).read_text(encoding="utf-8")
    except OSError, ValueError:  # ValueError for a path with a null byte
        return error_response(404, f"there is no file {path}")
    lines = "".join(
        f'<li id="L{number}"><code>{escape(line) or " "}</code></li>'
        for number, line in enumerate(source.splitlines(), 1)
    )
    return HttpResponse(200, (_HTML, *_SAFE), _CODE_PAGE.format(path=escape(path), lines=lines).encode())


_CODE_PAGE = """<!doctype html>
<html lang="en"><meta charset="utf-8"><meta name="viewport" content="width=device-width">
<title>{path}</title>
<style>
:root {{ color-scheme: light dark; }}
body {{ font: 14px/1.5 ui-monospace, monospace; margin: 1rem; }}
ol {{ padding-left: 3.5rem; }}
li::marker {{ color: GrayText; }}
li:target {{ background: Mark; color: MarkText; scroll-margin-top: 30vh; }}
code {{ font: inherit; white-space: pre-wrap; }}
</style>
<h1>{path}</h1>
<ol>{lines}</ol>
"""


async def serve_api(
    lab: Lab,
    page: Callable[[], str],
    environment: Environment,
    port: int,
    task_status: trio.TaskStatus[str] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Serve the page on the loopback interface until cancelled.  Passes its URL to ``task_status``.

    Raises :class:`OSError` if the port can't be used.
    """
    token = f"{environment.random.getrandbits(128):032x}"
    log = make_logger(environment.log_sink, environment.clock, level="warn", format="console")
    listener = await environment.transport.listen("127.0.0.1", port)
    server = Server(None, LabApi(lab, token, page), environment, log, ConnectionLimits(), Flusher())
    async with trio.open_nursery() as nursery:
        await nursery.start(server.serve, listener)
        task_status.started(f"http://127.0.0.1:{listener.address[1]}/#token={token}")
