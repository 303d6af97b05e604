"""The runs of the course: scripted situations, and random ones.

A script is an adversary, not a test with expectations.  It tries to bring about a situation, and goes on if a
Raft does not play along, for example because of a pre-vote.  Only the promises decide.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence

from rusd.teaching.course.interface import (
    AppendEntries,
    AppendEntriesReply,
    InstallSnapshot,
    InstallSnapshotReply,
    RequestVote,
    RequestVoteReply,
)
from rusd.teaching.course.progress import Run, Topic
from rusd.teaching.course.world import Kind, Machine, Step

_MOST_ROUNDS = 12
_LONG_LOG = 300
_FEW_ENTRIES = 30
MORE_THAN_A_BATCH = 110
"""More entries than most leaders put into one message, if they have a limit."""

_ARRIVALS = frozenset({Kind.DELIVER, Kind.LATE})
_REPLIES = (RequestVoteReply, AppendEntriesReply, InstallSnapshotReply)


class Director:
    """The words in which situations are written.

    Some Rafts reply, save and apply only at their next tick.  They get that tick, or else most situations
    would never come about.  ``nudges`` is asked each time, and can withhold it.
    """

    def __init__(self, run: Run, nudges: Callable[[], bool] = lambda: True) -> None:
        self.topics = run.topics
        self.world = run.world
        self.servers = list(run.world.machines)
        self._nudges = nudges
        self._run = run
        self._waits_for_ticks = False  # whether such a tick has brought a reply

    def do(self, kind: Kind, server: int = 0, other: int = 0) -> None:
        """Take a step, and give a tick to each server that may be waiting for one."""
        if kind is Kind.SNAPSHOT:
            machine = self.world.machines[server]
            if machine.is_up and machine.applied < self.world.referee.commit_index:
                self._run.do(Step(Kind.TICK, server))
        self._run.do(Step(kind, server, other))
        if kind in _ARRIVALS:
            for machine in self.world.machines.values():
                if machine.unanswered is not None:
                    self._nudge(machine)

    def _nudge(self, machine: Machine) -> None:
        if (
            machine.is_up
            and (self._waits_for_ticks or not isinstance(machine.unanswered, _REPLIES))
            and self._nudges()
        ):
            network = self.world.network
            before = len(network.in_flight)
            self._run.do(Step(Kind.TICK, machine.number))
            self._waits_for_ticks |= any(
                isinstance(each.message, _REPLIES) for each in network.in_flight[before:]
            )
        machine.unanswered = None

    @property
    def leader(self) -> int:
        """The leader of the highest term so far, or the first server."""
        led = self.world.referee.led
        return max(led, key=led.__getitem__, default=1)

    def others(self, *servers: int) -> list[int]:
        """Return all servers but these."""
        return [each for each in self.servers if each not in servers]

    def cut_off(self, *servers: int) -> None:
        """Let these servers reach only each other.  Without any, all are connected."""
        self._run.do(Step(Kind.DISCONNECT, group=tuple(sorted(servers))))

    def flush(self) -> None:
        """Deliver messages and their replies, until none is left."""
        for _ in range(_MOST_ROUNDS):
            if self.world.network.in_flight:
                self.do(Kind.DELIVER)

    def campaign(self, server: int) -> None:
        """Let a server time out.  If it begins with a pre-vote, those that are no candidates answer it."""
        self.do(Kind.TIMEOUT, server)
        for other in self.others(server):
            asking = {
                each.sender for each in self.world.network.in_flight if isinstance(each.message, RequestVote)
            }
            if not asking & {server, other}:
                self.do(Kind.DELIVER, server, other)
                self.do(Kind.DELIVER, other, server)

    def lead_until(self, leader: int, is_done: Callable[[], bool]) -> None:
        """Deliver messages, with heartbeats when there are none, until something has happened."""
        for _ in range(_MOST_ROUNDS):
            if not is_done():
                self.do(*((Kind.DELIVER, 0) if self.world.network.in_flight else (Kind.TIMEOUT, leader)))

    def sends_entries(self, leader: int) -> bool:
        """Return whether entries of this leader are on their way to a server that it can reach."""
        return any(isinstance(each, AppendEntries) and each.entries for each in self._messages_of(leader))

    def sends_snapshot(self, leader: int) -> bool:
        """Return whether a snapshot of this leader is on its way to a server that it can reach."""
        return any(isinstance(each, InstallSnapshot) for each in self._messages_of(leader))

    def _messages_of(self, server: int) -> list[object]:
        network = self.world.network
        return [each.message for each in network.in_flight if each.sender == server and network.carries(each)]

    def elect(self, server: int, tries: int = 4) -> None:
        """Let a server time out until it leads.  Its first AppendEntries are then on their way."""
        referee = self.world.referee
        before = referee.term
        for attempt in range(tries):
            if attempt == 3:  # the voters may refuse as long as they believe in another leader
                for other in self.others(server):
                    self.do(Kind.TIMEOUT, other)
                self.do(Kind.LOSE)
            self.do(Kind.TIMEOUT, server)
            for _ in range(_MOST_ROUNDS):
                if referee.led.get(server, 0) > before:
                    return
                if self.world.network.in_flight:
                    self.do(Kind.DELIVER)

    def spread(self, leader: int) -> None:
        """Let a leader bring the followers that it can reach up to date."""
        for _ in range(2):
            self.flush()
            self.do(Kind.TIMEOUT, leader)
        self.flush()

    def write(self, server: int, count: int = 1) -> None:
        """Give a server commands, and let it send them if it waits for a tick to do so."""
        self._ask(Kind.WRITE, server, count)

    def read(self, server: int) -> None:
        """Ask a server for a read, and let it send its messages if it waits for a tick to do so."""
        self._ask(Kind.READ, server, 0)

    def _ask(self, kind: Kind, server: int, count: int) -> None:
        before = len(self.world.network.in_flight)
        self.do(kind, server, count)
        if len(self.world.network.in_flight) == before:
            self.do(Kind.TIMEOUT, server)

    def commit(self, leader: int, count: int = 1) -> None:
        """Write, and spread."""
        self.write(leader, count)
        self.spread(leader)

    def reboot(self, *servers: int) -> None:
        """Let servers crash and start again."""
        for kind in (Kind.CRASH, Kind.RESTART):
            for server in servers:
                self.do(kind, server)

    def settle(self, *away: int, kind: Kind = Kind.SETTLE, server: int = 0, is_idle: bool = False) -> int:
        """End the faults of all servers but ``away``, demand progress, and return the leader.

        With ``is_idle``, the cluster must first finish its work, and answer a read, without a new command.
        """
        self._run.do(Step(kind, server, is_idle, tuple(sorted(away))))
        for machine in self.world.machines.values():
            machine.unanswered = None
        return self.leader


Situation = Callable[[Director], None]

# Each run ends with `settle()`, which the scripts leave out.

# -- elections ---------------------------------------------------------------------------------


def first_election(_: Director) -> None:
    """All servers start at the same moment."""


def split_vote(play: Director) -> None:
    """Two servers time out at once, and ask the same voters."""
    play.campaign(1)
    play.campaign(2)
    play.spread(1)
    play.spread(2)


def lost_leader(play: Director) -> None:
    """The leader is cut off, and comes back when there is another."""
    old = play.settle()
    play.settle(old)


def late_request(play: Director) -> None:
    """A rival's request for a vote arrives when the term already has a leader."""
    play.campaign(2)
    play.do(Kind.DELAY)
    play.cut_off(2)
    play.elect(1)
    play.flush()
    play.cut_off()
    play.do(Kind.LATE)
    play.spread(2)


def late_vote(play: Director) -> None:
    """The votes of one election arrive during the next."""
    play.campaign(1)
    play.do(Kind.DELIVER)
    play.do(Kind.DELAY)
    play.campaign(1)
    play.do(Kind.LOSE)
    play.do(Kind.LATE)
    play.spread(1)


def all_candidates(play: Director) -> None:
    """All servers time out at once, and none of them wins."""
    for server in play.servers:
        play.campaign(server)
    play.do(Kind.LOSE)


def late_no(play: Director) -> None:
    """A request for a vote arrives a term late, and its sender, which had won, gets the refusal."""
    play.campaign(1)
    play.do(Kind.DELAY, 1, 3)
    play.flush()
    play.cut_off(1)
    play.elect(2)
    play.flush()
    play.cut_off()
    play.do(Kind.LATE)
    play.flush()


def minority(play: Director) -> None:
    """Two of five servers are on their own, and a vote arrives twice.  Later, another one votes."""
    play.cut_off(1, 2)
    play.campaign(1)
    play.do(Kind.DELIVER)
    play.do(Kind.DUPLICATE)
    play.do(Kind.LATE)
    play.flush()
    play.cut_off(1, 3)
    play.spread(1)


# -- replication -------------------------------------------------------------------------------


def first_commands(play: Director) -> None:
    """A leader gets several commands at once, and so does a follower."""
    leader = play.settle()
    play.do(Kind.WRITE, play.others(leader)[0], 1)
    play.commit(leader, 3)


def missed_entry(play: Director) -> None:
    """A server that has missed a committed entry wants to lead."""
    play.elect(1)
    play.commit(1)
    play.cut_off(3)
    play.commit(1)
    play.cut_off(1)
    play.elect(3)
    play.commit(3)


def _diverge(play: Director, lost: int, committed: int) -> None:
    """After a common entry, S1 keeps entries that it could not commit, and S2 commits others with S3."""
    play.elect(1)
    play.commit(1)
    play.cut_off(1)
    play.write(1, lost)
    play.do(Kind.LOSE)
    play.elect(2)
    play.commit(2, committed)


def longer_log(play: Director) -> None:
    """The longest log is not the most up to date, and the leader is gone."""
    _diverge(play, lost=2, committed=1)
    play.cut_off(2)
    play.elect(1)
    play.commit(1)
    play.settle(2)


def old_leader(play: Director) -> None:
    """A deposed leader comes back, and sends its entries."""
    _diverge(play, lost=1, committed=1)
    play.cut_off()
    play.spread(1)


def conflict(play: Director) -> None:
    """A new leader meets a follower whose log is as long as its own, but differs."""
    _diverge(play, lost=2, committed=2)
    play.elect(3)
    play.spread(3)
    play.cut_off()
    play.spread(3)


def long_agreement(play: Director) -> None:
    """Two logs differ only after many entries of one term, so a message can end before the conflict."""
    play.write(play.settle(), _FEW_ENTRIES)
    play.do(Kind.LOSE)
    old = play.settle()
    # Only a leader with large batches needs more entries.  With small batches, they would fill the links.
    if play.world.referee.largest_batch > _FEW_ENTRIES // 2:
        play.write(old, MORE_THAN_A_BATCH - _FEW_ENTRIES)
        old = play.settle()
    play.cut_off(old)
    play.write(old, 2)
    play.do(Kind.LOSE)
    play.elect(play.others(old, play.settle(old))[0])  # it begins with nextIndex after the conflict
    play.settle(old)


def extra_entry(play: Director) -> None:
    """A new leader's heartbeat fits onto a longer log.  Then its first entry reaches only one of five."""
    play.elect(1)
    play.commit(1)
    play.cut_off(1)
    play.write(1)
    play.do(Kind.LOSE)
    play.elect(2)
    play.cut_off()
    play.flush()
    play.cut_off(2, 3)
    play.commit(2)


def late_append(play: Director) -> None:
    """An AppendEntries arrives after a later one, whose entries are committed."""
    play.elect(1)
    play.flush()
    play.cut_off(3)
    play.write(1)
    play.do(Kind.DELAY, 1, 2)
    play.commit(1)
    play.do(Kind.LATE)
    play.cut_off(1)
    play.elect(2)
    play.commit(2, 2)


def late_reply(play: Director) -> None:
    """A reply arrives when the log of the leader has grown."""
    play.elect(1)
    play.flush()
    play.write(1)
    play.do(Kind.DELIVER)
    play.do(Kind.WRITE, 1, 1)
    play.do(Kind.LOSE, 1)
    play.flush()


def second_reign(play: Director) -> None:
    """A server leads again, without the entries that S2 has acknowledged.  That reply comes again."""
    play.elect(1)
    play.flush()
    play.cut_off(1, 2)
    play.write(1, 3)
    play.do(Kind.DELIVER, 1, 2)
    play.do(Kind.DUPLICATE, 2, 1)
    play.do(Kind.DELIVER, 2, 1)
    play.do(Kind.LOSE)
    play.elect(3)
    play.commit(3)
    play.cut_off(2)
    play.spread(3)
    play.elect(1)
    play.flush()
    play.cut_off(1, 3)
    play.commit(1, 2)
    play.cut_off(4, 5)
    play.do(Kind.LATE)


def figure_7(play: Director) -> None:
    """Leaders come and go, and leave logs with missing entries, extra entries, or both."""
    play.elect(1)
    play.commit(1, 2)
    for leader, follower, count in ((1, 1, 3), (2, 3, 2), (4, 4, 3), (3, 5, 1)):
        play.cut_off()
        if leader != 1:
            play.elect(leader)
        play.cut_off(*{leader, follower})
        play.commit(leader, count)
    play.settle(3, 4)


# -- crashes -----------------------------------------------------------------------------------


def forgotten_vote(play: Director) -> None:
    """A voter restarts between the requests of two candidates."""
    play.campaign(1)
    play.campaign(2)
    play.do(Kind.DELIVER, 1, 3)
    play.reboot(3)
    play.spread(2)


def _crash_in_save(play: Director, server: int, save: int, sender: int) -> None:
    play.do(Kind.FAIL_SAVE, server, save)
    play.do(Kind.DELIVER, sender, server)
    play.do(Kind.RESTART, server)
    play.do(Kind.FAIL_SAVE, server, 0)


def vote_and_sync(save: int) -> Situation:
    """Return the situation in which a voter crashes in its first or second save."""

    def situation(play: Director) -> None:
        play.campaign(1)
        play.campaign(2)
        _crash_in_save(play, 3, save, sender=1)
        play.spread(2)

    return situation


def forgotten_candidacy(play: Director) -> None:
    """A leader restarts, and a rival asks for its vote in the same term."""
    play.campaign(2)
    play.do(Kind.DELAY)
    play.cut_off(2)
    play.elect(1)
    play.do(Kind.LOSE)
    play.reboot(1)
    play.cut_off(3)
    play.do(Kind.LATE)
    play.spread(2)


def forgotten_entry(survivor: int, *, in_save: bool = False) -> Situation:
    """Return the situation in which one of the two servers with a committed entry restarts, and must lead."""

    def situation(play: Director) -> None:
        play.elect(1)
        play.flush()
        play.cut_off(3)
        play.write(1)
        if in_save:
            _crash_in_save(play, 2, 1, sender=1)
        play.flush()
        play.reboot(survivor)
        play.cut_off(3 - survivor)
        play.elect(3)
        play.commit(3)

    return situation


def forgotten_term(play: Director) -> None:
    """S2 learns of a term from its leader, without a vote.  It restarts, and hears from the old leader."""
    play.elect(1)
    play.commit(1)
    play.cut_off(1, 2)
    play.write(1)
    play.do(Kind.DELAY, 1, 2)
    play.do(Kind.LOSE)
    play.elect(3)
    play.do(Kind.LOSE)
    play.cut_off(1, 5)
    play.commit(3)
    play.reboot(2)
    play.cut_off(3, 4)
    play.do(Kind.LATE)
    play.do(Kind.LOSE)
    play.spread(1)


def power_failure(play: Director) -> None:
    """All servers crash at once."""
    play.commit(play.settle(), 2)
    play.reboot(*play.servers)


# -- figure 8 ----------------------------------------------------------------------------------


def figure_8(entries: int = 1, *, newer_entry: bool = False) -> Situation:
    """Return figure 8, with so many ``entries`` in (a).

    With ``newer_entry``, the leader in (c) gets a command that reaches no follower.
    """

    def situation(play: Director) -> None:
        rival = play.servers[-1]
        first = play.servers[: len(play.servers) // 2]  # one less than a majority
        play.elect(1)
        play.cut_off(*first)
        play.commit(1, entries)  # (a)
        play.elect(rival)
        play.cut_off(rival)
        play.write(rival)  # (b)
        play.do(Kind.LOSE)
        play.elect(1)
        play.cut_off(*first, len(first) + 1)
        if newer_entry:
            play.lead_until(1, lambda: play.sends_entries(1))
            play.do(Kind.DELIVER)
            play.do(Kind.DELAY)
            play.write(1)
            play.do(Kind.LOSE)
            play.do(Kind.LATE)
        play.lead_until(1, lambda: play.world.machines[1].applied > 0)  # (c)
        play.do(Kind.LOSE)
        play.do(Kind.CRASH, 1)
        play.cut_off()
        play.elect(rival)  # (d)
        play.commit(rival)

    return situation


# -- fast repair -------------------------------------------------------------------------------


def far_behind(*, has_conflicts: bool) -> Situation:
    """Return the situation in which a new leader meets a follower whose log differs in many entries."""

    def situation(play: Director) -> None:
        old = play.settle()
        if has_conflicts:
            play.cut_off(old)
            play.write(old, _LONG_LOG)
        second = play.settle(old)
        play.write(second, _LONG_LOG)
        play.settle(old)
        play.reboot(play.leader)  # the next leader begins with nextIndex at the end of its log
        play.settle(old)
        play.settle(kind=Kind.REPAIR, server=old)

    return situation


# -- snapshots ---------------------------------------------------------------------------------


def compaction(play: Director) -> None:
    """All servers take a snapshot of a long log, and restart."""
    play.write(play.settle(), 100)
    play.settle()
    for server in play.servers:
        play.do(Kind.SNAPSHOT, server)
    play.settle(kind=Kind.COMPACT)
    play.reboot(*play.servers)


def _leave_behind(play: Director) -> None:
    """S1 replaces entries by a snapshot that S3 has missed."""
    play.elect(1)
    play.commit(1)
    play.cut_off(3)
    play.commit(1, 2)
    play.do(Kind.SNAPSHOT, 1)


def needs_snapshot(play: Director) -> None:
    """A follower needs entries that only a snapshot has.  Then it restarts, and the leader is gone."""
    _leave_behind(play)
    play.cut_off()
    play.spread(1)
    play.reboot(3)
    play.settle(1)


def only_snapshots(play: Director) -> None:
    """No server has the entries that a follower needs, so another leader is no way out."""
    _leave_behind(play)
    play.do(Kind.SNAPSHOT, 2)


def slow_snapshot(fate: Kind) -> Situation:
    """Return the situation in which the reply to a snapshot is lost, or comes after the next snapshot."""

    def situation(play: Director) -> None:
        _leave_behind(play)
        play.cut_off()
        play.lead_until(1, lambda: play.world.machines[3].snapshot_index > 0)
        play.do(fate, 3)
        if fate is Kind.DELAY:
            play.cut_off(3)
            play.commit(1, 2)
            play.do(Kind.SNAPSHOT, 1)
            play.cut_off()
            play.do(Kind.LATE)

    return situation


def repeated_snapshot(play: Director) -> None:
    """A snapshot arrives again when the follower has a newer one of its own."""
    _leave_behind(play)
    play.cut_off()
    for _ in range(_MOST_ROUNDS):
        if not play.world.network.in_flight:
            play.do(Kind.TIMEOUT, 1)
        play.do(Kind.DUPLICATE, 1, 3)
        play.do(Kind.DELIVER)
    play.commit(1, 2)
    play.do(Kind.SNAPSHOT, 3)
    play.do(Kind.LATE)


def overtaken_snapshot(play: Director) -> None:
    """A snapshot overtakes all that the leader has sent before: two entries, and a snapshot of the first.

    The late entries carry an old ``leaderCommit``, so they don't tell the follower that it is further.
    """
    play.elect(1)
    play.commit(1)
    play.write(1)
    play.do(Kind.DELIVER, 1, 2)
    play.write(1)
    play.do(Kind.DELAY, 1, 3)
    play.do(Kind.LOSE, 1, 2)
    play.do(Kind.DELIVER, 2, 1)
    play.do(Kind.SNAPSHOT, 1)
    play.cut_off(2)
    play.lead_until(1, lambda: play.sends_snapshot(1))
    play.do(Kind.DELAY, 1, 3)
    play.cut_off(3)
    play.commit(1)
    play.do(Kind.SNAPSHOT, 1)
    play.cut_off()
    play.lead_until(1, lambda: play.world.machines[3].snapshot_index > 0)
    play.do(Kind.LATE)


def leftovers_after_snapshot(*servers: int) -> Situation:
    """Return the situation in which a commit depends on S1, whose log goes wrong after the snapshots."""

    def situation(play: Director) -> None:
        play.elect(1)
        play.commit(1, 2)
        for server in servers:
            play.do(Kind.SNAPSHOT, server)
        play.commit(1)
        play.cut_off(1)
        play.write(1, 4)
        play.do(Kind.LOSE)
        play.elect(2)
        play.commit(2)
        play.elect(3)
        play.do(Kind.LOSE)
        play.cut_off(2)
        play.commit(3)
        play.spread(3)

    return situation


def unheard_follower(play: Director) -> None:
    """A follower's replies are lost, so the leader's next entries begin before this follower's snapshot."""
    play.elect(1)
    play.commit(1)
    for _ in range(3):
        play.write(1)
        play.do(Kind.DELIVER)
        play.do(Kind.LOSE, 3)
        play.do(Kind.DELIVER)
    play.do(Kind.SNAPSHOT, 3)
    play.cut_off(2)
    play.commit(1)


def unheard_since_election(play: Director) -> None:
    """A new leader gets no reply from a follower, so it sends entries from before that one's snapshot."""
    play.elect(2)
    play.commit(2)
    play.elect(1)
    for _ in range(4):
        play.write(1)
        play.do(Kind.DELIVER, 1)
        play.do(Kind.LOSE, 3)
        play.do(Kind.DELIVER, 2)
    play.do(Kind.SNAPSHOT, 3)


def late_snapshot(play: Director) -> None:
    """A snapshot arrives when the follower has got further by AppendEntries."""
    play.elect(1)
    play.flush()
    play.write(1)
    play.do(Kind.DELIVER, 1, 2)
    play.do(Kind.DELIVER, 2, 1)
    play.do(Kind.SNAPSHOT, 1)
    play.do(Kind.DELIVER, 1, 3)
    play.do(Kind.TIMEOUT, 1)
    play.do(Kind.DELAY, 1, 3)
    play.flush()
    play.commit(1)
    play.do(Kind.LATE)


def entries_after_snapshot(play: Director) -> None:
    """A follower gets a snapshot that ends before the last entry that it has acknowledged."""
    play.elect(1)
    play.flush()
    play.write(1)
    play.do(Kind.DELIVER, 1, 2)
    play.write(1)
    play.do(Kind.LOSE, 1, 2)
    play.do(Kind.DELIVER, 1, 3)
    play.do(Kind.DELAY, 3, 1)
    play.do(Kind.DELIVER, 2, 1)
    play.do(Kind.SNAPSHOT, 1)
    play.do(Kind.TIMEOUT, 1)
    play.do(Kind.LOSE, 1, 2)
    play.do(Kind.DELIVER, 1, 3)
    play.do(Kind.LATE)
    play.cut_off(1)
    play.elect(2)
    play.commit(2)


def empty_log(play: Director) -> None:
    """A server whose whole log is in a snapshot is asked for its vote by one that has missed entries."""
    _leave_behind(play)
    play.cut_off(2)
    play.elect(3)
    play.commit(3)


def append_behind_snapshot(play: Director) -> None:
    """An AppendEntries arrives whose entries the follower has already replaced by a snapshot."""
    play.elect(1)
    play.flush()
    play.write(1)
    play.do(Kind.DUPLICATE, 1, 2)
    play.commit(1)
    play.do(Kind.SNAPSHOT, 2)
    play.do(Kind.LATE)


def snapshot_and_sync(play: Director) -> None:
    """A server crashes while it saves a snapshot."""
    play.elect(1)
    play.commit(1, 2)
    play.write(1)
    play.do(Kind.DELIVER)
    play.do(Kind.FAIL_SAVE, 2, 2)
    play.do(Kind.SNAPSHOT, 2)
    play.reboot(2)
    play.settle(1)


# -- reads -------------------------------------------------------------------------------------


def deposed_reader(play: Director) -> None:
    """A client asks a leader that does not know of its successor.  Then old replies reach this leader."""
    play.elect(1)
    play.commit(1)
    play.do(Kind.TIMEOUT, 1)
    play.do(Kind.DELIVER)
    play.do(Kind.DELAY)
    play.cut_off(1)
    play.elect(2)
    play.commit(2)
    play.do(Kind.READ, 1)
    play.spread(1)
    play.cut_off()
    play.do(Kind.LATE)


def first_read(play: Director) -> None:
    """A client asks a new leader that has a committed entry, but does not know that it is committed."""
    play.elect(1)
    play.flush()
    play.cut_off(3)
    play.write(1)
    play.do(Kind.DELIVER)
    play.do(Kind.DELIVER)
    play.cut_off(1)
    play.elect(2)
    play.do(Kind.READ, 2)
    play.spread(2)


def late_refusal(play: Director) -> None:
    """A follower refuses a heartbeat from before its leader's restart.  That reply arrives during a read."""
    play.elect(1)
    play.commit(1)
    play.read(1)
    play.do(Kind.DELAY, 1, 2)
    play.do(Kind.LOSE)
    play.reboot(1)
    play.elect(1)
    play.commit(1)
    play.do(Kind.LATE)
    play.do(Kind.DELAY, 2, 1)
    play.cut_off(1)
    play.elect(2)
    play.commit(2)
    play.read(1)
    play.do(Kind.LOSE)
    play.cut_off()
    play.do(Kind.LATE)


def second_life(play: Director) -> None:
    """A leader answers reads, restarts, and leads again.  During a read, only old replies reach it."""
    play.elect(1)
    play.commit(1)
    for _ in range(4):
        _read_with_old_replies(play, 1, Kind.DUPLICATE)
    play.reboot(1)
    play.elect(1)
    play.commit(1)
    _read_with_old_replies(play, 1, Kind.LATE)


def second_term(play: Director) -> None:
    """A leader answers reads, is deposed, and leads again.  During a read, only old replies reach it."""
    play.elect(1)
    play.commit(1)
    for _ in range(4):
        _read_with_old_replies(play, 1, Kind.DUPLICATE)
    play.elect(2)
    play.commit(2)
    play.elect(1)
    play.commit(1)
    _read_with_old_replies(play, 1, Kind.LATE)


def _read_with_old_replies(play: Director, leader: int, kind: Kind) -> None:
    """Ask for a read while replies are on their way.  ``kind`` keeps copies of these, or brings old ones."""
    play.do(Kind.TIMEOUT, leader)
    play.do(Kind.DELIVER, leader)
    play.read(leader)
    play.do(kind, 0, leader)
    play.do(Kind.DELIVER, 0, leader)
    play.spread(leader)


# -- random runs -------------------------------------------------------------------------------


class Weather:
    """A random run.  Each seed likes other faults, because a bug needs few kinds of them, but often.

    Some runs lack many kinds altogether, because one fault can undo what another has prepared.  That is swarm
    testing (Groce et al., 2012).  Some keep copies of messages from the beginning until near the end.
    """

    def __init__(self, run: Run, seed: str) -> None:
        self._random = random.Random(seed)
        self._hoards = self._random.random() < 0.3
        withholds_ticks = self._random.random() < 0.4
        self._play = Director(run, lambda: not withholds_ticks or self._random.random() < 0.8)

    def blow(self, moves: int = 40) -> None:
        """Make random moves, and perhaps demand progress of a bare majority."""
        play, choose = self._play, self._random
        table: list[tuple[Topic, int, Callable[[], None]]] = [
            (Topic.ELECTIONS, 6, lambda: play.do(Kind.DELIVER)),
            (Topic.ELECTIONS, 4, play.flush),
            (Topic.ELECTIONS, 4, lambda: self._on_a_link(Kind.DELIVER)),
            (Topic.ELECTIONS, 3, lambda: self._on_a_link(Kind.LOSE)),
            (Topic.ELECTIONS, 2, lambda: self._on_a_link(Kind.DELAY)),
            (Topic.ELECTIONS, 1, lambda: self._on_a_link(Kind.DUPLICATE)),
            (Topic.ELECTIONS, 0 if self._hoards else 2, lambda: self._on_a_link(Kind.LATE)),
            (Topic.ELECTIONS, 1, lambda: play.do(Kind.TIMEOUT, self._any())),
            (Topic.ELECTIONS, 1, lambda: play.do(Kind.TICK, self._any())),
            (Topic.ELECTIONS, 4, lambda: play.do(Kind.TIMEOUT, self._leader())),
            (Topic.ELECTIONS, 3, lambda: play.elect(self._any(), tries=2)),
            (Topic.ELECTIONS, 2, lambda: play.cut_off(*self._minority())),
            (Topic.ELECTIONS, 1, play.cut_off),
            (Topic.ELECTIONS, 2, self._rivals),
            (Topic.WRITES, 2, self._coup),
            (Topic.WRITES, 2, self._overtake),
            (Topic.WRITES, 2, self._comeback),
            (Topic.WRITES, 2, self._straggler),
            (Topic.WRITES, 2, self._unheard),
            (Topic.WRITES, 5, lambda: play.do(Kind.WRITE, self._leader(), choose.choice((1, 1, 2)))),
            (Topic.WRITES, 2, lambda: play.commit(self._leader())),
            (Topic.CRASHES, 2, lambda: play.reboot(self._any())),
            (Topic.CRASHES, 1, lambda: play.do(Kind.CRASH, self._leader())),
            (Topic.CRASHES, 1, lambda: play.do(Kind.FAIL_SAVE, self._any(), choose.choice((1, 1, 2)))),
            (Topic.CRASHES, 2, self._forget),
            (Topic.CRASHES, 1, self._confirm_and_restart),
            (Topic.FIGURE_8, 3, self._brief_reign),
            (Topic.SNAPSHOTS, 4, lambda: play.do(Kind.SNAPSHOT, self._any())),
            (Topic.READS, 4, lambda: play.do(Kind.READ, self._leader())),
            (Topic.READS, 2, self._early_read),
            (Topic.READS, 2, self._overlapping_reads),
        ]
        possible = [(weight, move) for topic, weight, move in table if topic in play.topics]
        factors = choose.choice(((1, 1, 4), (0, 1, 4), (0, 0, 1)))
        weights = [weight * choose.choice(factors) for weight, _ in possible]
        weights[0] = weights[0] or 1
        play.elect(self._any())
        for done, (_, move) in enumerate(choose.choices(possible, weights, k=moves)):
            move()
            if self._hoards:
                self._on_a_link(Kind.DUPLICATE if done < moves * 2 // 3 else Kind.LATE)
            for number, machine in play.world.machines.items():
                if not machine.is_up and choose.random() < 0.3:
                    play.do(Kind.RESTART, number)
        if choose.random() < 0.5:
            play.settle(*self._minority(), is_idle=choose.random() < 0.5)

    def _any(self) -> int:
        return self._random.choice(self._play.servers)

    def _leader(self) -> int:
        return self._play.leader if self._random.random() < 0.75 else self._any()

    def _minority(self) -> set[int]:
        return {
            self._leader() if self._random.random() < 0.5 else self._any() for _ in self._play.servers[1::2]
        }

    def _on_a_link(self, kind: Kind) -> None:
        world = self._play.world
        letters = (world.delayed if kind is Kind.LATE else world.network).in_flight
        if letters:
            letter = self._random.choice(letters)
            self._play.do(kind, letter.sender, self._random.choice((0, letter.receiver, letter.receiver)))

    def _rivals(self) -> None:
        """Let two servers campaign for the same term, if they are in the same one."""
        play = self._play
        one, other = self._random.sample(play.servers, 2)
        play.campaign(one)
        play.campaign(other)
        play.do(Kind.DELAY, other)
        for _ in range(self._random.randint(1, 3)):
            if self._happens(Topic.CRASHES, 0.5):
                self._forget()
            play.do(Kind.DELIVER)
        if Topic.CRASHES in play.topics:
            play.reboot(self._any())
        play.do(Kind.LATE, other)

    def _coup(self) -> None:
        """Replace the leader behind its back, while messages to it are under way.  It keeps a minority."""
        play, old = self._play, self._play.leader
        play.do(Kind.TIMEOUT, old)
        play.do(Kind.DELIVER, old)
        play.do(Kind.DELAY, 0, old)
        self._replace(old)
        play.commit(play.leader)
        play.do(Kind.READ if Topic.READS in play.topics else Kind.WRITE, old, 1)
        if self._random.random() < 0.5:
            play.spread(old)
        if self._random.random() < 0.5:
            play.cut_off()
            play.do(Kind.LATE, 0, old)

    def _side(self, server: int) -> list[int]:
        """Return the largest minority with a server."""
        return [server, *self._random.sample(self._play.others(server), len(self._play.servers) // 2 - 1)]

    def _replace(self, old: int, side: Sequence[int] = ()) -> None:
        """Cut off a server with its side, and elect one of the others."""
        side = side or self._side(old)
        self._play.cut_off(*side)
        self._play.elect(self._random.choice(self._play.others(*side)), tries=3)

    def _comeback(self) -> None:
        """Let a leader lose its office and some entries, lead again, and get messages of its first reign."""
        play, choose, old = self._play, self._random, self._play.leader
        side = self._side(old)
        play.cut_off(*side)
        play.write(old, choose.randint(1, 3))
        if Topic.READS in play.topics:
            play.read(old)
        for _ in range(2):
            play.do(Kind.DUPLICATE)
            play.do(Kind.DELIVER)
        if self._happens(Topic.CRASHES, 0.3):
            play.reboot(old)
        self._replace(old, side)
        play.cut_off(*side[1:])
        play.commit(play.leader)
        play.elect(old, tries=2)
        asks = self._happens(Topic.READS, 0.5)
        if asks:
            play.commit(old)
        play.flush()
        play.cut_off(*self._side(old))
        if asks:
            play.do(Kind.READ, old)
        play.commit(old, choose.randint(1, 2))
        play.cut_off()
        play.do(Kind.LATE)

    def _straggler(self) -> None:
        """Let a server fall behind, with entries of its own if it leads.  Then it catches up a little."""
        play, choose, late = self._play, self._random, self._leader()
        play.cut_off(late)
        play.write(late, choose.randint(1, 4))
        if late == play.leader:
            self._replace(late, [late])
        play.commit(play.leader, choose.randint(1, 2))
        if self._happens(Topic.SNAPSHOTS, 0.7):
            play.do(Kind.SNAPSHOT, play.leader)
        if choose.random() < 0.3:  # the next leader has to search where the logs agree
            play.elect(choose.choice(play.others(late, play.leader)), tries=2)
        away = play.others(late, play.leader)[: len(play.servers) // 2]
        if choose.random() < 0.4:  # the next commit depends on what the straggler says
            play.cut_off(*away)
            play.write(play.leader)
        else:
            play.cut_off()
            play.do(Kind.TIMEOUT, play.leader)
        for _ in range(choose.randint(1, 5)):
            if choose.random() < 0.4:
                play.do(choose.choice((Kind.DUPLICATE, Kind.DUPLICATE, Kind.LOSE)))
            play.do(Kind.DELIVER)
            if self._happens(Topic.READS, 0.3):
                play.do(Kind.READ, play.leader)
            if choose.random() < 0.15:
                self._meanwhile(late)
        if self._happens(Topic.CRASHES, 0.3):
            play.reboot(late)
        if choose.random() < 0.4:
            play.elect(late, tries=2)
        elif choose.random() < 0.25:  # the next election would hide that it is stuck
            play.settle(is_idle=True)

    def _happens(self, topic: Topic, chance: float) -> bool:
        return topic in self._play.topics and self._random.random() < chance

    def _unheard(self) -> None:
        """Lose or hold up the replies of one follower for a while, so that the leader underrates its log."""
        play, choose, leader = self._play, self._random, self._play.leader
        follower = choose.choice(play.others(leader))
        for _ in range(choose.randint(1, 3)):
            play.write(leader)
            play.do(Kind.DELIVER, leader)
            play.do(choose.choice((Kind.LOSE, Kind.DELAY)), follower)
            if choose.random() < 0.6:
                play.do(Kind.DELIVER, 0, leader)
        if Topic.SNAPSHOTS in play.topics:
            play.do(Kind.SNAPSHOT, choose.choice((leader, follower)))
        play.write(leader)
        play.do(Kind.DELIVER, leader, follower)

    def _meanwhile(self, late: int) -> None:
        """Hold up the messages from and to a server, while the others go on."""
        play = self._play
        play.do(Kind.DELAY, late)
        play.do(Kind.DELAY, 0, late)
        play.cut_off(late)
        play.commit(play.leader)
        if Topic.SNAPSHOTS in play.topics:
            play.do(Kind.SNAPSHOT, play.leader)
        play.cut_off()
        play.do(Kind.LATE, late)
        play.do(Kind.LATE, 0, late)

    def _confirm_and_restart(self) -> None:
        """Restart a follower whose confirmation is on its way."""
        play, leader = self._play, self._play.leader
        follower = self._random.choice(play.others(leader))
        play.write(leader)
        play.do(Kind.DELIVER, leader, follower)
        play.reboot(follower)
        play.do(Kind.DELIVER, follower, leader)

    def _overtake(self) -> None:
        """Let a message of the leader arrive after later ones."""
        play, leader = self._play, self._play.leader
        follower = self._random.choice(play.others(leader))
        play.write(leader)
        play.do(self._random.choice((Kind.DELAY, Kind.DUPLICATE)), leader, follower)
        play.write(leader)
        play.flush()
        if Topic.SNAPSHOTS in play.topics:
            play.do(Kind.SNAPSHOT, self._random.choice((leader, follower)))
        play.do(Kind.LATE, leader, follower)

    def _forget(self) -> None:
        """Let a server crash while or right after it handles its messages."""
        play, server = self._play, self._any()
        play.do(Kind.FAIL_SAVE, server, self._random.randint(0, 2))
        play.do(Kind.DELIVER, 0, server)
        play.reboot(server)

    def _early_read(self) -> None:
        """Ask a new leader for a read when only the old one knows of the latest commit."""
        play, old = self._play, self._play.leader
        play.write(old)
        play.do(Kind.DELIVER)
        play.do(Kind.DELIVER)
        play.do(Kind.LOSE)
        play.elect(self._random.choice(play.others(old)), tries=2)
        play.do(Kind.READ, play.leader)

    def _overlapping_reads(self) -> None:
        """Ask for a second read while the replies for the first are on their way, some of them twice."""
        play, leader = self._play, self._play.leader
        if self._random.random() < 0.5:
            play.cut_off(*self._side(leader))
        for _ in range(2):
            play.read(leader)
            play.do(Kind.DUPLICATE, 0, leader)
            play.do(Kind.DELIVER)
        play.do(Kind.LATE, 0, leader)
        play.flush()

    def _brief_reign(self) -> None:
        """Let a new leader get a command, and lose contact at once."""
        leader = self._any()
        self._play.elect(leader, tries=2)
        self._play.do(Kind.WRITE, leader, 1)
        self._play.cut_off(leader)
