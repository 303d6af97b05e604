"""Parse nested transactions, which can be too deep or too wide for protobuf.

Protobuf rejects messages nested more than 100 levels deep.  That allows only 49 nested transactions, while
etcd accepts 128.  Protobuf also can't be interrupted: a million empty operations fit in 2 MiB and take 200 ms
to parse.

So this module finds the field boundaries and counts the fields.  It descends into transactions and their
operations itself, and passes all other fields to protobuf, so the result is the same as protobuf's.
"""

from typing import Final

from google.protobuf.message import DecodeError, Message

from rusd.base.wire import LENGTH_DELIMITED, VARINT

MAX_DEPTH: Final = 200
"""The maximum nesting depth of transactions, regardless of ``--max-txn-ops``.

Code that walks a transaction needs up to four stack frames per level, and Python allows 1,000.
"""

_NESTING: Final = frozenset({"TxnRequest", "RequestOp", "TxnResponse", "ResponseOp"})

_FIXED_BYTES: Final = {1: 8, 5: 4}  # by wire type
_START_GROUP: Final = 3
_END_GROUP: Final = 4

_DISCARDED_LEVELS: Final = 32
"""``DiscardUnknownFields`` recurses at least this many levels deep.  It stops at 64."""

_TAGS_OF_MESSAGES: Final = b"\x0a\x12\x1a\x22\x8a\x92\x9a\xa2"
"""The possible first bytes of a message in a ``TxnRequest``: tags 1 to 4, including overlong forms."""

_MESSAGES_PER_FIELD: Final = 4
"""Protobuf parses at least this many messages in the time it takes this module to parse one field."""


class TooDeepError(DecodeError):
    """Transactions are nested more than :data:`MAX_DEPTH` levels deep."""


class TooManyFieldsError(DecodeError):
    """The transaction has more fields than the caller's limit allows."""


def parse[M: Message](kind: type[M], data: bytes) -> M:
    """Like ``kind.FromString(data)``, but also handles a deeply nested ``TxnRequest`` or ``TxnResponse``.

    Raises :class:`google.protobuf.message.DecodeError`.
    """
    try:
        return kind.FromString(data)
    except DecodeError:
        if kind.DESCRIPTOR.name not in _NESTING:
            raise
    message = kind()
    _Parser(data, len(data)).merge(message, 0, len(data), 0)
    return message


def parse_known[M: Message](kind: type[M], data: bytes, max_fields: int) -> M:
    """Parse a ``TxnRequest``, dropping unknown fields.  ``max_fields`` roughly bounds the parsing time.

    Raises :class:`TooManyFieldsError`, :class:`TooDeepError`, or another ``DecodeError``.
    """
    message = kind()
    try:
        _Parser(data, max_fields).merge(message, 0, len(data), 0)
    except TooManyFieldsError:
        # Protobuf skips a million unknown fields in 3 ms.  Only nested messages are slow.
        if len(data) - len(data.translate(None, _TAGS_OF_MESSAGES)) > max_fields * _MESSAGES_PER_FIELD:
            raise
        message = kind.FromString(data)
        message.DiscardUnknownFields()
    return message


class _Parser:
    """Parses the fields of a transaction and its operations.  ``max_fields`` limits their total number."""

    def __init__(self, data: bytes, max_fields: int) -> None:
        self._data = data
        self._fields_left = max_fields

    def merge(self, message: Message, position: int, end: int, level: int) -> None:
        """Parse the bytes from ``position`` to ``end``, and merge the known fields into ``message``.

        ``level`` is the message's nesting depth.
        """
        if level > 2 * MAX_DEPTH + 1:
            raise TooDeepError(f"a transaction is nested more than {MAX_DEPTH} levels deep")
        fields = message.DESCRIPTOR.fields_by_number
        merged = position
        while position < end:
            tag, content, stop = self._field(position, end)
            field = fields.get(tag >> 3) if tag & 7 == LENGTH_DELIMITED else None
            if field is not None and field.message_type is not None and field.message_type.name in _NESTING:
                if merged < position:
                    message.MergeFromString(self._data[merged:position])
                inner = getattr(message, field.name)
                if isinstance(inner, Message):
                    inner.SetInParent()
                else:
                    inner = inner.add()
                self.merge(inner, content, stop, level + 1)
                merged = stop
            position = stop
        if merged < end:
            message.MergeFromString(self._data[merged:end])
        if level % _DISCARDED_LEVELS == 0:
            message.DiscardUnknownFields()

    def _field(self, position: int, end: int) -> tuple[int, int, int]:
        """Return the tag, content offset and end offset of the field at ``position``.

        A protobuf group is returned as one field, but each field in it counts towards the field limit.
        """
        first_tag = content = open_groups = 0
        while True:
            self._fields_left -= 1
            if self._fields_left < 0:
                raise TooManyFieldsError("a transaction has too many fields")
            tag, position = self._varint(position, end, 5)
            first_tag = first_tag or tag
            wire_type = tag & 7
            if wire_type == LENGTH_DELIMITED:
                length, content = self._varint(position, end, 5)
                position = content + length
            elif wire_type == VARINT:
                _, position = self._varint(position, end, 10)
            elif wire_type == _START_GROUP:
                open_groups += 1
            elif wire_type == _END_GROUP and open_groups:
                open_groups -= 1
            elif wire_type in _FIXED_BYTES:
                position += _FIXED_BYTES[wire_type]
            else:
                raise DecodeError(f"a field has the unsupported wire type {wire_type}")
            if position > end:
                raise DecodeError("a field is truncated")
            if not open_groups:
                return first_tag, content, position

    def _varint(self, position: int, end: int, max_bytes: int) -> tuple[int, int]:
        """Decode the varint at ``position``, and return its value and end offset."""
        value = shift = 0
        for octet in self._data[position : min(end, position + max_bytes)]:
            value |= (octet & 0x7F) << shift
            shift += 7
            if octet < 128:
                return value, position + shift // 7
        raise DecodeError("a varint is truncated or too long")
