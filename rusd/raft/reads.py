"""Chapter 5: linearizable reads that need no log entry (thesis 6.4, "ReadIndex").

A linearizable read must see every write that was completed before the read began.  The
leader makes sure of this in three steps:

1. It waits until it has committed an entry of its own term.  Until then, a new leader does
   not know which entries the previous leader has committed.
2. It notes its commit index.  This is the *read index*.
3. It sends heartbeats and waits until a majority has answered.  The answers prove that no
   newer leader had been elected when the read index was noted.

Then the read can be executed on any replica that has applied all entries up to the read
index.  So a follower can execute a read, too: it asks the leader only for the read index.
With three voters, its request can even replace step 3 (:meth:`Reads.request_confirms_read`).

Steps 2 and 3 are called a *round*, and there is only one round at a time.  Reads that arrive
during a round wait until it has ended.  Then they all share the next round.  If a heartbeat
of the round is lost, the next regular heartbeat replaces it, because every heartbeat
contains the number of the latest round.

A replica whose role changes forgets all waiting reads, and does not tell the caller.  So the
caller must compare the term and the leader with their previous values.  If one of them has
changed, the caller has to repeat its reads, or report an error to its clients.

Next: ``transfer``.
"""

from rusd.base.compiling import mypyc_attr
from rusd.raft import quorum, rpcs
from rusd.raft.errors import NoLeader
from rusd.raft.membership import Membership
from rusd.raft.messages import Message, ReadState
from rusd.raft.state import NOBODY, Role


@mypyc_attr(allow_interpreted_subclasses=True)
class Reads(Membership):
    """Adds linearizable reads."""

    def _role_changed(self) -> None:
        """Drop all reads that are not confirmed."""
        self._gathering = []
        self._confirming = []
        self._read_index = 0
        self._read_round = 0
        self._round_acks = set()

    def read_index(self, context: bytes) -> None:
        """Ask up to which index the log must be applied before a read may be answered.  The answer appears in
        ``Ready.reads`` with the same ``context``.

        The caller uses ``context`` to recognise its read.  It can be any bytes, but it must be unique on this
        replica, also across restarts.  Otherwise a delayed message about an earlier read could confirm a
        later one, which would return stale data.  Several reads may share a context if all of them began
        before the first call with it.

        Sometimes there is no answer, because a message was lost or the leader has changed.
        So the caller has to call this method again after a while.  It may use the same context for that.

        Raises :class:`NoLeader` if this replica knows of no leader.

        Example:
            import random

            from rusd.raft import Configuration, HardState, Log, Node

            voters = Configuration(voters=frozenset({1}))
            node = Node(1, Log(), HardState(), voters, applied=0, random=random.Random())
            node.campaign()
            node.persisted(*node.ready().mark)  # its vote is durable, so it leads
            node.read_index(b"read 1")
            while node.has_ready():
                ready = node.ready()
                if ready.must_sync:
                    node.persisted(*ready.mark)
                for entry in ready.committed:
                    node.applied(entry.index)
                for read in ready.reads:
                    assert node.applied_index >= read.index  # otherwise, wait until it is
                    print("answer", read.context)
        """
        if self.role is Role.LEADER:
            self._gathering.append((self.id, context))
            return
        if self.leader_id == NOBODY:
            raise NoLeader
        self.send(rpcs.read_request(self.id, self.leader_id, self.term, context=context))

    def may_serve_reads(self) -> bool:
        """Return whether the leader has committed an entry of its own term (thesis 6.4, step 1)."""
        return self.has_committed_in_own_term()

    def is_confirmed_leader(self) -> bool:
        """Return whether a majority has answered the current round of heartbeats (thesis 6.4, step 3)."""
        return quorum.has_majority(self.configuration.voters, self._round_acks)

    def request_confirms_read(self, follower: int) -> bool:
        """Return whether the leader may answer ``follower``'s request for a read index without a round.

        It may if it has committed an entry of its own term, and the two of them are a majority of the voters.
        A learner or a removed server doesn't count.  Neither does a leader that has appended its own removal.

        This rule is not in the thesis, and Raft is correct without it.  The leader's commit index covers
        every entry that was committed before the read began, for these reasons:

        1. The follower sent its request after the read began, because contexts are unique
           (:meth:`read_index`).  The request has the leader's term, or ``Node.step`` would not pass it on.
           So each of the two replicas was in this term at some time after the read began.

        2. A vote counts only when it is durable, and a replica never returns to a term below its durable one.
           So neither of them had cast a vote that counts in a later term when the read began.  The request's
           own term need not be durable, and a vote after the request doesn't matter.

        3. The first leader of a later term needs the vote of one of them.  It has this leader's latest
           configuration or the previous one, and their majorities overlap (thesis 4.1).  So no later term had
           a leader when the read began.

        4. The commit index covers all that was committed in this term.  It also covers the earlier terms,
           because the leader has committed an entry of its own.
        """
        return (
            self.options.read_shortcut
            and self.may_serve_reads()
            and quorum.has_majority(self.configuration.voters, (self.id, follower))
        )

    def wants_read_round(self) -> bool:
        """Return whether reads are waiting, and a new round of heartbeats to confirm them can start now."""
        return bool(self._gathering) and not self._confirming and self.may_serve_reads()

    def begin_read_round(self) -> None:
        """Start a round of heartbeats for all waiting reads (thesis 6.4, step 2)."""
        assert not self._confirming, "there is only one round at a time"
        self._confirming, self._gathering = self._gathering, []
        self._read_index = self.commit_index
        self._read_round += 1
        self._round_acks = {self.id}
        if not self.is_confirmed_leader():
            self.broadcast_heartbeat(self._read_round)
            return
        self._confirm_reads()

    def configuration_changed(self) -> None:
        super().configuration_changed()
        if self.role is Role.LEADER and self._confirming and self.is_confirmed_leader():
            self._confirm_reads()  # the new configuration may need fewer answers

    def on_heartbeat_response(self, message: Message) -> None:
        super().on_heartbeat_response(message)
        if not self._confirming or message.read_round != self._read_round:
            return
        self._round_acks.add(message.from_)
        if self.is_confirmed_leader():
            self._confirm_reads()

    def on_read_index(self, message: Message) -> None:
        """Confirm a follower's read at once if possible.  Otherwise the read waits for the next round."""
        if self.request_confirms_read(message.from_):
            self._send_read_index(message.from_, self.commit_index, message.context)
        else:
            self._gathering.append((message.from_, message.context))

    def on_read_index_response(self, message: Message) -> None:
        """Handle the leader's confirmation of a read.  The read appears in the next ``Ready``."""
        self._reads.append(ReadState(message.read_index, message.context))

    def _confirm_reads(self) -> None:
        assert self._read_index <= self.commit_index, "a read index is committed"
        confirmed, self._confirming = self._confirming, []
        for asker, context in confirmed:
            if asker == self.id:
                self._reads.append(ReadState(self._read_index, context))
            else:
                self._send_read_index(asker, self._read_index, context)

    def _send_read_index(self, follower: int, read_index: int, context: bytes) -> None:
        progress = self._progress.get(follower)
        if progress is not None and progress.awaited < read_index:
            progress.awaited = read_index  # the read waits until the follower knows that this is committed
        self.send(rpcs.read_response(self.id, follower, self.term, read_index=read_index, context=context))
