"""What etcd would respond after each entry of the committed log.  This shares no code with rusd's store."""

import math
import operator
import struct
from collections import defaultdict
from collections.abc import Iterator
from typing import NamedTuple

import google_crc32c
from google.protobuf.message import Message

from etcdpb import rpc_pb2
from etcdpb.kv_pb2 import Event, KeyValue
from rusd.raft import Entry, EntryType
from rusd.store.mvcc.requests import as_message
from rusd.store.state import RequestKind, proposal
from tests.cluster.seeded.long_jobs.access import DENIED, WRITE, Access, Identity, needs_of, operations_of
from tests.simulation.model import within

COMPACTED = "etcdserver: mvcc: required revision has been compacted"
FUTURE = "etcdserver: mvcc: required revision is a future revision"
NO_LEASE = "etcdserver: requested lease not found"
LEASE_EXISTS = "etcdserver: lease already exists"
NO_KEY = "etcdserver: key not found"
NO_SPACE = "etcdserver: mvcc: database space exceeded"
REFUSALS = (COMPACTED, FUTURE, NO_LEASE, LEASE_EXISTS, NO_KEY, NO_SPACE, DENIED)
"""The errors that only applying an entry can cause, so the model must have the same."""

Keys = dict[bytes, KeyValue]

_SORT_FIELDS = ("key", "version", "create_revision", "mod_revision", "value")
COMPARED_FIELDS = ("version", "create_revision", "mod_revision", "value", "lease")
_OPERATORS = (operator.eq, operator.gt, operator.lt, operator.ne)


class RefusedError(Exception):
    """A request fails, with etcd's message."""


class Change(NamedTuple):
    """One change of a key.  As in etcd's database, the ``kv`` of a deletion has only the key."""

    revision: int
    sub: int
    kv: KeyValue


class Position(NamedTuple):
    """The state after one entry, except for the keys.  ``leases`` has each lease's TTL."""

    revision: int
    compacted: int
    leases: dict[int, int]
    has_alarm: bool
    access: Access


class Outcome(NamedTuple):
    """A write in the log, with its response (without headers) or its error message."""

    request: Message
    response: Message | str


class Model:
    """The keys at every revision, and the outcome of every write.  It never forgets compacted history."""

    def __init__(self) -> None:
        self.index = 0
        self.revision = 1
        self.compacted = -1
        self.leases: dict[int, int] = {}
        self.granted_ttls: dict[int, int] = {}
        """The TTLs of all leases that were ever granted."""
        self.checkpoints: dict[int, int] = {}
        self.term = 0
        self.inherited: dict[int, dict[int, int]] = {0: {}}
        """For each term, the seconds that its leader gives each lease of the earlier terms."""
        self.expiries: list[tuple[int, int, int]] = []
        """The id, the TTL and the term of each lease that has expired."""
        self.has_alarm = False
        self.is_called_corrupt = False
        self.access = Access()
        self.keys_at: dict[int, Keys] = {1: {}}
        self.changes: dict[int, list[Change]] = {1: []}
        self.index_of_revision = {1: 0}
        self.positions = {0: Position(1, -1, {}, False, self.access)}
        self.outcomes: dict[int, Outcome] = {}
        self.entries: dict[int, Entry] = {}
        self._keys: Keys = {}
        self._new: list[Change] = []

    # -- reads ------------------------------------------------------------------------

    def positions_from(self, index: int) -> dict[int, Position]:
        """Return the states after the entry ``index`` and after each later one, by index."""
        return {each: self.positions[each] for each in range(index, self.index + 1) if each in self.positions}

    def range(self, request: rpc_pb2.RangeRequest, revision: int) -> rpc_pb2.RangeResponse:
        """Return the response of a member that is at ``revision``."""
        return _range(request, self.keys_at[request.revision or revision])

    def read_txn(self, request: rpc_pb2.TxnRequest, revision: int) -> rpc_pb2.TxnResponse:
        """Return the response to a read-only transaction, from a member that is at ``revision``."""
        succeeded = _holds(request, self.keys_at[revision])
        branch = request.success if succeeded else request.failure
        responses = [{"response_range": self.range(op.request_range, revision)} for op in branch]
        return rpc_pb2.TxnResponse(succeeded=succeeded, responses=responses)

    def events(self, watch: rpc_pb2.WatchCreateRequest, revision: int) -> list[Event]:
        """Return the events that ``watch`` gets for ``revision``."""
        events = []
        for change in self.changes[revision]:
            key, kind = change.kv.key, Event.PUT if change.kv.version else Event.DELETE
            if within(key, watch.key, watch.range_end) and kind not in watch.filters:  # NOPUT is 0, like PUT
                kv = change.kv if change.kv.version else KeyValue(key=key, mod_revision=revision)
                previous = self.keys_at[revision - 1].get(key) if watch.prev_kv else None
                events.append(Event(type=kind, kv=kv, prev_kv=previous))
        return events

    def history(self, revision: int, compacted: int) -> Iterator[Change]:
        """Yield the changes up to ``revision`` that a compaction at ``compacted`` keeps."""
        for number in range(2, revision + 1):
            for change in self.changes[number]:
                if number >= compacted or self.keys_at[compacted].get(change.kv.key) is change.kv:
                    yield change

    def hash(self, revision: int, compacted: int) -> int:
        """Return etcd's HashKV.  See ``server/storage/mvcc/hash.go`` in etcd."""
        keys, parts = self.keys_at[revision], [b"key"]
        for number, sub, kv in self.history(revision, compacted):
            is_deletion = not kv.version
            if number > compacted or (not is_deletion and (not keys or keys.get(kv.key) is kv)):
                parts += [struct.pack(">QcQ", number, b"_", sub), b"t" * is_deletion, kv.SerializeToString()]
        return google_crc32c.value(b"".join(parts))

    def leased(self, lease: int, revision: int) -> set[bytes]:
        """Return the keys that are attached to ``lease`` at ``revision``."""
        return {key for key, kv in self.keys_at[revision].items() if kv.lease == lease}

    # -- the log ----------------------------------------------------------------------

    def apply(self, entry: Entry) -> None:
        """Apply the next committed entry."""
        self.index = entry.index
        self.entries[entry.index] = entry
        if entry.term > self.term:
            self.term = entry.term
            self.inherited[entry.term] = {
                each: self.checkpoints.get(each) or ttl for each, ttl in self.leases.items()
            }
        if entry.type == EntryType.NORMAL and entry.data:
            decoded = proposal.decode(entry.data)
            if decoded.term in (0, entry.term):  # otherwise an earlier leader decided it
                self._apply(decoded.kind, as_message(decoded.request), decoded.identity, bool(decoded.term))
        leases = dict(self.leases)
        self.positions[entry.index] = Position(
            self.revision, self.compacted, leases, self.has_alarm, self.access
        )

    def _apply(
        self, kind: RequestKind, request: Message, identity: Identity | None, is_by_leader: bool
    ) -> None:
        if kind == RequestKind.LEASE_CHECKPOINT:
            self.checkpoints |= {each.ID: each.remaining_TTL for each in request.checkpoints}
        elif kind == RequestKind.LEASE_REVOKE and is_by_leader and request.ID in self.leases:
            self.expiries.append((request.ID, self.leases[request.ID], self.term))
        elif self.access.is_admin(identity[0] if identity else ""):
            self.access = self.access.after(request)
        handler = {
            RequestKind.PUT: self._put,
            RequestKind.DELETE_RANGE: self._delete,
            RequestKind.TXN: self._txn,
            RequestKind.COMPACT: self._compact,
            RequestKind.LEASE_GRANT: self._grant,
            RequestKind.LEASE_REVOKE: self._revoke,
            RequestKind.ALARM: self._alarm,
        }.get(kind)
        if handler is None:
            return
        self._keys, self._new = dict(self.keys_at[self.revision]), []
        try:
            self._admit(request, identity)
            self.outcomes[self.index] = Outcome(request, handler(request))
        except RefusedError as error:
            self.outcomes[self.index] = Outcome(request, str(error))
            return
        if self._new:
            self.revision += 1
            self.index_of_revision[self.revision] = self.index
            self.keys_at[self.revision], self.changes[self.revision] = self._keys, self._new

    def _admit(self, request: Message, identity: Identity | None) -> None:
        """Raise :class:`RefusedError` if an alarm or a missing permission forbids ``request``."""
        puts = _puts_of(request)
        if self.has_alarm and (puts or isinstance(request, rpc_pb2.LeaseGrantRequest)):
            raise RefusedError(NO_SPACE)
        needs, leases = needs_of(request), {put.lease for put in puts} - {0}
        if isinstance(request, rpc_pb2.LeaseRevokeRequest):
            leases = {request.ID}
        if not self.access.is_admin(identity[0] if identity else ""):
            needs += [(WRITE, key, b"") for lease in leases for key in self.leased(lease, self.revision)]
        if refusal := self.access.refusal(identity, needs):
            raise RefusedError(refusal)

    def _alarm(self, request: rpc_pb2.AlarmRequest) -> rpc_pb2.AlarmResponse:
        had_alarm = self.has_alarm
        self.is_called_corrupt |= request.alarm == rpc_pb2.CORRUPT
        if request.action != request.GET:
            self.has_alarm = request.action == request.ACTIVATE
        is_listed = had_alarm or self.has_alarm
        return rpc_pb2.AlarmResponse(alarms=[{"memberID": 1, "alarm": "NOSPACE"}] * is_listed)

    def _put(self, request: rpc_pb2.PutRequest) -> rpc_pb2.PutResponse:
        if request.lease and request.lease not in self.leases:
            raise RefusedError(NO_LEASE)
        old, revision = self._keys.get(request.key), self.revision + 1
        if old is None and (request.ignore_value or request.ignore_lease):
            raise RefusedError(NO_KEY)
        kv = self._keys[request.key] = KeyValue(
            key=request.key,
            value=old.value if request.ignore_value else request.value,
            lease=old.lease if request.ignore_lease else request.lease,
            create_revision=old.create_revision if old else revision,
            mod_revision=revision,
            version=old.version + 1 if old else 1,
        )
        self._new.append(Change(revision, len(self._new), kv))
        return rpc_pb2.PutResponse(prev_kv=old if request.prev_kv else None)

    def _delete(self, request: rpc_pb2.DeleteRangeRequest) -> rpc_pb2.DeleteRangeResponse:
        old = _select(request, self._keys)
        self._remove([kv.key for kv in old])
        return rpc_pb2.DeleteRangeResponse(deleted=len(old), prev_kvs=old if request.prev_kv else ())

    def _remove(self, keys: list[bytes]) -> None:
        for key in keys:
            del self._keys[key]
            self._new.append(Change(self.revision + 1, len(self._new), KeyValue(key=key)))

    def _txn(self, request: rpc_pb2.TxnRequest) -> rpc_pb2.TxnResponse:
        response = rpc_pb2.TxnResponse(succeeded=_holds(request, self.keys_at[self.revision]))
        for op in request.success if response.succeeded else request.failure:
            match op.WhichOneof("request"):
                case "request_put":
                    response.responses.add(response_put=self._put(op.request_put))
                case "request_delete_range":
                    response.responses.add(response_delete_range=self._delete(op.request_delete_range))
                case "request_range":
                    response.responses.add(response_range=self._range_in_txn(op.request_range))
                case "request_txn":
                    response.responses.add(response_txn=self._txn(op.request_txn))
        return response

    def _range_in_txn(self, request: rpc_pb2.RangeRequest) -> rpc_pb2.RangeResponse:
        if request.revision and not self.compacted <= request.revision <= self.revision:
            raise RefusedError(COMPACTED if request.revision < self.compacted else FUTURE)
        return _range(request, self.keys_at[request.revision] if request.revision else self._keys)

    def _compact(self, request: rpc_pb2.CompactionRequest) -> rpc_pb2.CompactionResponse:
        if not self.compacted < request.revision <= self.revision:
            raise RefusedError(COMPACTED if request.revision <= self.compacted else FUTURE)
        self.compacted = request.revision
        return rpc_pb2.CompactionResponse()

    def _grant(self, request: rpc_pb2.LeaseGrantRequest) -> rpc_pb2.LeaseGrantResponse:
        if request.ID in self.leases:
            raise RefusedError(LEASE_EXISTS)
        self.leases[request.ID] = self.granted_ttls[request.ID] = request.TTL
        return rpc_pb2.LeaseGrantResponse(ID=request.ID, TTL=request.TTL)

    def _revoke(self, request: rpc_pb2.LeaseRevokeRequest) -> rpc_pb2.LeaseRevokeResponse:
        if self.leases.pop(request.ID, None) is None:
            raise RefusedError(NO_LEASE)
        self._remove(sorted(self.leased(request.ID, self.revision)))
        return rpc_pb2.LeaseRevokeResponse()


def keys_by_lease(keys: Keys) -> dict[int, list[bytes]]:
    """Return the sorted keys of each lease."""
    found = defaultdict(list)
    for key in sorted(keys):
        found[keys[key].lease].append(key)
    return found


def _puts_of(request: Message) -> list[rpc_pb2.PutRequest]:
    if isinstance(request, rpc_pb2.TxnRequest):
        return [put for operation in operations_of(request) for put in _puts_of(operation)]
    return [request] if isinstance(request, rpc_pb2.PutRequest) else []


def _select(request: Message, keys: Keys) -> list[KeyValue]:
    start, end = request.key, request.range_end
    if not end:
        return [keys[start]] if start in keys else []
    return [keys[key] for key in sorted(keys) if within(key, start, end)]


def _holds(request: rpc_pb2.TxnRequest, keys: Keys) -> bool:
    for compare in request.compare:
        field = COMPARED_FIELDS[compare.target]
        found = _select(compare, keys)
        if not found and field == "value":
            return False
        for kv in found or [KeyValue()]:
            if not _OPERATORS[compare.result](getattr(kv, field), getattr(compare, field)):
                return False
    return True


def _range(request: rpc_pb2.RangeRequest, keys: Keys) -> rpc_pb2.RangeResponse:
    kvs = _select(request, keys)
    count = len(kvs)
    if request.count_only:
        return rpc_pb2.RangeResponse(count=count)
    kvs = [
        kv
        for kv in kvs
        if request.min_mod_revision <= kv.mod_revision <= (request.max_mod_revision or math.inf)
        and request.min_create_revision <= kv.create_revision <= (request.max_create_revision or math.inf)
    ]
    is_descending = request.sort_order == rpc_pb2.RangeRequest.DESCEND
    kvs.sort(key=operator.attrgetter(_SORT_FIELDS[request.sort_target]), reverse=is_descending)
    limit = request.limit or len(kvs)
    response = rpc_pb2.RangeResponse(kvs=kvs[:limit], count=count, more=limit < len(kvs))
    for kv in response.kvs if request.keys_only else ():
        kv.ClearField("value")
    return response
