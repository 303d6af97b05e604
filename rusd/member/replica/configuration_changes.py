"""Entries that change the configuration.

Such an entry has two parts.  The first part is for Raft: the ids of all voters and learners after the
change.  The second part is for the state machine: a ``ConfigurationChange`` with the new member's name and
URLs, and with the request id.
"""

from collections.abc import Iterable, Iterator

from google.protobuf.message import DecodeError

from etcdpb import rusd_pb2
from rusd.raft import Change, ChangeKind, Entry, Node, decode_configuration
from rusd.store.state.members import Member, withdraws_vote

# ADD_CANDIDATE adds a new member as a learner, because the member does not have the log yet.  ADMIT_CANDIDATE
# makes the member a voter when it is up to date.  These names are not about candidates in elections.
_KINDS = {
    rusd_pb2.ConfigurationChange.ADD_MEMBER: ChangeKind.ADD_VOTER,
    rusd_pb2.ConfigurationChange.ADD_LEARNER: ChangeKind.ADD_LEARNER,
    rusd_pb2.ConfigurationChange.PROMOTE_LEARNER: ChangeKind.ADD_VOTER,
    rusd_pb2.ConfigurationChange.REMOVE_MEMBER: ChangeKind.REMOVE,
    rusd_pb2.ConfigurationChange.ADD_CANDIDATE: ChangeKind.ADD_LEARNER,
    rusd_pb2.ConfigurationChange.ADMIT_CANDIDATE: ChangeKind.ADD_VOTER,
}

_ADDITIONS = frozenset(
    {
        rusd_pb2.ConfigurationChange.ADD_MEMBER,
        rusd_pb2.ConfigurationChange.ADD_LEARNER,
        rusd_pb2.ConfigurationChange.ADD_CANDIDATE,
    }
)


def raft_change(change: rusd_pb2.ConfigurationChange) -> Change:
    """Convert ``change`` to Raft's representation.

    Raises :class:`ValueError` if it doesn't affect the set of voters or learners, for example if it only
    updates a member's URLs.
    """
    kind = ChangeKind.DEMOTE if withdraws_vote(change) else _KINDS.get(change.type)
    if kind is None:
        raise ValueError(f"configuration change of type {change.type} does not add or remove a member")
    return Change(kind, change.member.id)


def request_number(data: bytes, member: int, boot: int) -> int:
    """Return the ``number`` part of the request id in an encoded ``ConfigurationChange``.

    Returns 0 if ``data`` is invalid or was proposed by another process.  ``member`` and ``boot`` identify
    this process; see :class:`rusd.member.replica.core.Core`.
    """
    try:
        request_id = rusd_pb2.ConfigurationChange.FromString(data).request_id
    except DecodeError:
        return 0
    return request_id.number if (request_id.member, request_id.boot) == (member, boot) else 0


def urls_of_added(entries: Iterable[Entry]) -> dict[int, list[str]]:
    """Return the peer URLs of the members added by ``entries``, keyed by member id."""
    return {member.id: list(member.peer_urls) for member in _added(entries)}


def unapplied(node: Node, applied_index: int) -> list[Entry]:
    """Return the configuration entries after ``applied_index`` in the node's log."""
    positions = node.configurations_after(max(applied_index, node.log.base_index))
    return [node.log.slice(at, at)[0] for at in positions]


def latest_members(node: Node, applied_index: int, applied: Iterable[Member]) -> list[Member]:
    """Return the members in the latest configuration, committed or not, sorted by id.

    ``applied`` is the member list as of ``applied_index``.
    """
    known = {member.id: member for member in (*_added(unapplied(node, applied_index)), *applied)}
    return [known[identity] for identity in sorted(node.configuration.members) if identity in known]


def _added(entries: Iterable[Entry]) -> Iterator[Member]:
    for entry in entries:
        _, data = decode_configuration(entry.data)
        try:
            change = rusd_pb2.ConfigurationChange.FromString(data)
        except DecodeError:
            continue
        if change.type in _ADDITIONS:
            is_learner = change.type == rusd_pb2.ConfigurationChange.ADD_LEARNER
            yield Member(change.member.id, tuple(change.member.peer_urls), is_learner=is_learner)
