"""The names that a learner's Raft imports: the entries, the messages, and the host that it runs on.

The fields are named as in figures 2 and 13 of the paper.  Servers are numbered from 1.
"""

# ruff: noqa: N815 - the names of the paper

import copy
import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, Protocol

HEARTBEAT_TICKS = 3
"""A leader sends each follower a message at least this often."""

ELECTION_TICKS = 10
"""The minimum election timeout in ticks.  Each timeout is random, between this value and twice this value."""


@dataclass(frozen=True, slots=True)
class Entry:
    """A log entry.  Indexes start at 1.  For a no-op entry, ``command`` is ``None``."""

    index: int
    term: int
    command: Any = None

    def __hash__(self) -> int:
        return hash((self.index, self.term))  # the hash of None differs from process to process


@dataclass(frozen=True, slots=True)
class Snapshot:
    """The state machine's contents as of ``lastIncludedIndex``.  Only the host can interpret ``data``."""

    lastIncludedIndex: int
    lastIncludedTerm: int
    data: Any


@dataclass(frozen=True, slots=True)
class Message:
    """The common fields of the paper's messages.  ``extra`` is free for the learner's own use."""

    term: int
    extra: Any = field(default=None, kw_only=True)


@dataclass(frozen=True, slots=True)
class RequestVote(Message):
    """Sent by a candidate to request a vote."""

    candidateId: int
    lastLogIndex: int
    lastLogTerm: int


@dataclass(frozen=True, slots=True)
class RequestVoteReply(Message):
    """The reply to :class:`RequestVote`."""

    voteGranted: bool


@dataclass(frozen=True, slots=True)
class AppendEntries(Message):
    """Sent by a leader to replicate entries, or with no entries as a heartbeat.

    ``round`` is not in the paper; it can be used to implement reads.
    """

    leaderId: int
    prevLogIndex: int
    prevLogTerm: int
    entries: list[Entry]
    leaderCommit: int
    round: int = 0


@dataclass(frozen=True, slots=True)
class AppendEntriesReply(Message):
    """The reply to :class:`AppendEntries`.

    The fields after ``success`` are not in the paper, where the caller of an RPC knows what it asked.
    """

    success: bool
    matchIndex: int = 0
    conflictIndex: int = 0
    conflictTerm: int = 0
    round: int = 0


@dataclass(frozen=True, slots=True)
class InstallSnapshot(Message):
    """Sent by a leader to transfer its whole snapshot in one message."""

    leaderId: int
    snapshot: Snapshot


@dataclass(frozen=True, slots=True)
class InstallSnapshotReply(Message):
    """The reply to :class:`InstallSnapshot`.  ``matchIndex`` is not in the paper."""

    matchIndex: int = 0


LEADERS_MESSAGES = (AppendEntries, InstallSnapshot)
"""The message types that only a leader sends."""

_CONFIGURATION = re.compile(r"\{([0-9]{1,9}(?:,[0-9]{1,9})*)\}")


def configuration_of(members: Iterable[int]) -> str:
    """Return the command for an entry that sets the membership to ``members``, such as ``{1,2,4}``."""
    return "{" + ",".join(map(str, sorted(set(members)))) + "}"


def members_of(value: object) -> set[int]:
    """Return the members in a command or in a snapshot's data, or an empty set if it has no configuration."""
    found = _CONFIGURATION.match(value) if isinstance(value, str) else None
    return set(map(int, found[1].split(","))) if found else set()


class Host(Protocol):
    """The network, the disk and the state machine of one server.  No method calls back into the Raft."""

    def send(self, to: int, message: Any) -> None:
        """Send a copy of a message immediately.  It may be lost, delayed, duplicated or reordered."""

    def save(self, **state: Any) -> None:
        """Atomically write copies of these values to disk and sync them.  Other saved names are unchanged."""

    def load(self) -> dict[str, Any]:
        """Return copies of all saved values, keyed by name."""

    def apply(self, entry: Entry) -> None:
        """Apply the next committed entry to the state machine, which is empty after every restart."""

    def restore(self, snapshot: Snapshot) -> None:
        """Replace the state machine's contents with a snapshot."""

    def answer(self, read: int) -> None:
        """Answer a client's read from the state machine's current state."""


@dataclass(slots=True)
class Encoded:
    """A value saved by a program in another language.

    It is decoded only when needed, because most saved values are soon overwritten.
    """

    value: Any


_SHARED = frozenset({int, bool, float, str, bytes, type(None), Entry, Snapshot, Encoded})
_FLAT = frozenset({RequestVote, RequestVoteReply, AppendEntriesReply, InstallSnapshot, InstallSnapshotReply})


def copied(value: Any) -> Any:
    """Return a deep copy of ``value``, as if it had passed through a network or a disk.

    Entries and snapshots are shared, because they cannot change.
    """
    kind = type(value)
    if kind in _SHARED:
        return value
    if kind is list:
        return [each if type(each) is Entry else copied(each) for each in value] if value else []
    if kind is dict:
        return {key: each if type(each) in _SHARED else copied(each) for key, each in value.items()}
    if kind in _FLAT and type(value.extra) in _SHARED:
        return value
    if kind is AppendEntries:
        return AppendEntries(
            value.term,
            value.leaderId,
            value.prevLogIndex,
            value.prevLogTerm,
            copied(value.entries),
            value.leaderCommit,
            value.round,
            extra=None if value.extra is None else copied(value.extra),
        )
    return copy.deepcopy(value)
