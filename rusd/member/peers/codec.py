"""The wire format of messages between members (sans-IO).

Each gRPC message of a stream is either a list of Raft messages or one forwarded proposal.  The first message
of a snapshot has a format of its own.  Sender and receiver are not in these bytes but in the metadata of the
call, so that no member can impersonate another.  All numbers are little-endian::

    messages:  MESSAGES 1 │ message …
    forward:   FORWARD 1 │ type 1 │ data
    head:      HEAD 1 │ message │ the snapshot's header
    answer:    ANSWER 1 │ blank 1 │ format in use 1 │ newest format 1 │ messages or forward

    message:   type 1 │ flags 1 │ term 8 │ index 8 │ log term 8 │ commit 8 │ reject hint 8
               │ context length 2 │ entries 4 │ context │ snapshot if HAS_SNAPSHOT │ entry …
    snapshot:  index 8 │ term 8 │ length 4 │ configuration, as in its log entries
    entry:     type 1 │ length 4 │ term 8 │ data        as in the write-ahead log

An ``answer`` is sent as a response on a call that the receiver opened.  It has no metadata, so it begins with
what the metadata would say about its sender (:mod:`rusd.member.peers.identity`).

This is not protobuf because it has to be fast.  An entry of 120 bytes takes 0.1 µs to encode and 0.4 µs to
decode here, and 1.5 and 1.2 µs with protobuf.

Everything is checked before it is used, because Raft would treat some malformed messages as a broken
invariant, and that stops the server.
"""

from collections.abc import Iterable, Sequence
from struct import Struct
from struct import error as StructError  # noqa: N812 - an exception's name
from typing import Final

from rusd.member.replica.forwarding import Forward
from rusd.raft import (
    Entry,
    EntryType,
    Message,
    MessageType,
    Snapshot,
    decode_configuration,
    encode_configuration,
)

_MESSAGES: Final = 1
_FORWARD: Final = 2
_HEAD: Final = 3
_ANSWER: Final = 4

_REJECT: Final = 1
_HAS_SNAPSHOT: Final = 2
_KNOWN_FLAGS: Final = _REJECT | _HAS_SNAPSHOT

_MESSAGE: Final = Struct("<BBQQQQQHI")
_SNAPSHOT: Final = Struct("<QQI")
_ENTRY: Final = Struct("<BIQ")

_MESSAGES_MARK: Final = bytes((_MESSAGES,))
_MAX_CONTEXT: Final = 2**16 - 1
_NO_INDEX: Final = 2**64

_ENTRY_TYPES: Final = {int(kind): kind for kind in EntryType}
_MESSAGE_TYPES: Final = {int(kind): kind for kind in MessageType}


class MalformedError(ValueError):
    """Raised for bytes that are not a valid message in this version of the wire format."""


class Encoder:
    """Encodes messages."""

    def messages(self, messages: Iterable[Message]) -> bytes:
        """Encode messages that go to the same member."""
        parts = [_MESSAGES_MARK]
        for message in messages:
            self._add(message, parts)
        return b"".join(parts)

    def head(self, message: Message, header: bytes) -> bytes:
        """Encode the beginning of a snapshot: its ``INSTALL_SNAPSHOT`` message and its header."""
        parts = [bytes((_HEAD,))]
        self._add(message, parts)
        parts.append(header)
        return b"".join(parts)

    def _add(self, message: Message, parts: list[bytes]) -> None:
        entries, context, snapshot = message.entries, message.context, message.snapshot
        if len(context) > _MAX_CONTEXT:
            raise ValueError(f"the context has {len(context)} bytes, but the limit is {_MAX_CONTEXT}")
        flags = _REJECT if message.reject else 0
        if snapshot is not None:
            flags |= _HAS_SNAPSHOT
        parts.append(
            _MESSAGE.pack(
                message.type,
                flags,
                message.term,
                message.index,
                message.log_term,
                message.commit,
                message.reject_hint,
                len(context),
                len(entries),
            )
        )
        if context:
            parts.append(context)
        if snapshot is not None:
            parts += _pack_snapshot(snapshot)
        for entry in entries:
            parts += (_ENTRY.pack(entry.type, len(entry.data), entry.term), entry.data)


def encode_forward(forward: Forward) -> bytes:
    """Encode a forwarded proposal."""
    return bytes((_FORWARD, forward.type)) + forward.data


def encode_answer(payload: bytes, *, is_blank: bool, uses: int, reads: int) -> bytes:
    """Wrap a stream message so that it can be sent as a response on a call that the receiver opened."""
    return bytes((_ANSWER, is_blank, uses, reads)) + payload


def decode_answer(answer: bytes) -> tuple[bytes, bool, int, int]:
    """Decode a response into ``(payload, is_blank, uses, reads)``.  Raises :class:`MalformedError`."""
    if len(answer) < 4 or answer[0] != _ANSWER:
        raise MalformedError("the response is incomplete or has an unknown kind")
    return answer[4:], answer[1] != 0, answer[2], answer[3]


def decode(payload: bytes, from_: int, to: int) -> list[Message] | Forward:
    """Decode one stream message sent by ``from_`` to ``to``.  Raises :class:`MalformedError`."""
    kind = payload[0] if payload else 0
    try:
        if kind == _MESSAGES:
            return _decode_messages(payload, from_, to)
        if kind == _FORWARD:
            return Forward(from_, to, _ENTRY_TYPES[payload[1]], payload[2:])
    except (StructError, IndexError, KeyError) as error:
        raise MalformedError("the message is incomplete or has an unknown type") from error
    raise MalformedError(f"the message has the unknown kind {kind}")


def decode_head(payload: bytes, from_: int, to: int) -> tuple[Message, bytes]:
    """Decode the beginning of a snapshot.  Returns its message and its header.

    Raises :class:`MalformedError`.
    """
    if not payload or payload[0] != _HEAD:
        raise MalformedError("the snapshot does not begin with its head")
    try:
        message, at = _decode_message(payload, 1, from_, to)
    except (StructError, KeyError) as error:
        raise MalformedError("the message is incomplete or has an unknown type") from error
    if message.type is not MessageType.INSTALL_SNAPSHOT or at > len(payload):
        raise MalformedError("the head has no INSTALL_SNAPSHOT message")
    return message, payload[at:]


def _decode_messages(payload: bytes, from_: int, to: int) -> list[Message]:
    messages: list[Message] = []
    at, end = 1, len(payload)
    while at < end:
        message, at = _decode_message(payload, at, from_, to)
        if message.type is MessageType.INSTALL_SNAPSHOT:
            raise MalformedError("an INSTALL_SNAPSHOT message arrived without a snapshot")
        messages.append(message)
    if at != end:
        raise MalformedError("the message is incomplete")
    return messages


def _decode_message(payload: bytes, at: int, from_: int, to: int) -> tuple[Message, int]:
    """Decode the message at position ``at``.  Returns it and the position after it.

    That position is beyond the end of the payload if the message is incomplete.
    """
    kind, flags, term, index, log_term, commit, reject_hint, context_length, count = _MESSAGE.unpack_from(
        payload, at
    )
    at += _MESSAGE.size
    if flags & ~_KNOWN_FLAGS:
        raise MalformedError(f"the message has unknown flags: {flags:#x}")
    context = b""
    if context_length:
        context = payload[at : at + context_length]
        at += context_length
    snapshot = None
    if flags & _HAS_SNAPSHOT:
        snapshot, at = _decode_snapshot(payload, at)
    entries: Sequence[Entry] = ()
    if count:
        if kind != MessageType.APPEND_ENTRIES or index + count >= _NO_INDEX:
            raise MalformedError("the message has entries, but its type or index does not allow them")
        entries, at = _decode_entries(payload, at, index, count, log_term)
        if entries[-1].term > term:
            raise MalformedError("an entry has a later term than its message")
    message = Message(
        type=_MESSAGE_TYPES[kind],
        from_=from_,
        to=to,
        term=term,
        index=index,
        log_term=log_term,
        entries=entries,
        commit=commit,
        reject=flags & _REJECT != 0,
        reject_hint=reject_hint,
        context=context,
        snapshot=snapshot,
    )
    return message, at


def _decode_entries(
    payload: bytes, at: int, index: int, count: int, last_term: int
) -> tuple[list[Entry], int]:
    """Decode ``count`` entries.  ``index`` and ``last_term`` describe the preceding entry."""
    entries: list[Entry] = []
    unpack, size, types = _ENTRY.unpack_from, _ENTRY.size, _ENTRY_TYPES
    for position in range(index + 1, index + count + 1):
        kind, length, term = unpack(payload, at)
        at += size
        data = payload[at : at + length]
        at += length
        if term < last_term:
            raise MalformedError("an entry has an earlier term than the one before it")
        last_term = term
        if kind:
            _check_configuration(kind, data)
        entries.append(Entry(term, position, types[kind], data))
    return entries, at


def _check_configuration(kind: int, data: bytes) -> None:
    if kind == EntryType.CONFIGURATION:
        try:
            decode_configuration(data)
        except ValueError as error:
            raise MalformedError(str(error)) from error


def _pack_snapshot(snapshot: Snapshot) -> tuple[bytes, bytes]:
    configuration = encode_configuration(snapshot.configuration)
    return _SNAPSHOT.pack(snapshot.index, snapshot.term, len(configuration)), configuration


def _decode_snapshot(payload: bytes, at: int) -> tuple[Snapshot, int]:
    index, term, length = _SNAPSHOT.unpack_from(payload, at)
    at += _SNAPSHOT.size
    try:
        configuration, rest = decode_configuration(payload[at : at + length])
    except ValueError as error:
        raise MalformedError(str(error)) from error
    if rest:
        raise MalformedError("there are extra bytes after the snapshot's configuration")
    return Snapshot(index, term, configuration), at + length
