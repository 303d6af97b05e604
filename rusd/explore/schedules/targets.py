"""Which kinds of calls each fault can hit, and at which of them it was tried.  Sans-IO."""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from typing import NamedTuple

from rusd.explore.fault_kinds import FORMS, OTHER_ERRORS
from rusd.explore.schedules.equivalence import Trace
from rusd.explore.schedules.keys import pattern
from rusd.explore.schedules.names import Series
from rusd.explore.schedules.schedule import Departure

_NUMBER = re.compile(rb"\d+")


class CallKind(NamedTuple):
    """The calls of an actor with one method, and with keys that differ only in numbers and ids.

    Its events are one more kind, and so is the time in which it is idle.
    """

    actor: str
    method: str
    keys: bytes

    @property
    def is_of_lease(self) -> bool:
        """Whether its method belongs to etcd's service for leases, all of whose names begin alike."""
        return self.method.startswith("lease")


class Target(NamedTuple):
    """A form of a fault at a kind of call."""

    fault: str
    call: CallKind


class Targets:
    """The targets of one search."""

    def __init__(self) -> None:
        self.is_incomplete = False
        """Whether a control run has shown new activities, whose calls no run of the search has seen yet."""
        self._kinds: dict[Series, CallKind] = {}
        self._texts: dict[CallKind, str] = {}
        self._offered: dict[Target, None] = {}  # in the order of the calls
        self._judged: set[Target] = set()

    def learn(self, trace: Trace) -> None:
        """Take note of the keys of a run, because the name of a move has only their hash."""
        for move in (step.move for step in trace.steps if step.move.text):
            if (series := move.name.series) not in self._kinds:
                keys = _NUMBER.sub(b"*", pattern(move.text.encode(errors="replace")))
                self._kinds[series] = kind = _by_name(series)._replace(keys=keys)
                self._texts.setdefault(kind, move.text)

    def of(self, departure: Departure) -> Target:
        """Return what a departure tries."""
        series = departure.at.series
        return Target(departure.fault, self._kinds.get(series) or _by_name(series))

    def offer(self, departure: Departure) -> None:
        """Note that the search can try a departure."""
        if departure.fault and departure.fault not in OTHER_ERRORS:
            self._offered[self.of(departure)] = None

    def note_verdict(self, departures: Sequence[Departure], *, has_failed: bool = False) -> None:
        """Note that a schedule has a verdict.  A failure after several departures may be due to any."""
        if departures and not (has_failed and departures[1:]):
            self._judged.add(self.of(departures[-1]))

    def reopen(self, departure: Departure) -> None:
        """Note that a departure must be tried again, because more is known about the program."""
        self._judged.discard(self.of(departure))

    def left(self, kinds: Collection[str]) -> list[Target]:
        """Return the targets of these kinds of faults that have no verdict."""
        return [
            each for each in self._offered if FORMS[each.fault].name in kinds and each not in self._judged
        ]

    def describe(self, call: CallKind) -> str:
        """Return one call of this kind in words."""
        return self._texts.get(call, call.method)


def _by_name(series: Series) -> CallKind:
    """Return the kind of a call whose keys are not known yet."""
    return CallKind(series.actor, series.label.method, series.label.key_hash.encode())
