"""Formats timeline entries as text and JSON.

Values are shown only with ``values=True``, because they may be secret.  Passwords and tokens are never shown.
"""

import json
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import attrs

from etcdpb import kv_pb2, rpc_pb2
from rusd.base.words import counted
from rusd.control.calls import KeyRange, inner_call, show
from rusd.control.methods import WATCH
from rusd.control.values import show_value
lazy from rusd.control.entries import Entry
lazy from rusd.rpc.grpc import StatusError

LISTED = 16
"""The maximum number of comparisons, operations, keys or events shown per message."""

_NESTED = 3
"""The maximum depth of nested transactions that the timeline shows."""

_VERBS = {
    "KV/Range": "get",
    "KV/RangeStream": "get",
    "KV/Put": "put",
    "KV/DeleteRange": "delete",
    "KV/Txn": "txn",
    "KV/Compact": "compact",
    "Lease/LeaseGrant": "grant",
    "Lease/LeaseRevoke": "revoke",
    "Lease/LeaseKeepAlive": "renew",
    "Lock/Lock": "lock",
    "Lock/Unlock": "unlock",
    "Election/Campaign": "campaign",
    "Election/Proclaim": "proclaim",
    "Election/Resign": "resign",
    "Watch/Watch": "",
    "": "nothing",
}

_SIGNS = dict(enumerate(("=", ">", "<", "!=")))
_TARGETS = dict(enumerate(("version", "create_revision", "mod_revision", "value", "lease")))


@attrs.frozen(kw_only=True)
class Style:
    """How to word a description.

    To change the wording, add a field here.  Don't edit the finished text, because a key or a value in it may
    contain the same words.
    """

    values: bool = True
    show_key: Callable[[bytes], str] = show
    show_value: Callable[[bytes], str] = show_value
    show_counter: Callable[[int], str] = str
    """Formats watch ids and the revisions in outcomes, which change when a client repeats a call."""
    client: str = ""
    """The name in ``but a was told "…"``.  Without it, the text is ``but told "…"``."""
    lost_response: bool = True
    """Whether to show the error that a client received although its call was applied."""
    success: str = "succeeded"
    """The word for a transaction whose comparisons held."""
    operation_first: bool = False
    """Whether a transaction or an event begins with its operations, for lines that may be cut off."""


_NO_VALUES, _WITH_VALUES = Style(values=False), Style()


def as_lines(entries: Sequence[Entry], values: bool = False) -> Iterator[str]:
    """Yield a line for each entry: the seconds since the start, who acted, and what happened."""
    width = max((len(_actor(entry)) for entry in entries), default=0)
    for entry in entries:
        yield f"{entry.time:7.3f}  {_actor(entry):{width}}  {_happening(entry, values)}"


def as_json(entry: Entry, values: bool = False) -> dict[str, Any]:
    """Return an entry's non-empty fields as a dict, with its formatted line under ``text``."""
    call = entry.call if entry.kind == "call" else None
    if entry.kind == "event":
        keys = [KeyRange(event.kv.key) for event in entry.response.events]
    else:
        keys = [] if call is None or entry.lacks_request else [*call.access.reads, *call.access.writes]
    fields = {
        "client": entry.client,
        "member": entry.member,
        "method": call and str(call),
        "keys": list(dict.fromkeys(map(str, keys))),
        "lease": entry.lease and f"{entry.lease:x}",
        "request": describe_request(entry, values),
        "outcome": _outcome_and_end(entry, values),
        "revision": entry.revision,
        "error": entry.error and entry.error.message,
        "stream_error": entry.stream_error and entry.stream_error.message,
        "applied": entry.applied,
        "faults": list(entry.faults),
    }
    (text,) = as_lines([entry], values)
    always = {"number": entry.number, "time": round(entry.time, 6), "kind": entry.kind, "text": text.strip()}
    return always | {name: value for name, value in fields.items() if value}


def describe_request(entry: Entry, values: bool = False, *, style: Style | None = None) -> str:
    """Describe an entry's request, event or action, for example ``txn if version(n) = 0: put n``.

    A ``style`` overrides ``values``.
    """
    style = style or _plain(values)
    if entry.call is None:
        owner = f" of {show(entry.client.encode())}" if entry.client else ""
        return f"lease {entry.lease:x}{owner} ended" if entry.kind == "lease" else entry.text
    if entry.kind == "event":
        return _events(entry, style)
    if entry.lacks_request:
        return str(entry.call)
    return _operation(entry.call, entry.call.request, style, 0)


def describe_outcome(entry: Entry, values: bool = False, *, style: Style | None = None) -> str:
    """Return the result and the revision, for example ``2 keys, revision 7``.

    A ``style`` overrides ``values``.
    """
    style = style or _plain(values)
    revision = f"revision {style.show_counter(number)}" if (number := entry.revision) else ""
    if entry.kind != "call":
        return revision
    error_text = "" if entry.error is None else quoted(entry.error)
    if not entry.applied:
        if error_text:
            return f"error {error_text}"
        if entry.gave_up:
            return "the client gave up"
        if entry.is_paused:
            return "waits for the paused member"
        if entry.is_waiting:
            return "waits for its turn"
        return "no answer" if entry.is_done else "no answer yet"
    result = _result(entry, style)
    if entry.call == WATCH:
        return result or "ok"  # the result already includes the relevant revision
    if not error_text and not entry.gave_up:
        return _joined(", ", result, revision) or "ok"
    applied = _joined(", ", result, _joined(" at ", "applied", revision))
    if not error_text:
        return f"{applied}, but the client had given up"
    told = f"{style.client} was told" if style.client else "told"
    return f"{applied}, but {told} {error_text}" if style.lost_response else applied


def describe_faults(entry: Entry) -> list[str]:
    """Describe the faults that were injected into an entry, and the pause of its member."""
    return ["sent to a paused member", *entry.faults] if entry.was_paused else list(entry.faults)


def quoted(error: StatusError) -> str:
    """Return an error's message in quotes, such as ``"no leader"``."""
    return json.dumps(error.message.removeprefix("etcdserver: "))


def _outcome_and_end(entry: Entry, values: bool) -> str:
    end = f"the stream later ended with {quoted(entry.stream_error)}" if entry.stream_error else ""
    return _joined("; ", describe_outcome(entry, values), end)


def _plain(values: bool) -> Style:
    return _WITH_VALUES if values else _NO_VALUES


def _actor(entry: Entry) -> str:
    name = {"action": "(test)", "lease": "(etcd)"}.get(entry.kind)
    return _joined("@", name or (show(entry.client.encode()) if entry.client else "-"), entry.member)


def _happening(entry: Entry, values: bool) -> str:
    if entry.kind == "call" and entry.call is not None and not entry.lacks_request:
        # Show the method name that faults select by.
        request = _joined(" ", entry.call, _arguments(entry.call, entry.call.request, _plain(values), 0))
    else:
        request = describe_request(entry, values)
    faults = f"[{'; '.join(texts)}]" if (texts := describe_faults(entry)) else ""
    return _joined("  ", _joined(" → ", request, _outcome_and_end(entry, values)), faults)


# -- requests


def _operation(name: str, request: Any, style: Style, depth: int) -> str:
    return _joined(" ", _VERBS.get(name, name), _arguments(name, request, style, depth))


def _arguments(name: str, request: Any, style: Style, depth: int) -> str:  # noqa: PLR0911 - a table
    match name:
        case "KV/Range" | "KV/RangeStream":
            at = f"at revision {request.revision}" if request.revision else ""
            only = "(keys only)" if request.keys_only and style.values else ""
            mode = "(serializable)" if request.serializable else ""
            return _joined(" ", _keys(request, style), at, only, mode)
        case "KV/Put":
            pair = _pair(request.key, request.value, style, has_value=not request.ignore_value)
            return _joined(" ", pair, _with_lease(request.lease))
        case "KV/DeleteRange":
            return _keys(request, style)
        case "KV/Txn":
            return _txn(request, style, depth)
        case "KV/Compact":
            return f"before revision {request.revision}"
        case "Watch/Watch":
            return _watch(request, style)
        case "Lease/LeaseGrant":
            return f"for {request.TTL} s"
        case "Lease/LeaseRevoke" | "Lease/LeaseKeepAlive" | "Lease/LeaseTimeToLive":
            return f"lease {request.ID:x}"
        case "Lock/Lock":
            return _joined(" ", style.show_key(request.name), _with_lease(request.lease))
        case "Election/Campaign":
            return _joined(" ", _pair(request.name, request.value, style), _with_lease(request.lease))
        case "Election/Proclaim":
            return _pair(request.leader.key, request.value, style)
        case "Election/Resign":
            return style.show_key(request.leader.key)
    names = (getattr(request, field, "") for field in ("key", "name", "user", "role"))
    encoded = (each if isinstance(each, bytes) else each.encode() for each in names if each)
    return " ".join(map(style.show_key, encoded))


def _txn(txn: Any, style: Style, depth: int) -> str:
    if depth >= _NESTED:
        return "…"

    def operation(each: Any) -> str:
        name, request = inner_call(each)
        text = _operation(name, request, style, depth + 1)
        return f"({text})" if name == "KV/Txn" else text

    success = _listed(txn.success, operation) or "nothing"
    if not txn.compare:
        return success
    condition = _listed(txn.compare, lambda compare: _comparison(compare, style), " and ")
    text = f"{success} if {condition}" if style.operation_first else f"if {condition}: {success}"
    return text + (f"; else {_listed(txn.failure, operation)}" if txn.failure else "")


def _comparison(compare: Any, style: Style) -> str:
    target = _TARGETS.get(compare.target, "version")
    if target == "value":
        wanted = style.show_value(compare.value) if style.values else "…"
    else:
        wanted = format(getattr(compare, target), "x" if target == "lease" else "d")
    return f"{target}({_keys(compare, style)}) {_SIGNS.get(compare.result, '?')} {wanted}"


def _watch(request: rpc_pb2.WatchRequest, style: Style) -> str:
    match request.WhichOneof("request_union"):
        case "create_request":
            keys, start = _keys(request.create_request, style), request.create_request.start_revision
            return f"watch {keys} from {f'revision {start}' if start else 'now'}"
        case "cancel_request":
            return f"cancel watch {style.show_counter(request.cancel_request.watch_id)}"
    return "request progress"


# -- responses


def _result(entry: Entry, style: Style) -> str:  # noqa: PLR0911 - a table
    response = entry.response
    if response is None:
        return ""
    if entry.cut_bytes:
        return f"{entry.cut_bytes} bytes"
    match entry.call:
        case "KV/Range" | "KV/RangeStream" if entry.call is not None:
            return _found(entry.found, style, keys_only=entry.call.request.keys_only)
        case "KV/DeleteRange":
            return f"{counted(response.deleted, 'key')} deleted"
        case "KV/Txn" if entry.call is not None:
            branch = style.success if response.succeeded else "comparison failed"
            request = entry.call.request
            asked = request.success if response.succeeded else request.failure
            reads = [
                (reply.response_range, operation.request_range.keys_only)
                for operation, reply in zip(asked, response.responses, strict=False)
                if reply.HasField("response_range")
            ]
            found = _listed(reads, lambda read: _found(read[0], style, keys_only=read[1]))
            return _joined(", ", branch if request.compare else "", found)
        case "Watch/Watch" if response.canceled:
            return f"refused: {response.cancel_reason}"
        case "Watch/Watch" if entry.call is not None:
            start = entry.call.request.create_request.start_revision or response.header.revision + 1
            watch = style.show_counter(response.watch_id)
            return f"watch {watch} starts at revision {style.show_counter(start)}"
        case "Lease/LeaseGrant":
            return f"lease {response.ID:x}"
        case "Lease/LeaseKeepAlive":
            return f"{response.TTL} s left" if response.TTL > 0 else "the lease is gone"
        case "Lease/LeaseTimeToLive":
            return f"{response.TTL} s left" if response.TTL >= 0 else "the lease is gone"
        case "Lock/Lock":
            return f"has {style.show_key(response.key)}"
        case "Election/Campaign":
            return f"leads with {style.show_key(response.leader.key)}"
        case "Election/Leader":
            return _pair(response.kv.key, response.kv.value, style)
    return ""


def _found(response: Any, style: Style, *, keys_only: bool) -> str:
    if style.values and response.kvs:
        return _listed(response.kvs, lambda kv: _pair(kv.key, kv.value, style, has_value=not keys_only))
    return counted(len(response.kvs) or response.count, "key")


def _events(entry: Entry, style: Style) -> str:
    response = entry.response
    if response.canceled:
        reason = response.cancel_reason or f"compacted before revision {response.compact_revision}"
        keys = _keys(entry.call.request.create_request, style) if entry.call else ""
        return f"watch {style.show_counter(response.watch_id)} of {keys} is cancelled: {reason}"

    def event(each: kv_pb2.Event) -> str:
        if each.type == kv_pb2.Event.DELETE:
            return f"delete {style.show_key(each.kv.key)}"
        return f"put {_pair(each.kv.key, each.kv.value, style, has_value=not entry.cut_bytes)}"

    rest = f", … ({entry.cut_bytes} bytes)" if entry.cut_bytes else ""
    watch, events = f"watch {style.show_counter(response.watch_id)}", _listed(response.events, event) + rest
    return f"event: {events} ({watch})" if style.operation_first else f"event for {watch}: {events}"


# -- formatting helpers


def _keys(message: Any, style: Style) -> str:
    return KeyRange(message.key, message.range_end).describe(style.show_key)


def _pair(key: bytes, value: bytes, style: Style, *, has_value: bool = True) -> str:
    name = style.show_key(key)
    return f"{name} = {style.show_value(value)}" if style.values and has_value else name


def _with_lease(lease: int) -> str:
    return f"with lease {lease:x}" if lease else ""


def _listed(items: Sequence[Any], describe: Callable[[Any], str], separator: str = ", ") -> str:
    more = f"{len(items) - LISTED} more" if len(items) > LISTED else ""
    return _joined(separator, *map(describe, items[:LISTED]), more)


def _joined(separator: str, *parts: str) -> str:
    return separator.join(filter(None, parts))
