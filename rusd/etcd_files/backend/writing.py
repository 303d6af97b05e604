"""Write rusd's state in etcd's bucket layout."""

import json
import struct
from bisect import bisect_left
from collections.abc import Iterable
from functools import partial
from operator import attrgetter
from typing import Final

from etcdpb import rpc_pb2, rusd_pb2
from rusd.base.steps import Steps, TimeBudget
from rusd.etcd_files.bbolt import Writer
from rusd.store.lease import LeaseState
from rusd.store.mvcc import Record
from rusd.store.mvcc.hashing import revision_key
from rusd.store.state.snapshot import Cut

_RECORD_COST: Final = 2
"""The cost of writing one record.  See :mod:`rusd.base.steps`."""

_LEASE_COST: Final = 4

_PAGE_COST: Final = 4
"""The cost of copying one page.  This matters if the values are large."""

_SLICE_COST: Final = 16
"""The fixed cost per slice, excluding its records.  A large value gets its own slice."""

_LONG_FIELD_BYTES: Final = 16_387
"""The size below which an encoded field's length prefix, which follows its tag, is one or two bytes long."""
_KEY_BYTES: Final = 17
"""The length of a put's revision key.  A delete's key is one byte longer."""

_pack_number: Final = struct.Struct(">Q").pack
_pack_revision: Final = struct.Struct(">QcQ").pack

Entries = Iterable[tuple[bytes, bytes]]


def write_steps(writer: Writer, state: Cut, storage_version: str, budget: TimeBudget) -> Steps[None]:
    """Write ``state`` to a new file, in steps.  After each step, the caller takes the finished pages.

    ``storage_version`` is the etcd version of the file format, for example "3.7.0".  An older etcd refuses
    the file.
    """
    contents = Contents(state.summary, storage_version)
    yield from contents.collect_steps(state, budget)
    yield from contents.write_steps(writer, budget)


class Contents:
    """The data for one database file.  Collect it, measure it if necessary, and then write it once.

    Records are immutable, so this holds references to the store's records, at 8 bytes each.  A record that is
    compacted in the meantime stays in memory until it is written.
    """

    def __init__(self, summary: rusd_pb2.SnapshotHeader, storage_version: str) -> None:
        buckets = _small_buckets(summary, storage_version)
        self._small = {name: sorted(entries) for name, entries in buckets.items()}
        self.leases: list[list[tuple[bytes, bytes]]] = []
        """The lease bucket's entries, in batches."""
        self.history: list[list[Record]] = []
        """The records, in batches.  Each batch is emptied once it has been written."""
        self._after_history: list[tuple[bytes, bytes]] = []

    def collect_steps(self, state: Cut, budget: TimeBudget) -> Steps[None]:
        """Take the leases and the history from ``state``, which can be closed afterwards."""
        leases = yield from state.leases.steps(budget)
        # The leases are sorted by id, but as bucket keys, negative ids sort last.
        negative = bisect_left(leases, 0, key=attrgetter("lease_id"))
        for start, stop in (negative, len(leases)), (0, negative):
            for first in range(start, stop, budget.page):
                self.leases.append(list(map(_lease, leases[first : min(first + budget.page, stop)])))
                budget.left -= budget.page * _LEASE_COST
                if budget.left <= 0:
                    yield
        dump, last = state.dump, 0
        while (records := dump.take_some(budget.sizes.backup_records)) is not None:
            if records:
                self.history.append(records)
                last = records[-1].mod_revision
            budget.left -= (len(records) or budget.sizes.backup_records) / 4 + _SLICE_COST
            if budget.left <= 0:
                yield
        if max(last, dump.compact_revision, 1) < dump.current_revision:
            # etcd takes the revision of its last change as the current one.  After a restore with
            # ``--bump-revision`` there is none at the current revision, so etcd puts an empty entry there.
            self._after_history.append((revision_name(dump.current_revision), b""))

    def measure_steps(self, budget: TimeBudget) -> Steps[tuple[bytes, int]]:
        """Return the file's leading meta pages and its total size in bytes."""
        writer = Writer()
        for _ in self._steps(writer, budget, is_dry=True):
            writer.take()
            yield
        return writer.finish(), writer.size

    def write_steps(self, writer: Writer, budget: TimeBudget) -> Steps[None]:
        """Write all buckets.  After each step, the caller takes the finished pages."""
        return self._steps(writer, budget, is_dry=False)

    def _steps(self, writer: Writer, budget: TimeBudget, *, is_dry: bool) -> Steps[None]:
        for name, entries in self._small.items():
            bucket = writer.begin_bucket(name)
            bucket.put(entries)
            bucket.end()
        bucket = writer.begin_bucket(b"lease")
        for entries in self.leases:
            bucket.put(entries)
            budget.left -= len(entries)
            if budget.left <= 0:
                yield
        bucket.end()
        bucket = writer.begin_bucket(b"key")
        for records in self.history:
            pages = writer.next_page
            if is_dry:
                bucket.skip(_sizes(records), partial(_key_at, records))
                budget.left -= len(records) / 2 + _SLICE_COST + (writer.next_page - pages) / 2
            else:
                bucket.put(_entries(records))
                budget.left -= len(records) * _RECORD_COST + (writer.next_page - pages) * _PAGE_COST
                records.clear()
            if budget.left <= 0:
                yield
        bucket.put(self._after_history)
        bucket.end()


def _entries(records: list[Record]) -> list[tuple[bytes, bytes]]:
    """Return each record's bucket key and value.  Inlining the common case saves a tenth of the time."""
    entries: list[tuple[bytes, bytes]] = []
    for record in records:
        field = record.field
        if record.version and len(field) < _LONG_FIELD_BYTES:
            key = _pack_revision(record.mod_revision, b"_", record.sub)
            entries.append((key, field[2:] if field[1] < 128 else field[3:]))
        else:
            entries.append((revision_key(record), record.encoded))
    return entries


def _sizes(records: list[Record]) -> list[int]:
    """Return the size of each record's bucket entry, without building the entry."""
    sizes: list[int] = []
    for record in records:
        length = len(record.field)
        head = 2 if length < 130 else 3 if length < _LONG_FIELD_BYTES else _head_bytes(length)
        sizes.append(length - head + (_KEY_BYTES if record.version else _KEY_BYTES + 1))
    return sizes


def _head_bytes(length: int) -> int:
    """Return the size of the tag and length prefix in a field whose total size is ``length``."""
    head = 2
    while (length - head) >> 7 * (head - 1):
        head += 1
    return head


def _key_at(records: list[Record], position: int) -> bytes:
    return revision_key(records[position])


def revision_name(revision: int) -> bytes:
    """Return the bucket key of the first change in ``revision``.  Compaction markers use the same format."""
    return _pack_number(revision) + b"_" + _pack_number(0)


def _small_buckets(summary: rusd_pb2.SnapshotHeader, storage_version: str) -> dict[bytes, Entries]:
    cluster, auth = summary.cluster, summary.auth
    return {
        b"alarm": [
            (rpc_pb2.AlarmMember(memberID=alarm.member_id, alarm=alarm.type).SerializeToString(), b"")
            for alarm in cluster.alarms
        ],
        b"auth": _auth(auth),
        b"authRoles": [(role.name, role.SerializeToString()) for role in auth.roles],
        b"authUsers": [(user.name, user.SerializeToString()) for user in auth.users],
        b"cluster": _cluster(cluster),
        b"members": [(b"%x" % member.id, _member(member)) for member in cluster.members],
        b"members_removed": [(b"%x" % identity, b"removed") for identity in cluster.removed_ids],
        b"meta": _meta(summary, storage_version),
    }


def _auth(auth: rusd_pb2.AuthState) -> Entries:
    yield b"authRevision", _pack_number(auth.revision)
    if auth.enabled:
        yield b"authEnabled", b"\1"


def _cluster(cluster: rusd_pb2.ClusterState) -> Entries:
    if cluster.cluster_version:
        yield b"clusterVersion", cluster.cluster_version.encode()
    if cluster.HasField("downgrade"):
        target = {"target-version": cluster.downgrade.targetVersion, "enabled": cluster.downgrade.enabled}
        yield b"downgrade", _json(target)


def _meta(summary: rusd_pb2.SnapshotHeader, storage_version: str) -> Entries:
    voters, learners = list(summary.configuration.voters), list(summary.configuration.learners)
    configuration = {"voters": voters} | ({"learners": learners} if learners else {}) | {"auto_leave": False}
    yield b"confState", _json(configuration)
    yield b"consistent_index", _pack_number(summary.index)
    yield b"term", _pack_number(summary.term)
    if storage_version:
        yield b"storageVersion", storage_version.encode()
    if summary.compact_revision > 0:
        yield b"scheduledCompactRev", revision_name(summary.compact_revision)
        yield b"finishedCompactRev", revision_name(summary.compact_revision)


def _member(member: rusd_pb2.Member) -> bytes:
    """Encode a member the way etcd does, omitting empty fields."""
    fields: dict[str, object] = {"id": member.id, "peerURLs": list(member.peer_urls)}
    if member.is_learner:
        fields["isLearner"] = True
    if member.name:
        fields["name"] = member.name
    if member.client_urls:
        fields["clientURLs"] = list(member.client_urls)
    return _json(fields)


def _lease(lease: LeaseState) -> tuple[bytes, bytes]:
    # leasepb.Lease has the same fields as rusd's own message.
    message = rusd_pb2.Lease(id=lease.lease_id, ttl=lease.ttl, remaining_ttl=lease.remaining)
    return _pack_number(lease.lease_id & 0xFFFF_FFFF_FFFF_FFFF), message.SerializeToString()


def _json(value: object) -> bytes:
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False).encode()
