"""Read the buckets in an etcd database."""

import json
import struct
from collections.abc import Collection, Iterator
from typing import Any

from google.protobuf.message import DecodeError

from etcdpb import auth_pb2, kv_pb2, rpc_pb2, rusd_pb2
from rusd.base.printable import printable
from rusd.base.steps import ENDLESS, finish
from rusd.base.wire import length_delimited
from rusd.base.words import counted
from rusd.etcd_files.bbolt import PAGE_BYTES, Database, DatabaseError
from rusd.etcd_files.bbolt.reader import Entries
from rusd.store.mvcc import Record, SnapshotFormatError
from rusd.store.mvcc.record import KV_FIELD, put_record, tombstone_record
from rusd.store.mvcc.snapshot import encode_end, encode_header
from rusd.store.mvcc.store import NEVER_COMPACTED
from rusd.store.state.loading import Loading
lazy from rusd.store.state import StateMachine

_REVISION = struct.Struct(">QcQ")
_TOMBSTONE = b"t"
_MAX_REVISION = (1 << 63) - 1
_BATCH_RECORDS = 100


class Backend:
    """The decoded contents of an etcd database.

    ``summary`` holds everything except the keys.  ``compact_revision`` is the revision of the last
    compaction, or 0.  etcd may not have finished that compaction, so ``summary`` describes the store as never
    compacted.

    Raises :class:`DatabaseError` if the file is damaged.
    """

    def __init__(self, database: Database) -> None:
        self._database = database
        meta = self.entries(b"meta")
        marks = (meta.get(name) for name in (b"finishedCompactRev", b"scheduledCompactRev"))
        self.compact_revision = max(_split_key(mark)[0] if mark else 0 for mark in marks)
        last = database.buckets[b"key"].last() if b"key" in database.buckets else None
        current = max(1, self.compact_revision, _split_key(last[0])[0] if last else 0)
        self.storage_version = _text(meta.get(b"storageVersion", b""))
        try:
            self.summary = rusd_pb2.SnapshotHeader(
                index=_number(meta, b"consistent_index"),
                term=_number(meta, b"term"),
                cluster=self._cluster(),
                leases=self._leases(),
                current_revision=current,
                compact_revision=NEVER_COMPACTED,
                auth=self._auth(),
            )
        except (DecodeError, ValueError, TypeError, KeyError, AttributeError, RecursionError) as error:
            raise DatabaseError(f"a bucket has unreadable data: {error}; use another copy") from error

    def entries(self, name: bytes) -> dict[bytes, bytes]:
        """Return all entries in a bucket.  As in etcd, a missing bucket is treated as empty."""
        bucket = self._database.buckets.get(name)
        return dict(bucket) if bucket is not None else {}

    def records(self) -> Iterator[list[Record]]:
        """Yield all changes to keys, in order.  Raises :class:`DatabaseError`."""
        bucket = self._database.buckets.get(b"key")
        batch: Entries = []
        for entries in bucket.pages() if bucket is not None else ():
            # An entry without a value is just a revision marker, written by ``--bump-revision``.
            batch += [entry for entry in entries if entry[1]]
            if len(batch) >= _BATCH_RECORDS or (batch and len(batch[-1][1]) > PAGE_BYTES):
                yield _records(batch)
                batch = []
        yield _records(batch)

    def _cluster(self) -> rusd_pb2.ClusterState:
        cluster = self.entries(b"cluster")
        alarms = map(rpc_pb2.AlarmMember.FromString, self.entries(b"alarm"))
        removed = {int(identity, 16) for identity in self.entries(b"members_removed")}
        members = map(_member, self.entries(b"members").values())
        state = rusd_pb2.ClusterState(
            # Some versions of etcd leave removed members in both buckets (etcd-io/etcd#20967).
            members=[member for member in members if member.id not in removed],
            removed_ids=sorted(removed),
            cluster_version=_text(cluster.get(b"clusterVersion", b"")),
            alarms=[rusd_pb2.Alarm(member_id=alarm.memberID, type=alarm.alarm) for alarm in alarms],
        )
        downgrade = json.loads(cluster.get(b"downgrade", b"{}"))
        if downgrade.get("enabled"):
            state.downgrade.enabled, state.downgrade.targetVersion = True, downgrade["target-version"]
        return state

    def _auth(self) -> rusd_pb2.AuthState:
        auth = self.entries(b"auth")
        return rusd_pb2.AuthState(
            enabled=auth.get(b"authEnabled") == b"\1",
            revision=_number(auth, b"authRevision"),
            users=map(auth_pb2.User.FromString, self.entries(b"authUsers").values()),
            roles=map(auth_pb2.Role.FromString, self.entries(b"authRoles").values()),
        )

    def _leases(self) -> Iterator[rusd_pb2.Lease]:
        for value in self.entries(b"lease").values():
            lease = rusd_pb2.Lease.FromString(value)  # etcd's message has the same fields
            if not lease.id:
                raise DatabaseError("there is a lease without an id; use another copy")
            yield lease


def import_database(machine: StateMachine, backend: Backend, *, bump_revision: int = 0) -> list[str]:
    """Call :func:`load` for a new member, and return the warnings for the user.

    A key whose lease is missing loses that lease's id.  See :meth:`StateMachine.stray_key` for the reason.
    """
    load(machine, backend, bump_revision=bump_revision)
    keys = [*each for each in machine.leases.missing.values()]
    if not keys:
        return []
    strays = {(record.key, record.mod_revision) for record in map(machine.store.get, keys) if record}
    load(machine, backend, bump_revision=bump_revision, without_lease=strays)
    return [
        f"the data has {counted(len(keys), 'key')} with a missing lease, such as "
        f'"{printable(_text(keys[0]))}"; each is kept without a lease, so the hash differs from the original'
    ]


def load(
    machine: StateMachine,
    backend: Backend,
    *,
    bump_revision: int = 0,
    without_lease: Collection[tuple[bytes, int]] = (),
) -> None:
    """Replace the state of ``machine`` with the contents of an etcd database.

    The puts in ``without_lease``, which are pairs of a key and a revision, lose their leases.

    If ``bump_revision`` is given, it is added to the current revision, and all earlier revisions are
    compacted.  A watcher that resumes then notices that it may have missed changes.

    Raises :class:`DatabaseError` if the file is damaged.
    """
    summary, compact_revision = backend.summary, backend.compact_revision
    if bump_revision:
        summary = rusd_pb2.SnapshotHeader.FromString(summary.SerializeToString())
        summary.current_revision += bump_revision
        compact_revision = summary.current_revision
    loading, count = Loading(summary.SerializeToString(), machine.sizes), 0
    try:
        loading.feed(encode_header(summary.current_revision, summary.compact_revision))
        for records in backend.records():
            if without_lease:
                records = [_clear_lease(each, without_lease) for each in records]  # noqa: PLW2901
            loading.add(records)
            count += len(records)
        loading.feed(encode_end(count))
        finish(loading.finish_steps(ENDLESS))
        loading.adopt(machine)
    except SnapshotFormatError as error:
        raise DatabaseError(f"the data in this file is inconsistent: {error}") from error
    if compact_revision:
        job = machine.store.compact(compact_revision)
        job.skip_hash()  # etcd has no hash for this compaction
        finish(job.steps(ENDLESS))


def _clear_lease(old: Record, puts: Collection[tuple[bytes, int]]) -> Record:
    if not old.lease or (old.key, old.mod_revision) not in puts:
        return old
    return put_record(old.key, old.create_revision, old.mod_revision, old.sub, old.version, old.value, 0)


def _records(entries: Entries) -> list[Record]:
    """Convert changes, and keep etcd's bytes for the puts if rusd would encode them in the same way.

    That saves encoding them again.  :func:`_record` handles everything unusual.
    """
    fields = [length_delimited(KV_FIELD, value) for _, value in entries]
    joined = b"".join(fields)
    try:
        changes = rpc_pb2.RangeResponse.FromString(joined)
        changes.DiscardUnknownFields()
    except DecodeError:
        changes = rpc_pb2.RangeResponse()
    if changes.SerializeToString() != joined:
        return [_record(key, value) for key, value in entries]
    records = []
    for (key, value), field, change in zip(entries, fields, changes.kvs, strict=True):
        main, sub, deleted = _split_key(key)
        name, created, version = change.key, change.create_revision, change.version
        if not deleted and name and version > 0 and 0 < created <= main == change.mod_revision:
            created = main if created == main else created  # one int object is enough for both
            records.append(Record(name, created, main, sub, version, change.lease, field))
        else:
            records.append(_record(key, value))
    return records


def _record(key: bytes, value: bytes) -> Record:
    main, sub, deleted = _split_key(key)
    try:
        change = kv_pb2.KeyValue.FromString(value)
    except DecodeError as error:
        raise DatabaseError(f"the change at revision {main} is damaged; use another copy") from error
    is_possible = deleted or (change.version > 0 and 0 < change.create_revision <= main)
    if not change.key or not is_possible:
        raise DatabaseError(f"the change at revision {main} is damaged; use another copy")
    if deleted:
        return tombstone_record(change.key, main, sub)
    return put_record(
        change.key, change.create_revision, main, sub, change.version, change.value, change.lease
    )


def _split_key(key: bytes) -> tuple[int, int, bool]:
    """Split a bucket key into its main revision, sub revision and tombstone flag."""
    deleted = len(key) != _REVISION.size
    if deleted and key[_REVISION.size :] != _TOMBSTONE:
        raise DatabaseError(f"{key!r} is not a valid revision; use another copy")
    main, _, sub = _REVISION.unpack_from(key)
    if main > _MAX_REVISION or sub > 0xFFFF_FFFF:
        raise DatabaseError(f"revision {main}.{sub} is out of range; use another copy")
    return main, sub, deleted


def _number(entries: dict[bytes, bytes], name: bytes) -> int:
    return int.from_bytes(entries.get(name, b"")[:8], "big")


def _text(value: bytes) -> str:
    return value.decode(errors="replace")


def _member(value: bytes) -> rusd_pb2.Member:
    member: dict[str, Any] = json.loads(value)
    return rusd_pb2.Member(
        id=member["id"],
        name=member.get("name", ""),
        peer_urls=member.get("peerURLs") or (),
        client_urls=member.get("clientURLs") or (),
        is_learner=member.get("isLearner", False),
    )
