"""Chapter 3: log replication and commitment (§5.3, §5.4.2), and then snapshots (§7).

A write enters at :meth:`Replication.propose`, which only adds it to the leader's log in memory.  When the
caller next asks for work, ``Node.ready`` calls :meth:`Replication.replicate`.

An *append* is an AppendEntries message.  The methods follow one write:

1. The leader has a :class:`~rusd.raft.progress.Progress` for each peer, and sends it the entries it lacks.
2. A follower checks whether they fit its log, deletes conflicting entries, appends the new ones, and answers.
3. The leader commits the entries that a majority has, and each replica applies what is committed.

There are four differences from figure 2:

* The leader sends the next append without waiting for the answer to the previous one
  (pipelining, thesis 10.2.2).
* Heartbeats have their own message type.  In figure 2 they are appends without entries.
* After a rejection, ``nextIndex`` skips whole terms instead of one entry (the end of §5.3).
* If ``prevLogIndex`` is below a follower's commit index, the follower neither checks nor takes the entries.
  It answers that its log matches up to its commit index, and gets any later entries from another append.

``progress`` has ``nextIndex`` and ``matchIndex``, and ``node`` calls all these rules.  Next: ``membership``.
"""

from collections.abc import Mapping
from typing import Final

from rusd.base.compiling import mypyc_attr
from rusd.raft import quorum, rpcs
from rusd.raft.elections import Elections
from rusd.raft.errors import ContractError, InvariantViolation, NotLeader, TooManyUncommitted
from rusd.raft.messages import Configuration, Entry, EntryType, Message, Reason, Refusal, Snapshot
from rusd.raft.progress import Flow, Progress
from rusd.raft.state import Role

# Each write needs these, and an enum member is slower than a global name.
_LEADER: Final = Role.LEADER
_NORMAL: Final = EntryType.NORMAL


@mypyc_attr(allow_interpreted_subclasses=True)
class Replication(Elections):
    """Adds the leader's and the follower's part of replication."""

    @property
    def progress(self) -> Mapping[int, Progress]:
        """This leader's view of each peer, by replica id.  Empty if this replica is not the leader."""
        return self._progress

    # -- the leader appends ----------------------------------------------------------

    def propose(self, data: bytes) -> tuple[int, int]:
        """Append ``data`` to the leader's log.  Return the (term, index) of the new entry.

        The entry is not committed yet, and it may be lost if the leader changes.  The caller
        finds out what has happened when ``Ready.committed`` returns the entry with the same
        index.  If that entry has the same term, the proposal is committed.  If it has
        another term, the proposal was lost.  If a snapshot from the leader replaces this index, the node
        can't tell the outcome.

        ``data`` should not be empty, because the entry would look like a leader's blank entry.

        Raises :class:`NotLeader`, :class:`TransferInProgress` or
        :class:`TooManyUncommitted`.
        """
        self._admit(len(data))
        term = self.term
        index = self.log.last_index + 1
        self.log.append(Entry(term, index, _NORMAL, data))
        return term, index

    def _admit(self, size: int) -> None:
        """Refuse a proposal of ``size`` bytes, or add it to the uncommitted total."""
        if self.role is not _LEADER:
            raise NotLeader(self.leader_id)
        held = self._uncommitted_bytes + size
        # If there are no other uncommitted proposals, accept a proposal of any size.  Otherwise the
        # leader would refuse a very large proposal forever.
        if held > self.options.limits.uncommitted_bytes and self._uncommitted_bytes:
            raise TooManyUncommitted(self._uncommitted_bytes, self.options.limits.uncommitted_bytes)
        self._uncommitted_bytes = held

    # -- the leader sends ---------------------------------------------------------

    def start_replicating(self) -> None:
        """Create the :class:`Progress` of each peer, because this replica has become leader.

        The leader first assumes that each peer has the same log as itself (§5.3).
        """
        self._progress = {peer: self._new_progress() for peer in self.configuration.members - {self.id}}
        unsettled = self.log.slice(self.commit_index + 1, self.log.last_index)
        self._uncommitted_bytes = sum(len(entry.data) for entry in unsettled)

    def _new_progress(self) -> Progress:
        return Progress(
            self.log.last_index + 1,
            max_messages=self.options.limits.inflight_messages,
            max_bytes=self.options.limits.inflight_bytes,
        )

    def owes_appends(self) -> bool:
        """Return whether an append should be sent to any peer now."""
        last = self.log.last_index
        for peer in self._progress.values():  # noqa: SIM110  a generator takes twice as long
            if peer.is_owed(last, self._commit_to_announce(peer)):
                return True
        return False

    def replicate(self) -> None:
        """Send appends to all peers that need them, up to the limits for unacknowledged appends.

        On a leader, each call of ``Node.ready`` calls this method.
        """
        for peer, progress in self._progress.items():
            while progress.is_owed(self.log.last_index, self._commit_to_announce(progress)):
                self.send_append(peer, progress)

    def _commit_to_announce(self, progress: Progress) -> int:
        """Return the commit index to announce to this peer now, even if that takes an empty append."""
        return min(progress.awaited, self.commit_index) if self.expects_entries else self.commit_index

    def send_append(self, peer: int, progress: Progress) -> None:
        """Send ``peer`` one append (§5.3), or a snapshot (§7).

        The peer needs a snapshot if the leader no longer knows the term of the entry before
        ``progress.next``, because the entry was dropped from memory.
        """
        assert progress.match < progress.next <= self.log.last_index + 1, "the peer's next entry is unknown"
        previous = progress.next - 1
        log_term = self.log.term(previous)
        if log_term is None:
            self._send_snapshot(peer, progress)
            return
        limit = self.options.limits.append_bytes
        entries = [] if progress.is_full() else self.log.slice_bytes(progress.next, limit)
        append = rpcs.append_entries(
            self.id,
            peer,
            self.term,
            prev_log_index=previous,
            prev_log_term=log_term,
            entries=entries,
            leader_commit=self.commit_index,
        )
        self.send(append)
        progress.sent(entries, self.commit_index)

    def broadcast_heartbeat(self, read_round: int) -> None:
        """Send a heartbeat to all peers (§5.2).  ``read_round`` is a number that the peers send back, so that
        the leader knows which reads their answers confirm.

        When a peer receives a heartbeat, it does not check whether its log matches the
        leader's.  So the leader lets the peer commit only entries that the peer has already
        acknowledged.  :mod:`rusd.raft.reads` explains the rounds.
        """
        for peer, progress in self._progress.items():
            commit = min(progress.match, self.commit_index)
            self.send(rpcs.heartbeat(self.id, peer, self.term, leader_commit=commit, read_round=read_round))

    # -- the follower -------------------------------------------------------------

    def passes_consistency_check(self, message: Message) -> bool:
        """Return whether this log has the entry that comes before the new ones (§5.3).

        Figure 2 calls its index ``prevLogIndex``, and its term ``prevLogTerm``.

        If this log has an entry with the same index and term, all earlier entries are also
        the same as in the leader's log.  The reason is that each of them has passed the same
        check when it was appended.  The paper calls this the log matching property.
        """
        return self.log.holds(message.prev_log_index, message.prev_log_term)

    def on_append_entries(self, message: Message) -> None:
        """Handle an append from the leader (figure 2, AppendEntries, rules 2 to 5)."""
        assert self.leader_id == message.from_, "entries are taken only from the leader"
        prev_index = message.prev_log_index
        if prev_index < self.commit_index:
            # Committed entries are the same in all logs, so the check is not needed.  It might not even
            # be possible, because the entry at prev_index may have been dropped from memory.
            self._accept(message.from_, self.commit_index)
            return
        if not self.passes_consistency_check(message):
            self._reject(message)
            return
        self.take_entries(message)
        last_new = prev_index + len(message.entries)
        self.commit_to(min(message.commit, last_new))  # min(leaderCommit, index of last new entry)
        self._accept(message.from_, last_new)

    def take_entries(self, message: Message) -> None:
        """Append the entries of ``message`` that this log does not have yet (§5.3).

        An entry *conflicts* if this log has one of another term at the same index.  That one and
        all later ones are deleted from memory first (:meth:`delete_from`):

        * A committed entry never conflicts (§5.4).  :meth:`on_append_entries` passes on only
          entries above the commit index, and ``delete_from`` would refuse any other.
        * If a configuration is deleted, the previous one is in effect again.
        * A write of the old entries that is in progress continues, but they don't count as durable
          (``Log.persisted``).  The new entries are written after it, in the next batch.
        * On disk, nothing is truncated.  The next batch is appended, and replaces all entries from
          its first index on, also in recovery (``rusd/member/storage/record.py``).
        * The follower's answer leaves only when that batch is durable.  If it crashes before that,
          the old entries may be back after the restart, and the leader replaces them again.

        If there is no conflict, nothing is deleted, not even entries that come after the
        last entry of ``message``.  The reason is that ``message`` may be an old message that
        arrives late, and the follower may have acknowledged the later entries already.
        """
        position = self.log.find_conflict(message.entries)
        if position == len(message.entries):
            return
        first = message.entries[position].index
        if first <= self.log.last_index:
            self.delete_from(first)
        self.append_entries(message.entries[position:])

    def on_heartbeat(self, message: Message) -> None:
        """Handle a heartbeat from the leader: commit up to ``message.commit``, and answer."""
        self.commit_to(message.commit)
        self.send(rpcs.heartbeat_response(self.id, message.from_, self.term, read_round=message.read_round))

    def _accept(self, leader: int, index: int) -> None:
        self.send(rpcs.append_accepted(self.id, leader, self.term, match_index=index))

    def _reject(self, message: Message) -> None:
        prev_index, prev_term = message.prev_log_index, message.prev_log_term
        hint = self.log.last_at_or_below_term(prev_index, prev_term)
        has_entry = self.log.base_index < prev_index <= self.log.last_index
        found = self.log.slice(prev_index, prev_index)[0] if has_entry else None
        response = rpcs.append_rejected(
            self.id,
            message.from_,
            self.term,
            prev_log_index=prev_index,
            hint_index=hint,
            hint_term=self.log.term(hint) or 0,
            refusal=Refusal(Reason.NO_MATCH, wanted_term=prev_term, found=found),
        )
        self.send(response)

    # -- the leader receives ------------------------------------------------------

    def on_append_response(self, message: Message) -> None:
        """Handle a follower's answer to an append (§5.3).

        If the follower has accepted the append, the leader may be able to commit entries.
        If the follower has rejected it, the leader tries again with an earlier entry.
        """
        progress = self._progress.get(message.from_)
        if progress is None:
            return
        progress.active = True
        if message.reject:
            # The last index at which the logs can match, judging by the terms of their entries.
            agreed = self.log.last_at_or_below_term(message.reject_hint, message.reject_hint_term)
            progress.rejected(message.prev_log_index, agreed)
        else:
            if message.match_index > self.log.last_index:
                raise InvariantViolation(
                    f"{message.from_:x} acknowledged entry {message.match_index}, which was never sent"
                )
            progress.acknowledged(message.match_index, self.log.base_index)
            self.advance_commit_index()
        self._continue_transfer(message.from_)

    def _continue_transfer(self, peer: int) -> None:
        """Hand over to ``peer`` if a leadership transfer waits for it.  Chapter 6 implements this."""

    def on_heartbeat_response(self, message: Message) -> None:
        """Record that the peer is alive.  If it lacks entries, send another append.

        The peer may lack entries because earlier appends were lost.  Then it rejects the new
        append, and the leader learns which entry the peer needs next.
        """
        progress = self._progress.get(message.from_)
        if progress is None:
            return
        progress.active = True
        progress.paused = False
        if progress.flow is Flow.REPLICATE and progress.match < self.log.last_index:
            self.send_append(message.from_, progress)

    def report_unreachable(self, peer: int) -> None:
        """Record that the caller could not deliver messages to ``peer``.

        Appends that the peer has not acknowledged are probably lost.  So the leader has to
        find out again which entries the peer has.
        """
        progress = self._progress.get(peer)
        if progress is not None and progress.flow is Flow.REPLICATE:
            progress.become_probe()

    # -- committing and applying -----------------------------------------------------

    def advance_commit_index(self) -> None:
        """Commit all entries that a majority of the voters has (§5.3)."""
        index = quorum.majority_match(self.configuration.voters, self._match_of)
        if index > self.commit_index and self.may_commit(index):
            self.commit_to(index)

    def _match_of(self, voter: int) -> int:
        return self.own_match() if voter == self.id else self._progress[voter].match

    def own_match(self) -> int:
        """Return the last index that is durable on the leader's own disk (thesis 10.2.1).  When the leader
        counts how many replicas have an entry, it includes itself only up to this index.
        """
        return self.log.persisted_index

    def may_commit(self, index: int) -> bool:
        """Return whether the leader may commit the entry at ``index``, which a majority has (§5.4.2).

        This is allowed only if the entry is from the current term.  An entry of an earlier
        term is not safe yet, even if a majority has it: another replica, whose last entry has
        a higher term, can still win an election and replace the entry (figure 8).  Once an
        entry of the current term is committed, that replica can no longer win.  So entries of
        earlier terms are committed together with the first entry of the current term.
        """
        return self.log.term(index) == self.term

    def _deliverable_index(self) -> int:
        """Return the index up to which entries are committed, and durable on this replica.

        The caller may apply only these entries.  An entry can be committed before it is
        durable on this replica.  If the caller applied such an entry, clients could read the
        new data.  After a crash, the entry would be missing on this replica, and the clients
        would read older data than before.
        """
        committed, durable = self.commit_index, self.log.persisted_index
        return committed if committed < durable else durable  # min() takes five times as long

    def _take_committed(self) -> list[Entry]:
        last = self._deliverable_index()
        if last <= self.delivered_index:
            return []
        committed = self.log.slice(self.delivered_index + 1, last)
        self.delivered_index = last
        return committed

    # -- snapshots (§7), which figure 2 leaves out -----------------------------------

    def _send_snapshot(self, peer: int, progress: Progress) -> None:
        if not progress.active:
            progress.become_probe()
            progress.paused = True  # the peer is down: wait until it answers a heartbeat
            return
        progress.become_snapshot()
        self.send(rpcs.install_snapshot(self.id, peer, self.term, must_include_index=self.log.base_index))

    def report_snapshot(self, peer: int) -> None:
        """Record that the caller has finished sending a snapshot to ``peer``, or has failed to.

        The caller must call this for each INSTALL_SNAPSHOT message.  Otherwise the leader would never try
        again after a failure.

        The leader sends the next append when the peer answers a heartbeat.  The answer to
        this append shows whether the peer has installed the snapshot.
        """
        progress = self._progress.get(peer)
        if progress is not None and progress.flow is Flow.SNAPSHOT:
            progress.become_probe()
            progress.paused = True

    def on_install_snapshot(self, message: Message) -> None:
        """Handle a snapshot (§7).

        The caller has already written the snapshot's content to disk, but not loaded it.

        There are three cases:

        * This replica already knows that all entries of the snapshot are committed.  Then
          it does not need the snapshot.
        * The log has the snapshot's last entry.  Then all entries up to this one are
          committed, and later entries stay in the log.
        * Otherwise the snapshot replaces the whole log.

        Raises :class:`ContractError` if the caller has not set ``message.snapshot``.
        """
        snapshot = message.snapshot
        if snapshot is None:
            raise ContractError("an INSTALL_SNAPSHOT message must have its snapshot field set")
        if snapshot.index > self.commit_index:
            if self.log.holds(snapshot.index, snapshot.term):
                self.commit_to(snapshot.index)
            else:
                self.install(snapshot)
        self._accept(message.from_, self.commit_index)

    def install(self, snapshot: Snapshot) -> None:
        """Replace the log with ``snapshot``, and hand the snapshot to the caller in the next ``Ready``."""
        assert snapshot.index > self.commit_index, "a snapshot never rolls a replica back"
        self.replace_log(snapshot.index, snapshot.term, snapshot.configuration)
        self.commit_index = self.delivered_index = snapshot.index
        self._snapshot = snapshot

    def replace_log(self, index: int, term: int, configuration: Configuration) -> None:
        """Replace the log with a snapshot whose last entry has this ``index`` and ``term``."""
        self.log.reset(index, term)
        self._configurations = [(index, configuration)]

    def keep_log(self, peer: int, index: int) -> None:
        """Keep the entries after ``index`` in memory while ``peer`` receives a snapshot.

        ``index`` is the last entry that the snapshot covers.  Without this method, the
        leader might drop later entries before the peer has loaded the snapshot.  Then the
        peer would need another snapshot, and this could happen again and again.

        The leader keeps the entries until :meth:`release_log` is called, or until it steps down.  It drops
        them earlier if its log exceeds ``kept_entries`` or ``kept_bytes`` of :class:`ReplicationLimits`.
        """
        progress = self._progress.get(peer)
        if progress is not None:
            progress.log_kept_after = index

    def release_log(self, peer: int) -> None:
        """Stop keeping entries for ``peer``, because it has caught up or the caller has given up on it."""
        progress = self._progress.get(peer)
        if progress is not None:
            progress.log_kept_after = None

    def trim_log(self, through: int) -> None:
        """Drop old entries from memory if the log exceeds its limits, but keep those that peers still need.
        ``through`` is the last index that may be dropped.

        The entries that slow peers need are kept only up to a second, higher limit, which is
        ``kept_entries`` and ``kept_bytes`` of :class:`ReplicationLimits`.  Above it they are
        dropped, too, and the slow peers get a snapshot.
        """
        limits, log = self.options.limits, self.log
        if log.entries_held <= limits.kept_entries and log.bytes_held <= limits.kept_bytes:
            for progress in self._progress.values():
                needed = progress.needs_log_after(log.base_index)
                if needed is not None and needed < through:
                    through = needed
        log.trim(through)
