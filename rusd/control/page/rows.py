"""Converts timeline entries to the page's JSON."""

import re
from collections.abc import Iterable
from copy import copy
from itertools import islice
from typing import Any

import trio

from rusd.control.calls import KeyRange
from rusd.control.connections import connection_number
from rusd.control.describing import Style, describe_faults, describe_outcome, describe_request, quoted
from rusd.control.entries import Entry
from rusd.control.holds import describe_failure
from rusd.control.methods import QUEUEING, RENEWAL
from rusd.control.page.messages import brief_value, format_message, readable_key
from rusd.control.timeline import Timeline, implicit_lease
from rusd.rpc.grpc import Code

Json = dict[str, Any]

MAX_KEY_BYTES = 1024
MAX_RESPONSE_BYTES = 200_000
"""A response ends early once its keys reach this size, because it is encoded in one step."""

_STYLES = {
    it: Style(values=it, show_key=readable_key, show_value=brief_value, operation_first=True)
    for it in (False, True)
}
_MAX_KEYS = 256
_MAX_TEXT = 400
_LARGE_TXN_BYTES = 20_000
_LAST_CHARACTER = re.compile(rb"[\xc2-\xf4][\x80-\xbf]{0,3}\Z")  # in UTF-8, where a cut may have split it


def encode_key(key: bytes) -> str:
    """Return a key with one character for each byte."""
    return key.decode("latin-1")


def decode_key(key: str) -> bytes:
    """The inverse of :func:`encode_key`."""
    return key.encode("latin-1")


def encode_range(keys: KeyRange) -> tuple[str, str]:
    """Return a range's start and end.  A huge key is replaced by a prefix."""
    if len(keys.key) > MAX_KEY_BYTES:
        keys = KeyRange.of_prefix(_LAST_CHARACTER.sub(b"", keys.key[:MAX_KEY_BYTES]))
    return encode_key(keys.key), encode_key(keys.end[:MAX_KEY_BYTES])


def shortened(text: str, limit: int = _MAX_TEXT) -> str:
    """Return ``text``, or its first ``limit`` characters and an ellipsis."""
    return text if len(text) <= limit else f"{text[:limit]}…"


def caller(entry: Entry) -> Json:
    """Return the fields that identify an entry's client."""
    return {
        "client": entry.client,
        "peer": entry.peer.rpartition("@")[2],
        "connection": connection_number(entry.peer),
        "agent": (entry.agent or b"")[:100].decode(errors="replace"),
        "member": entry.member,
    }


async def row(entry: Entry, values: bool) -> Json:
    """Return what the page needs to list and filter an entry.  Empty fields are left out.

    ``writes`` are the keys that the entry has changed, and ``revisions`` are the revisions that it created.
    With ``unsure``, the call may have changed nothing, and then the revision is that of an earlier change.
    ``mayWrite`` are the keys of a write with an unknown outcome.  With ``leftQueue``, a ``Lock`` or
    ``Campaign`` has ended while it waited, so the server deletes its key.
    With ``moreKeys``, ``keys`` has only the first ones.
    """
    entry.parsed = entry.response
    try:
        if entry.size > _LARGE_TXN_BYTES and entry.call == "KV/Txn":  # it may have thousands of operations
            return await trio.to_thread.run_sync(_row, copy(entry), values)
        return _row(entry, values)
    finally:
        entry.parsed = None


def _row(entry: Entry, values: bool) -> Json:
    style, revision = _STYLES[values], entry.revision
    fields = caller(entry) | {
        "id": entry.id,
        "number": entry.number,
        "kind": entry.kind,
        "method": entry.call,
        "request": shortened(describe_request(entry, style=style)),
        "outcome": shortened(describe_outcome(entry, style=_STYLES[False])),
        "error": entry.error and shortened(entry.error.message),
        "revision": revision or max(entry.revisions, default=0),
        "faults": describe_faults(entry),
        "isFault": entry.is_fault,
        "pending": not entry.is_done,
        "proxied": entry.is_proxied,
    }
    if entry.kind == "event":
        fields |= _event_fields(entry)
    elif entry.kind == "call" and not entry.lacks_request:
        fields |= _call_fields(entry, revision)
    elif entry.kind == "lease":
        fields["leases"] = [f"{entry.lease:x}"]
    elif entry.keys is not None:
        keys = _ranges([entry.keys])
        fields |= {"keys": keys, "writes": keys, "revisions": list(entry.revisions)}
    return {name: value for name, value in fields.items() if value} | {"time": round(entry.time, 4)}


def effects(timeline: Timeline, after: int = 0, limit: int | None = None) -> list[Json]:
    """Return rows for the first ``limit`` effects of faults whose ``index`` is above ``after``."""
    first = timeline.total_effects - len(timeline.effects) + 1
    numbered = list(enumerate(timeline.effects, first))[max(after + 1 - first, 0) :]
    return [_effect_row(index, effect) for index, effect in numbered[:limit]]


def _effect_row(index: int, effect: Entry) -> Json:
    fields = _row(effect, values=False) | {"id": f"effect{index}", "index": index}
    if effect.error is not None:
        fields["outcome"] = shortened(f"error {quoted(effect.error)}")
    return fields | {"number": effect.number + 0.5}  # between two entries


def details(entry: Entry, values: bool) -> Json:
    """Return an entry's request and response in full."""
    if entry.call is None:
        return {}
    texts = {"request": format_message(entry.call.request, values)}
    if (response := entry.response) is not None:
        rest = f"\n… ({entry.cut_bytes:,} bytes, too large to record)" if entry.cut_bytes else ""
        texts["response"] = format_message(response, values) + rest
    return texts


def _event_fields(entry: Entry) -> Json:
    assert entry.call is not None
    if (response := entry.response).canceled:
        return {"keys": _ranges(entry.call.access.reads), "error": "the watch was cancelled"}
    return {
        "keys": _ranges(KeyRange(event.kv.key) for event in response.events),
        "moreKeys": len(response.events) > _MAX_KEYS or entry.cut_bytes > 0,
    }


def _call_fields(entry: Entry, revision: int) -> Json:
    call = entry.call
    assert call is not None
    access, response = call.access, entry.response
    leases = list(dict.fromkeys([entry.lease] if entry.lease else access.leases))
    if response is not None and not leases:
        leases = [response.ID if call == "Lease/LeaseGrant" else implicit_lease(entry)]
    fields: Json = {
        "access": access.kind,
        "keys": _ranges([*access.writes, *access.reads]),
        "moreKeys": len(access.writes) + len(access.reads) > _MAX_KEYS,
        "leases": [f"{lease:x}" for lease in leases[:_MAX_KEYS] if lease],
    }
    if call in QUEUEING:  # its key is written long before it gets a response
        if entry.applied or not (call.is_refused or entry.is_paused or (entry.error and entry.faults)):
            name = encode_key(call.request.name[:MAX_KEY_BYTES])
            fields["queues"] = [f"{name}/{lease}" for lease in fields["leases"]]
            fields["leftQueue"] = entry.is_done and _has_unknown_outcome(entry)
    elif response is not None and access.writes:
        fields |= {"writes": _ranges(_written(entry, response)), "revisions": [revision]}
        is_cut_txn = call == "KV/Txn" and entry.cut_bytes > 0
        fields["unsure"] = is_cut_txn or call in ("Lock/Unlock", "Election/Resign")
    elif access.writes and _has_unknown_outcome(entry):
        fields["mayWrite"] = _ranges(access.writes)
    elif call.is_range and call.request.revision > 0 and entry.applied:
        fields["revision"] = call.request.revision
    if entry.error is None and entry.gave_up:
        fields["error"] = "the client gave up"
    elif getattr(response, "canceled", False):
        fields["error"] = "the watch was refused"
    elif call == RENEWAL and response is not None and response.TTL <= 0:
        fields["error"] = "the lease is gone"
    return fields


def _has_unknown_outcome(entry: Entry) -> bool:
    """Return whether the server has begun to serve a call, which has neither succeeded nor surely failed."""
    assert entry.call is not None
    if entry.applied or entry.call.is_refused or not entry.call.served_number:
        return False
    if (error := entry.error) is None:
        return entry.is_done or not entry.is_hindered  # a call stays unfinished if its member crashes
    if describe_failure(error, applied=False) in entry.faults:
        return False
    # Lock and Election report a timeout with the code UNKNOWN.
    return (
        error.code in (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELLED)
        or "timed out" in error.message
    )


def _written(entry: Entry, response: Any) -> Iterable[KeyRange]:
    """Return the keys that a call has changed.  A call without an effect reports another call's revision."""
    assert entry.call is not None
    if entry.cut_bytes or entry.call not in ("KV/Txn", "KV/DeleteRange"):
        return entry.call.access.writes
    if entry.call == "KV/DeleteRange":
        return entry.call.access.writes if response.deleted else ()
    written, transactions = [], [(entry.call.request, response)]
    while transactions:
        txn, result = transactions.pop()
        for asked, done in zip(
            txn.success if result.succeeded else txn.failure, result.responses, strict=False
        ):
            if asked.HasField("request_put"):
                written.append(KeyRange(asked.request_put.key))
            elif done.response_delete_range.deleted:
                written.append(KeyRange(asked.request_delete_range.key, asked.request_delete_range.range_end))
            elif asked.HasField("request_txn"):
                transactions.append((asked.request_txn, done.response_txn))
    return written


def _ranges(ranges: Iterable[KeyRange]) -> list[tuple[str, str]]:
    return list(dict.fromkeys(map(encode_range, islice(ranges, _MAX_KEYS))))
