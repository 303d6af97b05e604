"""Decides when a write arrives that has already failed for its client.  Sans-IO.

Such a write does harm if it replaces a later one.  Example: a service pauses for a second after the error,
and then registers again.  Whether the old write comes before or after that must not depend on the clock.

So in a search, the write of a service waits until the service has written the same key again.  The token then
names the move after which it has arrived, its *place*, and a replay keeps that order.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

import attrs

from rusd.control.calls import SeenCall
from rusd.explore.fault_kinds import Answer, traits_of
from rusd.explore.runs.script import Script
from rusd.explore.schedules.keys import pattern
from rusd.explore.schedules.names import MoveName
from rusd.explore.schedules.schedule import Departure, Kind, Move, Places
from rusd.explore.waits import BUSY_SECONDS, LATE_WRITE


@attrs.define
class _Write:
    """A write that is still on its way.  ``place`` is the last move of its client that a token can name."""

    failed_at: float
    keys: frozenset[bytes]
    place: MoveName
    is_overtaken: bool = False
    """Whether its client has written one of its keys again."""


class LateWrites:
    """The late writes of one run."""

    def __init__(self, script: Script) -> None:
        self.found: Places = ()
        """The writes that have arrived, each with its place."""
        self.misplaced: Departure | None = None
        """The first write that has arrived although its planned place had not come."""
        self.is_waiting = False
        """Whether :meth:`arrange` has kept a write back."""
        self._script = script
        self._planned = {name: place for name, place in script.plan.places if name.is_late}
        self._writes: dict[MoveName, _Write] = {}
        self._made: set[MoveName] = set()

    def arrange(
        self, moves: Sequence[Move], now: float, *, running: Collection[str], has_actors: bool
    ) -> tuple[Move, ...]:
        """Return the moves without those that must wait.  The clients in ``running`` can still make calls."""
        waiting, due = set[MoveName](), set[str]()
        for name, write in self._writes.items():
            if name.actor in running and self._must_wait(name, write, now, has_actors=has_actors):
                waiting.add(name)
            elif name in self._planned:
                due.add(name.actor)
        self.is_waiting = bool(waiting)
        # A write that has got to its planned place arrives before the next call of its client.
        waiting.update(
            each.name for each in moves if each.actor in due and each.kind in (Kind.CALL, Kind.EVENT)
        )
        return tuple(each for each in moves if each.name not in waiting)

    def _must_wait(self, name: MoveName, write: _Write, now: float, *, has_actors: bool) -> bool:
        patience, waited = self._script.limits.fault, now - write.failed_at
        if name in self._planned:
            return self._planned[name] not in self._made and waited < patience + BUSY_SECONDS
        # Beside actors, the write is a move like any other, whose orders the search tries.
        if has_actors or write.is_overtaken or self._script.plan.hurries_late_writes:
            return False
        in_vain = self._script.timings.waits_elsewhere
        if waited >= LATE_WRITE * patience:
            in_vain.add((name.actor, name))  # the service doesn't retry, so later runs need not wait
        return (name.actor, name) not in in_vain

    def note_move(self, move: Move, fault: str, call: SeenCall | None, now: float) -> None:
        """Note that a move is made, which carries out ``call`` unless a ``fault`` strikes it."""
        self._made.add(move.name)
        if move.name in self._writes:
            self._note_arrival(move.name, self._writes.pop(move.name))
            return
        keys = frozenset(pattern(each.key) for each in call.access.writes) if call else frozenset()
        for name, write in self._writes.items():
            if name.actor == move.actor:
                self._note_move_of_client(
                    write, move, overtakes=not fault and not keys.isdisjoint(write.keys)
                )
        if traits_of(fault).answer is Answer.LATE:
            self._writes[move.name.late()] = _Write(now, keys, move.name)

    def _note_move_of_client(self, write: _Write, move: Move, *, overtakes: bool) -> None:
        write.is_overtaken |= overtakes
        # How many other moves come by the clock differs from run to run.
        if overtakes or (move.kind.is_new_work and move.name.series not in self._script.periodic):
            write.place = move.name

    def _note_arrival(self, name: MoveName, write: _Write) -> None:
        if name in self._planned and self._planned[name] not in self._made:
            self.misplaced = self.misplaced or Departure(name)
        is_in_token = any(name in (each.at, each.instead) for each in self._script.plan.departures)
        if not is_in_token:
            self.found += ((name, write.place),)
