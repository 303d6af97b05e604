"""The parts of etcd's write-ahead log format that a member needs to resume from its database.

A log is a series of files.  Each holds a sequence of records, followed by zeros::

    length 7, little-endian │ 0x80 + length of the padding, or 0 │ Record │ padding to a multiple of 8

``Record`` is a protobuf message with type, checksum and data fields.  The checksum is the CRC-32C of all
record data so far.
"""

from __future__ import annotations

import contextlib
import math
import os
import re
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import attrs
import google_crc32c

from etcdpb import rusd_pb2
from rusd.base.wire import LENGTH_DELIMITED, VARINT, length_delimited, tag, varint, varint_field
from rusd.environment import Disk
from rusd.environment.disk import sync_all
from rusd.environment.read_only import ReadOnlyDisk
from rusd.etcd_files.errors import RefusedError
from rusd.raft import HardState

_METADATA, _ENTRY, _STATE, _CHECKSUM, _SNAPSHOT = range(1, 6)
_LENGTH_BYTES = 8
_PADDED = 0x80
_NAME = re.compile(r"[0-9a-f]{16}-[0-9a-f]{16}\.wal")
_FIRST_FILE = f"{0:016x}-{0:016x}.wal"

Fields = dict[int, list[int | bytes]]


class EtcdEntry(NamedTuple):
    """A log entry.  ``number`` is its index."""

    number: int
    changes_members: bool
    data: bytes

    @property
    def is_v2(self) -> bool:
        """Whether this is a v2 API request.  Members up to etcd 3.5 also use these to publish their URLs."""
        return not self.changes_members and self.data.startswith(tag(1, VARINT))


@attrs.frozen
class EtcdLog:
    """A member's state according to its log.  ``last_index`` and ``last_term`` identify the last entry.

    ``snapshot_index`` is the newest snapshot's index.  See :func:`read_log` for which ``entries`` are kept.
    """

    identity: rusd_pb2.Identity
    hard_state: HardState
    last_index: int
    last_term: int = 0
    snapshot_index: int = 0
    entries: Sequence[EtcdEntry] = ()


def log_files(disk: Disk, directory: str) -> list[str]:
    """Return the names of the log files in ``directory``, oldest first."""
    names = disk.list_directory(directory) if disk.exists(directory) else []
    return [name for name in names if _NAME.fullmatch(name)]


def read_log(directory: str, *, disk: Disk | None = None, after: float = math.inf) -> EtcdLog:
    """Read etcd's write-ahead log in ``directory``.

    The result includes all entries with an index above ``after``, plus earlier membership changes and v2 API
    requests.  Raises :class:`RefusedError` if the log is damaged, or :class:`OSError`.
    """
    disk = disk or ReadOnlyDisk()
    names = log_files(disk, directory)
    if not names:
        raise RefusedError(f"{directory}: no etcd write-ahead log found; is it in a separate --wal-dir?")
    identity, hard_state = rusd_pb2.Identity(), HardState()
    last = snapshot = (0, 0)  # index and term
    entries: list[EtcdEntry] = []
    for name in names:
        path = os.path.join(directory, name)
        with contextlib.closing(disk.open(path)) as file:
            data = file.read_at(0, file.size())
        try:
            for kind, record in _records(data):
                fields = decode_fields(record)
                if kind == _METADATA:
                    identity = rusd_pb2.Identity(
                        member_id=number_of(fields, 1), cluster_id=number_of(fields, 2)
                    )
                elif kind == _ENTRY:
                    entry = EtcdEntry(number_of(fields, 3), bool(number_of(fields, 1)), content_of(fields, 4))
                    last = entry.number, number_of(fields, 2)
                    while entries and entries[-1].number >= entry.number:
                        entries.pop()  # a later entry overwrites everything from its index onwards
                    if entry.number > after or entry.changes_members or entry.is_v2:
                        entries.append(entry)
                elif kind == _STATE:
                    hard_state = HardState(*(number_of(fields, field) for field in (1, 2, 3)))
                elif kind == _SNAPSHOT:
                    snapshot = number_of(fields, 1), number_of(fields, 2)
                    if snapshot[1] > last[1]:  # it is from a later leader, and replaces the whole log
                        last = snapshot
                        # Leave a gap at its index, so that old entries aren't mistaken for its contents.
                        entries = [entry for entry in entries if entry.number < snapshot[0]]
                    last = max(last, snapshot)
        except (ValueError, IndexError) as error:
            raise RefusedError(f"{path} is damaged ({error}); start this etcd and stop it again") from error
    if not identity.member_id or not last[0]:
        raise RefusedError(f"{directory}: the log is empty; use the data directory of a member that has run")
    return EtcdLog(identity, hard_state, *last, snapshot[0], entries)


def create_log(
    directory: str, identity: rusd_pb2.Identity, index: int, term: int, voters: Sequence[int]
) -> None:
    """Create a log that starts after entry ``index``.  The database holds the state up to that entry."""
    configuration = b"".join(varint_field(tag(1, VARINT), voter) for voter in voters)
    numbers = tag(1, VARINT), tag(2, VARINT), tag(3, VARINT)
    snapshot = (
        varint_field(numbers[0], index)
        + varint_field(numbers[1], term)
        + length_delimited(tag(3, LENGTH_DELIMITED), configuration)
    )
    metadata = varint_field(numbers[0], identity.member_id) + varint_field(numbers[1], identity.cluster_id)
    state = varint_field(numbers[0], term) + varint_field(numbers[2], index)
    content, checksum = b"", 0
    # etcd begins every log with a snapshot at index 0.
    for kind, data in (
        (_CHECKSUM, b""),
        (_METADATA, metadata),
        (_SNAPSHOT, b""),
        (_STATE, state),
        (_SNAPSHOT, snapshot),
    ):
        checksum = google_crc32c.extend(checksum, data)
        record = varint_field(numbers[0], kind) + numbers[1] + varint(checksum)
        record += length_delimited(tag(3, LENGTH_DELIMITED), data)
        padding = -len(record) % _LENGTH_BYTES
        content += len(record).to_bytes(_LENGTH_BYTES - 1, "little")
        content += bytes((_PADDED | padding if padding else 0,)) + record + bytes(padding)
    os.mkdir(directory, mode=0o700)
    with open(os.path.join(directory, _FIRST_FILE), "xb") as file:
        file.write(content)
        file.flush()
        sync_all(file.fileno(), file.name)


def _records(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield each record's type and data.  Raises :class:`ValueError`."""
    position, checksum = 0, 0
    while length := int.from_bytes(data[position : position + _LENGTH_BYTES - 1], "little"):
        padding = data[position + _LENGTH_BYTES - 1] & ~_PADDED
        start = position + _LENGTH_BYTES
        position = start + length + padding
        if position > len(data):
            raise ValueError("the last record is truncated")
        fields = decode_fields(data[start : start + length])
        kind, expected = number_of(fields, 1), number_of(fields, 2)
        content = content_of(fields, 3)
        if kind == _CHECKSUM:
            checksum = expected  # each file starts with the previous file's checksum
            continue
        checksum = google_crc32c.extend(checksum, content)
        if checksum != expected:
            raise ValueError("checksum mismatch")
        yield kind, content


def decode_fields(message: bytes) -> Fields:
    """Return a protobuf message's fields, keyed by field number.  Raises ValueError or IndexError."""
    fields: Fields = {}
    position = 0
    while position < len(message):
        key, position = _read_varint(message, position)
        value: int | bytes
        value, position = _read_varint(message, position)
        if key & 7 == LENGTH_DELIMITED:
            start, position = position, position + value
            value = message[start:position]
        elif key & 7 != VARINT:
            raise ValueError("a field has an unknown type")
        fields.setdefault(key >> 3, []).append(value)
    return fields


def _read_varint(message: bytes, position: int) -> tuple[int, int]:
    value = shift = 0
    while True:
        byte = message[position]
        position += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return value, position
        shift += 7


def content_of(fields: Fields, number: int) -> bytes:
    """Return the value of a bytes, string or message field.  Raises :class:`ValueError`."""
    value = fields.get(number, [b""])[-1]
    if not isinstance(value, bytes):
        raise ValueError(f"field {number} is a number")  # noqa: TRY004 - bad data, not a bug
    return value


def number_of(fields: Fields, number: int) -> int:
    """Return the value of an integer field.  Raises :class:`ValueError`."""
    value = fields.get(number, [0])[-1]
    if not isinstance(value, int):
        raise ValueError(f"field {number} is not a number")  # noqa: TRY004 - bad data, not a bug
    return value
