"""Encodes ``WatchResponse`` messages by hand, producing the same bytes as protobuf.

An event is encoded as the complete ``events`` field of a response, so that all watchers can share
these bytes.  Only the first few bytes of a response differ between watchers: its header and the watch id.

``tests/store/watch/test_encoding.py`` compares the result with protobuf's.  The field numbers are from etcd's
``rpc.proto`` and ``kv.proto``.
"""

from collections.abc import Sequence
from typing import Final

from rusd.base.wire import LENGTH_DELIMITED, VARINT, length_delimited, tag, varint, varint_field
from rusd.store.watch.history import History, Record

# etcdserverpb.WatchResponse
_WATCH_ID: Final = tag(2, VARINT)
_CREATED: Final = tag(3, VARINT) + b"\x01"
_CANCELED: Final = tag(4, VARINT) + b"\x01"
_COMPACT_REVISION: Final = tag(5, VARINT)
_CANCEL_REASON: Final = tag(6, LENGTH_DELIMITED)
_FRAGMENT: Final = tag(7, VARINT) + b"\x01"
_EVENTS: Final = tag(11, LENGTH_DELIMITED)

# mvccpb.Event
_TYPE_DELETE: Final = tag(1, VARINT) + b"\x01"
_PREV_KV: Final = tag(3, LENGTH_DELIMITED)  # field 2 is ``kv``, which is Record.event_field

STEP_BYTES: Final = 384
"""How many bytes of event data add one step to the cost of reading the history.

Copying large events is fast, but the operating system is slower to allocate memory for a large response.
"""

_SHARED_BYTES: Final = 64 << 10
"""Events of this size are not copied into their message, so that connections can share the memory."""

Message = bytes | list[bytes]
"""An encoded ``WatchResponse``.  A large one is a list of pieces: first the head, then whole events."""


def message_size(message: Message) -> int:
    """Return the length of a message in bytes."""
    return len(message) if isinstance(message, bytes) else sum(map(len, message))


def encode_event(record: Record, history: History, prev_kv: bool) -> bytes:
    """Return the ``events`` field of a response: tag, length and event.

    If ``prev_kv`` is true, the event includes the key's state at the previous revision, unless the key did
    not exist or that revision has been compacted.  As in etcd, this is looked up when the event is sent, not
    when it happens.  The values are copied only once, because each large copy allocates new memory.
    """
    body = _TYPE_DELETE + record.event_field if record.tombstone else record.event_field
    before = history.previous(record) if prev_kv and record.create_revision != record.mod_revision else None
    if before is None:
        return length_delimited(_EVENTS, body)
    previous = before.event_field
    untagged = memoryview(previous)[1:]  # prev_kv has the same bytes as kv, with a different field number
    return b"".join((_EVENTS, varint(len(body) + len(previous)), body, _PREV_KV, untagged))


def watch_id_field(watch_id: int) -> bytes:
    """Return the ``watch_id`` field, which is empty for 0."""
    return varint_field(_WATCH_ID, watch_id)


def control_response(
    header: bytes,
    watch_id: int,
    *,
    created: bool = False,
    canceled: bool = False,
    compact_revision: int = 0,
    cancel_reason: str = "",
) -> bytes:
    """Return a response without events.  With the default arguments, it is a progress notification."""
    parts = [header, watch_id_field(watch_id)]
    if created:
        parts.append(_CREATED)
    if canceled:
        parts.append(_CANCELED)
    parts.append(varint_field(_COMPACT_REVISION, compact_revision))
    if cancel_reason:
        parts.append(length_delimited(_CANCEL_REASON, cancel_reason.encode()))
    return b"".join(parts)


def fragment_room(head: bytes, fragment_bytes: int) -> int:
    """Return how many bytes of events fit into a fragment, which must be shorter than ``fragment_bytes``."""
    return fragment_bytes - 1 - len(head) - len(_FRAGMENT)


def event_responses(head: bytes, pieces: Sequence[bytes], fragment_bytes: int) -> list[Message]:
    """Build a response from ``head`` and ``pieces``, and return it as one or more messages.

    ``head`` holds the header and watch id, and each piece has whole events.  If ``fragment_bytes`` is
    positive, a response of this length or more is split.  Each message then has one piece, and all but the
    last are marked as fragments.
    """
    if len(pieces) == 1:
        return [message_of(head, pieces[0])]
    if fragment_bytes <= 0 or len(head) + sum(map(len, pieces)) < fragment_bytes:
        return [[head, *pieces]]
    return [*(message_of(head + _FRAGMENT, piece) for piece in pieces[:-1]), message_of(head, pieces[-1])]


def message_of(head: bytes, events: bytes) -> Message:
    """Return the message with ``head`` and the encoded ``events``."""
    return head + events if len(events) < _SHARED_BYTES else [head, events]
