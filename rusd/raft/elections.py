"""Chapter 2: leader election (§5.2, §5.4.1), and what the thesis adds to it.

Every follower has an election timeout of random length.  If it does not hear from a leader
during this time, it becomes a candidate and asks the other voters for their votes.  A
candidate with the votes of a majority becomes leader.

There are three additions from the thesis.  The first two prevent unnecessary elections, and
the third makes a leader step down when it can no longer work:

* **PreVote** (thesis 9.6).  Before a candidate starts a new term, it asks the other voters
  whether it could win.  Without PreVote, a replica that was disconnected for a while would
  return with a high term.  The leader would have to step down because of this term, although
  the returning replica cannot win.
* **Leader stickiness** (thesis 4.2.3).  A replica that has heard from a leader within the
  shortest election timeout ignores candidates.  Without this rule, a removed replica could
  disturb the cluster: it no longer gets heartbeats, so it starts one election after the
  other.
* **CheckQuorum** (thesis 6.2).  A leader that no longer hears from a majority steps down,
  so that its clients look for another leader.

One detail differs from figure 2: a candidate becomes a follower as soon as it can no longer get
a majority (:meth:`Elections._count_vote`).

Next: ``replication``.
"""

from typing import Final

from rusd.base.compiling import mypyc_attr
from rusd.raft import quorum, rpcs
from rusd.raft.errors import InvariantViolation
from rusd.raft.messages import TRANSFER, Entry, Message, MessageType, Reason, Refusal
from rusd.raft.quorum import VoteResult
from rusd.raft.state import NOBODY, Role, State

_VOTE_REQUESTS: Final = frozenset({MessageType.REQUEST_VOTE, MessageType.REQUEST_PRE_VOTE})
_FROM_LEADERS: Final = frozenset(
    {MessageType.APPEND_ENTRIES, MessageType.HEARTBEAT, MessageType.INSTALL_SNAPSHOT}
)


@mypyc_attr(allow_interpreted_subclasses=True)
class Elections(State):
    """Adds elections and timeouts, and the transitions between the roles."""

    @property
    def ticks_left(self) -> int:
        """The number of ticks until the election timeout runs out, unless a message restarts it.  It has no
        meaning on a leader.
        """
        return self._timeout - self._elapsed

    # -- the rules ----------------------------------------------------------------

    def election_timeout(self) -> int:
        """Return a new election timeout, in ticks (§5.2).

        The length is random, so that two candidates seldom start at the same time.  If they
        did, each might get half of the votes, and neither would win.
        """
        return self.options.election_ticks + self._random.randrange(self.options.election_ticks)

    def is_up_to_date(self, log_term: int, index: int) -> bool:
        """Return whether a candidate's log is at least as up to date as this one (§5.4.1).

        The log whose last entry has the higher term is more up to date.  If these terms are
        equal, the longer log is more up to date.

        Because of this rule, every new leader has all committed entries.  A committed entry
        is on a majority of the voters, and a candidate cannot win without the vote of at
        least one of these voters.
        """
        return (log_term, index) >= (self.log.last_term, self.log.last_index)

    def may_vote_for(self, candidate: int) -> bool:
        """Return whether this replica may give ``candidate`` its vote in the current term (§5.2).

        A replica votes for only one candidate per term: the first one that asks.  If the
        same candidate asks again, it gets the same answer.  If the term already has a
        leader, no other replica gets a vote.
        """
        return self.vote in (NOBODY, candidate) and self.leader_id in (NOBODY, candidate)

    def may_campaign(self) -> bool:
        """Return whether this replica may start an election now.

        A learner may not start an election (thesis 4.2.1; see ``Membership.is_electable``).  Neither may a
        replica that has received a snapshot, until the caller knows about the snapshot: the caller still has
        the old data, which does not fit the new log.

        A candidate may start another election only after its vote for itself is durable,
        because its vote requests are sent only then.  On a very slow disk, this can take
        longer than the election timeout.  If the candidate started a new term in the meantime,
        the waiting requests would be outdated before they are sent.  The same could happen in
        every new term, so the candidate would never be elected.
        """
        if self.role is Role.LEADER or self._snapshot is not None:
            return False
        return self.role is not Role.CANDIDATE or self.id in self._votes

    # -- time -----------------------------------------------------------------------

    def tick(self) -> None:
        """Count one tick.  Start an election or send heartbeats if they are due.

        The caller calls this at regular intervals.  With ``check_quorum``, a leader also steps down here if
        it no longer hears from a majority, or if its disk hangs.
        """
        self._elapsed += 1
        if self.role is Role.LEADER:
            self._tick_leader()
        elif self._elapsed >= self._timeout:
            self.restart_clock()
            self.leader_id = NOBODY  # no message has come from the leader, so it is probably down
            self.campaign()

    def restart_clock(self) -> None:
        """Start a new election timeout of random length (§5.2)."""
        self._elapsed = 0
        self._timeout = self.election_timeout()

    def _tick_leader(self) -> None:
        if self._elapsed >= self.options.election_ticks:
            self._elapsed = 0
            self._check_leadership()
            if self.role is not Role.LEADER:
                return
            for progress in self._progress.values():
                progress.was_active, progress.active = progress.active, False
        self._heartbeat_elapsed += 1
        if self._heartbeat_elapsed >= self.options.heartbeat_ticks:
            self._heartbeat_elapsed = 0
            self.broadcast_heartbeat(self._read_round)

    def broadcast_heartbeat(self, read_round: int) -> None:
        """Send a heartbeat to all peers.  Chapter 3 implements this."""

    # -- roles ----------------------------------------------------------------------

    def become_follower(self, term: int, leader: int) -> None:
        """Become a follower of ``leader`` in ``term`` (§5.1).  ``leader`` is ``NOBODY`` if it is not known.

        A higher term alone does not restart the election timeout (figure 2, "Followers").
        Otherwise a candidate that cannot win, because its log is too short, could prevent
        elections of other replicas: each of its elections has a higher term, and would
        restart their timeouts.
        """
        assert term >= self.term, "terms never decrease"
        if term > self.term:
            self.term = term
            self.vote = NOBODY
        if leader != NOBODY or self.role is Role.LEADER:
            self.restart_clock()
        self._enter(Role.FOLLOWER, leader)

    def campaign(self) -> None:
        """Start an election if this replica may do so (:meth:`may_campaign`).  With ``pre_vote``, the replica
        first asks the voters whether it could win.

        Usually :meth:`tick` calls this method after the election timeout.  The caller should
        call it once at the start if this replica is the only voter, because then there is no
        other leader to wait for.
        """
        if not self.may_campaign():
            return
        if self.options.pre_vote:
            self._begin_pre_vote()
        else:
            self._begin_election()

    def _begin_election(self, context: bytes = b"") -> None:
        """Start a new term, vote for this replica, and request the votes of the other voters (§5.2).

        The vote of this replica for itself counts only when it is durable
        (:meth:`count_own_vote`).
        """
        assert self.role is not Role.LEADER, "a leader never starts an election"
        self.term += 1
        self.vote = self.id
        self.restart_clock()
        self._enter(Role.CANDIDATE, NOBODY)
        index, term = self.log.last_index, self.log.last_term
        for voter in self._other_voters():
            request = rpcs.request_vote(
                self.id, voter, self.term, last_log_index=index, last_log_term=term, context=context
            )
            self.send(request)

    def _other_voters(self) -> list[int]:
        return sorted(self.configuration.voters - {self.id})

    def become_leader(self) -> None:
        """Become leader, and append a blank entry (§5.2, §8)."""
        assert self.role is Role.CANDIDATE, "only a candidate can win an election (figure 4)"
        assert self.log.last_term < self.term, "only the leader of a term makes entries of that term"
        self.restart_clock()
        self._enter(Role.LEADER, self.id)
        self.start_replicating()
        self.append_blank_entry()

    def start_replicating(self) -> None:
        """Prepare to send entries to the peers.  Chapter 3 implements this."""

    def append_blank_entry(self) -> None:
        """Append the blank entry with which a leader begins its term (§8).

        Entries of earlier terms can be committed only together with an entry of the current
        term (§5.4.2).  With the blank entry, the leader can commit them without waiting for a
        proposal.
        """
        self.append_entries([Entry(self.term, self.log.last_index + 1)])

    def _enter(self, role: Role, leader: int) -> None:
        self.role = role
        self.role_reason = None
        self.leader_id = leader
        self._votes = {}
        self._heartbeat_elapsed = 0
        self._progress = {}
        self._uncommitted_bytes = 0
        self._role_changed()

    def _role_changed(self) -> None:
        """Forget the work of the previous role.  Chapters 5 and 6 implement this."""

    # -- votes ------------------------------------------------------------------------

    def on_vote_request(self, message: Message) -> None:
        """Answer a vote request (figure 2, RequestVote) or a PreVote request (thesis 9.6)."""
        if message.type is MessageType.REQUEST_PRE_VOTE:
            self._on_pre_vote_request(message)
            return
        refusal = self._objection_to(message)
        granted = refusal is None
        if granted:
            assert message.term == self.term, "a vote is for the current term"
            self.vote = message.from_
            self._elapsed = 0  # a granted vote restarts the election timeout (figure 2, "Followers")
        self.send(
            rpcs.vote_response(self.id, message.from_, self.term, vote_granted=granted, refusal=refusal)
        )

    def _objection_to(self, request: Message) -> Refusal | None:
        """Return why this replica refuses its vote, or None if it agrees."""
        if not self.may_vote_for(request.from_):
            if self.vote in (NOBODY, request.from_):
                return Refusal(Reason.HAS_LEADER, self.leader_id)
            return Refusal(Reason.HAS_VOTED, self.vote)
        if not self.is_up_to_date(request.last_log_term, request.last_log_index):
            return Refusal(Reason.OUTDATED_LOG)
        return None

    def on_vote_response(self, message: Message) -> None:
        """Count a vote.  A PreVote response that arrives after the PreVote phase is ignored."""
        pre = message.type is MessageType.PRE_VOTE_RESPONSE
        if self.role is not (Role.PRE_CANDIDATE if pre else Role.CANDIDATE):
            return
        self._count_vote(message.from_, granted=not message.reject)

    def count_own_vote(self) -> None:
        """Count this candidate's vote for itself.  Do nothing if that vote is not yet synced to disk."""
        durable = (self._durable_term, self._durable_vote) == (self.term, self.id)
        if self.role is Role.CANDIDATE and durable:
            self._count_vote(self.id, granted=True)

    def _count_vote(self, voter: int, *, granted: bool) -> None:
        """Count one answer, and end the election if it is decided.

        In figure 2, a candidate that cannot win any more stays a candidate until its timeout runs
        out.  Here it becomes a follower at once, as in etcd.  Its peers can't tell the difference,
        because it keeps its term, its vote and its running timeout.
        """
        self._votes.setdefault(voter, granted)
        result = quorum.tally(self.configuration.voters, self._votes)
        if result is VoteResult.LOST:
            self.become_follower(self.term, NOBODY)
        elif result is VoteResult.WON and self.role is Role.PRE_CANDIDATE:
            self._begin_election()
        elif result is VoteResult.WON:
            self.become_leader()

    # -- terms ------------------------------------------------------------------------

    def observe_higher_term(self, message: Message) -> bool:
        """Adopt the term of ``message``, which is higher than this replica's, and become a follower (§5.1).

        There are two exceptions.  Vote requests are ignored while a leader is active
        (:meth:`disregards`).  A PreVote request and a response that grants it do not change
        the term, because their term has not begun yet.

        Returns whether the message should be processed further.
        """
        if message.type in _VOTE_REQUESTS and self.disregards(message):
            return False
        if message.type is MessageType.REQUEST_PRE_VOTE:
            return True
        if message.type is MessageType.PRE_VOTE_RESPONSE and not message.reject:
            return message.term == self.term + 1
        leader = message.from_ if message.type in _FROM_LEADERS else NOBODY
        self.become_follower(message.term, leader)
        return True

    def refuse_stale(self, message: Message) -> None:
        """Answer a request from an earlier term with a rejection that carries the current term (§5.1).

        The sender then adopts the current term.  The sender can even be the leader: if this
        replica was disconnected and has started elections, its term is higher than the
        leader's.  Then the leader steps down, and the next election begins a term that is new
        for all replicas.
        """
        refusal = Refusal(Reason.OLD_TERM)
        if message.type in _VOTE_REQUESTS:
            pre = message.type is MessageType.REQUEST_PRE_VOTE
            respond = rpcs.pre_vote_response if pre else rpcs.vote_response
            self.send(respond(self.id, message.from_, self.term, vote_granted=False, refusal=refusal))
        elif message.type in _FROM_LEADERS:
            self.send(rpcs.append_rejected(self.id, message.from_, self.term, refusal=refusal))

    def recognise_leader(self, leader: int) -> None:
        """Follow ``leader``, which has sent a message in the current term (§5.2).

        A follower chooses a new random election timeout for every new leader.  Otherwise only
        candidates would choose new timeouts.  The replica with the shortest timeout becomes a
        candidate first, so short timeouts would be replaced and long ones kept.  After some
        elections, the cluster would need longer to notice that its leader is down.

        Raises :class:`InvariantViolation` if this replica is itself the leader of the current
        term.
        """
        if self.role is Role.LEADER:
            raise InvariantViolation(
                f"term {self.term} has two leaders: {leader:x} and this replica, {self.id:x}"
            )
        if self.role is not Role.FOLLOWER:
            self.become_follower(self.term, leader)
        elif self.leader_id != leader:
            self.restart_clock()
        self.leader_id = leader
        self._elapsed = 0

    # -- the three additions from the thesis -----------------------------------------

    def _begin_pre_vote(self) -> None:
        """Ask the other voters whether they would vote for this replica in the next term (thesis 9.6).

        The term does not change yet.
        """
        self.restart_clock()
        self._enter(Role.PRE_CANDIDATE, NOBODY)
        index, term = self.log.last_index, self.log.last_term
        for peer in self._other_voters():
            request = rpcs.request_pre_vote(
                self.id, peer, self.term + 1, last_log_index=index, last_log_term=term
            )
            self.send(request)
        self._count_vote(self.id, granted=True)

    def _on_pre_vote_request(self, request: Message) -> None:
        """Say whether this replica would vote for the sender in a future term.  This changes no state."""
        refusal = None
        if request.term <= self.term:
            refusal = Refusal(Reason.TERM_HAS_BEGUN)
        elif not self.is_up_to_date(request.last_log_term, request.last_log_index):
            refusal = Refusal(Reason.OUTDATED_LOG)
        term = self.term if refusal else request.term
        self.send(
            rpcs.pre_vote_response(self.id, request.from_, term, vote_granted=not refusal, refusal=refusal)
        )

    def disregards(self, message: Message) -> bool:
        """Return whether to ignore a vote request, because a leader is active (thesis 4.2.3).

        This rule applies only with ``check_quorum``.  A request is never ignored if the leader
        itself asked the candidate to take over (thesis 3.10).
        """
        return (
            self.options.check_quorum
            and message.context != TRANSFER
            and self.leader_id != NOBODY
            and self._elapsed < self.options.election_ticks
        )

    def hears_a_majority(self) -> bool:
        """Return whether a majority has answered since the last quorum check (thesis 6.2)."""
        present = {peer for peer, progress in self._progress.items() if progress.active}
        return quorum.has_majority(self.configuration.voters, present | {self.id})

    def _check_leadership(self) -> None:
        """Step down if no majority has answered.  A leader calls this once per election timeout."""
        if self.options.check_quorum and not self.hears_a_majority():
            self._step_down(Reason.NO_MAJORITY)

    def _step_down(self, reason: Reason) -> None:
        self.become_follower(self.term, NOBODY)
        self.role_reason = reason
