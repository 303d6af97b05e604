"""The contents of a WAL batch: the hard state, log entries, and snapshot markers.

This is the payload of :mod:`rusd.member.storage.batch`.  Numbers are little-endian, and sizes are in
bytes::

    flags 1 │ entries 4 │ first index 8 │ term 8 │ vote 8 │ commit 8      always
    sequence 8 │ last index 8 │ identity (length 4, bytes) │ markers (count 1, …)   if OPENS_SEGMENT
    marker                                                                 if HAS_MARKER
    entry …                                                                as many as ``entries`` says

    marker:  index 8 │ term 8 │ voters 2 │ learners 2 │ ids 8 each
    entry:   type 1 │ length 4 │ term 8 │ data

The entries of a batch have consecutive indexes, and replace all earlier entries from ``first index`` on.
That is how a follower deletes conflicting entries (Raft §5.3): no file is truncated, and the old entries
stay in their batches, but are never returned again.  Recovery reads the batches in order, and follows the
same rule (``append`` in :mod:`rusd.member.storage.positions`).

Every batch has the complete hard state, and the first batch of a segment repeats the identity and
the latest snapshot markers.  So old segments can be deleted, and only their entries are lost.
"""

from collections.abc import Sequence
from struct import Struct
from struct import error as StructError  # noqa: N812 - an exception's name
from typing import Final, NamedTuple

from rusd.base.values import frozen
from rusd.raft.messages import Configuration, Entry, EntryType, HardState

_OPENS_SEGMENT: Final = 1
_HAS_MARKER: Final = 2
_RESETS_LOG: Final = 4
_KNOWN_FLAGS: Final = _OPENS_SEGMENT | _HAS_MARKER | _RESETS_LOG

_PREFIX: Final = Struct("<BIQQQQ")
_OPENING: Final = Struct("<QQI")
_MARKER: Final = Struct("<QQHH")
_ENTRY: Final = Struct("<BIQ")
PREFIX_BYTES: Final = _PREFIX.size
ENTRY_OVERHEAD_BYTES: Final = _ENTRY.size

_ENTRY_TYPES: Final = {int(kind): kind for kind in EntryType}
_pack_prefix: Final = _PREFIX.pack
_pack_entry: Final = _ENTRY.pack


@frozen
class SnapshotMarker:
    """A log record stating that the snapshot up to ``index`` and ``term`` is durable.

    ``index`` is at least 1.  ``configuration`` is the cluster configuration in effect at that index.
    """

    index: int
    term: int
    configuration: Configuration = Configuration()


@frozen
class Opening:
    """Information carried over from earlier segments, stored in each segment's first batch."""

    sequence: int  # the number of the segment; the first one is 1
    last_index: int  # the index of the last entry before this batch
    identity: bytes  # what wal.create() was given; this package doesn't interpret it
    markers: tuple[SnapshotMarker, ...]  # the latest markers, oldest first


@frozen
class Contents:
    """A decoded batch without its entries, which begin at offset ``entries_at`` of the payload."""

    hard_state: HardState
    opening: Opening | None
    marker: SnapshotMarker | None
    resets_log: bool  # the marker is for a received snapshot, which replaces all entries before this batch
    entries_at: int


class Prefix(NamedTuple):
    """The fields at the beginning of every batch."""

    flags: int  # 0 if the batch has only the hard state and entries
    entry_count: int
    first_index: int  # the index of the first entry, or 0 if there are no entries
    term: int
    vote: int
    commit: int


class MalformedPayloadError(ValueError):
    """Raised when a payload has a valid checksum but can't be decoded.

    This isn't corruption: either there is a bug, or a different version of rusd wrote the payload.
    """


def payload_parts(
    hard_state: HardState,
    entries: Sequence[Entry],
    *,
    opening: Opening | None = None,
    marker: SnapshotMarker | None = None,
    resets_log: bool = False,
) -> list[bytes]:
    """Like :func:`encode_payload`, but return a list of parts to avoid copying the entries' data."""
    flags = 0
    parts = [b""]  # replaced by the prefix when the flags are known
    if opening is not None:
        flags = _OPENS_SEGMENT
        parts += (
            _OPENING.pack(opening.sequence, opening.last_index, len(opening.identity)),
            opening.identity,
            bytes((len(opening.markers),)),
            *map(_encode_marker, opening.markers),
        )
    if marker is not None:
        flags |= _HAS_MARKER | (_RESETS_LOG if resets_log else 0)
        parts.append(_encode_marker(marker))
    append = parts.append
    for entry in entries:
        data = entry.data
        append(_pack_entry(entry.type, len(data), entry.term))
        append(data)
    parts[0] = _pack_prefix(
        flags,
        len(entries),
        entries[0].index if entries else 0,
        hard_state.term,
        hard_state.vote,
        hard_state.commit,
    )
    return parts


def read_prefix(data: bytes, at: int) -> Prefix:
    """Return the first fields of the payload that begins at offset ``at`` of ``data``, without copying it."""
    return Prefix(*_PREFIX.unpack_from(data, at))


def decode_contents(payload: bytes) -> Contents:
    """Decode everything in a batch except its entries.

    Raises :class:`MalformedPayloadError`.
    """
    try:
        return _decode_contents(payload)
    except (StructError, IndexError) as error:
        raise MalformedPayloadError("a batch ends too early") from error


def decode_entries(payload: bytes, prefix: Prefix) -> list[Entry]:
    """Return the entries of a batch.  ``prefix`` is the result of :func:`read_prefix`.

    This takes about 1 µs per entry.  Raises :class:`MalformedPayloadError`.
    """
    entries: list[Entry] = []
    at = decode_contents(payload).entries_at if prefix.flags else _PREFIX.size
    unpack, size, types = _ENTRY.unpack_from, _ENTRY.size, _ENTRY_TYPES
    try:
        for index in range(prefix.first_index, prefix.first_index + prefix.entry_count):
            kind, length, term = unpack(payload, at)
            at += size
            entries.append(Entry(term, index, types[kind], payload[at : at + length]))
            at += length
    except (StructError, KeyError) as error:
        raise MalformedPayloadError("an entry is incomplete or has an unknown type") from error
    if at != len(payload):
        raise MalformedPayloadError(
            "there are extra bytes after the last entry, or the last entry is incomplete"
        )
    return entries


def _decode_contents(payload: bytes) -> Contents:
    flags, _, _, term, vote, commit = _PREFIX.unpack_from(payload)
    if flags & ~_KNOWN_FLAGS:
        raise MalformedPayloadError(f"unknown flags {flags:#x}")
    at = _PREFIX.size
    opening = marker = None
    if flags & _OPENS_SEGMENT:
        opening, at = _decode_opening(payload, at)
    if flags & _HAS_MARKER:
        marker, at = _decode_marker(payload, at)
    return Contents(HardState(term, vote, commit), opening, marker, bool(flags & _RESETS_LOG), at)


def _decode_opening(payload: bytes, at: int) -> tuple[Opening, int]:
    sequence, last_index, length = _OPENING.unpack_from(payload, at)
    at += _OPENING.size
    identity = payload[at : at + length]
    at += length
    count = payload[at]
    at += 1
    markers = []
    for _ in range(count):
        marker, at = _decode_marker(payload, at)
        markers.append(marker)
    return Opening(sequence, last_index, identity, tuple(markers)), at


def _encode_marker(marker: SnapshotMarker) -> bytes:
    voters = sorted(marker.configuration.voters)
    learners = sorted(marker.configuration.learners)
    ids = voters + learners
    return _MARKER.pack(marker.index, marker.term, len(voters), len(learners)) + b"".join(
        id_.to_bytes(8, "little") for id_ in ids
    )


def _decode_marker(payload: bytes, at: int) -> tuple[SnapshotMarker, int]:
    index, term, voters, learners = _MARKER.unpack_from(payload, at)
    at += _MARKER.size
    ids = Struct(f"<{voters + learners}Q").unpack_from(payload, at)
    configuration = Configuration(frozenset(ids[:voters]), frozenset(ids[voters:]))
    return SnapshotMarker(index, term, configuration), at + 8 * len(ids)
