"""Writes the page as one file that contains its data."""

import re
from collections.abc import AsyncGenerator, Iterator
from itertools import islice

import trio

from rusd.control.calls import KeyRange
from rusd.control.page import keys, rows, template
from rusd.control.page.messages import MAX_CHARACTERS
from rusd.control.page.rows import Json
from rusd.control.page.state import State
from rusd.control.status import FailureDetails
from rusd.web import script_json

_MAX_ITEMS = 1000
"""The limit for each of the lists of keys, watches and leases."""

_MAX_CHANGES = 20_000
_MAX_CHANGES_PER_KEY = 500

_MAX_BYTES = 20_000_000
"""The limit for all data.  The newest entries come first, and the keys' histories get the rest."""
_MAX_DETAILS_BYTES = 9_000_000  # after this, entries lack their full requests and responses
_MAX_ENTRIES_BYTES = 15_000_000

_COLOURS = re.compile(r"\x1b\[[\d;]*m")


async def saved_page(
    state: State, title: str, values: bool, since: int, failure: FailureDetails
) -> AsyncGenerator[str]:
    """Yield the HTML in small parts.  It has the entries after the number ``since``."""
    timeline = state.faults.timeline
    programs = await state.faults.programs.names()  # first, because the summary names the waiting programs
    summary, entries = state.summary(), timeline.entries(since=since)
    data: Json = {"title": _text(title), "values": values, "summary": summary, "programs": programs}
    data["failure"] = {
        "message": _text(failure.message) if values else "",
        "location": _text(failure.location),
    }
    data["effects"] = [each for each in rows.effects(timeline) if not since or each["number"] > since + 1]
    data["lost"] = max(summary["dropped"] - max(since, summary["cleared"]), 0)
    data["watches"] = await state.watches(0, _MAX_ITEMS)
    try:
        data["leases"] = await state.leases(0, _MAX_ITEMS)
    except ValueError as error:
        data["problem"] = str(error)
    _, start, end = await trio.to_thread.run_sync(template)
    yield start + '{"entries":['
    size = _size(script_json(data))
    used: dict[bytes, list[int]] = {}  # the revisions at which each key was written, most recent key first
    for index, entry in enumerate(reversed(entries)):
        if size > _MAX_ENTRIES_BYTES:
            data |= {"lost": data["lost"] + len(entries) - index, "lostUntil": entry.number}
            break
        row = await rows.row(entry, values)
        if size < _MAX_DETAILS_BYTES:
            row["details"] = rows.details(entry, values)
        for key, range_end in (*row.get("keys", ()), *((key, "") for key in row.get("queues", ()))):
            if not range_end and (name := rows.decode_key(key)) and (len(used) <= _MAX_ITEMS or name in used):
                used.setdefault(name, []).extend(row.get("revisions", ()))
        yield (part := "," * bool(index) + script_json(row))
        size += _size(part)
        await trio.lowlevel.checkpoint()
    # A lock may be held for longer than the timeline reaches back, so the keys of locks go first.
    used = {key: used.get(key, []) for key in islice(_lock_keys(data), _MAX_ITEMS // 2)} | used
    histories: list[str] = []
    try:
        data["hasAllKeys"] = "problem" not in data and await _add_histories(
            histories, state, used, values, _MAX_BYTES - size
        )
    except ValueError as error:
        data["problem"] = str(error)
    yield '],"keys":['
    for index, history in enumerate(histories):
        yield "," * bool(index) + history
    yield f"],{script_json(data)[1:]}{end}"


def _lock_keys(data: Json) -> Iterator[bytes]:
    for lease in data["leases"]["items"] if "leases" in data else ():
        yield from (key for key in map(rows.decode_key, lease["keys"]) if keys.is_queued(key, lease["id"]))


async def _add_histories(
    histories: list[str], state: State, used: dict[bytes, list[int]], values: bool, room: int
) -> bool:
    """Append the history of the ``used`` keys, then of the others.  Return whether all fit in ``room``."""
    async with state.reader() as reader:
        (revision, _), everything = await reader.revisions(), KeyRange.of_prefix(b"")
        existing = await reader.names(everything, revision, _MAX_ITEMS + 1)
        names = list(dict.fromkeys([*used, *existing, *reader.deleted(everything, _MAX_ITEMS + 1)]))
        queues = keys.Queues(reader, revision)
        for key in names[:_MAX_ITEMS]:
            limit = min(_MAX_CHANGES // min(len(names), _MAX_ITEMS), _MAX_CHANGES_PER_KEY)
            history = await keys.history(reader, key, revision, used.get(key, ()), values=values, limit=limit)
            if history["changes"]:
                history["ahead"] = await queues.count_ahead(key, history["changes"][0])
            text = script_json({"key": rows.encode_key(key), **history})
            if (room := room - _size(text)) < 0:
                return False
            histories.append(text)
            await trio.lowlevel.checkpoint()
    return len(names) <= _MAX_ITEMS


def _text(text: str) -> str:
    return rows.shortened(_COLOURS.sub("", text), MAX_CHARACTERS).encode(errors="replace").decode()


def _size(text: str) -> int:
    return len(text.encode(errors="replace"))
