"""The coverage table, a matrix of fault variants and kinds of calls.  Sans-IO.

A cell becomes ``UNTRIED`` as soon as a run shows that the variant can hit that kind of call.  It stays that
way until a run injects the fault there and reaches a verdict.  A fault gets ✓ only if none of its cells is
``UNTRIED``.
"""

from collections.abc import Collection, Sequence
from enum import IntEnum, auto
from typing import NamedTuple

from rusd.explore.fault_kinds import FORMS, OTHER_ERRORS
from rusd.explore.schedules.keys import generalize
from rusd.explore.schedules.schedule import Deviation


class CallKind(NamedTuple):
    """A group of calls from one program that use the same method, with keys differing only in numbers and
    ids.

    A service's calls at startup and in its work loop are of different kinds.  A program's watch events count
    as one more kind, and so does its idle time.
    """

    actor: str
    method: str
    keys: bytes
    is_in_loop: bool = False

    @property
    def is_lease_call(self) -> bool:
        """Whether the method belongs to etcd's lease service."""
        return self.method.startswith("lease")


class Target(NamedTuple):
    """A cell's coordinates in the coverage table: a fault variant and a kind of call."""

    fault: str
    call: CallKind

    @classmethod
    def of(cls, deviation: Deviation) -> Target:
        """Return the cell that a deviation tests."""
        actor, label = deviation.at.actor, deviation.at.label
        keys = generalize(deviation.call) or label.key_hash.encode()
        return cls(deviation.fault, CallKind(actor, label.method, keys, deviation.is_in_loop))


class Cell(IntEnum):
    """The state of a cell.  If runs disagree, the state that is listed last wins."""

    INAPPLICABLE = auto()
    """The variant never hits such a call.  For example, ``applied`` can't hit a read."""
    UNREACHABLE = auto()
    """The call comes only after another fault, and the search doesn't combine the two."""
    UNTRIED = auto()
    NO_EFFECT = auto()
    """The fault was injected, but changed nothing.  For example, a stale read had no older data to return."""
    PASSED = auto()
    WARNED = auto()
    FAILED = auto()


class Targets:
    """The coverage table for one search."""

    def __init__(self) -> None:
        self.is_incomplete = False
        """Whether a control run revealed new activities whose calls the search hasn't seen yet."""
        self.calls: dict[CallKind, str] = {}
        """The table's columns in order of first appearance, each with a description of its first call."""
        self.direct: dict[Target, Deviation] = {}
        """For each cell that needs no earlier deviation, the first deviation that tests it."""
        self._cells: dict[Target, Cell] = {}

    def __getitem__(self, target: Target) -> Cell:
        return self._cells.get(target, Cell.INAPPLICABLE)

    def offer(self, deviation: Deviation, before: Sequence[Deviation]) -> None:
        """Add the cell for a deviation that was possible after the deviations in ``before``."""
        self.note(deviation, Cell.UNTRIED if deviation.may_follow(before) else Cell.UNREACHABLE)
        if not before:
            self.direct.setdefault(Target.of(deviation), deviation)

    def note_verdict(self, deviations: Sequence[Deviation], state: Cell) -> None:
        """Record a run's verdict in the cell of its last deviation.

        If a run with several deviations has a finding, any of them may be the cause.  No cell is updated
        until the schedule has been shrunk.
        """
        if deviations and (len(deviations) == 1 or state <= Cell.PASSED):
            self.note(deviations[-1], state)

    def note(self, deviation: Deviation, state: Cell) -> None:
        """Set a deviation's cell to ``state``, unless the cell is already in a state that takes priority.

        A form of a fault that only varies the error has no cell of its own.  Its findings are recorded in the
        base fault's cell, and its other results are ignored.
        """
        target = Target.of(deviation)
        if target.fault in OTHER_ERRORS and state > Cell.PASSED:
            target = target._replace(fault=FORMS[target.fault].name)
        if target.fault and target.fault not in OTHER_ERRORS:
            text = deviation.call or target.call.method
            self.calls.setdefault(target.call, f"{text} after startup" if deviation.is_in_loop else text)
            self._cells[target] = max(self[target], state)

    def reopen(self) -> None:
        """Invalidate all passing runs, because the services have activities those runs didn't check."""
        for target, state in self._cells.items():
            if state in (Cell.NO_EFFECT, Cell.PASSED):
                self._cells[target] = Cell.UNTRIED

    def left(self, kinds: Collection[str]) -> list[Target]:
        """Return the untried cells for the given kinds of faults."""
        return self.find(kinds, Cell.UNTRIED)

    def find(self, kinds: Collection[str], state: Cell) -> list[Target]:
        """Return the cells in ``state`` for the given kinds of faults."""
        return [
            each for each, cell in self._cells.items() if cell is state and FORMS[each.fault].name in kinds
        ]
