"""Executes a run's steps, and checks that the cluster makes progress once the faults have ended.

The bounds are in ticks, so they are the same on every machine.  They are documented on the stages' pages.
"""

from collections import deque
from collections.abc import Iterator
from enum import Flag, auto
from itertools import chain, count

import attrs

from rusd.base.words import counted
from rusd.teaching.course.interface import (
    ELECTION_TICKS,
    LEADERS_MESSAGES,
    AppendEntries,
    AppendEntriesReply,
    Entry,
    RequestVote,
    RequestVoteReply,
)
from rusd.teaching.course.membership import MIN_MEMBERS, is_majority
from rusd.teaching.course.rules import COMPACTION, FAST_REPAIR, PROGRESS, Violation
from rusd.teaching.course.wording import label, name, names
from rusd.teaching.course.world import FAULT_FREE_KINDS, Kind, Machine, Step, World


class Topic(Flag):
    """The topics that a stage covers, besides elections."""

    ELECTIONS = 0
    WRITES = auto()
    CRASHES = auto()
    FIGURE_8 = auto()
    SNAPSHOTS = auto()
    READS = auto()
    MEMBERS = auto()


@attrs.frozen
class Bounds:
    """Limits on how long a cluster may take to make progress.

    A Raft with random timeouts can be slow through bad luck alone.  In the worst case, only one of three
    servers can win, each election takes 13 ticks, and one election in five succeeds.  The limit in ``ticks``
    is long enough for 70 such elections.
    """

    ticks: int = 1000
    ticks_per_command: int = 10  # for a leader that goes back, and then forward, by one entry per heartbeat
    quiet_ticks: int = 45
    retry_ticks: int = 50
    operator_ticks: int = 10
    repair_ticks: int = 50
    repair_steps: int = 100  # each heartbeat can start another search, so ticks alone let a slow one pass
    kept_entries: int = 50


class Run:
    """Executes steps in a simulated cluster and records them.

    ``small_steps`` records the same run, but replaces cluster-wide ticks with timeouts on the servers that
    sent something.  Replaying it doesn't always reproduce the run, but it can be shrunk much further.

    If ``numbers_steps`` is true, steps are numbered so that :attr:`Kind.AGAIN` can refer to them.
    """

    def __init__(self, world: World, topics: Topic, bounds: Bounds, *, numbers_steps: bool = False) -> None:
        self.world = world
        self.topics = topics
        self.steps: list[Step] = []
        self.small_steps: list[Step] = []
        self._numbers_steps = numbers_steps
        self.last_begins = 0  # where the last step begins in `small_steps`
        self._bounds = bounds
        self._leader = self._term = 0  # the latest ones since the faults have ended
        self._quiet = 0  # ticks since the last sign of another election or leader
        self._is_deposed = False
        self._rival = ""  # a description of that sign
        self._led_at: dict[int, int] = {}  # the tick of each server's latest message as a leader
        self._cause = ""  # a sentence about a likely cause of the elections

    def start(self, seed: str) -> None:
        """Start the servers.  Raises :class:`Violation`."""
        try:
            self.world.start(seed)
        finally:
            self.world.observer.stepped(self.world, None)

    def do(self, step: Step) -> None:
        """Execute a step.  Raises :class:`Violation` if the step violates a rule."""
        if self._numbers_steps:
            step = step._replace(number=len(self.steps) + 1)
        if step.kind in FAULT_FREE_KINDS and not self._can_do_without(step):
            step = step._replace(group=())
        self.steps.append(step)
        self.last_begins = len(self.small_steps)
        try:
            if step.kind not in FAULT_FREE_KINDS:
                self._small(step)
            elif step.kind in {Kind.SETTLE, Kind.CHANGE}:
                self._settle(step)
            elif step.kind is Kind.REPAIR:
                self._repair(step)
            else:
                self._compact(step)
        finally:
            self.world.observer.stepped(self.world, step)

    def _can_do_without(self, period: Step) -> bool:
        """Return whether the cluster can make progress without the servers in ``period.group``.

        If the membership can change, the other servers must be a majority, and no change may be pending.
        """
        if Topic.MEMBERS not in self.topics:
            return True
        checker = self.world.checker
        present = self.world.machines.keys() - period.group
        return checker.has_settled_members and is_majority(present, checker.membership.members)

    def _small(self, step: Step) -> None:
        self.small_steps.append(step)
        self.world.do(step)

    def _settle(self, step: Step) -> None:
        """Require the servers outside ``step.group`` to elect a stable leader that serves clients."""
        served = ticks = 0
        problems: Iterator[str] = iter(())
        problem = ""
        membership = self.world.checker.membership
        adds = step.server not in membership.members
        for ticks in self._fault_free_ticks(step):  # noqa: B007 - the message needs it
            if not self._leader:
                problem = self._no_leader()
                continue
            if served != self._term:
                served, problems = self._term, self._clients(step)
                if step.kind is Kind.CHANGE:
                    problems = chain(self._operator(step.server, adds=adds), problems)
            problem = next(problems, "")
            if self._leader not in membership.members:
                problem = f"no member has taken over from {name(self._leader)}, which has been removed"
            if self._quiet < self._bounds.quiet_ticks:
                problem = f"no leader has lasted for {self._bounds.quiet_ticks} ticks{self._rival}"
                problem += self._cause
            if not problem:
                return
        raise Violation(PROGRESS, f"after {ticks} ticks without a fault, {problem}")

    def _no_leader(self) -> str:
        if not self.world.checker.led:
            return "there is no leader: no server has sent an AppendEntries"
        return (
            "there is no leader: no connected server has sent an AppendEntries since the faults ended."
            " A heartbeat must be an AppendEntries too, because the grader can't read your own message types"
        )

    def _operator(self, member: int, *, adds: bool) -> Iterator[str]:
        """Repeatedly ask the leader for a membership change.  Yields once per tick until it is applied."""
        membership = self.world.checker.membership
        for tick in count():
            if (member in membership.members) == adds or (
                not adds and len(membership.members) <= MIN_MEMBERS
            ):
                return
            if tick % self._bounds.operator_ticks == 0:
                self._small(Step(Kind.ADD if adds else Kind.REMOVE, self._leader, member))
            text = f"{name(self._leader)} has not {'added' if adds else 'removed'} {name(member)}"
            yield f"{text}. A leader must make a change even if no new command arrives"

    def _behind(self, index: int, away: tuple[int, ...]) -> list[int]:
        """Return the connected members that haven't applied entry ``index``, or all of them if it is 0."""
        machines, members = self.world.machines, self.world.checker.membership.members
        return [each for each in members if each not in away and not 0 < index <= machines[each].applied]

    def _clients(self, step: Step) -> Iterator[str]:
        """Simulate the leader's clients, yielding a description of what they are waiting for on each tick."""
        if Topic.WRITES not in self.topics:
            return
        checker, leader = self.world.checker, self.world.machines[self._leader]
        reads: list[int] = []
        is_idle = bool(step.other)
        if is_idle:  # a new command would hide a leader that is stuck without one
            if last := checker.last_entries.get(self._term):
                while behind := self._behind(last.index, step.group):
                    yield f"the leader's entry {label(last)} has not been applied on {names(behind)}"
            if Topic.READS in self.topics:
                yield from self._retry_read(leader)
                reads.append(self._read())  # the command's commit overtakes it
        command = self._write()
        while behind := self._behind(checker.commands[command], step.group):
            yield f"the command {command} has not been applied on {names(behind)}"
        if Topic.READS in self.topics:
            reads += [self._read(), self._read()]
            yield f"{name(leader.number)} has not answered read {reads[-1]}"
            reads.append(self._read())
            for read in reads:
                while read not in leader.answered:
                    yield f"{name(leader.number)} has not answered read {read}"

    def _retry_read(self, leader: Machine) -> Iterator[str]:
        """Retry a read until it succeeds.  A new leader may ignore reads until it knows its commit index."""
        reads: list[int] = []
        for tick in count():
            if tick % self._bounds.retry_ticks == 0:
                reads.append(self._read())
            if leader.answered.intersection(reads):
                return
            text = (
                f"{name(leader.number)} is the leader, but has not answered read {reads[0]} or any later one"
            )
            yield f"{text}. A leader must answer reads even if no new command arrives"

    def _repair(self, step: Step) -> None:
        """Require ``step.server`` to quickly apply one of the entries that it missed."""
        follower = self.world.machines[step.server]
        before = follower.applied
        served = began = 0
        tried: list[int] = []  # the decreasing values of prevLogIndex that this leader tried
        for tick in self._fault_free_ticks(step):
            if follower.applied > before:
                return
            if served != self._term:
                served, began, tried = self._term, tick, []
                self._write()
            for _, receiver, message, *_ in self.world.network.in_flight:
                is_try = (
                    receiver == step.server and isinstance(message, AppendEntries) and message.term == served
                )
                if is_try and (not tried or message.prevLogIndex < tried[-1]):
                    tried.append(message.prevLogIndex)
            leader, steps = name(self._leader), len(tried) - 1
            if steps > self._bounds.repair_steps:
                text = f"{leader} lowered prevLogIndex for {name(step.server)}"
                text += f" {steps} times, but only from {tried[0]} to {tried[-1]}"
            elif served and not self._is_deposed and tick - began >= self._bounds.repair_ticks:
                text = f"{leader} has been the leader for {tick - began} ticks without a fault"
                text += f", but {name(step.server)} has not applied any of the entries that it missed"
            else:
                continue
            if steps > 2 and tried[0] - tried[-1] == steps:
                text += f". {leader} goes back one entry at a time"
            raise Violation(FAST_REPAIR, text)

    def _compact(self, step: Step) -> None:
        """Require each server to drop the entries in its snapshot from disk during a fault-free period."""
        self._settle(step)
        for machine in self.world.machines.values():
            kept = sum(entry.index <= machine.snapshot_index for entry in _entries_in(machine.saved, set()))
            if kept > self._bounds.kept_entries:
                text = f"{name(machine.number)}'s disk still has {kept} entries"
                raise Violation(
                    COMPACTION, f"{text} that its snapshot up to entry {machine.snapshot_index} replaces"
                )

    def _write(self) -> str:
        self.small_steps.append(Step(Kind.WRITE, self._leader, 1))
        return self.world.write(self.world.machines[self._leader])

    def _read(self) -> int:
        self.small_steps.append(Step(Kind.READ, self._leader))
        return self.world.read(self.world.machines[self._leader])

    def _fault_free_ticks(self, step: Step) -> Iterator[int]:
        """Heal all servers except ``step.group``, and run ticks until the time limit.

        Each tick delivers the messages sent in the previous one.
        """
        world = self.world
        self._leader = self._term = self._quiet = 0
        self._rival = self._cause = ""
        self._led_at.clear()
        self._small(Step(Kind.DISCONNECT, group=step.group))
        for number, machine in world.machines.items():
            if number not in step.group and (machine.saves_left or not machine.is_up):
                self._small(Step(Kind.FAIL_SAVE if machine.is_up else Kind.RESTART, number))
        timeouts = {number: Step(Kind.TIMEOUT, number) for number in world.machines}
        for tick in range(self._bounds.ticks + self._bounds.ticks_per_command * len(world.checker.commands)):
            world.observer.stepped(world, step, tick)
            if world.network.in_flight:
                self._small(Step(Kind.DELIVER))
            for number, machine in world.machines.items():
                self.small_steps.append(timeouts[number])
                if not world.tick(machine):
                    self.small_steps.pop()
            self._track_leader(step.group, tick)
            yield tick + 1

    def _track_leader(self, away: tuple[int, ...], tick: int) -> None:
        """Infer the current leader from this tick's messages."""
        self._quiet += 1
        members = self.world.checker.membership.members
        for sender, receiver, message, _, _ in self.world.network.in_flight:
            if sender in away:
                continue
            if isinstance(message, LEADERS_MESSAGES):
                self._led_at[sender] = tick
                if message.term > self._term:
                    self._leader, self._term, self._quiet, self._is_deposed = sender, message.term, 0, False
                elif message.term < self._term and sender in members:
                    self._quiet, self._rival = (
                        0,
                        f": {name(sender)} still acts as leader of term {message.term}",
                    )
            elif isinstance(message, (RequestVote, RequestVoteReply, AppendEntriesReply)):
                self._is_deposed |= message.term > self._term
                if isinstance(message, RequestVote) and sender in members:
                    self._quiet, self._rival = 0, f": the elections have reached term {message.term}"
                    self._note_early_election(sender, tick)
                elif isinstance(message, RequestVoteReply) and receiver not in members and not self._cause:
                    self._cause = (
                        f". {name(sender)} answers a RequestVote from {name(receiver)}, which is not a member"
                    )

    def _note_early_election(self, candidate: int, tick: int) -> None:
        """Record a hint for the learner if a former leader starts an election too soon after its heartbeat.

        The hint is needed because a trace doesn't show election timers.
        """
        if candidate in self._led_at and (waited := tick - self._led_at[candidate]) < ELECTION_TICKS:
            self._cause = (
                f". {name(candidate)} started an election only {counted(waited, 'tick')} after"
                " its last heartbeat, so check that a leader resets its election timer when it steps down"
            )


def _entries_in(value: object, seen: set[int]) -> set[Entry]:
    """Recursively collect the log entries in a saved value."""
    if isinstance(value, Entry):
        return {value}
    if id(value) in seen:
        return set()
    seen.add(id(value))
    if isinstance(value, list | tuple | set | deque):
        return {entry for part in value for entry in _entries_in(part, seen)}
    named = value if isinstance(value, dict) else getattr(value, "__dict__", {})
    return {entry for part in named.values() for entry in _entries_in(part, seen)}
