"""Normalizes keys that contain lease ids, UUIDs or process ids, so that they match across runs.  Sans-IO."""

import re
import zlib
from collections.abc import Iterator
from functools import lru_cache
from itertools import takewhile
from operator import eq
from typing import Any

from rusd.control.calls import KeyRange, SeenCall, inner_call
from rusd.explore.schedules.equivalence import Span, keys_span
from rusd.explore.schedules.names import Label

Masks = tuple[bytes, ...]
"""Regular expressions that match the parts of keys that vary between runs.  See :mod:`.masks`.

Each matches one random word, and captures the part of the key before it.
"""

RANDOM = re.compile(
    rb"[0-9a-fA-F]{8}(?:-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}"  # a UUID
    rb"|(?<![a-zA-Z0-9])(?:(?=[a-zA-Z]*\d)[a-zA-Z0-9]{3,}|[a-f]{8,})"  # a word with a digit, or of hex digits
    rb"|[^ -~].*",  # binary data
    re.DOTALL,
)

_ID = re.compile(
    r"[0-9a-fA-F]{8}(?:-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}|(?<![a-zA-Z0-9])(?=[a-f]*\d)[0-9a-f]{8,}(?![a-zA-Z0-9])"
)

_NUMBER_OR_ID = re.compile(rb"\d+|(?<![a-zA-Z0-9])ID(?![a-zA-Z0-9])")

_VERBS = {"Range": "get", "RangeStream": "get", "DeleteRange": "delete", "LeaseKeepAlive": "renew"}


_masks: list[re.Pattern[bytes]] = []

_LABEL_HASHES = 4096
"""The number of different key hashes in labels, which is what three hex digits can hold.

Two key patterns with the same hash count as one kind of call.  Labels are part of replay tokens, so another
value would break the tokens that users have saved.
"""


def use_masks(masks: Masks) -> None:
    """Set the extra masks to apply to keys.  They are global, as a process explores one program at a time."""
    if masks != tuple(mask.pattern for mask in _masks):
        _masks[:] = map(re.compile, masks)
        pattern.cache_clear()


@lru_cache(maxsize=4096)
def pattern(key: bytes) -> bytes:
    """Return ``key`` with ``*`` in place of each part that may vary between runs."""
    key = RANDOM.sub(b"*", key)
    for mask in _masks:
        key = mask.sub(rb"\1*", key)
    return key


def common_prefix(one: bytes, other: bytes) -> bytes:
    """Return the longest prefix of both keys."""
    return one[: sum(1 for _ in takewhile(bool, map(eq, one, other, strict=False)))]


def stable_prefix(key: bytes) -> bytes:
    """Return the part of ``key`` before anything that may vary between runs."""
    return common_prefix(key, pattern(key))


def without_ids(text: str) -> str:
    """Return a key's ``text`` with ``ID`` in place of each part that is clearly an id, such as a UUID."""
    data = _ID.sub("ID", text).encode(errors="surrogatepass")
    for mask in _masks:
        data = mask.sub(rb"\1ID", data)
    return data.decode(errors="surrogatepass")


def describe(call: SeenCall) -> str:
    """Describe a call by its method and first key, for example ``get jobs/*``."""
    method = call.rpartition("/")[2]
    ranges = (*call.access.reads, *call.access.writes)
    verb = _VERBS.get(method, method.removeprefix("Lease").lower())
    return f"{verb} {without_ids(str(ranges[0]))}" if ranges else verb


def describe_kind(call: SeenCall) -> str:
    """Return :func:`describe`, plus the writes of a transaction, as in ``txn member (put jobs/1)``.

    Transactions with the same comparison have the same :func:`label`, but often come from different code.
    """
    if call != "KV/Txn" or not call.access.writes:
        return describe(call)
    # One example stands for all keys that differ only in numbers, because the size of a batch varies.
    examples = {generalize(write): write for write in sorted(_writes_of(call.request), reverse=True)}
    return f"{describe(call)} ({', '.join(sorted(examples.values()))})"


def _writes_of(txn: Any) -> Iterator[str]:
    for method, request in map(inner_call, (*txn.success, *txn.failure)):
        if method == "KV/Txn":
            yield from _writes_of(request)
        elif (operation := SeenCall(method, request)).access.writes:
            yield describe(operation)


def generalize(description: str) -> bytes:
    """Return the description of a call with ``*`` in place of each number and id."""
    return _NUMBER_OR_ID.sub(b"*", pattern(description.encode(errors="replace")))


def label(call: SeenCall) -> Label:
    """Return the label that identifies this call in move names."""
    return label_of(call, first_key(call))


def label_of(method: str, key: bytes | None) -> Label:
    """Return the :func:`label` for a call with the given method and first key."""
    method = method.rpartition("/")[2].lower()
    return Label(method) if key is None else Label(method, f"{zlib.crc32(pattern(key)) % _LABEL_HASHES:03x}")


def first_key(call: SeenCall) -> bytes | None:
    """Return the first key referenced by a call, if any."""
    return next((keys.key for keys in (*call.access.reads, *call.access.writes)), None)


def span(keys: KeyRange) -> Span:
    """Return a span that covers ``keys`` and their counterparts in other runs, which may have other ids."""
    if (masked := pattern(keys.key)) != keys.key:
        stem = masked.partition(b"*")[0]
        is_inside = not keys.end or keys.end.startswith(stem)
        keys = KeyRange.of_prefix(stem) if is_inside else KeyRange(stem, b"\0")
    if keys.end == b"\0":
        return keys_span(keys.key, None)
    return keys_span(keys.key, keys.end or keys.key + b"\0")
