"""The requests that the page sends to the control API.  They are private, and can change in any release.

The server keeps no state for a page and limits every response, so a stalled tab costs nothing.
"""

import json
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from typing import Any
from urllib.parse import parse_qsl

import trio

from rusd.control.commands import commands_for
from rusd.control.declarations import Target
from rusd.control.handles import Handles
from rusd.control.page import keys, rows, template
from rusd.control.page.rows import Json, decode_key
from rusd.control.page.saving import saved_page
from rusd.control.page.state import State
from rusd.control.requests import error_response
from rusd.control.snippets import LANGUAGES, Invocation
from rusd.control.status import FailureDetails
from rusd.control.wire import Codec
from rusd.rpc.net import HttpResponse

_MAX_ROWS = 400
_ROWS_ON_SCREEN = 60
_MAX_ITEMS = 100
_BYTES_PER_RANGE = 50
_STEP_SECONDS = 0.002


class PageRoutes:
    """Responds to the page's :attr:`queries` about ``state``."""

    def __init__(self, state: State, handles: Handles) -> None:
        self._state = state
        self._handles = handles
        self._timeline = state.faults.timeline
        self.queries: dict[str, Callable[..., Any]] = {
            "/page/entries": self._entries,
            "/page/details": self._details,
            "/page/programs": state.faults.programs.names,
            "/page/keys": self._keys,
            "/page/history": self._history,
            "/page/watches": self._watches,
            "/page/leases": self._leases,
            "/page/lines": self._lines,
        }

    async def saved_page(self, title: str, values: bool, since: int, failure: FailureDetails) -> str:
        """Return the page with its data."""
        return "".join([part async for part in saved_page(self._state, title, values, since, failure)])

    async def respond_with_saved_page(self, query: str) -> HttpResponse:
        """Handle ``GET /timeline.html``."""
        given = dict(parse_qsl(query, keep_blank_values=True))
        title, values, since = given.pop("title", ""), given.pop("values", "false"), given.pop("since", "0")
        failure = FailureDetails(given.pop("failure", ""), given.pop("location", ""))
        if given or values not in ("true", "false") or not since.isdecimal() or len(since) > 20:
            known = "title=TEXT, values=true, since=N, failure=TEXT and location=TEXT"
            return error_response(400, f"the parameters are {known}, not {query!r}")

        async def body() -> AsyncGenerator[bytes]:
            page = saved_page(self._state, title, values == "true", int(since), failure)
            async with aclosing(page) as parts:
                async for part in parts:
                    yield part.encode(errors="replace")

        headers, _, _ = await trio.to_thread.run_sync(template)
        return HttpResponse(200, headers, body(), is_finite=True)

    async def _entries(
        self,
        after: int,
        until: int | None = None,
        pending: list[int] | None = None,
        is_behind: bool = False,
        effects_after: int | None = None,
    ) -> Json:
        """Return the newest entries with ``after < number <= until``, and the ``pending`` ones if finished.

        The result covers the numbers above ``from``.  The page asks for the older ones when it has time.
        ``effects_after`` is the index of the last effect that the page has.
        """
        timeline, summary = self._timeline, self._state.summary()
        last = timeline.last_number if until is None else min(until, timeline.last_number)
        # A page that can't keep up gets only enough to fill the screen, so that clients don't wait for it.
        is_flooded = until is None and last - after > _MAX_ROWS
        first = max(after, last - (_ROWS_ON_SCREEN if is_flooded else _MAX_ROWS))
        if until is None and not is_behind:
            timeline.note_page_poll()
        entries = [each for each in map(timeline.find, pending or ()) if each and each.is_done][:_MAX_ROWS]
        found, room, deadline = [], rows.MAX_RESPONSE_BYTES, trio.current_time() + _STEP_SECONDS
        # Each entry is paired with the result's ``from`` if the response is full before that entry.
        newest = [(number, each) for number in range(last, first, -1) if (each := timeline.find(number))]
        for number, entry in [(last, each) for each in entries] + newest:
            if room < 0:
                first = number
                break
            found.append(row := await rows.row(entry, values=True))
            room -= sum(len(key) + len(end) + _BYTES_PER_RANGE for key, end in row.get("keys", ()))
            if trio.current_time() > deadline:
                await trio.lowlevel.checkpoint()
                deadline = trio.current_time() + _STEP_SECONDS
        await trio.lowlevel.checkpoint()  # encoding the result takes a whole step
        effects = [] if effects_after is None else rows.effects(timeline, effects_after, _MAX_ITEMS)
        return {"summary": summary, "from": first, "entries": found[::-1], "effects": effects}

    def _details(self, number: int) -> Json:
        if (entry := self._timeline.find(number)) is None:
            raise ValueError("the server no longer has this entry")
        return rows.details(entry, values=True)

    async def _keys(self, prefix: str, start: str, revision: int, written: list[str]) -> Json:
        recent = [decode_key(key) for key in written[: keys.PAGE_SIZE]]
        async with self._state.reader() as reader:
            return await keys.listing(reader, decode_key(prefix), decode_key(start), revision, recent)

    async def _history(self, key: str, revision: int, hints: list[int]) -> Json:
        async with self._state.reader() as reader:
            return await keys.history(reader, decode_key(key), revision, hints[:_MAX_ITEMS], values=True)

    async def _watches(self, skip: int) -> Json:
        return await self._state.watches(skip, _MAX_ITEMS)

    async def _leases(self, skip: int) -> Json:
        return await self._state.leases(skip, _MAX_ITEMS)

    def _lines(self, command: str, arguments: object) -> dict[str, str]:
        """Return a command as a line for a test in each language."""
        # A cluster of one member is written like a single server, except for what only a cluster can do.
        targets = [Target.CLUSTER] if self._state.servers()[1:] else [Target.MEMBER, Target.CLUSTER]
        for target in targets:
            if each := next((it for it in commands_for(target) if it.name == command), None):
                values = Codec(each, self._handles, {}).read(json.dumps(arguments).encode())
                invocation = Invocation(command, values, target)
                return {name: "\n".join(language.write([invocation])) for name, language in LANGUAGES.items()}
        raise ValueError(f"there is no command {command!r}")
