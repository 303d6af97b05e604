"""The cluster's members, and the ids of removed members.

A member is added by a configuration entry.  Once it has started, it proposes an entry with its name and
client URLs.  So a member without a name has never run.  Ids are computed as in etcd.
"""

import hashlib
from collections.abc import Iterable, Sequence

import attrs

from etcdpb import rusd_pb2
from rusd.base.values import frozen
from rusd.store.state.errors import (
    MemberExistsError,
    MemberNotFoundError,
    MemberRemovedError,
    PeerUrlExistsError,
    TooManyLearnersError,
)


@frozen
class Member:
    """One member.  ``name`` and ``client_urls`` are empty until it has started."""

    id: int
    peer_urls: tuple[str, ...]
    name: str = ""
    client_urls: tuple[str, ...] = ()
    is_learner: bool = False

    @property
    def has_started(self) -> bool:
        """Whether the member has ever run."""
        return bool(self.name)


def member_id(peer_urls: Iterable[str], token: str, added_at: int | None = None) -> int:
    """Compute a member's id from the SHA-1 of its sorted peer URLs, the token and the time it was added.

    ``added_at`` is in seconds since the epoch for a member that is added to a running cluster, and ``None``
    for the initial members.
    """
    text = "".join(sorted(peer_urls)) + token
    if added_at is not None:
        text += str(added_at)
    return int.from_bytes(hashlib.sha1(text.encode(), usedforsecurity=False).digest()[:8], "big")


def cluster_id(member_ids: Iterable[int]) -> int:
    """Compute a cluster's id from the SHA-1 of its initial members' sorted ids."""
    data = b"".join(member.to_bytes(8, "big") for member in sorted(member_ids))
    return int.from_bytes(hashlib.sha1(data, usedforsecurity=False).digest()[:8], "big")


def withdraws_vote(change: rusd_pb2.ConfigurationChange) -> bool:
    """Return whether ``change`` suspends an existing member's vote, rather than adding a new member.

    Every release applies such an entry the same way: adding a known member leaves the list unchanged, and
    Raft reads the voters from the other part of the entry.
    """
    return change.type == rusd_pb2.ConfigurationChange.ADD_CANDIDATE and change.member.is_learner


class Members:
    """The members as of the last applied entry."""

    def __init__(self) -> None:
        self._members: dict[int, Member] = {}
        self._removed: set[int] = set()
        self.version = 0
        """Incremented on every change, so that callers can cheaply detect membership changes."""

    def get(self, identity: int) -> Member | None:
        """Return the member with the given id, or None."""
        return self._members.get(identity)

    def all(self) -> list[Member]:
        """Return all members, sorted by id."""
        return [self._members[identity] for identity in sorted(self._members)]

    def removed(self) -> list[int]:
        """Return the ids of removed members, in ascending order."""
        return sorted(self._removed)

    def is_removed(self, identity: int) -> bool:
        """Return whether the member with the given id was removed."""
        return identity in self._removed

    def add(self, member: Member) -> None:
        """Add ``member``, unless its id is already known."""
        if member.id not in self._removed:
            self._members.setdefault(member.id, member)
            self.version += 1

    def require_new(self, identity: int) -> None:
        """Raise :class:`MemberRemovedError` or :class:`MemberExistsError` if the id has been used."""
        if identity in self._removed:
            raise MemberRemovedError
        if identity in self._members:
            raise MemberExistsError

    def require(self, identity: int) -> Member:
        """Return the member with the given id.

        Raises :class:`MemberRemovedError` or :class:`MemberNotFoundError`.
        """
        if identity in self._removed:
            raise MemberRemovedError
        if identity not in self._members:
            raise MemberNotFoundError
        return self._members[identity]

    def require_free(self, peer_urls: Iterable[str], *, besides: int = 0) -> None:
        """Raise :class:`PeerUrlExistsError` if a member already has one of these URLs.

        ``besides`` is the id of a member to ignore.
        """
        wanted = set(peer_urls)
        if any(wanted & set(member.peer_urls) for member in self._members.values() if member.id != besides):
            raise PeerUrlExistsError

    def require_room_for_learner(self, limit: int) -> None:
        """Raise :class:`TooManyLearnersError` if the number of learners has reached the given limit."""
        if sum(member.is_learner for member in self._members.values()) >= limit:
            raise TooManyLearnersError

    def voters(self) -> list[Member]:
        """Return the voting members, sorted by id."""
        return [member for member in self.all() if not member.is_learner]

    def is_learner(self, identity: int) -> bool:
        """Return whether the member with the given id is a learner."""
        member = self._members.get(identity)
        return member is not None and member.is_learner

    def remove(self, identity: int) -> None:
        """Remove a member, and remember its id."""
        if self._members.pop(identity, None) is not None:
            self._removed.add(identity)
            self.version += 1

    def promote(self, identity: int) -> None:
        """Promote a learner to a voter."""
        if (member := self._members.get(identity)) is not None:
            self._members[identity] = attrs.evolve(member, is_learner=False)
            self.version += 1

    def set_peer_urls(self, identity: int, peer_urls: Sequence[str]) -> None:
        """Change a member's peer URLs.  Does nothing if the member was removed."""
        if (member := self._members.get(identity)) is not None:
            self._members[identity] = attrs.evolve(member, peer_urls=tuple(peer_urls))
            self.version += 1

    def set_attributes(self, identity: int, name: str, client_urls: Sequence[str]) -> None:
        """Set a member's name and client URLs.  Does nothing if the member was removed."""
        member = self._members.get(identity)
        if member is not None:
            self._members[identity] = attrs.evolve(member, name=name, client_urls=tuple(client_urls))
            self.version += 1

    def load(self, members: Iterable[Member], removed: Iterable[int]) -> None:
        """Replace all members with the ones from a snapshot."""
        self._members = {member.id: member for member in members}
        self._removed = set(removed)
        self.version += 1

    def check(self) -> None:
        """Raise :class:`AssertionError` if an invariant is broken."""
        for identity, member in self._members.items():
            assert identity == member.id, "a member is stored under the wrong id"
            assert identity not in self._removed, "a removed member is still there"
