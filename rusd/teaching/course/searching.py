"""Searches for failures by trying short sequences of moves (high-level steps) after scripted and random runs.

A learner's server can't be cloned, so the search returns to a state by replaying the steps that led to it.

There are far too many sequences to try them all.  So each move gets several descriptions, from coarse to
fine: the coarsest is roughly the kind of move, and finer ones add the servers' estimated state.  A move has
the highest priority if even its coarsest description is new, and is skipped if its finest description was
already tried.  This is best-first width search (Lipovetzky and Geffner, 2017).
"""

import heapq
import random
from collections.abc import Hashable, Iterator, Sequence
from itertools import count, takewhile
from typing import NamedTuple

from rusd.teaching.course.outside import OutsideView
from rusd.teaching.course.progress import Run, Topic
from rusd.teaching.course.situations import Director, Situation, Weather
from rusd.teaching.course.world import Kind, Step

_MAX_MOVES = 50  # in one run
_MAX_PATH_STEPS = 250  # a longer path is too expensive to replay
_MAX_PAST_MESSAGES = 24  # earlier messages to one server
_MAX_SAVES = 3  # how many of one server's saves in one move are tried with a crash


class Move(NamedTuple):
    """A high-level step on ``server``.  If ``crash`` is set, a server crashes during a save and restarts."""

    name: str
    server: int
    group: tuple[int, ...] = ()  # the servers that take part, or a message's sender, step and position
    crash: tuple[int, int] | None = None  # the server, and which of its saves


Descriptions = Sequence[Hashable]
"""The descriptions of a move, from coarsest to finest."""


class Search:
    """The state of a search, which performs one run per call to :meth:`next_run`.

    The first runs play the ``scripts``.  Later runs start with a deferred move or with random steps.
    """

    def __init__(self, scripts: Sequence[Situation], seed: str) -> None:
        self._scripts = list(scripts)
        self._random = random.Random(seed)
        self._runs = 0
        self._min_runs = len(scripts) + 10
        self._tried: set[Hashable] = set()
        self._queued: set[Hashable] = set()
        self._order = count()
        # A heap of deferred moves, ordered by novelty and path length, each with the steps that lead to it.
        self._deferred: list[tuple[int, int, int, Sequence[Step], Move, Descriptions, int]] = []

    @property
    def has_done_min_runs(self) -> bool:
        """Whether the search has done its minimum number of runs: one per script, plus ten."""
        return self._runs >= self._min_runs

    def next_run(self, run: Run, view: OutsideView) -> None:
        """Bring the cluster into a starting state, try new moves from there, and then require progress.

        Raises :class:`Violation` if a rule is violated.
        """
        self._runs += 1
        play = Director(run)
        latest: dict[int, Hashable] = {}  # the last move on each server, and what the server did in it
        moves = self._begin(run, view, play, latest)
        for _ in range(moves):
            chosen = self._choose(run, view, latest)
            if chosen is None:
                break
            self._make(run, view, play, chosen, latest)
        if moves == 0 or self._random.random() < 0.3:
            _deliver_all(play, view)
        # Sometimes exclude the leader, to reveal what the other servers have kept.
        away = [play.leader] if self._random.random() < 0.5 else []
        play.settle(*away, is_idle=self._random.random() < 0.5)

    def _begin(self, run: Run, view: OutsideView, play: Director, latest: dict[int, Hashable]) -> int:
        """Run a script, a deferred move, or random steps.  Return how many moves should follow."""
        moves = self._random.randint(0, _MAX_MOVES)
        if self._scripts:
            self._scripts.pop()(play)
            self._prepare(play)
            self._choose(run, view, latest)  # only to queue the moves from this state
            return 0
        if not (self._runs % 3 and (deferred := self._next_deferred())):
            Weather(run, f"search {self._runs}").wander(self._random.randint(0, 8))
            self._prepare(play)
            return moves
        path, move, descriptions = deferred
        for step in path:
            run.do(step)
        for machine in run.world.machines.values():
            machine.unanswered = None  # the path already includes its ticks
        self._make(run, view, play, (move, descriptions), latest)
        if not move.crash:
            return moves
        # Make the server the leader, because that best reveals the state that it recovered from disk.
        play.cut_off()
        play.spread(play.leader)
        play.elect(move.crash[0])
        play.commit(play.leader)
        return self._random.randint(0, 3)

    def _prepare(self, play: Director) -> None:
        for server, machine in play.world.machines.items():
            if not machine.is_up:
                play.do(Kind.RESTART, server)
        play.do(Kind.DELAY)

    def _next_deferred(self) -> tuple[Sequence[Step], Move, Descriptions] | None:
        while self._deferred:
            *_, path, move, descriptions, level = heapq.heappop(self._deferred)
            if descriptions[level] not in self._tried:
                return path, move, descriptions
        return None

    def _level(self, descriptions: Descriptions) -> int:
        """Return the index of a move's first untried description.  The lower it is, the more novel the move.

        If all descriptions were tried, the result is their number.
        """
        return len(list(takewhile(self._tried.__contains__, descriptions)))

    def _defer(self, path: Sequence[Step], move: Move, descriptions: Descriptions, level: int) -> None:
        """Queue an untried move for a later run."""
        if level < len(descriptions) and descriptions[level] not in self._queued:
            self._queued.add(descriptions[level])
            rank = level - bool(move.crash)  # there are few crashes, and no other move is like them
            heapq.heappush(
                self._deferred, (rank, len(path), next(self._order), path, move, descriptions, level)
            )

    def _choose(
        self, run: Run, view: OutsideView, latest: dict[int, Hashable]
    ) -> tuple[Move, Descriptions] | None:
        """Return one of the most novel moves, and queue the others for later."""
        summaries = {server: view.server_summary(run.world, server) for server in view.servers}
        whole, path = frozenset(summaries.values()), _path(run)
        newest: dict[str, list[tuple[Move, Descriptions]]] = {}
        best = 3
        # Describing every old message takes longer than a move, so only offer one server's messages.
        receiver = self._random.choice([*view.servers, *list(latest)[-1:] * 2])
        for move, coarse in _moves(run, view, summaries, receiver):
            own = summaries[move.server]
            descriptions = (
                coarse,
                (1, coarse, latest.get(move.server)),
                (2, coarse, own),
                (3, coarse, own, whole),
            )
            level = self._level(descriptions)
            if path is not None:
                self._defer(path, move, descriptions, level)
            if level < best:
                best, newest = level, {}
            if level == best:
                newest.setdefault(move.name, []).append((move, descriptions))
        return self._random.choice(self._random.choice(list(newest.values()))) if newest else None

    def _make(
        self,
        run: Run,
        view: OutsideView,
        play: Director,
        chosen: tuple[Move, Descriptions],
        latest: dict[int, Hashable],
    ) -> None:
        """Make a move, and queue variants of it in which a server crashes during one of its saves."""
        move, descriptions = chosen
        self._tried.update(descriptions)
        path = _path(run) if Topic.CRASHES in run.topics and move.crash is None else None
        before = {server: view.server_summary(run.world, server) for server in view.servers}
        had_entries = {server: bool(guess.log) for server, guess in view.servers.items()}
        view.actions.clear()
        _perform(play, move)
        latest.pop(move.server, None)
        for server in view.servers:
            actions = frozenset(what for who, what in view.actions if who == server)
            if actions and server != move.server:
                latest[server] = actions
            if path is None:
                continue
            saves = view.actions[server, "saves"]
            for save in range(1, min(saves, _MAX_SAVES) + 1):
                coarse = actions - {"is copied"}, saves, save, had_entries[server]
                crashed = (coarse, (1, coarse, before[server]), (2, coarse, before[server], move.name))
                self._defer(path, move._replace(crash=(server, save)), crashed, self._level(crashed))
        actions = frozenset(what for who, what in view.actions if who == move.server)
        latest[move.server] = descriptions[0] if move.name == "deliver" else move.name, actions


def _path(run: Run) -> Sequence[Step] | None:
    """Return the steps so far, or None if replaying them would take too long."""
    if len(run.steps) > _MAX_PATH_STEPS or len(run.small_steps) > len(run.steps):  # after settling
        return None
    return tuple(run.steps)


def _moves(
    run: Run, view: OutsideView, summaries: dict[int, Hashable], receiver: int
) -> Iterator[tuple[Move, Hashable]]:
    """Return the moves that are possible now, each with its coarsest description."""
    world, topics = run.world, run.topics
    servers, members = list(view.servers), world.checker.membership.members
    for envelope, position in view.past_messages(world, receiver)[-_MAX_PAST_MESSAGES:]:
        yield Move("deliver", receiver, (envelope.sender, *position)), view.message_summary(world, envelope)
    for server, guess in view.servers.items():
        machine = world.machines[server]
        yield Move("time out", server), ("time out", guess.role)
        if Topic.CRASHES in topics:
            yield Move("restart", server), ("restart", guess.role)
        if Topic.SNAPSHOTS in topics and machine.applied > machine.snapshot_index:
            yield Move("snapshot", server), ("snapshot", guess.role, machine.applied < len(guess.log))
        others = [each for each in servers if each != server]
        # Bare majorities.  With five servers, these are four of the six.
        voters = [each for each in others if each in members]
        majorities = [(server, *(voters * 2)[at : at + len(members) // 2]) for at in range(len(voters))]
        if guess.role != "leader":
            for group in majorities:
                can_win = all(view.servers[each].last <= guess.last for each in group)
                yield (
                    Move("elect", server, group),
                    ("elect", can_win, min(guess.times_elected, 1), guess.has_restarted),
                )
            continue
        is_deposed = guess.term < world.checker.term
        yield Move("write", server), ("write", is_deposed)
        if Topic.MEMBERS in topics:
            for other in servers:
                is_member = other in members
                coarse = "change", is_deposed, is_member, other == server, len(members)
                yield Move("remove" if is_member else "add", server, (other,)), coarse
        if Topic.READS in topics:
            yield Move("read", server), ("read", is_deposed, machine.applied < world.checker.commit_index)
        for other in others:
            needs_snapshot = len(view.servers[other].log) < machine.snapshot_index
            yield Move("spread", server, (server, other)), ("spread", needs_snapshot, summaries[other])
        for group in majorities:
            yield Move("commit", server, group), ("commit", is_deposed, guess.times_elected > 1)


def _deliver_all(play: Director, view: OutsideView) -> None:
    """Redeliver all earlier messages, first in order and then in reverse.

    An old message often has no visible effect.  Using both orders delivers every message after every other
    one.
    """
    for server in play.servers:
        past_messages = sorted(
            (position, envelope.sender)
            for envelope, position in view.past_messages(play.world, server)[-_MAX_PAST_MESSAGES:]
        )
        for position, sender in [*past_messages, *reversed(past_messages)]:
            play.do(Kind.AGAIN, sender, server, position)


def _perform(play: Director, move: Move) -> None:
    """Make a move, then delay the messages still in flight so that later moves can deliver them."""
    name, server, group, crash = move
    if crash:
        play.do(Kind.FAIL_SAVE, *crash)
    match name:
        case "deliver":
            play.do(Kind.AGAIN, group[0], server, group[1:])
        case "time out":
            play.do(Kind.TIMEOUT, server)
        case "restart":
            play.reboot(server)
        case "snapshot":
            play.do(Kind.SNAPSHOT, server)
        case "write":
            play.write(server)
        case "read":
            play.read(server)
        case "add" | "remove":
            play.ask(Kind.ADD if name == "add" else Kind.REMOVE, server, group[0])
        case "elect":
            play.cut_off(*group)
            play.elect(server)
        case _:
            play.cut_off(*group)
            if name == "commit":
                play.write(server)
            else:
                play.do(Kind.TIMEOUT, server)
            play.flush()
    if crash:
        play.reboot(crash[0])
    if play.world.network.in_flight:
        play.do(Kind.DELAY)
