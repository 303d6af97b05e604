"""Schedules: which move a run makes at each step, and which fault strikes it.  Sans-IO.

By default, the same actor goes on until it can't, and no fault strikes.  A schedule lists only the
*departures* from that.  It refers to moves by name and not by position, so a background call that comes at
another time does not shift it.

When only idle services are left, each of them has one more move, ``a.idle.1``, at which faults can strike.
Such a fault begins an *episode*, in which the names of moves count from 1 again: ``a.after1.put.3f2.1``.
"""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Iterable, Sequence
from enum import IntEnum

import attrs

from rusd.explore.fault_kinds import FAULTS as FAULTS  # noqa: PLC0414 - its path in earlier releases
from rusd.explore.fault_kinds import FORMER_NAMES, FORMS, OTHER_ERRORS, traits_of

_AFTER = ":after:"
_ON = ".on"
_MORE_POLLS = 12
"""The departure to ``MOVE.on`` lets an actor poll so often in a row, so that it can run out of tries."""

_MOVE_NAME = re.compile(r"[a-z]+(\.\w+)+(@\d+)?", re.ASCII)
_EPISODE = re.compile(r"([a-z]+)\.(?:after(\d+)\.)?")


class Kind(IntEnum):
    """The kinds of moves.  Of the moves of one actor, the default is the one that is listed first."""

    RENEWAL = 0  # of a lease or a login; it is not reordered
    CALL = 1
    EVENT = 2  # a watcher gets its next response
    LATE = 3  # a write arrives that has already failed for its client
    POLL = 4  # a call that the actor has made before, so it may be waiting for another actor
    LEASES_END = 5  # the leases of an actor that has ended run out
    SPIN = 6  # a call that the actor has repeated often
    IDLE = 7  # a service has nothing to do


@attrs.frozen
class Move:
    """Something that can happen next, with the faults that can strike it.

    Its name is the same in every run, for example ``a.txn.3f2.1``.  ``text`` says it in words.
    """

    name: str
    actor: str
    kind: Kind = Kind.CALL
    faults: tuple[str, ...] = ()
    text: str = attrs.field(default="", eq=False)


@attrs.frozen
class Departure:
    """When the move ``at`` is to be made, ``to`` happens: a fault, or the move with this name instead."""

    at: str
    to: str

    @property
    def fault(self) -> str:
        """The name of the fault, or "" for a change of order."""
        return self.to if self.to in FORMS else ""

    @property
    def is_at_rest(self) -> bool:
        """Whether this is a fault that strikes an idle service."""
        return self.at.endswith(".idle.1")

    @property
    def is_slow(self) -> bool:
        """Whether this is a fault that lasts, or after which a service must come to rest again."""
        return self.is_at_rest or traits_of(self.fault).is_slow

    @property
    def is_costly(self) -> bool:
        """Whether this is a slow fault, or one of the many that only vary an error."""
        return self.is_slow or self.fault in OTHER_ERRORS

    def may_follow(self, before: Sequence[Departure]) -> bool:
        """Return whether a search adds this departure to those ``before`` it.

        Costly faults would use up the time.  So they come first in their run, and only the calls of the
        recovery of an idle service are explored after them.
        """
        if before and before[0].is_at_rest:
            return not self.is_slow
        return not before or not (self.is_costly or before[0].is_costly)

    def shifted(self, episodes: int) -> Departure:
        """Return the same departure, so many episodes later."""
        return Departure(shifted(self.at, episodes), self.fault or shifted(self.to, episodes))


@attrs.frozen
class Plan:
    """The plan for one run.

    ``expected`` has the names of the possible moves at each step of an earlier run, up to the last departure.
    The run waits for these moves, and does not repeat the earlier one if they don't come.

    ``timers`` has, for some actors, the seconds after which they have made a call by themselves although they
    seemed to wait for an event.

    ``observed`` is the length of the control run in seconds, if the usual one is too short for this schedule.

    ``places`` has the moves of some faults, each with the move that must come before it.
    """

    departures: tuple[Departure, ...] = ()
    expected: Sequence[frozenset[str]] = attrs.field(default=(), eq=False)
    timers: tuple[tuple[str, float], ...] = ()
    observed: float = attrs.field(default=0.0, eq=False)
    places: tuple[tuple[str, str], ...] = attrs.field(default=(), eq=False)

    @property
    def token(self) -> str:
        """The plan as one word that needs no quoting in a shell."""
        places = {at: f"{_AFTER}{place}" for at, place in self.places}
        parts = [
            f"{each.at}={each.to}{places.get(each.at, '') if each.fault else ''}" for each in self.departures
        ]
        parts += [f"{actor}={round(seconds * 1000)}ms" for actor, seconds in self.timers]
        parts += [f"observe={math.ceil(self.observed)}s"] if self.observed else []
        return ",".join(parts) or "default"

    @classmethod
    def from_token(cls, token: str) -> Plan:
        """Return the plan with this :attr:`token`.  Raises :class:`ValueError`."""
        departures, timers, places, observed = [], [], [], 0
        for part in [] if token == "default" else token.split(","):  # noqa: S105 - no secret
            at, _, to = part.partition("=")
            fault, _, place = to.partition(_AFTER)
            if fault in FORMS and _MOVE_NAME.fullmatch(place):
                to = fault
                places.append((at, place))
            if timer := re.fullmatch(r"([a-z]+)=(\d{1,4})ms", part):
                timers.append((at, int(timer[2]) / 1000))
            elif seconds := re.fullmatch(r"observe=(\d{1,5})s", part):
                observed = int(seconds[1])
            elif _MOVE_NAME.fullmatch(at) and (to in FORMS or to in FORMER_NAMES or _MOVE_NAME.fullmatch(to)):
                departures.append(Departure(at, FORMER_NAMES.get(to, to)))
            else:
                raise ValueError(
                    f"{token!r} is no schedule to replay; copy it from the last line of a finding, "
                    "for example a.txn.3f2.1=applied"
                )
        return cls(tuple(departures), timers=tuple(timers), observed=observed, places=tuple(places))


class Scheduler:
    """Makes the choices of one run.  ``actors`` are in the order in which they get their turns."""

    def __init__(self, departures: Sequence[Departure], actors: Sequence[str]) -> None:
        self.left = list(departures)
        """The departures that have not been taken yet."""
        self.offered: list[frozenset[str]] = []
        """The names of the possible moves at each step so far."""
        self.openings: list[tuple[int, Departure]] = []
        """The departures that were possible after the last one that was taken, each with its step."""
        self._first_turns = tuple(actors)
        self._actors = list(actors)  # the one whose turn it is comes first
        self._passed: Counter[str] = Counter()  # how often each move was the default
        self._chosen: Counter[str] = Counter()
        self._may_poll_on = True  # it is offered once, because such runs are slow
        self._polls_left: int | None = None  # until that departure is taken

    def default(self, moves: Sequence[Move]) -> Move:
        """Return the move that is made without a departure."""
        return min(moves, key=self._priority)

    def wanted(self, moves: Sequence[Move]) -> str:
        """Return the name of the move that the schedule wants instead of the default, or ""."""
        name = self.default(moves).name
        at = _visit(name, self._passed[name] + 1)
        return next((each.to for each in self.left if each.at == at and not each.fault), "").removesuffix(_ON)

    def choose(self, moves: Sequence[Move]) -> tuple[Move, str]:
        """Return the next move, and the fault that strikes it or ""."""
        move = self.default(moves)
        self._passed[move.name] += 1
        if move.kind is not Kind.RENEWAL:
            others = {each.name: each for each in moves if each is not move and each.kind <= Kind.POLL}
            others |= self._further_polls(move, others.values())
            if name := self._depart(_visit(move.name, self._passed[move.name]), sorted(others)):
                move = others[name]
                self._polls_left = _MORE_POLLS if name.endswith(_ON) else self._polls_left
        if self._polls_left:
            self._polls_left = self._polls_left - 1 if move.actor == self._actors[0] else 0
        self._chosen[move.name] += 1
        fault = self._depart(_visit(move.name, self._chosen[move.name]), move.faults)
        self.offered.append(frozenset(each.name for each in moves))
        if move.kind is Kind.IDLE:  # so that an episode is the same after any beginning
            self._actors, self._polls_left = list(self._first_turns), None
        elif move.kind is not Kind.RENEWAL or fault:
            first = self._actors.index(move.actor) + traits_of(fault).pauses
            self._actors = self._actors[first:] + self._actors[:first]
        return move, fault

    def _further_polls(self, default: Move, others: Iterable[Move]) -> dict[str, Move]:
        """Offer that an actor polls on when its turn ends, because some give up after a few attempts."""
        polls = [each for each in others if each.kind is Kind.POLL and each.actor == self._actors[0]]
        if not polls or not self._may_poll_on or default.actor == self._actors[0]:
            return {}
        self._may_poll_on = False
        poll = min(polls, key=self._priority)
        return {poll.name + _ON: poll}

    def _priority(self, move: Move) -> tuple[int, int, int, str]:
        turn = self._actors.index(move.actor)
        polls_on = self._polls_left and not turn and move.kind is not Kind.LEASES_END
        # Actors that poll take turns, or one of them would run for ever.
        if move.kind >= Kind.POLL and not polls_on:
            return move.kind, (turn - 1) % len(self._actors), move.kind, move.name
        return min(move.kind, Kind.CALL), turn, move.kind, move.name

    def _depart(self, at: str, possible: Sequence[str]) -> str:
        """Return which of ``possible`` the schedule wants at this point, or ""."""
        for departure in self.left:
            if departure.at == at and departure.to in possible:
                self.left.remove(departure)
                self.openings.clear()
                self._may_poll_on = True
                return departure.to
        if self._polls_left is None:
            self.openings += [(len(self.offered), Departure(at, to)) for to in possible]
        return ""


def shifted(name: str, episodes: int) -> str:
    """Return the name that a move has so many episodes later."""
    episode = episode_of(name) + episodes
    return _EPISODE.sub(rf"\1.after{episode}." if episode else r"\1.", name, count=1)


def stem(name: str) -> str:
    """Return the name of a move without its episode and its number, for example ``a.put.3f2``."""
    return shifted(name, -episode_of(name)).rpartition(".")[0]


def episode_of(name: str) -> int:
    """Return in which episode a move is made."""
    found = _EPISODE.match(name)
    assert found is not None
    return int(found[2] or 0)


def _visit(name: str, count: int) -> str:
    """Name one of the steps at which a move is considered.  A move that was passed over comes again."""
    return name if count == 1 else f"{name}@{count}"
