"""Writes the page as one file that contains its data."""

from __future__ import annotations

from collections.abc import AsyncGenerator

import trio

from rusd.control.calls import KeyRange
from rusd.control.page import keys, rows, template
from rusd.control.page.rows import Json
from rusd.control.page.state import State
from rusd.environment.system.clients import connected_programs
from rusd.web import script_json

_MAX_ITEMS = 1000
"""The limit for each of the lists of keys, watches and leases."""

_MAX_CHANGES = 20_000
_MAX_CHANGES_PER_KEY = 500
_MAX_HISTORY_CHARACTERS = 20_000_000


async def saved_page(state: State, title: str, values: bool, since: int) -> AsyncGenerator[str, None]:
    """Yield the HTML in small parts.  It has the entries after the number ``since``."""
    summary, entries = state.summary(), state.faults.timeline.entries(since=since)
    data: Json = {"title": title.encode(errors="replace").decode(), "values": values, "summary": summary}
    data["lost"] = max(summary["dropped"] - max(since, summary["cleared"]), 0)
    data["watches"] = await state.watches(0, _MAX_ITEMS)
    try:
        data["leases"] = await state.leases(0, _MAX_ITEMS)
    except ValueError as error:
        data["problem"] = str(error)
    data["programs"] = await trio.to_thread.run_sync(connected_programs)
    _, start, end = await trio.to_thread.run_sync(template)
    yield start + '{"entries":['
    used: dict[bytes, list[int]] = {}  # the revisions at which each key was written, most recent key first
    for index, entry in enumerate(reversed(entries)):
        row = await rows.row(entry, values) | {"details": rows.details(entry, values)}
        for key, range_end in row.get("keys", ()):
            if not range_end and (name := rows.decode_key(key)) and (len(used) <= _MAX_ITEMS or name in used):
                used.setdefault(name, []).extend(row.get("revisions", ()))
        yield "," * bool(index) + script_json(row)
        await trio.lowlevel.checkpoint()
    histories: list[str] = []
    try:
        data["hasAllKeys"] = "problem" not in data and await _add_histories(histories, state, used, values)
    except ValueError as error:
        data["problem"] = str(error)
    yield '],"keys":['
    for index, history in enumerate(histories):
        yield "," * bool(index) + history
    yield f"],{script_json(data)[1:]}{end}"


async def _add_histories(
    histories: list[str], state: State, used: dict[bytes, list[int]], values: bool
) -> bool:
    """Append the history of the ``used`` keys, and then of the others.  Return whether all keys fit."""
    async with state.reader() as reader:
        (revision, _), everything = await reader.revisions(), KeyRange.of_prefix(b"")
        existing = await reader.names(everything, revision, _MAX_ITEMS + 1)
        names = list(dict.fromkeys([*used, *existing, *reader.deleted(everything, _MAX_ITEMS + 1)]))
        for key in names[:_MAX_ITEMS]:
            if sum(map(len, histories)) > _MAX_HISTORY_CHARACTERS:
                return False
            limit = min(_MAX_CHANGES // min(len(names), _MAX_ITEMS), _MAX_CHANGES_PER_KEY)
            history = await keys.history(reader, key, revision, used.get(key, ()), values=values, limit=limit)
            histories.append(script_json({"key": rows.encode_key(key), **history}))
            await trio.lowlevel.checkpoint()
    return len(names) <= _MAX_ITEMS
