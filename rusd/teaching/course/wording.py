"""Formats the course's servers, entries and messages for display."""

import dataclasses
import re
import reprlib
from collections.abc import Iterable, Sequence
from typing import Any

from rusd.base.printable import printable
from rusd.base.words import listed
from rusd.teaching.course.interface import AppendEntries, Entry, RequestVote, Snapshot
from rusd.teaching.events.wording import BLANK, MAX_ENTRIES


def name(server: int) -> str:
    """Return a server's name in the style of the Raft paper's figures."""
    return f"S{server}"


def names(servers: Iterable[int]) -> str:
    """Format a list of servers, such as ``S1, S2 and S3``."""
    return listed(map(name, sorted(servers)))


def content(entry: Entry) -> str:
    """Return an entry's command, or ``·`` for a no-op."""
    if entry.command is None:
        return BLANK
    return printable(entry.command) if isinstance(entry.command, str) else text_of(entry.command)


def label(entry: Entry) -> str:
    """Return an entry's term and command, such as ``2:x``."""
    return f"{text_of(entry.term)}:{content(entry)}"


def position(term: object, index: object) -> str:
    """Return the term and the index of an entry, such as ``2:#5``.  As in a label, the term comes first."""
    return f"{term}:#{index}"


def labels(entries: Sequence[Entry]) -> str:
    """Format the entries' labels, showing only the first and last if there are many."""
    if len(entries) <= MAX_ENTRIES:
        return " ".join(map(label, entries))
    return f"{label(entries[0])} … {label(entries[-1])} ({len(entries)} entries)"


def fields(message: object) -> dict[str, str]:
    """Return a message's fields as strings, omitting those that have their default value."""
    if not dataclasses.is_dataclass(message):
        return {
            printable(str(key)): text_of(value) for key, value in getattr(message, "__dict__", {}).items()
        }
    found = {field: getattr(message, field.name, None) for field in dataclasses.fields(message)}
    return {field.name: text_of(value) for field, value in found.items() if value != field.default}


def describe(message: object) -> str:
    """Format a message on one line.  The sender's id is omitted, because the route already shows it."""
    shown = fields(message)
    if not shown:
        return text_of(message)
    prefix = {AppendEntries: "prevLog", RequestVote: "lastLog"}.get(type(message), "")
    words = [type(message).__name__]
    for key, text in shown.items():
        if prefix and key == f"{prefix}Index":
            words.append(f"{prefix}={position(shown[f'{prefix}Term'], text)}")
        elif key not in {"leaderId", "candidateId"} and not (prefix and key == f"{prefix}Term"):
            words.append(f"{key}={text}")
    return printable(" ".join(words))


def text_of(value: Any) -> str:
    """Format any value as a short, printable string that is the same in every run."""
    if isinstance(value, Snapshot):
        return position(text_of(value.lastIncludedTerm), text_of(value.lastIncludedIndex))
    if isinstance(value, list | tuple) and all(isinstance(each, Entry) for each in value):
        return f"[{labels(value)}]"
    short = reprlib.Repr()
    short.maxother = short.maxstring = 100
    return printable(without_addresses(short.repr(value)))


def without_addresses(text: str) -> str:
    """Remove memory addresses, so that ``<Raft object at 0x7f3a>`` becomes ``<Raft object>``."""
    return re.sub(r" at 0x[0-9a-fA-F]+", "", text)
