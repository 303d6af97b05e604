"""The JSON encoding of entries, snapshots and messages."""

import json
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache
from operator import attrgetter
from typing import Any, get_type_hints

from rusd.teaching.course.interface import (
    AppendEntries,
    AppendEntriesReply,
    Entry,
    InstallSnapshot,
    InstallSnapshotReply,
    RequestVote,
    RequestVoteReply,
    Snapshot,
)

_MESSAGES: dict[str, type[Any]] = {
    kind.__name__: kind
    for kind in (
        RequestVote,
        RequestVoteReply,
        AppendEntries,
        AppendEntriesReply,
        InstallSnapshot,
        InstallSnapshotReply,
    )
}
_FIELDS = {kind: get_type_hints(kind) for kind in _MESSAGES.values()}
to_json = json.JSONEncoder(separators=(",", ":"), check_circular=False).encode
_PLAIN = {int: "an integer", bool: "true or false"}


def _template(kind: type[Any]) -> tuple[str, Callable[[Any], tuple[Any, ...]]]:
    """Return a JSON format string for a message type's int and bool fields, and a getter for their values."""
    names = [name for name, declared in _FIELDS[kind].items() if declared in _PLAIN]
    gaps = "".join(f',"{name}":%s' for name in names)
    return f'{{"type":"{kind.__name__}"{gaps},"extra":null}}', attrgetter(*names)


_TEMPLATES = {kind: _template(kind) for kind in _FIELDS if kind is not InstallSnapshot}


def _string(text: str | None) -> str:
    return "null" if text is None else to_json(text)


class EncodingError(Exception):
    """Raised when a value doesn't conform to the protocol."""


class _Own:
    """A message of the learner's own type.  Its attributes are the fields."""

    def __repr__(self) -> str:
        return type(self).__name__


class Encoding:
    """Converts between the course's objects and JSON values.

    A program receives commands and snapshot data as strings.  ``serve`` uses values of other types, so those
    are kept here and the program receives a placeholder string.  The methods raise :class:`EncodingError`.
    """

    def __init__(self) -> None:
        self._tokens: dict[object, str] = {}
        self._values: dict[str, object] = {}

    def token(self, value: object) -> str | None:
        """Return the string that represents a command or a snapshot's data in the program."""
        if value is None or isinstance(value, str):
            return value
        token = self._tokens.setdefault(value, f"#{len(self._tokens) + 1}")
        self._values[token] = value
        return token

    def encode_snapshot(self, snapshot: Snapshot) -> dict[str, Any]:
        """Return a snapshot as a JSON-serializable dict."""
        index, term, data = snapshot.lastIncludedIndex, snapshot.lastIncludedTerm, self.token(snapshot.data)
        return {"lastIncludedIndex": index, "lastIncludedTerm": term, "data": data}

    def encode_message(self, message: Any) -> dict[str, Any]:
        """Return a message as a JSON-serializable dict."""
        kind = type(message)
        fields = {"type": kind.__name__}
        if kind not in _FIELDS:
            return fields | dict(vars(message))
        encoded: dict[str, Any] = fields | {name: getattr(message, name) for name in _FIELDS[kind]}
        if kind is AppendEntries:
            encoded["entries"] = [
                {"index": each.index, "term": each.term, "command": self.token(each.command)}
                for each in message.entries
            ]
        elif kind is InstallSnapshot:
            encoded["snapshot"] = self.encode_snapshot(message.snapshot)
        return encoded

    def message_text(self, message: Any) -> str:
        """Return the JSON of :meth:`encode_message`.

        Frequent messages come from a template.  That saves a tenth of the grader's CPU time when it checks
        the Go solution with ``--stage 7 --seed 1-8``.
        """
        kind = type(message)
        if kind not in _TEMPLATES or message.extra is not None:
            return to_json(self.encode_message(message))
        template, fields = _TEMPLATES[kind]
        if kind is not AppendEntries:
            return (template % fields(message)).replace(":True", ":true").replace(":False", ":false")
        entries = ",".join(
            f'{{"index":{each.index},"term":{each.term},"command":{_string(self.token(each.command))}}}'
            for each in message.entries
        )
        return f'{(template % fields(message))[:-1]},"entries":[{entries}]}}'

    def entry(self, value: Any) -> Entry:
        """Decode an entry from the program's output."""
        if type(value) is dict:
            index, term, command = value.get("index"), value.get("term"), value.get("command")
            if type(index) is int and type(term) is int and (command is None or type(command) is str):
                return Entry(index, term, command and self._values.get(command, command))
        raise _invalid('an entry must look like {"index":1,"term":1,"command":"x"}', value)

    def snapshot(self, value: Any) -> Snapshot:
        """Decode a snapshot from the program's output."""
        if type(value) is dict:
            index, term, data = (
                value.get("lastIncludedIndex"),
                value.get("lastIncludedTerm"),
                value.get("data"),
            )
            if type(index) is int and type(term) is int and (data is None or type(data) is str):
                return Snapshot(index, term, data and self._values.get(data, data))
        raise _invalid("a snapshot must have lastIncludedIndex, lastIncludedTerm and data", value)

    def message(self, value: Any) -> Any:
        """Decode a message from the program's output."""
        if type(value) is not dict or type(value.get("type")) is not str:
            raise _invalid('a message must be an object with a "type"', value)
        fields = dict(value)
        name = fields.pop("type")
        kind = _MESSAGES.get(name)
        if kind is None:
            own = _own_type(name)()
            vars(own).update(fields)
            return own
        declared = _FIELDS[kind]
        for key, each in fields.items():
            if declared.get(key) is type(each):
                continue
            if key not in declared:
                raise EncodingError(f'{name} has no field "{key}"; its fields are {", ".join(declared)}')
            if declared[key] in _PLAIN:
                raise _invalid(f"{name}.{key} must be {_PLAIN[declared[key]]}", each)
            if key == "snapshot":
                fields[key] = self.snapshot(each)
            elif key == "entries":
                if not isinstance(each, list | None):
                    raise _invalid("entries must be a list", each)
                fields[key] = [self.entry(one) for one in each or ()]
        try:
            return kind(**fields)
        except TypeError:
            missing = next(key for key in declared if key not in fields and key != "extra")
            raise EncodingError(f'{name} is missing the field "{missing}"') from None

    def readable(self, value: Any) -> Any:
        """Recursively decode the entries and snapshots in a JSON value, and convert numeric keys to ints."""
        if isinstance(value, list):
            return [self.readable(each) for each in value]
        if not isinstance(value, dict):
            return value
        with suppress(EncodingError):
            if "index" in value:
                return self.entry(value)
            if "lastIncludedIndex" in value:
                return self.snapshot(value)
        return {int(key) if key.isdecimal() else key: self.readable(each) for key, each in value.items()}


@lru_cache(maxsize=1000)
def _own_type(name: str) -> type[_Own]:
    if not name.isprintable():
        raise _invalid("a message's type must be a printable name", name)
    return type(name, (_Own,), {})


def _invalid(rule: str, value: object) -> EncodingError:
    return EncodingError(f"{rule}, not {json.dumps(value)[:200]}")
