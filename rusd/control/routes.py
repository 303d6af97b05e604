"""The routes of the control API, which are derived from :mod:`rusd.control.commands`."""

import functools
import json
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import nullcontext
from itertools import chain
from operator import attrgetter
from typing import Any
from urllib.parse import parse_qsl

import trio

from rusd.api.responses import TEXT, json_response
from rusd.control import declarations
from rusd.control.calls import FORGOTTEN, InconclusiveError
from rusd.control.commands import COMMANDS, commands_for
from rusd.control.data import Data
from rusd.control.declarations import Target
from rusd.control.faults import Faults
from rusd.control.handles import Handles
from rusd.control.outages import Power
from rusd.control.requests import error_response, refusal_response, run_command
from rusd.control.server import Commands
from rusd.control.status import FailureDetails, Status
from rusd.control.wire import JSON, Codec, encode_calls, in_parts, json_array
from rusd.rpc.net import HttpRequest, HttpResponse
lazy from rusd.control.describing import as_json, as_lines
lazy from rusd.control.objects import object_lines
lazy from rusd.control.page.routes import PageRoutes  # few tests need the page
lazy from rusd.control.page.state import Server, State

Command = Callable[..., Any]

_PAGES = ("/calls", "/unmet", "/timeline", "/timeline.txt", "/timeline.html", "/objects.txt")
_REFUSALS = (ValueError, TimeoutError, InconclusiveError, RuntimeError)
"""Exceptions that become status 400.  RuntimeError means that the member is killed or paused."""


def commands_of(control: Commands) -> dict[str, Command]:
    """Map paths to the methods that a server or proxy implements itself (commands with ``by="target"``).

    Some of these methods only raise an error that explains why the command doesn't apply.
    """

    async def clear_faults() -> None:
        control.clear_faults()
        await control.faults.wait_released()

    own = [each for each in COMMANDS if each.by == "target" and hasattr(control, each.name)]
    return {each.path: getattr(control, each.name) for each in own} | {"/clear-faults": clear_faults}


class CommandRoutes:
    """Routes POST requests by path to functions that have no command declaration.

    Each function's signature defines the arguments that it accepts.
    """

    def __init__(self, commands: Mapping[str, Command]) -> None:
        self._commands = commands

    async def respond(self, request: HttpRequest, path: str) -> HttpResponse:
        """Run a command, or list the known paths."""
        if request.method == "POST" and path in self._commands:
            return await run_command(self._commands[path], request.body, _REFUSALS)
        return _refusal(request, path, self._commands, pages=())


def _refusal(
    request: HttpRequest, path: str, commands: Collection[str], pages: Collection[str]
) -> HttpResponse:
    """Return the response to a request with an unknown path, or with the wrong method."""
    if path in commands:
        advice = f"{path} is a command, so use POST instead of {request.method}; with curl, add -d '{{}}'"
        return error_response(405, advice, [(b"Allow", b"POST")])
    if path in pages:
        return error_response(405, f"use GET for {path}, not {request.method}", [(b"Allow", b"GET")])
    known = [*(f"POST {path}" for path in commands), *(f"GET {path}" for path in pages)]
    return error_response(404, f"unknown path; choose from: {', '.join(known)}")


@functools.cache
def _declared(target: Target) -> dict[str, declarations.Command]:
    return {command.path: command for command in commands_for(target)}


class Routes:
    """Routes control API requests for one server, member, cluster or proxy (the ``target``).

    Most commands go to ``faults`` or ``data``.  ``commands`` maps paths to those that the target implements
    itself.  If one of them is not declared for this target, its signature defines its arguments.

    ``env`` holds etcdctl's environment variables for certificates and the user.  ``members`` are served under
    ``/members/N``, including any that the caller appends later.  ``pages`` return the JSON for additional GET
    routes.  ``power`` is required for "down" outages.  ``unmet`` overrides :meth:`Faults.unmet`.  Only the
    ``max_checkpoints`` most recently used checkpoints are kept.  ``status`` is for the timeline page.
    """

    def __init__(
        self,
        faults: Faults,
        data: Data,
        commands: Mapping[str, Command],
        *,
        env: Mapping[str, str] | None = None,
        members: Sequence[Routes] = (),
        pages: Mapping[str, Callable[[], object]] | None = None,
        power: Power | None = None,
        unmet: Callable[[], list[str]] | None = None,
        max_checkpoints: int = 100,
        target: Target = Target.SERVER,
        status: Callable[[], Status] = Status,
    ) -> None:
        self._data = data
        self._status = status
        self._faults = faults
        self._handles = Handles(faults, data, power, max_checkpoints)
        self._parts = {"faults": faults, "data": data, "handles": self._handles}
        self._commands = commands
        self._declared = _declared(target)
        self._env = dict(env or {})
        self._members = members
        self._pages = pages or {}
        self._unmet = unmet or faults.unmet
        self._one_thread = trio.CapacityLimiter(1)

    async def respond(self, request: HttpRequest, path: str) -> HttpResponse:
        """Handle a request.  ``path`` is relative to where these routes are mounted."""
        if self._members and path.startswith("/members/"):
            index, _, rest = path.removeprefix("/members/").partition("/")
            numbers = [str(number) for number in range(len(self._members))]
            if index not in numbers:
                return error_response(404, f"there is no member {index}; choose from: {', '.join(numbers)}")
            return await self._members[int(index)].respond(request, f"/{rest}")
        match request.method, path:
            case "GET", "/calls":
                return self._calls()
            case "GET", "/unmet":
                everywhere = (self, *self._members)
                return json_response([*routes._unmet() for routes in everywhere])
            case "GET", "/timeline" | "/timeline.txt" | "/timeline.html" | "/objects.txt":
                return await self._timeline(path, request.query)
            case "POST", _ if path.startswith("/page/") and path in self._page.queries:
                return await run_command(self._page.queries[path], request.body, _REFUSALS)
            case "GET", _ if path in self._pages:
                return json_response(self._pages[path]())
            case "POST", _ if path in self._declared and (implementation := self._implementation(path)):
                with self._faults.hints.muted() if request.query == "by=page" else nullcontext():
                    return await self._run(self._declared[path], implementation, request.body)
            case "POST", _ if path in self._commands:
                return await run_command(self._commands[path], request.body, _REFUSALS)
        paths = dict.fromkeys([*filter(self._implementation, self._declared), *self._commands])
        return _refusal(request, path, paths, [*_PAGES, *self._pages])

    async def saved_page(
        self, *, title: str = "", values: bool = False, since: int = 0, failure: FailureDetails | None = None
    ) -> str:
        """Return the timeline page as one HTML file, with the entries after the number ``since``."""
        return await self._page.saved_page(title, values, since, failure or FailureDetails())

    @functools.cached_property
    def _page(self) -> PageRoutes:
        def servers() -> list[Server]:
            return [Server(each._faults, each._data, each._status()) for each in self._members or [self]]

        state = State(self._faults, servers, self._handles.has_power, is_cluster=bool(self._members))
        return PageRoutes(state, self._handles)

    def _calls(self) -> HttpResponse:
        if self._faults.may_have_forgotten():
            return refusal_response(InconclusiveError(f"the list of calls is incomplete: {FORGOTTEN}"))
        return HttpResponse(200, [JSON], encode_calls(self._faults.calls))

    def _implementation(self, path: str) -> Command | None:
        command = self._declared[path]
        if path in self._commands or command.by == "target":
            return self._commands.get(path)
        part, _, attribute = command.by.partition(".")
        implementation: Command = attrgetter(attribute or command.name)(self._parts[part])
        return implementation

    async def _run(self, command: declarations.Command, implementation: Command, body: bytes) -> HttpResponse:
        codec = Codec(command, self._handles, self._env)
        try:
            result = implementation(**codec.read(body))
            return codec.respond(await result if isinstance(result, Awaitable) else result)
        except _REFUSALS as error:
            return refusal_response(error)

    async def _timeline(self, path: str, query: str) -> HttpResponse:
        if path == "/timeline.html":
            return await self._page.respond_with_saved_page(query)
        parameters = parse_qsl(query, keep_blank_values=True)
        if parameters not in ([], [("values", "true")], [("values", "false")]):
            return error_response(400, f"the only supported parameter is values=true, not {query!r}")
        values, entries = ("values", "true") in parameters, self._faults.timeline.entries()
        if path == "/timeline":
            texts = (json.dumps(as_json(entry, values), separators=(",", ":")) for entry in entries)
            return HttpResponse(200, [JSON], in_parts(json_array(texts)))
        lines: Iterable[str] = as_lines(entries, values)
        if path == "/objects.txt":  # in a thread, because it reads all entries before its first line
            lines = await trio.to_thread.run_sync(object_lines, entries, values, limiter=self._one_thread)
        lines = chain(lines, self._faults.describe_waiting())
        return HttpResponse(200, [TEXT], in_parts(f"{line}\n" for line in lines))
