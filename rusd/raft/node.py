"""The complete Raft algorithm for one replica, and how to use it.  The chapters have the rules.

A :class:`Node` has no clock, disk, network or thread, so the caller has to provide them.
The caller calls these methods:

* :meth:`Node.tick <rusd.raft.elections.Elections.tick>` at regular intervals,
* :meth:`Node.step` for each message from a peer,
* :meth:`Node.propose <rusd.raft.replication.Replication.propose>` for each client write,
* :meth:`Node.read_index <rusd.raft.reads.Reads.read_index>` for each linearizable read.

After one or several of these calls, the caller does the work that :meth:`Node.ready`
returns::

    while node.has_ready():
        ready = node.ready()
        send(ready.messages)                          # before the write to disk
        if ready.must_sync:
            write(ready.snapshot, ready.hard_state, ready.entries)
            sync()
            node.persisted(*ready.mark)
        send(ready.messages_after_persist)
        apply(ready.committed)                        # then call node.applied(index)
        answer(ready.reads)

The caller can also write and sync in another thread, as :meth:`Node.ready` explains (group commit).

In a cluster with a single voter, an entry is committed as soon as it is durable on the
voter's own disk.
"""

import random
from typing import Final

from rusd.base.compiling import mypyc_attr
from rusd.raft.errors import ContractError, InvariantViolation
from rusd.raft.extras import Extras
from rusd.raft.log import Log
from rusd.raft.messages import Configuration, Entry, HardState, Message, MessageType, Ready, Snapshot
from rusd.raft.state import NOBODY, Options, ReplicationLimits, Role

DEFAULT_LIMITS = ReplicationLimits()
_LEADER: Final = Role.LEADER  # a global name is faster than an enum member


@mypyc_attr(allow_interpreted_subclasses=True)
class Node(Extras):
    """The Raft algorithm for one replica.

    The caller calls :meth:`tick` at regular intervals, :meth:`step` for each message from a peer,
    :meth:`propose` for each write, and :meth:`read_index` for each linearizable read.  Then it does the work
    that :meth:`ready` returns.  Most other methods are single rules of Raft, which a test can override.

    The attributes may be read at any time.  The constructor of :class:`rusd.raft.state.State` declares the
    fields of Raft, with their names in figure 2.

    Args:
        id: The replica's id, which must not be 0.
        log: The log that the caller has read from disk.
        hard_state: The term, vote and commit index that the caller has read from disk.
        configuration: The cluster configuration that is in effect at the log's base index.
        applied: The index of the last entry that the caller has already applied.
        random: The source of the election timeouts.
        election_ticks: The shortest election timeout.  :class:`rusd.raft.state.Options` explains this
            argument and the following ones.
        heartbeat_ticks: The time between two heartbeats.
        pre_vote: Whether a replica asks before it starts an election.
        check_quorum: Whether a leader steps down when it no longer hears from a majority.
        limits: How much a leader sends and keeps.  The default is ``ReplicationLimits()``.
        read_shortcut: Whether a follower's request can confirm its read, without a round of heartbeats.

    Attributes:
        id: The replica's id.
        options: The :class:`Options` from the arguments of the constructor.
        term: The latest term that this replica has seen.
        vote: The id of the candidate that this replica has voted for in ``term``, or 0.
        log: The part of its log that is in memory.
        commit_index: The index of the last entry that it knows to be committed.
        applied_index: The index of the last entry that the caller has applied.
        delivered_index: The index of the last entry that ``Ready.committed`` has returned.
        role: The replica's :class:`Role`.
        role_reason: Why it has stepped down or started an election, or None after a higher term or a timeout.
        leader_id: The id of this term's leader, or 0 if it knows of none.

    Raises:
        ValueError: ``id`` is 0, a number of ticks is out of range, or ``applied`` or ``hard_state`` does not
            fit the log.

    Example:
        import random

        from rusd.raft import Configuration, HardState, Log, Node, Role

        def work(node):
            while node.has_ready():
                ready = node.ready()
                # Send ready.messages here.
                if ready.must_sync:
                    # Write ready.snapshot, ready.hard_state and ready.entries, and sync.
                    node.persisted(*ready.mark)
                # Send ready.messages_after_persist here.
                for entry in ready.committed:
                    print(entry.index, entry.data)
                    node.applied(entry.index)

        voters = Configuration(voters=frozenset({1}))
        node = Node(1, Log(), HardState(), voters, applied=0, random=random.Random())
        while node.role is not Role.LEADER:
            node.tick()
            work(node)
        node.propose(b"hello")
        work(node)
        assert node.applied_index == 2  # after the leader's blank entry
    """

    def __init__(
        self,
        id: int,  # noqa: A002
        log: Log,
        hard_state: HardState,
        configuration: Configuration,
        *,
        applied: int,
        random: random.Random,
        election_ticks: int = 10,
        heartbeat_ticks: int = 1,
        pre_vote: bool = True,
        check_quorum: bool = True,
        limits: ReplicationLimits = DEFAULT_LIMITS,
        read_shortcut: bool = True,
    ) -> None:
        if id == NOBODY:
            raise ValueError("a replica's id must not be 0")
        if not log.base_index <= applied <= log.last_index:
            raise ValueError(
                f"applied must be an index between {log.base_index} and {log.last_index}, but is {applied}"
            )
        if hard_state.commit > log.last_index:
            raise ValueError(f"entry {hard_state.commit} is committed, but the log ends at {log.last_index}")
        if log.last_term > hard_state.term:
            raise ValueError(
                f"the log has term {log.last_term}, which is above the hard state's {hard_state.term}"
            )
        options = Options(
            election_ticks=election_ticks,
            heartbeat_ticks=heartbeat_ticks,
            pre_vote=pre_vote,
            check_quorum=check_quorum,
            limits=limits,
            read_shortcut=read_shortcut,
        )
        super().__init__(id, log, hard_state, configuration, applied=applied, random=random, options=options)
        self._adopt_configurations(log.slice(log.base_index + 1, log.last_index))
        self.restart_clock()
        self.become_follower(self.term, NOBODY)

    # -- from the peers ---------------------------------------------------------------

    def step(self, message: Message) -> None:
        """Handle one message from a peer.

        Messages may be lost, delayed, duplicated or reordered.

        Raises :class:`ValueError` if ``message`` is addressed to another replica,
        :class:`ContractError` if a snapshot message has no snapshot, and
        :class:`InvariantViolation` if the message proves that data was lost or that there
        are two leaders in one term.

        Example:
            import random

            from rusd.raft import Configuration, HardState, Log, Node

            voters = Configuration(voters=frozenset({1, 2, 3}))
            nodes = {
                number: Node(number, Log(), HardState(), voters, applied=0, random=random.Random(number))
                for number in voters.members
            }
            while not all(node.leader_id for node in nodes.values()):
                for node in nodes.values():
                    node.tick()
                    ready = node.ready()
                    if ready.must_sync:
                        node.persisted(*ready.mark)  # a real caller writes and syncs first
                    for message in ready.messages + ready.messages_after_persist:
                        nodes[message.to].step(message)
            print("the leader is", nodes[1].leader_id)
        """
        if message.to != self.id:
            raise ValueError(f"a message for replica {message.to:x} has reached replica {self.id:x}")
        if message.term < self.term:
            self.refuse_stale(message)
            return
        if message.term > self.term and not self.observe_higher_term(message):
            return
        match message.type:
            case MessageType.REQUEST_VOTE | MessageType.REQUEST_PRE_VOTE:
                self.on_vote_request(message)
            case MessageType.VOTE_RESPONSE | MessageType.PRE_VOTE_RESPONSE:
                self.on_vote_response(message)
            case MessageType.APPEND_ENTRIES:
                self.recognise_leader(message.from_)
                self.on_append_entries(message)
            case MessageType.HEARTBEAT:
                self.recognise_leader(message.from_)
                self.on_heartbeat(message)
            case MessageType.INSTALL_SNAPSHOT:
                self.recognise_leader(message.from_)
                self.on_install_snapshot(message)
            case MessageType.TIMEOUT_NOW:
                self.on_timeout_now(message)
            case MessageType.READ_INDEX_RESPONSE:
                self.on_read_index_response(message)
            case _ if self.role is _LEADER:
                self._step_leader(message)

    def _step_leader(self, message: Message) -> None:
        """Handle the messages that only a leader needs.  Other replicas ignore them."""
        match message.type:
            case MessageType.APPEND_RESPONSE:
                self.on_append_response(message)
            case MessageType.HEARTBEAT_RESPONSE:
                self.on_heartbeat_response(message)
            case MessageType.READ_INDEX:
                self.on_read_index(message)

    # -- to and from the disk and the state machine -------------------------------------

    def has_ready(self) -> bool:
        """Return whether :meth:`ready` would return any work."""
        if self._messages or self._reads or self._deliverable_index() > self.delivered_index:
            return True
        if self._outstanding is None and (self._messages_after_persist or self._has_unpersisted()):
            return True
        return self.role is _LEADER and (self.owes_appends() or self.wants_read_round())

    def ready(self) -> Ready:
        """Return the work that the caller has to do now.  Each piece of work is returned only once.

        The caller may write and sync in another thread, and keep calling this method.  Until it calls
        :meth:`persisted`, no ``Ready`` has anything to write.  The first one after that has all entries that
        have arrived in the meantime, so one sync is enough for many proposals.
        """
        if self.role is _LEADER:
            if self.wants_read_round():
                self.begin_read_round()
            self.replicate()
        committed = self._take_committed()
        mark = (self.log.last_term, self.log.last_index)
        if self._outstanding is not None:
            return self._make_ready(None, [], [], committed, mark)
        waiting, self._messages_after_persist = self._messages_after_persist, []
        if not self._has_unpersisted():
            return self._make_ready(None, [], waiting, committed, mark)
        # A new commit index alone does not cause a write.  It is written together with other changes.
        self._outstanding = self.hard_state()
        return self._make_ready(self._outstanding, self.log.take_unpersisted(), waiting, committed, mark)

    def persisted(self, term: int, index: int) -> None:
        """Record that the caller has written and synced the data of a ``Ready``.  Call this once for each
        ``Ready`` whose ``must_sync`` is true.

        The arguments are the ``mark`` of this ``Ready``.  Entries that a new leader has replaced
        in the meantime do not count as durable.

        Raises :class:`ContractError` if no batch was being written.
        """
        if self._outstanding is None:
            raise ContractError("persisted() was called, but no Ready with must_sync was waiting for it")
        assert self._durable_term <= self._outstanding.term <= self.term, "the term on disk never decreases"
        self._durable_term, self._durable_vote = self._outstanding.term, self._outstanding.vote
        self._outstanding = None
        moved = self.log.persisted(term, index)
        if self.role is Role.CANDIDATE:
            self.count_own_vote()
        elif moved and self.role is _LEADER:
            self.advance_commit_index()

    def applied(self, index: int) -> None:
        """Record that the caller has applied all entries up to ``index``.  The log may now drop them.

        Raises :class:`ContractError` if ``Ready.committed`` has not returned all of them.
        """
        if index > self.delivered_index:
            raise ContractError(
                f"applied({index}) was called, but ready() has returned entries up to {self.delivered_index}"
            )
        if index > self.applied_index:
            self.applied_index = index
            self.trim_log(index)

    def _has_unpersisted(self) -> bool:
        return (
            self.log.handed_index < self.log.last_index
            or self.term != self._durable_term
            or self.vote != self._durable_vote
            or self._snapshot is not None
        )

    def _make_ready(
        self,
        hard_state: HardState | None,
        entries: list[Entry],
        messages_after_persist: list[Message],
        committed: list[Entry],
        mark: tuple[int, int],
    ) -> Ready:
        messages, self._messages = self._messages, []
        reads, self._reads = self._reads, []
        snapshot = None
        if hard_state is not None:
            snapshot, self._snapshot = self._snapshot, None
        return Ready(
            hard_state=hard_state,
            entries=entries,
            messages=messages,
            messages_after_persist=messages_after_persist,
            committed=committed,
            reads=reads,
            snapshot=snapshot,
            mark=mark,
        )

    # -- looking inside -------------------------------------------------------------------

    @property
    def is_sole_leader(self) -> bool:
        """Whether this replica can confirm reads by itself: it is the leader and the only voter, and has
        committed an entry of its own term.
        """
        voters = self.configuration.voters  # not compared with a new set, because each read comes here
        return self.role is _LEADER and len(voters) == 1 and self.id in voters and self.may_serve_reads()

    @property
    def pending_snapshot(self) -> Snapshot | None:
        """A snapshot from the leader that the caller has not yet received in a ``Ready``, or None."""
        return self._snapshot

    def check(self) -> None:
        """Check all invariants.  This is slow, because it looks at every entry of the log.

        Raises :class:`InvariantViolation`.
        """
        self.log.check()
        for progress in self._progress.values():
            progress.check()
        for holds, what in self._invariants(self.configuration):
            if not holds:
                raise InvariantViolation(f"replica {self.id:x}: {what}")
