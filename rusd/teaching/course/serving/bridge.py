"""A server's Raft node that delegates all decisions to a learner's Raft."""

from collections.abc import Callable, Mapping
from operator import methodcaller
from typing import Any, Protocol

from rusd.raft import (
    FOUNDING_TERM,
    NOBODY,
    Change,
    ChangeRefused,
    Entry,
    Node,
    NoLeader,
    NotLeader,
    ReadState,
    Role,
    TooManyUncommitted,
)
from rusd.teaching.course import interface
from rusd.teaching.course.interface import ELECTION_TICKS, AppendEntries, InstallSnapshot, RequestVote
from rusd.teaching.course.loading import Code, CodeError
from rusd.teaching.course.serving.host import Command, ServingHost

SIZE = 3
"""The number of members.  A server's log starts with one entry per member, but the learner's log doesn't."""

BLANK_TICKS = 2
"""How many ticks to wait for a new leader to commit a no-op, before submitting an empty command to it."""
SNAPSHOT_ENTRIES = 1000
MAX_READS = 10_000
"""The maximum number of unanswered reads.  Beyond that, the oldest are dropped."""
MAX_BYTES = 512 * 1024 * 1024
"""The maximum total size of all commands, which are kept in memory."""
ENTRY_BYTES = 200
"""The approximate overhead of an entry, on top of its data."""

FIXED_MEMBERS = "a cluster run by `rusd course serve` can't change its members: it always has these three"
NO_TRANSFER = (
    "a cluster run by `rusd course serve` can't transfer leadership: make a member time out on the web page"
    " instead"
)


class Outside(Protocol):
    """The parts of the lab that a bridge needs.  Members are numbered from 1, as the learner sees them."""

    program: Code
    raft_class: Callable[..., Any]
    """The learner's class.  All members share it, so that they recognize learner-defined message classes."""
    answers_reads: bool
    """Whether the learner's Raft has ever answered a read."""

    def next_number(self) -> int:
        """Return a new unique number."""

    def changed(self, bridge: Bridge) -> None:
        """Called after each call into the learner's Raft, before its messages are sent."""

    def applied(self, member: int, entry: interface.Entry) -> None:
        """Called for each entry that the learner's Raft has applied."""

    def send(self, sender: int, receiver: int, message: Any) -> None:
        """Deliver a message from the learner's Raft to :meth:`Bridge.receive`."""

    def ask(self, sender: int, leader: int, context: bytes) -> None:
        """Forward a read request to the leader's :meth:`Bridge.confirm`."""

    def tell(self, sender: int, asker: int, read: ReadState) -> None:
        """Send a confirmed read back to :meth:`Bridge.confirmed` on the member that requested it."""


class Bridge(Node):
    """A node whose log has the entries that a learner's Raft has applied, all of them committed.

    It sends no messages of its own, and infers the leader from the learner's messages.  The server's terms
    are higher than the learner's by ``FOUNDING_TERM``, and its indexes are higher by ``SIZE``.

    The server creates the node, so the learner's Raft is attached later, by :meth:`start`.
    """

    def start(self, outside: Outside, number: int, ids: Mapping[int, int], disk: dict[str, Any]) -> None:
        """Create the learner's Raft as member ``number``.  ``ids`` maps member numbers to server ids."""
        self._outside = outside
        self._ids = ids
        self.number = number
        peers = [each for each in ids if each != number]
        self.host = ServingHost(peers, disk)
        self.raft: Any = None
        self.failure: CodeError | None = None
        """The error that stopped the learner's Raft, if any.  The Raft is not called after that."""
        self.current_term = 0
        """The learner's latest term that is known to have a leader."""
        self.leader = NOBODY
        """The number of the member that sends AppendEntries in that term."""
        self._ticks = 0
        self._leader_seen = 0  # the tick of the leader's latest message
        self._heard = dict.fromkeys(peers, 0)  # the tick of the latest message from each peer
        self._taken = 0  # how many applied entries were passed to the server
        self._bytes = 0  # their total size
        self._snapshot_index = 0
        self._asked: dict[int, tuple[int, bytes]] = {}  # waiting reads: the member that asks, and its context
        self._led_ticks = 0
        self._has_campaigned = False
        self.commit_index = self.log.last_index
        try:
            self.raft = outside.program.call(outside.raft_class, number, list(peers), self.host)
        except CodeError as error:
            self.failure = error
        self._collect()

    # -- into the learner's Raft --------------------------------------------------------------

    def tick(self) -> None:
        self._ticks += 1
        self._call("on_tick")
        if self._taken - self._snapshot_index >= SNAPSHOT_ENTRIES and hasattr(self.raft, "on_snapshot"):
            self._snapshot_index = self._taken
            self._call("on_snapshot", self.host.snapshot())
        self._led_ticks = self._led_ticks + 1 if self.role is Role.LEADER else 0
        # A server waits for an entry of the current term before it serves, and figure 2 has none.
        if self._led_ticks == BLANK_TICKS and self.log.last_term < self.term:
            self._call("on_command", Command())

    def time_out(self) -> None:
        """Tick the learner's Raft until it requests votes."""
        self._has_campaigned = False
        for _ in range(2 * ELECTION_TICKS):
            if not self._has_campaigned:
                self._call("on_tick")

    def receive(self, sender: int, message: Any) -> None:
        """Deliver a message from another member to the learner's Raft."""
        self._heard[sender] = self._ticks
        self._note_leader(sender, message)
        self._call("on_message", sender, message)

    def propose(self, data: bytes) -> tuple[int, int]:
        if self.role is not Role.LEADER:
            raise NotLeader(self.leader_id)
        if self._bytes > MAX_BYTES:
            raise TooManyUncommitted(self._bytes, MAX_BYTES)
        self._call("on_command", Command(data))
        return self.term, 0  # the server finds its entries by their data

    def propose_pair(self, first: bytes, second: bytes) -> None:
        self.propose(first)
        self.propose(second)

    def read_index(self, context: bytes) -> None:
        if self.role is Role.LEADER:
            self.confirm(self.number, context)
        elif self.leader_id == NOBODY:
            raise NoLeader
        else:
            self._outside.ask(self.number, self.leader, context)

    def confirm(self, asker: int, context: bytes) -> None:
        """As the leader, start confirming a read that was requested by member number ``asker``."""
        if self.role is not Role.LEADER:
            return
        read = self._outside.next_number()
        self._asked[read] = asker, context
        if len(self._asked) > MAX_READS:
            del self._asked[next(iter(self._asked))]
        if hasattr(self.raft, "on_read"):
            self._call("on_read", read)
        if not self._outside.answers_reads and self._bytes <= MAX_BYTES:
            self._call("on_command", Command(read=read))  # it is applied after all writes before it

    def confirmed(self, read: ReadState) -> None:
        """Tell the server that it can answer a read."""
        self._reads.append(read)

    def _call(self, method: str, *arguments: object) -> None:
        if self.failure is not None:
            return
        try:
            self._outside.program.call(methodcaller(method, *arguments), self.raft)
        except CodeError as error:
            self.failure = error
        self._collect()

    # -- out of the learner's Raft ------------------------------------------------------------

    def _collect(self) -> None:
        """Process the messages, applied entries and answered reads that the Raft passed to its host."""
        host = self.host
        sent, host.sent = host.sent, []
        for _, message in sent:
            self._note_leader(self.number, message)
            if isinstance(message, RequestVote):
                self.leader, self._has_campaigned = NOBODY, True
        self._update_role()
        while self._taken < len(host.applied):
            self._take(host.applied[self._taken])
        answered, host.answered = host.answered, []
        for read, index in answered:
            self._outside.answers_reads = True
            self._answer(read, index)
        self._outside.changed(self)
        for receiver, message in sent:
            self._outside.send(self.number, receiver, message)

    def _take(self, entry: interface.Entry) -> None:
        command = entry.command or Command()
        self._taken += 1
        self._bytes += len(command.data) + ENTRY_BYTES
        self._outside.applied(self.number, entry)
        if entry.index + SIZE > self.log.last_index:  # after a restart, the server has the others already
            term = max(entry.term + FOUNDING_TERM, self.log.last_term)
            self.term = max(self.term, term)
            self.log.append(Entry(term, entry.index + SIZE, data=command.data))
            self.commit_index = self.log.last_index
        self._answer(command.read, entry.index)

    def _answer(self, read: int, index: int) -> None:
        if read not in self._asked:
            return
        asker, context = self._asked.pop(read)
        if asker == self.number:
            self.confirmed(ReadState(index + SIZE, context))
        else:
            self._outside.tell(self.number, asker, ReadState(index + SIZE, context))

    # -- who leads ----------------------------------------------------------------------------

    def _note_leader(self, sender: int, message: Any) -> None:
        """Update the known leader and term from a message that this member sends or receives."""
        if isinstance(message, AppendEntries | InstallSnapshot) and message.term >= self.current_term:
            if message.term > self.current_term:
                self._led_ticks = 0
            self.current_term, self.leader, self._leader_seen = message.term, sender, self._ticks
        elif isinstance(message, interface.Message) and not isinstance(message, RequestVote):
            # The term stays, because a Raft with PreVote may name a term that never begins.
            self.leader = NOBODY if message.term > self.current_term else self.leader

    def _update_role(self) -> None:
        """Tell the server which member is the leader.

        In figure 2, a partitioned leader stays leader forever.  The server must not believe that, because a
        leader renews leases by itself.
        """
        recent = self._ticks - ELECTION_TICKS
        has_majority = any(tick > recent for tick in self._heard.values())  # one peer of two is enough
        leads = self.leader == self.number
        is_known = self._leader_seen > recent and (has_majority or not leads)
        self.term = max(self.term, self.current_term + FOUNDING_TERM)
        self.leader_id = self._ids.get(self.leader, NOBODY) if is_known else NOBODY
        self.role = Role.LEADER if leads and is_known else Role.FOLLOWER

    # -- what the learner's Raft does, or can't do ----------------------------------------------

    def campaign(self) -> None:
        """Do nothing, because the learner's Raft runs the elections."""

    def advance_commit_index(self) -> None:
        """Do nothing, because the learner's Raft decides what is committed."""

    def propose_configuration(self, change: Change, data: bytes = b"") -> tuple[int, int]:
        raise ChangeRefused(FIXED_MEMBERS)

    def transfer_leadership(self, target: int) -> None:
        raise ChangeRefused(NO_TRANSFER)
