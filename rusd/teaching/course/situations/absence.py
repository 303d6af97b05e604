"""Runs in which S1 is away for a while, and returns to a cluster that has moved on without it.

Many bugs appear only when several rare events hit the same server, which seldom happens if faults are spread
across the cluster.  So nearly all faults here hit S1, while the other servers make its log, term and messages
as stale as possible.  In a cluster of five, S2 is absent too.
"""

import random
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager

from rusd.teaching.course.interface import Message
from rusd.teaching.course.outside import OutsideView
from rusd.teaching.course.progress import Run, Topic
from rusd.teaching.course.situations.director import Director
from rusd.teaching.course.world import Kind, PastMessage, Step

ABSENT = 1

# The number of commands in each of a run's first writes.  Some bugs need more commands than fit in one
# message or pipeline.  Such runs are slow, so they are rare.
_BURSTS = {(): 6, (1, 1, 1, 2, 2, 2): 5, (1, 1, 2, 2, 3, 3): 4, (1, 2, 5, 9, 9): 4, (1, 12, 40): 1}
_UNTIL_QUIET = 12  # deliveries
_DELIVERY_COUNTS = (1, 2, 3, 4, 5, 7, _UNTIL_QUIET, _UNTIL_QUIET, 2 * _UNTIL_QUIET)
_LONG_LEADERSHIP_HEARTBEATS = 20
_MAX_PAST_MESSAGES = 12  # old messages in a row


class Absence:
    """One random run in which S1 leaves and rejoins the cluster up to three times.

    As in :class:`~.weather.Weather`, each run omits some kinds of faults.
    """

    def __init__(self, run: Run, view: OutsideView, seed: str) -> None:
        self._run = run
        self._view = view
        self._world = run.world
        self._random = choose = random.Random(seed)
        bursts = choose.choices(list(_BURSTS), list(_BURSTS.values()))[0]
        self._bursts = iter(choose.sample(bursts, len(bursts)))
        self._withholds_ticks = False
        self._play = Director(run, lambda: not self._withholds_ticks)
        self._all = self._play.servers
        self._voters = len(self._all) // 2  # how many other votes a candidate needs
        self._side, self._rest = self._all[: self._voters], self._all[self._voters :]

        def chance(topic: Topic, *choices: float) -> float:
            return choose.choice(choices) if topic in run.topics else 0

        self._reads = chance(Topic.READS, 0, 0.1, 0.5)
        self._own_snapshots = chance(Topic.SNAPSHOTS, 0, 0.3, 0.7)
        self._other_snapshots = chance(Topic.SNAPSHOTS, 0, 0.25, 0.5, 0.8)
        self._restarts = chance(Topic.CRASHES, 0, 0, 0.05, 0.2)
        self._redeliveries = choose.choice((0, 0.1, 0.4))
        self._timeouts = choose.choice((0, 0, 0, 0.4))
        self._missing_ticks = choose.choice((0, 0.6))

    def play(self) -> None:
        """Run a few absences, then require progress.  Raises :class:`Violation`."""
        choose = self._random.choice
        for at in range(choose((1, 1, 2, 2, 3))):
            began = len(self._run.steps)
            if self._happens(0.7):
                self._lead(is_first=not at)
                self._advance_others(elections=choose((0, 0.7, 1)))
            else:
                if self._play.leader not in self._rest or not self._leads(self._play.leader):
                    self._elect_any(self._rest)
                self._commit(self._all)
                self._advance_others(elections=choose((0, 0, 0.5)), hears=choose((0, 0.5, 0.5)))
            self._reconnect(began)
            choose((self._take_over, self._take_over, self._follow, self._challenge))()
        self._heal()

    # -- the parts of an absence ---------------------------------------------------------------

    def _lead(self, *, is_first: bool) -> None:
        """Make S1 the leader, and usually leave it with uncommitted entries or an unanswered read."""
        play = self._play
        if is_first and self._happens(0.3):
            self._elect_any(self._rest)
            self._write(play.leader)
        if not (self._leads(ABSENT) and play.leader == ABSENT) and not self._elect(ABSENT, self._all):
            self._elect_any(self._all)
        for _ in range(self._random.choice((0, 1, 1, 2))):
            self._commit(self._all)
        if self._happens(0.85):
            self._write(play.leader)
        if self._happens(self._reads):
            play.do(Kind.READ, play.leader)
        if self._side[1:] and self._happens(0.7):
            self._exchange(self._side, self._random.choice((1, 1, _UNTIL_QUIET)))
        self._delay_all()

    def _advance_others(self, *, elections: float, hears: float = 0) -> None:
        """Have the other servers elect leaders, write and compact.

        ``hears`` is the probability that a message reaches S1.  S1's replies are delayed.
        """
        play, rest = self._play, self._rest
        commits = 1 if hears else self._random.choice((0, 0.6, 1))
        for _ in range(self._random.choice((1, 2, 2, 3)) + bool(hears)):
            if self._happens(self._timeouts):
                self._start_election(self._random.choice(self._side))
            if play.leader not in rest or self._happens(elections):
                self._elect_any(rest)
            before = len(self._world.past_messages[ABSENT])
            if self._happens(commits):
                self._commit(rest)
            else:
                self._write(play.leader)
            if self._happens(0.6):
                play.do(Kind.TIMEOUT, play.leader)
            if hears:
                self._deliver(
                    ABSENT,
                    (each for each in self._world.past_messages[ABSENT][before:] if self._happens(hears)),
                )
                if self._happens(0.5):
                    self._deliver(play.leader, self._past_messages(play.leader, ABSENT)[-2:])
            elif self._happens(0.2):
                self._add_faults(ABSENT)
            self._delay_all()

    def _reconnect(self, began: int) -> None:
        """Reconnect S1 to the leader, perhaps only briefly, and make the leader depend on its replies."""
        leader = self._play.leader
        server = ABSENT if self._happens(0.7) else self._side[-1]
        if self._happens(2 * self._restarts):
            self._play.reboot(server)
        if self._happens(2 * self._reads):
            self._play.do(Kind.READ, server)
        if self._happens(0.3):  # first deliver the messages sent during the absence
            waiting = [
                each for each in self._past_messages(server) if each[1][0] > began and self._happens(0.6)
            ]
            self._deliver(server, waiting[-_MAX_PAST_MESSAGES:])
        elif self._happens(0.3):
            self._add_faults(server)
        for _ in range(self._random.choice((0, 1, 1, 1, 1, 2))):
            if self._happens(0.3):
                self._write(leader)
            group = [server, *self._group(leader, self._rest, self._voters - 1 if self._happens(0.6) else 0)]
            self._exchange(
                group, self._random.choice(_DELIVERY_COUNTS), victims=(server, server, server, leader)
            )
            if self._happens(0.2):
                self._commit(self._rest)

    def _take_over(self) -> None:
        """Make S1 the leader while it still has state left over from earlier terms."""
        if self._leads(ABSENT) or not self._elect(ABSENT, self._all):
            return
        if self._happens(2 * self._reads):
            self._play.do(Kind.READ, ABSENT)
        for _ in range(self._random.choice((1, 2))):
            lagging = sorted(self._all[1:], key=lambda each: self._view.servers[each].last)
            size = self._random.randint(1, self._voters)
            group = [ABSENT, *lagging[:size]] if self._happens(0.7) else self._group(ABSENT, self._all, size)
            if self._happens(0.5):
                self._write(ABSENT)
            elif self._happens(0.25):
                for _ in range(_LONG_LEADERSHIP_HEARTBEATS):
                    self._exchange(group, 2)
            if self._happens(0.5):  # redeliver messages from its earlier terms as leader
                self._play.cut_off(*group)
                for receiver, sender in ((group[1], ABSENT), (ABSENT, group[1])):
                    past = self._past_messages(receiver, sender)
                    self._deliver(
                        receiver, sorted(self._sample(past, _MAX_PAST_MESSAGES // 2), key=_position)
                    )
            self._exchange(group, self._random.choice(_DELIVERY_COUNTS), victims=(ABSENT, group[1]))

    def _follow(self) -> None:
        """Keep S1 running as a follower, then redeliver messages from its current term."""
        self._commit(self._all)
        if self._happens(3 * self._restarts):
            self._play.reboot(ABSENT)
        if self._happens(2 * self._reads):
            self._play.do(Kind.READ, ABSENT)
        past = self._sample(self._from_current_term(ABSENT), _MAX_PAST_MESSAGES)
        self._deliver(ABSENT, [*past, *reversed(past)])
        self._delay_all()

    def _challenge(self) -> None:
        """Have a candidate whose log is behind S1's request S1's vote.

        Of all such servers, the one with the most up-to-date log is chosen.
        """
        last = {server: guess.last for server, guess in self._view.servers.items()}
        if worse := [each for each in self._all if last[each] < last[ABSENT]]:
            candidate = max(worse, key=last.__getitem__)
            self._play.cut_off(candidate, ABSENT)
            for _ in range(2):  # the first time, its term may be too low
                self._play.do(Kind.TIMEOUT, candidate)
                self._play.flush()

    def _heal(self) -> None:
        """Heal the cluster and require progress.

        The full check, :meth:`Director.settle`, is slow, so it is skipped if all servers quickly apply a new
        command.
        """
        play, world = self._play, self._world
        if not self._leads(play.leader):
            self._elect_any(self._all)
        play.cut_off()
        play.do(Kind.WRITE, play.leader, 1)
        for _ in range(_UNTIL_QUIET):
            play.flush()
            index = list(world.checker.commands.values())[-1]
            if index and all(machine.applied >= index for machine in world.machines.values()):
                return
            if not self._leads(play.leader):
                break
            play.do(Kind.TIMEOUT, play.leader)
            for server in self._all:
                play.do(Kind.TICK, server)
        play.settle(is_idle=self._happens(0.5))

    # -- the faults ----------------------------------------------------------------------------

    def _add_faults(self, server: int) -> None:
        """Randomly subject ``server`` to rare events, such as snapshots, restarts and old messages."""
        play = self._play
        self._may_compact(server, 0.3)
        if self._happens(self._restarts):
            play.reboot(server)
        if self._happens(self._timeouts / 3):
            self._start_election(server)
        if self._happens(self._reads):
            play.do(Kind.READ, server)
        if self._happens(self._redeliveries):
            past = self._from_current_term(server) if self._happens(0.6) else self._past_messages(server)
            self._deliver(server, self._sample(past, self._random.choice((1, 3, _MAX_PAST_MESSAGES))))

    def _start_election(self, server: int) -> None:
        """Have a server start an election that stalls."""
        away = self._world.network.disconnected
        self._delay_all()
        self._play.cut_off(*self._group(server, self._all, self._random.randint(1, len(self._all) - 1)))
        self._play.do(Kind.TIMEOUT, server)
        for _ in range(self._random.randint(0, 3)):
            self._play.do(Kind.DELIVER)
        self._delay_all()
        self._play.cut_off(*(each for each in self._all if each in away))

    def _past_messages(self, receiver: int, sender: int = 0) -> list[PastMessage]:
        past_messages = self._view.past_messages(self._world, receiver)
        return sorted((each for each in past_messages if sender in (0, each[0].sender)), key=_position)

    def _from_current_term(self, server: int) -> list[PastMessage]:
        term = self._view.servers[server].term
        return [
            (envelope, position)
            for envelope, position in self._past_messages(server)
            if not isinstance(envelope.message, Message) or envelope.message.term == term
        ]

    def _sample(self, past_messages: Sequence[PastMessage], limit: int) -> list[PastMessage]:
        return self._random.sample(past_messages, min(len(past_messages), limit))

    def _deliver(self, server: int, past_messages: Iterable[PastMessage]) -> None:
        with self._perhaps_without_ticks([server]):
            for envelope, position in past_messages:
                self._play.do(Kind.AGAIN, envelope.sender, server, position)
            if self._withholds_ticks:
                self._may_compact(server)

    @contextmanager
    def _perhaps_without_ticks(self, servers: Sequence[int]) -> Iterator[None]:
        """Sometimes withhold these servers' ticks until the block ends, so that their work piles up."""
        if self._withholds_ticks or not servers or not self._happens(self._missing_ticks):
            yield
            return
        self._withholds_ticks = True
        yield
        self._withholds_ticks = False
        for server in servers:
            self._play.do(Kind.TICK, server)

    # -- ordinary work ---------------------------------------------------------------------------

    def _exchange(self, group: Sequence[int], deliveries: int, victims: Sequence[int] = ()) -> None:
        """Exchange messages between the leader and ``group``.

        After each delivery, faults are injected into one of ``victims``.
        """
        play, network = self._play, self._world.network
        play.cut_off(*group)
        heartbeats = 1 + deliveries // _UNTIL_QUIET if victims else 1
        for _ in range(deliveries):
            if not any(map(network.carries, network.in_flight)):
                if not heartbeats:
                    break
                heartbeats -= 1
                play.do(Kind.TIMEOUT, play.leader)
            server = self._random.choice(victims) if victims else 0
            if server and self._happens(self._restarts):
                play.do(Kind.FAIL_SAVE, server, self._random.choice((1, 2, 2, 3)))
            with self._perhaps_without_ticks(group if server else ()):
                play.do(Kind.DELIVER)
                if server:
                    self._end_crash(server)
                    self._add_faults(server)
        self._delay_all()

    def _end_crash(self, server: int) -> None:
        machine = self._world.machines[server]
        if machine.saves_left:
            self._play.do(Kind.FAIL_SAVE if machine.is_up else Kind.RESTART, server)

    def _write(self, leader: int) -> None:
        self._play.do(Kind.WRITE, leader, next(self._bursts, 1))
        if len(self._world.network.in_flight) > 2 * len(self._all):  # the next heartbeat is enough
            self._delay_all()

    def _commit(self, among: Sequence[int]) -> None:
        """Commit commands.  Half of the time, only the leader learns of the commit."""
        play, leader = self._play, self._play.leader
        if self._happens(0.7) or len(self._view.servers[leader].log) <= self._world.checker.commit_index:
            self._write(leader)
        group = among if self._happens(0.5) else self._group(leader, among, self._voters)
        self._exchange(group, _UNTIL_QUIET)
        play.do(Kind.TICK, leader)
        if self._happens(0.5):
            self._exchange(group, 1)
        self._delay_all()
        for server in among:
            self._may_compact(server)

    def _may_compact(self, server: int, factor: float = 1) -> None:
        if self._happens(factor * (self._own_snapshots if server == ABSENT else self._other_snapshots)):
            self._run.do(Step(Kind.SNAPSHOT, server))  # without the tick that Director.do() would add

    def _elect_any(self, among: Sequence[int]) -> None:
        candidates = [each for each in among if len(self._supporters(each, among)) >= self._voters]
        candidate = self._random.choice(candidates)
        if self._leads(candidate):
            if Topic.CRASHES not in self._run.topics:
                return
            self._play.reboot(candidate)
        self._elect(candidate, among)

    def _elect(self, candidate: int, among: Sequence[int]) -> bool:
        """Elect a server with a bare majority, if possible, but hold back its first messages as leader."""
        supporters = self._supporters(candidate, among)
        if len(supporters) < self._voters:
            return False
        self._delay_all()
        self._play.cut_off(candidate, *self._random.sample(supporters, self._voters))
        self._play.elect(candidate)
        self._delay_all()
        return self._play.leader == candidate

    def _supporters(self, candidate: int, among: Sequence[int]) -> list[int]:
        servers = self._view.servers
        return [each for each in among if each != candidate and servers[each].last <= servers[candidate].last]

    def _leads(self, server: int) -> bool:
        return self._view.servers[server].role == "leader"

    def _group(self, server: int, among: Sequence[int], others: int) -> list[int]:
        return [server, *self._random.sample([each for each in among if each != server], others)]

    def _delay_all(self) -> None:
        if self._world.network.in_flight:
            self._play.do(Kind.DELAY)

    def _happens(self, chance: float) -> bool:
        return self._random.random() < chance


def _position(past: PastMessage) -> tuple[int, int]:
    return past[1]
