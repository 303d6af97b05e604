"""The data types of :mod:`rusd.raft`.  They contain no rules.

* :class:`Entry` is one entry of the log.
* :class:`HardState` is the persistent state of figure 2.
* :class:`Configuration` says which replicas belong to the cluster.
* :class:`Message` is a message from one replica to another.
* :class:`Ready` lists the work that the caller has to do.

:class:`Entry`, :class:`Message` and :class:`Ready` are plain classes with slots, because an object of a
frozen attrs class takes longer to create, and every proposal needs an entry and several messages.
"""

from collections.abc import Sequence
from enum import Enum, IntEnum, auto
from typing import Any, Final

from rusd.base.compiling import mypyc_attr
from rusd.base.values import frozen


class EntryType(IntEnum):
    """The kind of an entry's content.

    Attributes:
        NORMAL: The entry contains the caller's data.
        CONFIGURATION: The entry contains a new cluster configuration.
    """

    NORMAL = 0
    CONFIGURATION = 1


@mypyc_attr(allow_interpreted_subclasses=True, acyclic=True)
class Entry:
    """One entry of the replicated log.

    A ``NORMAL`` entry without data is the first entry of a new leader's term (see
    :meth:`rusd.raft.elections.Elections.append_blank_entry`).  The caller must not apply it to its data.

    Never change an entry, because the log, messages and batches share the same objects.

    Attributes:
        term: The term of the leader that created the entry.
        index: The entry's position in the log.  The first entry has index 1.
        type: The kind of its content.
        data: The content.  Raft's rules never read a ``NORMAL`` entry's data, but a new leader passes that of
            its last entry to ``Node.sequel``.  :func:`decode_configuration` reads a ``CONFIGURATION`` entry.
    """

    __slots__ = ("data", "index", "term", "type")

    def __init__(
        self,
        term: int,
        index: int,
        type: EntryType = EntryType.NORMAL,  # noqa: A002
        data: bytes = b"",
    ) -> None:
        self.term = term
        self.index = index
        self.type = type
        self.data = data

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Entry):
            return NotImplemented
        return (
            self.index == other.index
            and self.term == other.term
            and self.type == other.type
            and self.data == other.data
        )

    def __hash__(self) -> int:
        return hash((self.term, self.index))

    def __repr__(self) -> str:
        return f"Entry(term={self.term}, index={self.index}, type={self.type.name}, data={self.data!r})"


@frozen
class HardState:
    """The state that has to survive a restart, apart from the log entries (figure 2, "persistent state").

    Attributes:
        term: The latest term that this replica has seen.
        vote: The id of the candidate that it voted for in that term, or 0.
        commit: The commit index.  It is written only together with other changes, so it can be too low after
            a restart.  This is harmless, because the leader's messages contain the current commit index.  In
            the paper, the commit index is not written to disk at all.
    """

    term: int = 0  # currentTerm
    vote: int = 0  # votedFor
    commit: int = 0  # commitIndex


@frozen
class Configuration:
    """The ids of the replicas that belong to the cluster.

    Attributes:
        voters: The replicas that elect the leader and count towards a majority.
        learners: The replicas that receive the log, but have no vote (thesis 4.2.1).
    """

    voters: frozenset[int] = frozenset()
    learners: frozenset[int] = frozenset()

    @property
    def members(self) -> frozenset[int]:
        """The ids of all voters and learners."""
        return self.voters | self.learners


@frozen
class Snapshot:
    """The position of a snapshot in the log.

    The snapshot's content never passes through the node.  The caller writes, sends and loads it.

    Attributes:
        index: The snapshot replaces all entries up to and including this one.
        term: The term of the entry at ``index``.
        configuration: The cluster configuration that was in effect at this entry.
    """

    index: int  # lastIncludedIndex (figure 13)
    term: int  # lastIncludedTerm
    configuration: Configuration


class MessageType(IntEnum):
    """The kinds of message, one for each request and one for each response.

    RequestVote, AppendEntries and InstallSnapshot are the remote procedure calls of the
    paper.  The others come from the thesis: PreVote (9.6), TimeoutNow (3.10) and ReadIndex
    (6.4).  Heartbeats have their own message type here.  In the paper, they are
    AppendEntries calls without entries.

    Attributes:
        REQUEST_VOTE: A candidate asks for a vote.
        VOTE_RESPONSE: A voter grants or refuses its vote.
        REQUEST_PRE_VOTE: A replica asks whether it would get a vote in the next term.
        PRE_VOTE_RESPONSE: A voter says whether it would grant its vote in the next term.
        APPEND_ENTRIES: The leader sends entries and its commit index.
        APPEND_RESPONSE: A follower accepts or rejects entries, or answers a snapshot.
        HEARTBEAT: The leader says that it still leads.
        HEARTBEAT_RESPONSE: A follower answers a heartbeat.
        INSTALL_SNAPSHOT: The leader sends a snapshot in place of entries that it has dropped.
        TIMEOUT_NOW: The leader tells its successor to start an election at once.
        READ_INDEX: A follower asks the leader to confirm a linearizable read.
        READ_INDEX_RESPONSE: The leader confirms a follower's linearizable read.
    """

    REQUEST_VOTE = 1
    VOTE_RESPONSE = 2
    REQUEST_PRE_VOTE = 3
    PRE_VOTE_RESPONSE = 4
    APPEND_ENTRIES = 5
    APPEND_RESPONSE = 6
    HEARTBEAT = 7
    HEARTBEAT_RESPONSE = 8
    INSTALL_SNAPSHOT = 9
    TIMEOUT_NOW = 10
    READ_INDEX = 11
    READ_INDEX_RESPONSE = 12


class Reason(Enum):
    """Why a replica has refused a request, or changed its role.

    Only the lessons and the lab read a reason, to explain what has happened.  Raft is correct without it.

    Attributes:
        OLD_TERM: The request is from an earlier term.
        TERM_HAS_BEGUN: A PreVote request asks about the term that the replica is already in.
        HAS_VOTED: The replica has voted for another candidate in this term.
        HAS_LEADER: The replica hasn't voted for another candidate, but knows the leader of this term.
        OUTDATED_LOG: The candidate's log is less up to date than the replica's.
        NO_MATCH: The entry before the new ones is missing or different.
        NO_MAJORITY: The leader no longer hears from a majority.
        HUNG_DISK: The leader's disk hangs.
        REMOVED: The leader's own removal is committed.
        TRANSFER: The leader has told this replica to start an election.
    """

    OLD_TERM = auto()
    TERM_HAS_BEGUN = auto()
    HAS_VOTED = auto()
    HAS_LEADER = auto()
    OUTDATED_LOG = auto()
    NO_MATCH = auto()
    NO_MAJORITY = auto()
    HUNG_DISK = auto()
    REMOVED = auto()
    TRANSFER = auto()


@frozen
class Refusal:
    """Why a request was refused, with the facts of that moment.  The response may leave much later.

    Attributes:
        reason: The rule that has decided.
        rival: For ``HAS_VOTED``, the candidate that has the vote.  For ``HAS_LEADER``, the leader.
        wanted_term: For ``NO_MATCH``, the term that the leader expects the entry to have.
        found: For ``NO_MATCH``, the follower's entry, or None if it has none at that index.
    """

    reason: Reason
    rival: int = 0
    wanted_term: int = 0
    found: Entry | None = None


_MESSAGE_FIELDS: Final = (
    "commit",
    "context",
    "entries",
    "from_",
    "index",
    "log_term",
    "reject",
    "reject_hint",
    "snapshot",
    "term",
    "to",
    "type",
)


@mypyc_attr(allow_interpreted_subclasses=True)
class Message:
    """One message from the replica ``from_`` to the replica ``to``.

    ``term`` is the sender's term.  There are two exceptions: a PreVote request contains the
    next term, which the sender wants to enter, and a response that grants this request
    contains the term of the request.

    The meaning of the other fields depends on ``type``.  ``index`` and ``log_term`` have a read-only name for
    each meaning, such as :attr:`prev_log_index`.  These names don't check the type.
    The constructors in ``rusd/raft/rpcs.py`` show which fields each type uses.

    Never change a message, because a simulation may deliver the same object twice.

    Attributes:
        type: The kind of message.
        from_: The id of the sender.
        to: The id of the receiver.
        term: The sender's term, except in a PreVote.
        index: A position in the log, or the number of a round of reads.  In INSTALL_SNAPSHOT, the snapshot
            must cover at least the entries up to this one.
        log_term: The term of the entry at ``index`` or at ``reject_hint``.
        entries: The entries of an append.
        commit: The index up to which the follower may commit.
        reject: Whether a response refuses the request.
        reject_hint: In a rejected append, the last index at which the two logs can still match.
        context: The bytes that identify a read, or ``b"transfer"`` in a vote request during a transfer.
        snapshot: The position of the snapshot that is sent.  The node leaves it out, and its caller sets it.
        refusal: Why a response refuses the request.  It isn't sent over a network, and ``==`` ignores it.
    """

    __slots__ = (*_MESSAGE_FIELDS, "refusal")

    def __init__(
        self,
        *,
        type: MessageType,  # noqa: A002
        from_: int,
        to: int,
        term: int,
        index: int = 0,
        log_term: int = 0,
        entries: Sequence[Entry] = (),
        commit: int = 0,
        reject: bool = False,
        reject_hint: int = 0,
        context: bytes = b"",
        snapshot: Snapshot | None = None,
        refusal: Refusal | None = None,
    ) -> None:
        self.type = type
        self.from_ = from_  # candidateId, leaderId
        self.to = to
        self.term = term
        self.index = index
        self.log_term = log_term
        self.entries = entries
        self.commit = commit  # leaderCommit
        self.reject = reject  # the opposite of voteGranted and of success
        self.reject_hint = reject_hint
        self.context = context
        self.snapshot = snapshot
        self.refusal = refusal

    @property
    def last_log_index(self) -> int:  # lastLogIndex
        """``index`` in a vote request: the index of the candidate's last entry."""
        return self.index

    @property
    def last_log_term(self) -> int:  # lastLogTerm
        """``log_term`` in a vote request: the term of the candidate's last entry."""
        return self.log_term

    @property
    def prev_log_index(self) -> int:  # prevLogIndex
        """``index`` in an append or its rejection: the index before the new entries."""
        return self.index

    @property
    def prev_log_term(self) -> int:  # prevLogTerm
        """``log_term`` in an append: the term of the entry at ``prev_log_index``."""
        return self.log_term

    @property
    def match_index(self) -> int:  # matchIndex
        """``index`` in a response that accepts an append: the logs match up to here."""
        return self.index

    @property
    def reject_hint_term(self) -> int:
        """``log_term`` in a response that rejects an append: the follower's term at ``reject_hint``."""
        return self.log_term

    @property
    def read_round(self) -> int:
        """``index`` in a heartbeat or its response: the number of the leader's latest round of reads."""
        return self.index

    @property
    def read_index(self) -> int:
        """``index`` in a READ_INDEX_RESPONSE: the last entry that the read must wait for (thesis 6.4)."""
        return self.index

    def replace(self, **changes: Any) -> Message:
        """Return a copy in which the named fields have other values."""
        fields = {name: getattr(self, name) for name in _MESSAGE_FIELDS}
        return Message(**{**fields, "refusal": self.refusal, **changes})

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Message):
            return NotImplemented
        return all(getattr(self, name) == getattr(other, name) for name in _MESSAGE_FIELDS)

    def __hash__(self) -> int:
        return hash((self.type, self.from_, self.to, self.term, self.index))

    def __repr__(self) -> str:
        fields = {name: getattr(self, name) for name in _MESSAGE_FIELDS}
        return f"Message({', '.join(f'{name}={value!r}' for name, value in fields.items() if value)})"


TRANSFER = b"transfer"
"""The ``context`` of vote requests in a leadership transfer (thesis 3.10).

It tells the voters that the current leader itself asked for the election, so they should
not ignore the candidate.
"""


@frozen
class ReadState:
    """A linearizable read that a majority has confirmed (thesis 6.4).

    Attributes:
        index: The caller may execute the read as soon as it has applied all entries up to this index.
        context: The value that the caller has passed to :meth:`Node.read_index` for this read.
    """

    index: int
    context: bytes


_READY_FIELDS: Final = (
    "committed",
    "entries",
    "hard_state",
    "mark",
    "messages",
    "messages_after_persist",
    "must_sync",
    "reads",
    "snapshot",
)


@mypyc_attr(allow_interpreted_subclasses=True)
class Ready:
    """The work that :meth:`Node.ready` hands to the caller: what to write to disk, which messages to send,
    and which entries to apply.

    The example of :class:`~rusd.raft.node.Node` has a loop that does this work.

    Attributes:
        hard_state: The term, vote and commit index to write, or None if there is nothing to write.
        entries: The entries to write.  They replace all entries on disk from their first index on.
        snapshot: The position of a snapshot from the leader that replaces the log, or None.  The caller must
            load this snapshot before it applies later entries.
    """

    __slots__ = _READY_FIELDS

    def __init__(
        self,
        *,
        hard_state: HardState | None,
        entries: list[Entry],
        messages: list[Message],
        messages_after_persist: list[Message],
        committed: list[Entry],
        reads: list[ReadState],
        snapshot: Snapshot | None,
        mark: tuple[int, int],
    ) -> None:
        self.hard_state = hard_state
        self.entries = entries
        self.messages = messages
        """Messages to send at once, without waiting for the disk."""
        self.messages_after_persist = messages_after_persist
        """Messages to send after the sync, because they promise something that must be on disk first, for
        example a vote.
        """
        self.committed = committed
        """Entries to apply, in this order.  They are durable on this replica.  Each entry is returned only
        once.  Blank entries and configurations are among them.  Afterwards, call :meth:`Node.applied`.
        """
        self.reads = reads
        """Linearizable reads that have been confirmed.  Answer each one only when all entries up to its
        ``index`` are applied.
        """
        self.snapshot = snapshot
        self.must_sync = hard_state is not None
        """Whether there is something to write to disk.  If so, write ``snapshot``, ``hard_state`` and
        ``entries`` in this order, sync, and call ``node.persisted(*ready.mark)``.  If not, these three are
        empty, and ``persisted()`` must not be called.

        ``snapshot`` is only the position of a snapshot, whose content is already on disk.
        """
        self.mark = mark
        """The term and the index of the last log entry.  These are the arguments for ``Node.persisted()``."""

    def __repr__(self) -> str:
        fields = {name: getattr(self, name) for name in _READY_FIELDS}
        return f"Ready({', '.join(f'{name}={value!r}' for name, value in fields.items() if value)})"
