"""Servers that each break one rule, by overriding the method that implements it.

:data:`MUTANTS` lists which property catches each of them, and in which kind of cluster.  Some come from
:mod:`rusd.teaching.learn.mutants`.  The others need things that Raft alone doesn't have: disks, time, clients
or watchers.
"""

from collections.abc import Callable, Sequence, Set

import attrs

from rusd.member.replica import Core
from rusd.member.replica.forwarding import Forward
from rusd.raft import Node, Ready, Role, has_majority
from rusd.raft.quorum import majority
from rusd.store.watch import History, WatchHub, WatchStream
from rusd.store.watch.history import Record
from rusd.store.watch.watcher import Watcher
from rusd.teaching.learn.mutants import (
    AnswersEarly,
    AppliesBeforeItsDisk,
    CampaignsOnlyOnce,
    ChangesAtAnyTime,
    CommitsBeyondTheMessage,
    CommitsOldTerms,
    ConfiguresWhenCommitted,
    CountsItselfEarly,
    CountsOldHeartbeats,
    CountsReplacedWrites,
    ForgetsItsTerm,
    ForgetsItsVote,
    HeartbeatsCommit,
    HeedsEveryCandidate,
    IgnoresOldTerms,
    KeepsLeadingInNewTerms,
    KeepsLeadingWhenRemoved,
    KeepsTheConfiguration,
    LeadsWithoutAVote,
    NeverStepsDown,
    ReadsTooSoon,
    ReadsUnconfirmed,
    SkipsPreVote,
    SkipsTheConsistencyCheck,
    TruncatesWithoutConflict,
    TrustsAnyTwoVoters,
    UsesFixedTimeouts,
    VotesForAnyLog,
    VotesTwice,
)
from tests.simulation import properties
from tests.simulation.parts import Writer
from tests.simulation.process import Process
from tests.simulation.replica_mutants import (
    AnswersBeforeTheSync,
    AppliesWhatIsNotDurable,
    AsksOnlyOnce,
    ForwardsToEachLeader,
    KeepsTheCommitIndex,
    KeepsWhatItPassesOn,
    MissesPauses,
    ReadsBeforeApplying,
    SendsASnapshotOnce,
    WaitsForTheDisk,
    WritesOnlyEntries,
)
from tests.simulation.schedule import AMBUSHING, CHANGING, READING, ROUGH, TURNING, Profile
from tests.simulation.snapshots import Snapshots, Transfer
from tests.simulation.world import Settings, spare_hosts

# -- a follower's request that confirms its own read ------------------------------------


def _is_majority_with(node: Node, follower: int, counted: Set[int]) -> bool:
    """Decide like ``request_confirms_read``, but count the servers in ``counted`` as if they were voters."""
    voters = node.configuration.voters
    return node.may_serve_reads() and len({node.id, follower} & (voters | counted)) >= majority(len(voters))


class TrustsLearners(Node):
    """Breaks this rule: a learner's request does not count towards the majority that confirms a read."""

    def request_confirms_read(self, follower: int) -> bool:
        return _is_majority_with(self, follower, self.configuration.learners)


class TrustsRemovedServers(Node):
    """Breaks this rule: a removed server's request does not count towards the majority for a read."""

    def request_confirms_read(self, follower: int) -> bool:
        return _is_majority_with(self, follower, {follower} - self.configuration.members)


class TrustsItselfWhenRemoved(Node):
    """Breaks this rule: a leader that has appended its own removal does not count itself for a read."""

    def request_confirms_read(self, follower: int) -> bool:
        return _is_majority_with(self, follower, {self.id})


class TrustsRequestsTooSoon(Node):
    """Breaks this rule: a request confirms a read only after the leader has committed in its own term."""

    def request_confirms_read(self, follower: int) -> bool:
        return has_majority(self.configuration.voters, (self.id, follower))


# -- the replica ------------------------------------------------------------------------


class ForwardsTwice(Core):
    """Breaks this rule: a follower forwards a proposal only once."""

    def take_forwards(self) -> list[Forward]:
        return 2 * super().take_forwards()


class ReadsAtOnce(Core):
    """Breaks this rule: the replica asks Raft before it serves a read, unless this server is the
    only voter.
    """

    def may_read_now(self) -> bool:
        return self.node.role is Role.LEADER


class AppliesBeforeTheSnapshot(Core):
    """Breaks this rule: a server loads a received snapshot before it applies the entries that follow the
    snapshot.
    """

    @property
    def has_work(self) -> bool:
        return bool(self._applier.committed) or super().has_work

    def apply(self, budget: int) -> bool:
        installing, self._applier.installing = self._applier.installing, None
        if self._applier.committed and self.between_entries:
            # Otherwise an assertion would notice the gap, and the simulation's own check would go untested.
            self._applier.applied_index = self._applier.committed[0].index - 1
        more = super().apply(budget)
        self._applier.installing = installing
        return more


class SkipsTheChangeCheck(Core):
    """Breaks this rule: the leader checks that a membership change fits the current list of members."""

    def check_change(self, data: bytes) -> None:
        pass


# -- the simulated parts ------------------------------------------------------------------


class NeverSyncs(Writer):
    """Breaks this rule: a write counts as durable only after a sync."""

    def sync(self, ready: Ready) -> None:
        self._process.wal._is_synced = True
        super().sync(ready)


class ServesAtOnce(Process):
    """Breaks this rule: a restarted server catches up before it serves clients."""

    def _get_ready_to_serve(self) -> None:
        self.serving = True


class ReportsSnapshotsTooEarly(Snapshots):
    """Breaks this rule: a received snapshot is durable before Raft is told about it."""

    def receive(self, transfer: Transfer) -> None:
        self._process.node.step(transfer.message)
        receive = super().receive
        self._process.world.scheduler.after(40, lambda: self._process.handle(lambda: receive(transfer)))


# -- watchers ---------------------------------------------------------------------------


class _Streams(WatchHub):
    """A hub that creates its streams from ``stream_class``."""

    stream_class: type[WatchStream]

    def open_stream(
        self,
        wake: Callable[[], None],
        *,
        header_prefix: Callable[[int], bytes],
        max_response_bytes: int = 1 << 20,
    ) -> WatchStream:
        stream = self.stream_class(self, wake, header_prefix, max_response_bytes)
        self.streams[stream] = None
        return stream


class _ProgressFirst(WatchStream):
    def _mark_progress(self, watcher: Watcher | None) -> None:
        pending, self._pending = self._pending, []
        super()._mark_progress(watcher)
        self._pending = pending


class ProgressAheadOfEvents(_Streams):
    """Breaks this rule: a progress notification is sent after the events that it covers."""

    stream_class = _ProgressFirst


class _DropsWhenFull(WatchStream):
    def fall_behind(self, revision: int = 0) -> None:
        self._release_pending(revision)
        for watcher in self.watchers.values():  # or the responder would refuse to skip these events
            watcher.last_hit = min(watcher.last_hit, watcher.next - 1)
            watcher.first_lost = 0


class DropsEventsOfSlowStreams(_Streams):
    """Breaks this rule: if a watch stream is too slow, it reads the missing events from the history."""

    stream_class = _DropsWhenFull


class _StartsOver(WatchStream):
    def history_replaced(self, last_revision: int) -> None:
        for watcher in self.watchers.values():
            watcher.next = watcher.first_lost = watcher.start or watcher.next
        super().history_replaced(last_revision)


class GoesBackInTime(_Streams):
    """Breaks this rule: a watcher never gets an event that is older than the previous one."""

    stream_class = _StartsOver


class _AlwaysSynced(WatchStream):
    def _is_synced(self, watcher: Watcher) -> bool:
        return True


class SendsProgressTooEarly(_Streams):
    """Breaks this rule: a watch that starts at a future revision gets no earlier progress notification."""

    stream_class = _AlwaysSynced


class SkipsEventsBeforeSnapshots(WatchHub):
    """Breaks this rule: when a snapshot replaces the data, watchers still get all events before it."""

    def history_replaced(self, history: History) -> None:
        self.history = history
        self.current_revision = history.current_revision
        self.compact_revision = history.compact_revision


class SendsEarlierEvents(WatchHub):
    """Breaks this rule: a watch that starts at a future revision gets no earlier events."""

    def publish(self, revision: int, records: Sequence[Record]) -> None:
        for stream in self.streams:
            for watcher in stream.watchers.values():
                watcher.next = min(watcher.next, revision)
        super().publish(revision, records)


# -- the table --------------------------------------------------------------------------


@attrs.frozen
class Mutant:
    """A class that breaks a rule, the property that catches it, and the cluster to run it in.

    ``seed`` is the first seed known to catch it.  Any change to the servers' messages can change that, so the
    tests also try the following seeds.
    """

    broken: type
    caught_by: str
    seed: int = 0
    size: int = 3
    profile: Profile = ROUGH
    quiet: bool = True  # whether PreVote and CheckQuorum are enabled
    pre_vote: bool = True  # ignored unless `quiet`

    @property
    def settings(self) -> Settings:
        """The cluster to run the mutant in."""
        size, pre_vote = self.size + spare_hosts(self.profile), self.quiet and self.pre_vote
        settings = Settings(size=size, voters=self.size, pre_vote=pre_vote, check_quorum=self.quiet)
        return settings_with(self.broken, settings)


def settings_with(broken: type, settings: Settings) -> Settings:
    """Return ``settings`` with the class ``broken`` replacing the part that it subclasses."""
    return attrs.evolve(settings, broken=broken)


MUTANTS = (
    Mutant(ForgetsItsVote, properties.STABLE_STORAGE),
    Mutant(ForgetsItsTerm, properties.STABLE_STORAGE),
    Mutant(VotesTwice, properties.ELECTION_SAFETY, quiet=False, seed=8),
    Mutant(VotesForAnyLog, properties.LEADER_COMPLETENESS, quiet=False),
    Mutant(CommitsOldTerms, properties.LEADER_COMPLETENESS, size=5, profile=AMBUSHING, quiet=False, seed=205),
    Mutant(SkipsTheConsistencyCheck, properties.LOG_MATCHING, profile=TURNING, seed=2),
    Mutant(TruncatesWithoutConflict, properties.ACKNOWLEDGED, seed=1),
    Mutant(CountsItselfEarly, properties.QUORUM),
    Mutant(CountsReplacedWrites, properties.APPLIED, seed=8),
    Mutant(AnswersEarly, properties.STABLE_STORAGE),
    Mutant(KeepsLeadingInNewTerms, properties.LEADER_FOUND, quiet=False),
    Mutant(CommitsBeyondTheMessage, properties.STATE_MACHINE_SAFETY, quiet=False),
    Mutant(HeartbeatsCommit, properties.QUORUM),
    Mutant(AppliesBeforeItsDisk, properties.APPLIED),
    Mutant(ReadsUnconfirmed, properties.LINEARIZABILITY, quiet=False, seed=1),
    Mutant(ReadsTooSoon, properties.LINEARIZABILITY, profile=TURNING, quiet=False, seed=4),
    Mutant(CountsOldHeartbeats, properties.LINEARIZABILITY, profile=TURNING, quiet=False, seed=215),
    Mutant(TrustsAnyTwoVoters, properties.READ_INDEX, size=5, profile=READING, quiet=False, seed=34),
    Mutant(TrustsLearners, properties.READ_INDEX, profile=READING, quiet=False),
    Mutant(TrustsRemovedServers, properties.READ_INDEX, size=4, profile=READING, quiet=False, seed=15),
    Mutant(TrustsItselfWhenRemoved, properties.READ_INDEX, size=4, profile=READING, quiet=False, seed=24),
    Mutant(TrustsRequestsTooSoon, properties.READ_INDEX, profile=READING, quiet=False, seed=1),
    Mutant(ChangesAtAnyTime, properties.ONE_CHANGE, profile=CHANGING, seed=2),
    Mutant(KeepsTheConfiguration, properties.INVARIANTS, profile=CHANGING, seed=6),
    Mutant(LeadsWithoutAVote, properties.LEADER_VOTES, profile=CHANGING, seed=1),
    Mutant(SkipsPreVote, properties.LEADER_STAYS),
    Mutant(HeedsEveryCandidate, properties.LEADER_STAYS),
    Mutant(NeverStepsDown, properties.STEPS_DOWN),
    Mutant(CampaignsOnlyOnce, properties.LEADER_FOUND),
    Mutant(IgnoresOldTerms, properties.LEADER_FOUND, pre_vote=False, seed=1),
    Mutant(UsesFixedTimeouts, properties.LEADER_FOUND, size=5, quiet=False, seed=10),
    Mutant(ConfiguresWhenCommitted, properties.QUORUM, profile=CHANGING),
    Mutant(KeepsLeadingWhenRemoved, properties.LEADER_FOUND, profile=CHANGING, seed=78),
    Mutant(SkipsTheChangeCheck, properties.CAUGHT_UP, profile=CHANGING, seed=318),
    Mutant(ForwardsTwice, properties.ONCE),
    Mutant(ReadsAtOnce, properties.LINEARIZABILITY, seed=2),
    Mutant(AppliesBeforeTheSnapshot, properties.APPLIED, seed=11),
    Mutant(AnswersBeforeTheSync, properties.STABLE_STORAGE),
    Mutant(WritesOnlyEntries, properties.STABLE_STORAGE),
    Mutant(WaitsForTheDisk, properties.NO_WORK_LEFT),
    Mutant(KeepsTheCommitIndex, properties.NO_WORK_LEFT, seed=1),
    Mutant(SendsASnapshotOnce, properties.CAUGHT_UP, seed=159),
    Mutant(AppliesWhatIsNotDurable, properties.APPLIED),
    Mutant(ReadsBeforeApplying, properties.LINEARIZABILITY, seed=2),
    Mutant(ForwardsToEachLeader, properties.ONCE),
    Mutant(KeepsWhatItPassesOn, properties.ONCE),
    Mutant(MissesPauses, properties.CERTAINTY, seed=17),
    Mutant(AsksOnlyOnce, properties.PROGRESS, seed=14),
    Mutant(NeverSyncs, properties.DURABILITY),
    Mutant(ReportsSnapshotsTooEarly, properties.DURABILITY),
    Mutant(ServesAtOnce, properties.SERIALIZABLE, seed=15),
    Mutant(ProgressAheadOfEvents, properties.WATCH),
    Mutant(DropsEventsOfSlowStreams, properties.WATCH, seed=4),
    Mutant(GoesBackInTime, properties.WATCH, seed=37),
    Mutant(SkipsEventsBeforeSnapshots, properties.WATCH, seed=22),
    Mutant(SendsEarlierEvents, properties.WATCH),
    Mutant(SendsProgressTooEarly, properties.WATCH),
)
