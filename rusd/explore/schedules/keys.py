"""Keys as they are in every run, although they may contain ids of leases, UUIDs or process ids.  Sans-IO."""

from __future__ import annotations

import re
import zlib

from rusd.control.calls import KeyRange, SeenCall
from rusd.explore.schedules.equivalence import Span, keys_span

_RANDOM = re.compile(
    rb"[0-9a-fA-F]{8}(?:-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}"  # a UUID
    rb"|(?<![a-zA-Z0-9])(?:(?=[a-zA-Z]*\d)[a-zA-Z0-9]{3,}|[a-f]{8,})"  # a word with a digit, or of hex digits
    rb"|[^ -~].*",  # binary data
    re.DOTALL,
)

_ID = re.compile(
    r"[0-9a-fA-F]{8}(?:-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}|(?<![a-zA-Z0-9])(?=[a-f]*\d)[0-9a-f]{8,}(?![a-zA-Z0-9])"
)

_VERBS = {"Range": "get", "DeleteRange": "delete", "LeaseKeepAlive": "renew"}


def pattern(key: bytes) -> bytes:
    """Return a key with ``*`` for each part that may differ in another run."""
    return _RANDOM.sub(b"*", key)


def without_ids(text: str) -> str:
    """Return ``text`` with ``ID`` for each part that surely is one, such as a UUID."""
    return _ID.sub("ID", text)


def describe(call: SeenCall) -> str:
    """Return the method of a call and its first key in words, for example ``get jobs/*``."""
    method = call.rpartition("/")[2]
    ranges = (*call.access.reads, *call.access.writes)
    verb = _VERBS.get(method, method.removeprefix("Lease").lower())
    return f"{verb} {without_ids(str(ranges[0]))}" if ranges else verb


def label(call: SeenCall) -> str:
    """Return the method of a call and a hash of its first key, for example ``txn.3f2``."""
    method = call.rpartition("/")[2].lower()
    ranges = (*call.access.reads, *call.access.writes)
    return f"{method}.{zlib.crc32(pattern(ranges[0].key)) % 4096:03x}" if ranges else method


def span(keys: KeyRange) -> Span:
    """Return a span that contains ``keys``, and the keys that may stand in their place in another run."""
    if random := _RANDOM.search(keys.key):
        stem = keys.key[: random.start()]
        is_inside = not keys.end or keys.end.startswith(stem)
        keys = KeyRange.of_prefix(stem) if is_inside else KeyRange(stem, b"\0")
    if keys.end == b"\0":
        return keys_span(keys.key, None)
    return keys_span(keys.key, keys.end or keys.key + b"\0")
