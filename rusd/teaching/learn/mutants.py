"""Nodes that each break one rule of Raft, by overriding the method that implements it.

The tests use them to show what a rule is for, and that breaking it does not go unnoticed.
"""

from rusd.raft import NOBODY, Configuration, HardState, Message, Node, Progress, Role, rpcs


class VotesTwice(Node):
    """Breaks §5.2: in each term, a server votes for only one candidate."""

    def may_vote_for(self, candidate: int) -> bool:
        return True


class VotesForAnyLog(Node):
    """Breaks §5.4.1: a server votes only for a candidate whose log is at least as up to date as its own."""

    def is_up_to_date(self, log_term: int, index: int) -> bool:
        return True


class LeadsWithAHungDisk(Node):
    """Breaks this rule: a leader whose disk hangs steps down."""

    def disk_is_hung(self) -> bool:
        return False


class CommitsOldTerms(Node):
    """Breaks §5.4.2: a leader commits entries from earlier terms only together with one from its own term."""

    def may_commit(self, index: int) -> bool:
        return True


class SkipsTheConsistencyCheck(Node):
    """Breaks §5.3: a follower accepts new entries only if it has the entry just before them."""

    def passes_consistency_check(self, message: Message) -> bool:
        return message.prev_log_index <= self.log.last_index


class TruncatesWithoutConflict(Node):
    """Breaks §5.3: a follower deletes an entry only if the leader has a different one."""

    def take_entries(self, message: Message) -> None:
        first = max(message.prev_log_index, self.commit_index) + 1
        if first <= self.log.last_index:
            self.delete_from(first)
        super().take_entries(message)


class CountsItselfEarly(Node):
    """Breaks thesis 10.2.1: a leader counts its own copy of an entry only when it is on disk."""

    def own_match(self) -> int:
        return self.log.last_index


class AnswersEarly(Node):
    """Breaks figure 2: a server updates its stable storage before it responds."""

    def may_leave_at_once(self, message: Message) -> bool:
        return True


class ReadsUnconfirmed(Node):
    """Breaks thesis 6.4, step 3: a leader serves a read only after a majority replies to its heartbeats."""

    def is_confirmed_leader(self) -> bool:
        return True


class ReadsTooSoon(Node):
    """Breaks thesis 6.4, step 1: a new leader commits an entry from its own term before serving reads."""

    def may_serve_reads(self) -> bool:
        return True


class TrustsAnyTwoVoters(Node):
    """Breaks this rule: a follower's request confirms its read only if it and the leader are a majority."""

    def request_confirms_read(self, follower: int) -> bool:
        return self.may_serve_reads() and {self.id, follower} <= self.configuration.voters


class ChangesAtAnyTime(Node):
    """Breaks thesis 4.1: two changes never overlap, and a new leader first commits an entry in its term."""

    def may_change_configuration(self) -> bool:
        return True


class UsesFixedTimeouts(Node):
    """Breaks §5.2: election timeouts are random."""

    def election_timeout(self) -> int:
        return self.options.election_ticks


class RestartsTimeoutInNewTerms(Node):
    """Breaks figure 2, "Followers": a higher term alone does not restart the election timeout."""

    def become_follower(self, term: int, leader: int) -> None:
        super().become_follower(term, leader)
        self.restart_clock()


class IgnoresOldTerms(Node):
    """Breaks §5.1: a request with an old term is answered with the current term."""

    def refuse_stale(self, message: Message) -> None:
        pass


class AppendsNoEmptyEntry(Node):
    """Breaks §8: a new leader appends a blank entry."""

    def append_blank_entry(self) -> None:
        pass


class ConfiguresWhenCommitted(Node):
    """Breaks thesis 4.1: a configuration is in effect as soon as its entry is appended."""

    @property
    def configuration(self) -> Configuration:
        return self.configuration_at(self.commit_index)


class KeepsLeadingWhenRemoved(Node):
    """Breaks thesis 4.2.2: a leader steps down once its own removal is committed."""

    def committed_changed(self) -> None:
        pass


class DeletesEntriesAfterSnapshots(Node):
    """Breaks §7: if the log has the snapshot's last entry, the entries after it stay."""

    def on_install_snapshot(self, message: Message) -> None:
        if message.snapshot is not None and message.snapshot.index > self.commit_index:
            self.install(message.snapshot)
            return
        super().on_install_snapshot(message)


class AcceptsProposalsDuringTransfers(Node):
    """Breaks thesis 3.10, step 1: a leader accepts no proposals while it transfers its leadership."""

    def _admit(self, size: int) -> None:
        target, self._transfer_target = self._transfer_target, NOBODY
        super()._admit(size)
        self._transfer_target = target


class TransfersTooEarly(Node):
    """Breaks thesis 3.10, step 2: the leader first sends the target all entries that it is missing."""

    def _hand_over_if_ready(self, target: int) -> None:
        self.send(rpcs.timeout_now(self.id, target, self.term))


class IgnoresTheTransferTarget(Node):
    """Breaks thesis 3.10: a candidate that the leader has told to take over is not ignored."""

    def disregards(self, message: Message) -> bool:
        return super().disregards(message.replace(context=b""))


class ForgetsItsVote(Node):
    """Breaks figure 2: a server writes its vote to disk before it sends the vote."""

    def hard_state(self) -> HardState:
        return HardState(self.term, NOBODY, self.commit_index)

    def persisted(self, term: int, index: int) -> None:
        self._outstanding = super().hard_state()  # it believes that the vote is on disk
        super().persisted(term, index)


class ForgetsItsTerm(Node):
    """Breaks figure 2: a server writes its term to disk before it sends a message in that term."""

    def hard_state(self) -> HardState:
        return HardState(self.log.last_term, self.vote, self.commit_index)


class SkipsPreVote(Node):
    """Breaks thesis 9.6: a server asks whether it could win before it increases its term (PreVote)."""

    def _begin_pre_vote(self) -> None:
        self._begin_election()


class HeedsEveryCandidate(Node):
    """Breaks thesis 4.2.3: a server that has recently heard from a leader ignores candidates."""

    def disregards(self, message: Message) -> bool:
        return False


class NeverStepsDown(Node):
    """Breaks thesis 6.2: a leader that no longer hears from a majority steps down."""

    def hears_a_majority(self) -> bool:
        return True


class CampaignsOnlyOnce(Node):
    """Breaks §5.2: a candidate that has not won starts another election."""

    def may_campaign(self) -> bool:
        return super().may_campaign() and self.role is Role.FOLLOWER and self.term < 4


class LeadsWithoutAVote(Node):
    """Breaks thesis 4.2.1 and 4.2.2: learners and removed servers do not start elections."""

    def is_electable(self) -> bool:
        return True


class AppliesBeforeItsDisk(Node):
    """Breaks this rule: a server applies an entry only when the entry is on its own disk."""

    def _deliverable_index(self) -> int:
        return self.commit_index


class CountsReplacedWrites(Node):
    """Breaks this rule: writing an entry to disk does not make its later replacement durable."""

    def persisted(self, term: int, index: int) -> None:
        super().persisted(term, index)
        done = min(index, self.log.last_index)
        self.log.handed_index = max(self.log.handed_index, done)
        self.log.persisted_index = max(self.log.persisted_index, done)


class CommitsBeyondTheMessage(Node):
    """Breaks figure 2, AppendEntries, rule 5: commit no entry after the last one that the leader has sent."""

    def commit_to(self, index: int) -> None:
        super().commit_to(min(index, self.log.last_index))

    def on_append_entries(self, message: Message) -> None:
        super().on_append_entries(message)
        self.commit_to(message.commit)


class HeartbeatsCommit(Node):
    """Breaks §5.3: after a heartbeat, a follower commits only entries that it has acknowledged."""

    def on_heartbeat(self, message: Message) -> None:
        super().on_heartbeat(message)
        self.commit_to(min(self.log.last_index, message.commit + 3))


class KeepsTheConfiguration(Node):
    """Breaks thesis 4.1: if a configuration's entry is deleted, the previous configuration is restored."""

    def delete_from(self, index: int) -> None:
        configurations = list(self._configurations)
        super().delete_from(index)
        self._configurations = configurations


class CountsOldHeartbeats(Node):
    """Breaks thesis 6.4, step 3: only heartbeats sent after a read arrives can confirm that read."""

    def on_heartbeat_response(self, message: Message) -> None:
        super().on_heartbeat_response(message)
        if self._confirming:
            self._round_acks.add(message.from_)
            if self.is_confirmed_leader():
                self._confirm_reads()


class KeepsLeadingInNewTerms(Node):
    """Breaks §5.1: a leader that sees a higher term steps down."""

    def observe_higher_term(self, message: Message) -> bool:
        if self.role is Role.LEADER:
            return False
        return super().observe_higher_term(message)


class SendsNoSnapshots(Node):
    """Breaks §7: if a follower needs entries that the leader has deleted, the leader sends a snapshot."""

    def _send_snapshot(self, peer: int, progress: Progress) -> None:
        progress.become_probe()
        progress.paused = True
