"""A single change to a key, with its encoded ``KeyValue``.

The store has a :class:`Record` for every put and every delete.  The ``KeyValue`` is encoded only once.
Responses, events, hashes and snapshots copy the encoded bytes.

These bytes include the tag and length of field 2, because ``KeyValue`` is field 2 in most etcd messages, for
example ``RangeResponse.kvs``, ``PutResponse.prev_kv`` and ``Event.kv``.  So the records in a range can be
concatenated into a response without further encoding.

A delete is recorded as a tombstone.  Its ``KeyValue`` has only the key, as in etcd's database.
"""

from typing import Final

from rusd.base.compiling import mypyc_attr
from rusd.base.wire import LENGTH_DELIMITED, VARINT, length_delimited, tag, varint, varint_field

# mvccpb.KeyValue
_KEY: Final = tag(1, LENGTH_DELIMITED)
_CREATE_REVISION: Final = tag(2, VARINT)
_MOD_REVISION: Final = tag(3, VARINT)
_VERSION: Final = tag(4, VARINT)
_VALUE: Final = tag(5, LENGTH_DELIMITED)
_LEASE: Final = tag(6, VARINT)

KV_FIELD: Final = tag(2, LENGTH_DELIMITED)
"""The first byte of :attr:`Record.field`."""

# Precomputed tag and varint for the common case of short keys and low versions.
_SMALL_VERSION: Final = tuple(_VERSION + varint(number) for number in range(128))
_SMALL_KEY: Final = tuple(_KEY + varint(length) for length in range(128))

_NUMBER_BYTES: Final = tuple(len(varint_field(_VERSION, (1 << bits) - 1)) for bits in range(65))
"""The size of a tag and a varint, by the number's bit length.  A field with 0 is omitted."""


@mypyc_attr(acyclic=True)
class Record:
    """An immutable record of a single change to a key.

    ``mod_revision`` and ``sub`` give its position in the history.  ``create_revision``, ``version`` and
    ``lease`` are 0 in a tombstone.  ``field`` is the encoded ``KeyValue`` as field 2 of a message: tag,
    length and content.
    """

    __slots__ = ("create_revision", "field", "key", "lease", "mod_revision", "sub", "version")

    def __init__(  # noqa: PLR0917  positional: half the time of keywords
        self,
        key: bytes,
        create_revision: int,
        mod_revision: int,
        sub: int,
        version: int,
        lease: int,
        field: bytes,
    ) -> None:
        self.key = key
        self.create_revision = create_revision
        self.mod_revision = mod_revision
        self.sub = sub
        self.version = version
        self.lease = lease
        self.field = field

    @property
    def tombstone(self) -> bool:
        """Whether this change deleted the key."""
        return not self.version

    @property
    def encoded(self) -> bytes:
        """The encoded ``KeyValue`` without its tag and length, as etcd stores it."""
        field = self.field
        return field[2:] if field[1] < 128 else field[_content_offset(field) :]

    @property
    def value(self) -> bytes:
        """The value, or ``b""`` for a tombstone."""
        if not self.version:
            return b""
        field = self.field
        position = _content_offset(field) + self._head_bytes()
        if field[position : position + 1] != _VALUE:
            return b""
        start = _content_offset(field, position)
        return field[start : len(field) - len(varint_field(_LEASE, self.lease))]

    @property
    def field_without_value(self) -> bytes:
        """Like ``field``, but without the value.  Used for ``keys_only`` ranges."""
        field = self.field
        if not self.version:
            return field
        start = 2 if field[1] < 128 else 3 if field[2] < 128 else _content_offset(field)
        head = field[start : start + self._head_bytes()]
        return length_delimited(KV_FIELD, head + _LEASE + varint(self.lease) if self.lease else head)

    def _head_bytes(self) -> int:
        """Return the size of the fields before the value of a put."""
        length = len(self.key)
        return (
            length
            + _NUMBER_BYTES[length.bit_length()]
            + _NUMBER_BYTES[self.create_revision.bit_length()]
            + _NUMBER_BYTES[self.mod_revision.bit_length()]
            + _NUMBER_BYTES[self.version.bit_length()]
        )

    @property
    def event_field(self) -> bytes:
        """Like ``field``, but a tombstone includes its revision, as watch events require."""
        if self.version:
            return self.field
        return length_delimited(KV_FIELD, self.encoded + _MOD_REVISION + varint(self.mod_revision))

    def __repr__(self) -> str:
        what = f"version {self.version}" if self.version else "tombstone"
        return f"<Record {self.key!r} {self.mod_revision}.{self.sub} {what}>"


def put_record(  # noqa: PLR0917
    key: bytes, create_revision: int, mod_revision: int, sub: int, version: int, value: bytes, lease: int
) -> Record:
    """Create the record for a put."""
    field = encode_field(key, create_revision, mod_revision, version, value, lease)
    return Record(key, create_revision, mod_revision, sub, version, lease, field)


def next_record(  # noqa: PLR0917
    previous: Record | None, key: bytes, revision: int, sub: int, value: bytes, lease: int
) -> Record:
    """Create the record for a put that replaces ``previous``, which is None for a new key."""
    if previous is None:
        created, version = revision, 1
    else:
        created, version = previous.create_revision, previous.version + 1
        key = previous.key  # versions share the key object, which saves a tenth of a 256-byte version
    field = encode_field(key, created, revision, version, value, lease)
    return Record(key, created, revision, sub, version, lease, field)


def tombstone_record(key: bytes, mod_revision: int, sub: int) -> Record:
    """Create the tombstone record for a delete."""
    content = length_delimited(_KEY, key) if key else b""
    return Record(key, 0, mod_revision, sub, 0, 0, length_delimited(KV_FIELD, content))


def encode_field(  # noqa: PLR0917
    key: bytes, create_revision: int, mod_revision: int, version: int, value: bytes, lease: int
) -> bytes:
    """Encode an ``mvccpb.KeyValue`` exactly as protobuf would, prefixed with field 2's tag and length."""
    length = len(key)
    if not (0 < length < 128 and 0 < version < 128 and create_revision and mod_revision):
        content = _encode_any(key, create_revision, mod_revision, version, value, lease)
        return length_delimited(KV_FIELD, content)
    # Most puts are encoded by a single join, which takes half the time of the general form.
    mod = varint(mod_revision)
    create = mod if create_revision == mod_revision else varint(create_revision)
    value_head = _VALUE + varint(len(value)) if value else b""
    tail = _LEASE + varint(lease) if lease else b""
    # Six bytes: the tags of the first four fields, the key's length and the version.
    size = 6 + length + len(create) + len(mod) + len(value_head) + len(value) + len(tail)
    return b"".join(
        (
            KV_FIELD,
            varint(size),
            _SMALL_KEY[length],
            key,
            b"\x10",
            create,
            b"\x18",
            mod,
            _SMALL_VERSION[version],
            value_head,
            value,
            tail,
        )
    )


def _encode_any(  # noqa: PLR0917
    key: bytes, create_revision: int, mod_revision: int, version: int, value: bytes, lease: int
) -> bytes:
    return b"".join(
        (
            length_delimited(_KEY, key) if key else b"",
            varint_field(_CREATE_REVISION, create_revision),
            varint_field(_MOD_REVISION, mod_revision),
            varint_field(_VERSION, version),
            length_delimited(_VALUE, value) if value else b"",
            varint_field(_LEASE, lease),
        )
    )


def _content_offset(field: bytes, start: int = 0) -> int:
    """Return the content offset of the length-delimited field whose one-byte tag is at ``start``."""
    position = start + 1
    while field[position] > 127:
        position += 1
    return position + 1
