"""The parts of etcd's write-ahead log format that a member needs to resume from its database.

A log is a series of files.  Each holds a sequence of records, followed by zeros::

    length 7, little-endian │ 0x80 + length of the padding, or 0 │ Record │ padding to a multiple of 8

``etcdpb/etcd_log.proto`` declares ``Record`` and the messages in its data.
"""

import contextlib
import math
import os
import re
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import attrs
import google_crc32c
from google.protobuf.message import DecodeError

from etcdpb import etcd_log_pb2, rusd_pb2
from rusd.base.wire import VARINT, tag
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
                if kind == _METADATA:
                    ids = etcd_log_pb2.Metadata.FromString(record)
                    identity = rusd_pb2.Identity(member_id=ids.member_id, cluster_id=ids.cluster_id)
                elif kind == _ENTRY:
                    logged = etcd_log_pb2.Entry.FromString(record)
                    entry = EtcdEntry(logged.index, bool(logged.type), logged.data)
                    last = logged.index, logged.term
                    while entries and entries[-1].number >= entry.number:
                        entries.pop()  # a later entry overwrites everything from its index onwards
                    if entry.number > after or entry.changes_members or entry.is_v2:
                        entries.append(entry)
                elif kind == _STATE:
                    state = etcd_log_pb2.HardState.FromString(record)
                    hard_state = HardState(state.term, state.vote, state.commit)
                elif kind == _SNAPSHOT:
                    marker = etcd_log_pb2.SnapshotMarker.FromString(record)
                    snapshot = marker.index, marker.term
                    if snapshot[1] > last[1]:  # it is from a later leader, and replaces the whole log
                        last = snapshot
                        # Leave a gap at its index, so that old entries aren't mistaken for its contents.
                        entries = [entry for entry in entries if entry.number < snapshot[0]]
                    last = max(last, snapshot)
        except (ValueError, DecodeError) as error:
            raise RefusedError(f"{path} is damaged ({error}); start this etcd and stop it again") from error
    if not identity.member_id or not last[0]:
        raise RefusedError(f"{directory}: the log is empty; use the data directory of a member that has run")
    return EtcdLog(identity, hard_state, *last, snapshot[0], entries)


def create_log(
    directory: str, identity: rusd_pb2.Identity, index: int, term: int, voters: Sequence[int]
) -> None:
    """Create a log that starts after entry ``index``.  The database holds the state up to that entry."""
    snapshot = etcd_log_pb2.SnapshotMarker(index=index, term=term, configuration={"voters": voters})
    metadata = etcd_log_pb2.Metadata(member_id=identity.member_id, cluster_id=identity.cluster_id)
    state = etcd_log_pb2.HardState(term=term, commit=index)
    content, checksum = b"", 0
    # etcd begins every log with a snapshot at index 0.
    for kind, data in (
        (_CHECKSUM, b""),
        (_METADATA, metadata.SerializeToString()),
        (_SNAPSHOT, b""),
        (_STATE, state.SerializeToString()),
        (_SNAPSHOT, snapshot.SerializeToString()),
    ):
        checksum = google_crc32c.extend(checksum, data)
        record = etcd_log_pb2.Record(type=kind, checksum=checksum, data=data).SerializeToString()
        padding = -len(record) % _LENGTH_BYTES
        content += len(record).to_bytes(_LENGTH_BYTES - 1, "little")
        content += bytes((_PADDED | padding if padding else 0,)) + record + bytes(padding)
    os.mkdir(directory, mode=0o700)
    with open(os.path.join(directory, _FIRST_FILE), "xb") as file:
        file.write(content)
        file.flush()
        sync_all(file.fileno(), file.name)


def _records(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield each record's type and data.  Raises :class:`ValueError` or ``DecodeError``."""
    position, checksum = 0, 0
    while length := int.from_bytes(data[position : position + _LENGTH_BYTES - 1], "little"):
        padding = data[position + _LENGTH_BYTES - 1] & ~_PADDED
        start = position + _LENGTH_BYTES
        position = start + length + padding
        if position > len(data):
            raise ValueError("the last record is truncated")
        record = etcd_log_pb2.Record.FromString(data[start : start + length])
        if not _METADATA <= record.type <= _SNAPSHOT:  # the checksum doesn't cover the type
            raise ValueError("a record has an unknown type")
        if record.type == _CHECKSUM:
            checksum = record.checksum  # each file starts with the previous file's checksum
            continue
        checksum = google_crc32c.extend(checksum, record.data)
        if checksum != record.checksum:
            raise ValueError("checksum mismatch")
        yield record.type, record.data
