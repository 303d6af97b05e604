"""Decides when a write arrives that has already failed for its client.  Sans-IO.

Such a write does harm if it replaces a later one.  Example: a service pauses for a second after the error,
and then registers again.  Whether the old write comes before or after that must not depend on the clock.

So in a search, the write of a service waits until the service has written to the same key again.  The token
then names the move after which it has arrived, its *place*, and a replay keeps that order.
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
from rusd.explore.waits import BUSY_SECONDS, LATE_WRITE, LATE_WRITE_WITH_LEASE


@attrs.define
class _Write:
    """A write that is still on its way.  ``place`` is the last move of its client that a token can name."""

    call: SeenCall
    failed_at: float
    place: MoveName
    is_overtaken: bool = False
    """Whether its client has written something else to one of its keys."""


class LateWrites:
    """The late writes of one run."""

    def __init__(self, script: Script, services: Collection[str]) -> None:
        self.found: Places = ()
        """The writes that have arrived, each with its place."""
        self.misplaced: Departure | None = None
        """The first write that has arrived although its planned place had not come."""
        self.is_waiting = False
        """Whether :meth:`arrange` has kept a write back."""
        self._script = script
        self._services = services
        self._planned = {name: place for name, place in script.plan.places if name.is_late}
        self._writes: dict[MoveName, _Write] = {}
        self._made: set[MoveName] = set()

    @property
    def held_leases(self) -> set[int]:
        """The leases of the writes that only the explorer still holds back.  Their time stands still."""
        return {
            lease
            for write in self._writes.values()
            if write.is_overtaken
            for lease in write.call.access.leases
        }

    def arrange(self, moves: Sequence[Move], now: float, running: Collection[str]) -> tuple[Move, ...]:
        """Return the moves without those that must wait.  The clients in ``running`` can still make calls."""
        waiting, due = set[MoveName](), set[str]()
        for name, write in self._writes.items():
            if name.actor in running and self._must_wait(name, write, now - write.failed_at):
                waiting.add(name)
            elif name in self._planned:
                due.add(name.actor)
        self.is_waiting = bool(waiting)
        # A write that has got to its planned place arrives before the next call of its client.
        waiting.update(
            each.name for each in moves if each.actor in due and each.kind in (Kind.CALL, Kind.EVENT)
        )
        return tuple(each for each in moves if each.name not in waiting)

    def _must_wait(self, name: MoveName, write: _Write, waited: float) -> bool:
        if name in self._planned:
            return self._planned[name] not in self._made and waited < self._script.limits.fault + BUSY_SECONDS
        if not self._waits_for_retry(name) or name in self._script.timings.never_overtaken:
            return False
        return not write.is_overtaken and waited < self._longest_wait(write)

    def _waits_for_retry(self, name: MoveName) -> bool:
        """The write of an actor doesn't wait.  It is a move like any other, whose orders the search tries."""
        return name.actor in self._services and not self._script.plan.hurries_late_writes

    def _longest_wait(self, write: _Write) -> float:
        return self._script.limits.fault * (LATE_WRITE_WITH_LEASE if write.call.access.leases else LATE_WRITE)

    def note_move(self, move: Move, fault: str, call: SeenCall | None, now: float) -> None:
        """Note that a move is made, which carries out ``call`` unless a ``fault`` strikes it."""
        self._made.add(move.name)
        if move.name in self._writes:
            self._note_arrival(move.name, self._writes.pop(move.name), now)
            return
        for name, write in self._writes.items():
            if name.actor == move.actor:
                self._note_move_of_client(write, move, None if fault else call)
        if call is not None and traits_of(fault).answer is Answer.LATE:
            self._writes[move.name.late()] = _Write(call, now, move.name)

    def _note_move_of_client(self, write: _Write, move: Move, call: SeenCall | None) -> None:
        """An equal retry can't be harmed, so the write waits on.  Example: "starting" twice, then "ready"."""
        is_periodic = move.name.series in self._script.periodic
        if call is not None and not _keys_of(call).isdisjoint(_keys_of(write.call)):
            write.place = move.name
            write.is_overtaken |= is_periodic or call.request != write.call.request
        elif move.kind.is_new_work and not is_periodic:  # how many come by the clock differs from run to run
            write.place = move.name

    def _note_arrival(self, name: MoveName, write: _Write, now: float) -> None:
        if not write.is_overtaken and now - write.failed_at >= self._longest_wait(write):
            self._script.timings.never_overtaken.add(name)  # so later runs need not wait
        if name in self._planned and self._planned[name] not in self._made:
            self.misplaced = self.misplaced or Departure(name)
        is_in_token = any(name in (each.at, each.instead) for each in self._script.plan.departures)
        if not is_in_token:
            self.found += ((name, write.place),)


def _keys_of(call: SeenCall) -> set[bytes]:
    return {pattern(each.key) for each in call.access.writes}
