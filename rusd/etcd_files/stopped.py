"""Read a stopped etcd member's data, and decide whether another server can take over from it.

That is possible in three cases:

* ``etcdutl snapshot restore`` just created the data.  All members of the new cluster then have the same state
  and the same log.
* It is the only member of its cluster, and its database reflects every entry in its log.
* The user has abandoned the other members with ``--force-new-cluster``.  The rest of the log is then applied.

Once a larger cluster has run, its members stop at different positions in the log.  So they all have to start
over from a common snapshot.
"""

import json
from collections.abc import Sequence
from typing import NamedTuple

import attrs
from google.protobuf.message import DecodeError

from etcdpb import etcd_log_pb2
from rusd.base.sizes import SIZES, Sizes
from rusd.base.steps import ENDLESS, finish, is_steps
from rusd.etcd_files import backend
from rusd.etcd_files.database import read_backend
from rusd.etcd_files.errors import RefusedError
from rusd.etcd_files.log import EtcdEntry, read_log
from rusd.etcd_files.v2 import snapshot_has_v2_keys, writes_v2_key
from rusd.raft import HardState
from rusd.store.auth.errors import AuthError, InvalidChangeError, RoleNameMissingError
from rusd.store.auth.store import ROOT
from rusd.store.auth.tokens import Identity
from rusd.store.state import STATE_ERRORS, Member, RequestKind, StateMachine
from rusd.store.state.errors import AlarmError
from rusd.store.state.proposal import DECODERS
lazy from etcdpb import rusd_pb2
lazy from rusd.environment import Disk
lazy from rusd.etcd_files.bbolt import Database
lazy from rusd.etcd_files.log import EtcdLog
lazy from rusd.store.state.proposal import AnyRequest

V2_WARNING = "this etcd has stored v2 API keys, which rusd does not support; they were not migrated"

_ONCE_LESS_STRICT = {
    RequestKind.TXN,
    RequestKind.COMPACT,
    RequestKind.LEASE_GRANT,
    RequestKind.LEASE_REVOKE,
    RequestKind.ALARM,
}
"""The requests that need fewer permissions in older etcd versions than in rusd."""

_ADD_MEMBER, _REMOVE_MEMBER, _UPDATE_MEMBER = range(3)

_KILLED = (
    "this etcd was killed, and the last entries of its log aren't in its database yet; start it once more, "
    "stop it with SIGTERM, and try again (etcd 3.4 may need a put before the stop)"
)
_NEEDS_ETCD = (
    "only this etcd can apply the last entries of its log; start it once with --force-new-cluster, stop it "
    "with SIGTERM, and try again"
)


@attrs.frozen
class StoppedMember:
    """The state recovered from a stopped etcd member.

    ``machine`` is the state as of the entry with index ``hard_state.commit`` and term ``term``.
    ``warnings`` tell the user how it differs from etcd's data.
    """

    machine: StateMachine
    identity: rusd_pb2.Identity
    hard_state: HardState
    term: int
    warnings: list[str]


def read_member(
    database: Database,
    disk: Disk,
    logs: str,
    *,
    snapshots: str = "",
    force_new_cluster: bool = False,
    sizes: Sizes = SIZES,
) -> StoppedMember:
    """Load a stopped member from ``database`` and the log in the directory ``logs``.

    ``snapshots`` is etcd's snapshot directory.  If ``force_new_cluster`` is true, this member becomes the
    cluster's only member, and its entire log is treated as committed.

    Raises :class:`RefusedError`, :class:`~rusd.etcd_files.bbolt.DatabaseError` or :class:`OSError`.
    """
    source = read_backend(database)
    applied = source.summary.index
    log = read_log(logs, disk=disk, after=applied)
    machine = StateMachine(sizes=sizes)
    try:
        changes = [_change(entry) for entry in log.entries if entry.changes_members]
        founders = _founders(log, changes)
        if not founders and not force_new_cluster:
            require_single_member(
                [each.id for each in source.summary.cluster.members], log.identity.member_id
            )
        warnings = backend.import_database(machine, source)
        if founders:
            # Before 3.5, a restore leaves the old cluster's members in the database.
            own = machine.members.get(log.identity.member_id)
            machine.members.load([own] if own and len(founders) == 1 else founders, ())
        if force_new_cluster:
            _make_sole_member(machine, log.identity.member_id, changes, applied)
            if not _apply_rest(machine, log, applied):
                raise RefusedError(_NEEDS_ETCD)
        elif not _is_complete(machine, log, changes, applied):
            raise RefusedError(_KILLED)
        has_v2_keys = any(map(writes_v2_key, log.entries))
    except (ValueError, IndexError, KeyError, TypeError, DecodeError) as error:
        raise RefusedError(f"{logs} has an unreadable entry ({error}); use another copy") from error
    if has_v2_keys or (snapshots and snapshot_has_v2_keys(disk, snapshots)):
        warnings.append(V2_WARNING)
    term = max(log.last_term, source.summary.term)
    hard_state = HardState(max(term, log.hard_state.term), log.hard_state.vote, max(applied, log.last_index))
    return StoppedMember(machine, log.identity, hard_state, term, warnings)


def require_single_member(members: Sequence[int], own_id: int) -> None:
    """Raise :class:`RefusedError` unless ``own_id`` is the only id in ``members``."""
    if list(members) != [own_id]:
        count = f"{len(members)} members" if len(members) > 1 else "other members"
        raise RefusedError(
            f"the cluster has {count}, and once a cluster has run, it can be converted only if it has a "
            "single member; start the cluster, run 'etcdctl snapshot save', and restore that file for each "
            "new member with 'rusdutl snapshot restore' or 'etcdutl snapshot restore'; if the other members "
            "are permanently lost, start rusd with --force-new-cluster"
        )


class _Change(NamedTuple):
    """A membership change entry."""

    entry_index: int
    kind: int
    member: Member


def _change(entry: EtcdEntry) -> _Change:
    change = etcd_log_pb2.MembershipChange.FromString(entry.data)
    about = {"peerURLs": (), "name": ""} | json.loads(change.context or b"{}")
    member = Member(change.member_id, tuple(about["peerURLs"] or ()), about["name"])
    return _Change(entry.number, change.type, member)


def _founders(log: EtcdLog, changes: Sequence[_Change]) -> list[Member]:
    """Return the cluster's initial members if it was just restored, or has only ever had one member.

    Returns an empty list for any other cluster.
    """
    if not changes or changes[0].entry_index != 1:
        return []
    members = [change.member for change in changes if change.kind == _ADD_MEMBER]
    ids = [member.id for member in members]
    # A member that has seen an election has a higher term.
    is_restored = log.hard_state.term == 1 and log.snapshot_index == log.last_index == len(members)
    is_alone = len(changes) == 1
    return members if log.identity.member_id in ids and (is_restored or is_alone) else []


def _make_sole_member(machine: StateMachine, own_id: int, changes: Sequence[_Change], applied: int) -> None:
    """Make the member ``own_id`` a voter, and remove all others."""
    members = machine.members
    own = members.get(own_id)
    for index, kind, member in changes:
        if member.id == own_id and kind != _REMOVE_MEMBER and member.peer_urls:
            if own is None:
                own = member
            elif index > applied:
                own = attrs.evolve(own, peer_urls=member.peer_urls)
    if own is None:
        raise RefusedError(
            "this member is not in its own member list; use another member, or restore its member/snap/db "
            "with 'rusdutl snapshot restore --skip-hash-check'"
        )
    known = {*members.removed(), *(each.id for each in members.all()), *(each.member.id for each in changes)}
    members.load([attrs.evolve(own, is_learner=False)], known - {own_id})


def _is_complete(machine: StateMachine, log: EtcdLog, changes: Sequence[_Change], applied: int) -> bool:
    """Return whether the entries after index ``applied`` would leave the state unchanged.

    etcd 3.4 saves that index only with some kinds of requests, even if it is stopped cleanly.  At startup it
    reapplies the later entries, and so does this function.
    """
    urls = {member.id: set(member.peer_urls) for member in machine.members.all()}
    changed = dict(urls)
    for index, kind, member in changes:
        if index > applied and kind == _REMOVE_MEMBER:
            changed.pop(member.id, None)
        elif index > applied and (kind != _UPDATE_MEMBER or member.id in changed):
            changed[member.id] = set(member.peer_urls)
    before = _fingerprint(machine)
    return changed == urls and _apply_rest(machine, log, applied) and _fingerprint(machine) == before


def _apply_rest(machine: StateMachine, log: EtcdLog, applied: int) -> bool:
    """Apply the requests after index ``applied``.  Return False if etcd's result might differ."""
    rest = [entry for entry in log.entries if entry.number > applied]
    if len(rest) < log.last_index - applied:
        return False
    requests = (entry.data for entry in rest if not entry.changes_members and not entry.is_v2)
    return all(_apply(machine, data) for data in requests)


def _fingerprint(machine: StateMachine) -> object:
    """Return a fingerprint of the state, which changes whenever a request has an effect."""
    store, leases = machine.store, machine.leases
    ttls = {lease: leases.ttl(lease) for lease in leases.ids()}
    return store.current_revision, store.compact_revision, ttls, machine.alarms.active(), machine.auth.state()


def _apply(machine: StateMachine, data: bytes) -> bool:
    """Apply a request from etcd's log.  Return False if etcd's result might differ."""
    request = etcd_log_pb2.Request.FromString(data)
    user = request.header.user.decode()
    identity = Identity(user, request.header.auth_revision) if user else None
    request.ClearField("header")
    request.ClearField("skippable")
    for field, encoded in request.ListFields():
        kind = RequestKind[field.name.upper()]
        if not _apply_request(machine, kind, DECODERS[kind](encoded), identity):
            return False
        request.ClearField(field.name)
    return not request.SerializeToString()  # anything left is a request that rusd doesn't know


def _apply_request(
    machine: StateMachine, kind: RequestKind, request: AnyRequest, identity: Identity | None
) -> bool:
    """Apply one decoded request.  Return False if etcd's result might differ.

    If rusd rejects the request, that counts as the same result only if every etcd version would reject it
    too, or if accepting it would change nothing.
    """
    try:
        result = machine.apply(kind, request, ENDLESS, identity)
        if is_steps(result):
            finish(result)
    except InvalidChangeError, RoleNameMissingError:  # older versions accept odd ranges and names
        return False
    except AlarmError:  # the versions differ in which transactions count as writes
        return kind != RequestKind.TXN
    except AuthError:
        root = Identity(ROOT, machine.auth.revision)
        if kind not in _ONCE_LESS_STRICT or identity == root:
            return True
        before = _fingerprint(machine)
        return _apply_request(machine, kind, request, root) and _fingerprint(machine) == before
    except STATE_ERRORS:
        return True
    finish(machine.store.compaction_steps(ENDLESS))
    return not getattr(request, "password", "")  # etcd 3.4 logs the password instead of its hash
