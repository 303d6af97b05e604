"""Compares the objects at the end of a phase against fault-free runs.  Sans-IO.

Many names are random, so a state only counts how many objects of each kind have each value in each field.  A
field that differs between two fault-free runs is also considered random, and is ignored.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Sequence
from enum import Enum, auto
from functools import partial
from typing import NamedTuple

import attrs

from rusd.control.kubernetes import Object, name_of
from rusd.explore.envtest.cluster import kinds_finalized
from rusd.explore.envtest.history import KubeHistory, Path, Writer, leaves
from rusd.explore.envtest.signature import Verb, owner_of

_CANDIDATE_STATES = 2
"""The number of fault-free states, starting at the same phase, that an unusual state may be compared with.

A controller can be one state ahead because of a timer.  A later state may follow the test's clean-up, so the
wrong object would be blamed.
"""


@attrs.frozen
class Difference:
    """A way in which the objects at the end of a phase differ from those in the fault-free runs.

    ``kind`` is the object's kind, ``location`` identifies what differs, and ``text`` describes it for the
    user.  Up to rusd 0.5.0, the location could be computed from a later phase's state.  ``legacy_location``
    holds that older value, because baselines may still contain it.
    """

    phase: int
    kind: str
    location: str
    text: str
    legacy_location: str = ""


class _RandomValue(Enum):
    """Stands for the value of a random field, of which only a change can be compared between runs."""

    ORIGINAL = auto()
    CHANGED = auto()


class _Fact(NamedTuple):
    """A field's value in an object.  The path begins with the object's kind, as in ``("Pod", "spec", …)``."""

    path: Path
    value: str | _RandomValue

    @property
    def section(self) -> str:
        """The top-level field, such as "spec", "status" or "kind"."""
        return self.path[1]

    def is_true_of(self, content: Object) -> bool:
        return any(field == self.path[1:] and value == self.value for field, value in leaves(content))


_State = Counter[_Fact]
"""The number of objects with each fact, relative to the start of the test."""


class _PhaseEnd(NamedTuple):
    state: _State
    objects: list[Object]


class _RandomFields(NamedTuple):
    """The paths at which the fault-free runs differ from each other."""

    with_random_keys: Collection[Path] = ()  # the maps, such as labels, with a key that only some runs have
    with_random_values: Collection[Path] = ()


class _Mismatch(NamedTuple):
    """The facts that a state has more often and less often than a usual state."""

    extra: list[_Fact]
    missing: list[_Fact]


class UsualStates:
    """The expected object states for one test, learned from the fault-free runs ``fault_free``."""

    def __init__(self, fault_free: Sequence[KubeHistory]) -> None:
        finalized = kinds_finalized(fault_free)
        random = _random_fields(fault_free, finalized)
        self._fault_free, self._finalized, self._random = fault_free, finalized, random
        self._usual = [[end.state for end in _phase_ends(each, finalized, random)] for each in fault_free]

    def differences(self, history: KubeHistory) -> Iterator[Difference]:
        """Yield a difference for each phase that ends in an unusual state."""
        controller_fields = {
            (write.kind, *path)
            for each in (history, *self._fault_free)
            for write in each.writes()
            if write.writer is not Writer.TEST
            for path, _ in {*leaves(write.old)} ^ {*leaves(write.new)}
        }
        for phase, (state, objects) in enumerate(_phase_ends(history, self._finalized, self._random)):
            # Later states are valid too, because a timer-driven controller makes progress while the test
            # waits.
            later = [each for states in self._usual for each in states[phase:]]
            if (
                not phase
                or state in later
                or not any(history.follows(each, phase) for each in self._fault_free)
            ):
                continue
            nearest = min(
                later[:_CANDIDATE_STATES], key=partial(_distance, state, controller_fields=controller_fields)
            )
            usual = later[0] if self._has_yet_to_delete(history, phase) else nearest
            mismatch = _compare(state, usual, controller_fields)
            adds_only_status = all(fact.section == "status" for fact in mismatch.extra)
            if adds_only_status and (not mismatch.missing or history.has_overtaken(phase)):
                continue  # a controller may record errors, and need not act on a version that it never saw
            found = _describe(phase, mismatch, objects)
            as_before = _compare(state, nearest, controller_fields)
            legacy = _describe(phase, as_before, objects) if as_before.extra or as_before.missing else found
            yield attrs.evolve(found, legacy_location=legacy.location)

    def _has_yet_to_delete(self, history: KubeHistory, phase: int) -> bool:
        """Return whether the test would normally delete an object next, but has not done so in ``phase``.

        Example: the test times out waiting for a child object.  The child is also absent after the clean-up,
        but comparing with that state would wrongly report the owner as left over.
        """
        following = self._fault_free[0].inputs[phase : phase + 1]
        made = {step.signature for step in history.phases[phase] if step.is_write}
        return any(each.verb is Verb.DELETE and each not in made for each in following)


def _random_fields(fault_free: Sequence[KubeHistory], finalized: set[str]) -> _RandomFields:
    runs: list[defaultdict[Path, set[str | _RandomValue]]] = [defaultdict(set) for _ in fault_free]
    for history, values in zip(fault_free, runs, strict=True):
        for end in _phase_ends(history, finalized, _RandomFields()):
            for fact in end.state:
                values[fact.path].add(fact.value)
    paths = {path for values in runs for path in values}
    return _RandomFields(
        with_random_keys={path[:-1] for path in paths if any(path not in values for values in runs)},
        with_random_values={path for path in paths if any(it.get(path) != runs[0].get(path) for it in runs)},
    )


def _phase_ends(history: KubeHistory, finalized: set[str], random: _RandomFields) -> Iterator[_PhaseEnd]:
    """Yield the state and the objects at the end of each phase.  See :func:`.cluster.kinds_finalized`."""
    at_start: dict[str, Object | None] = {}
    now: dict[str, Object | None] = {}
    gone: set[str] = set()
    originals: defaultdict[str, dict[Path, str]] = defaultdict(dict)  # each object's first value of a field
    for phase in history.phases:
        for write in (step for step in phase if step.is_write):
            at_start.setdefault(write.key, write.old)
            now[write.key] = write.new
            for path, value in leaves(write.content):
                originals[write.key].setdefault(path, value)
            if write.new is None:
                gone.add(write.content["metadata"].get("uid", ""))
        state: _State = Counter()
        for objects, sign in ((now, 1), (at_start, -1)):
            for key, content in objects.items():
                if content and not _is_garbage(content, gone, finalized):
                    for fact in _facts(content, originals[key], random):
                        state[fact] += sign
        yield _PhaseEnd(state, [content for content in now.values() if content])


def _is_garbage(content: Object, gone: Collection[str], finalized: Collection[str]) -> bool:
    """Return whether an object is there only because envtest has no garbage collector."""
    return owner_of(content).get("uid") in gone and content["kind"] not in finalized


def _facts(content: Object, originals: dict[Path, str], random: _RandomFields) -> Iterator[_Fact]:
    for field, value in leaves(content):
        path = (content["kind"], *field)
        if path[:-1] in random.with_random_keys:
            continue
        if path in random.with_random_values:
            # The items of a list share a path, so a different value there need not be a change.
            is_original = "[]" in field or originals.get(field, value) == value
            yield _Fact(path, _RandomValue.ORIGINAL if is_original else _RandomValue.CHANGED)
        else:
            yield _Fact(path, value)


def _distance(one: _State, other: _State, controller_fields: Collection[Path]) -> tuple[int, int]:
    """Return a sort key that measures how much two states differ.

    The key is the number of differences in fields that no controller writes, followed by the total number of
    differences.  With the total alone, a state that lacks a child object would seem closest to the state
    after the test's clean-up, where the child is also absent.
    """
    paths = [fact.path for fact in (one - other) + (other - one)]
    return sum(path not in controller_fields for path in paths), len(paths)


def _compare(state: _State, usual: _State, controller_fields: Collection[Path]) -> _Mismatch:
    """Return the extra and the missing field values in ``state``, compared with ``usual``.

    Only the fields in ``controller_fields`` count.  The others are written by the test or by a webhook.
    """
    return _Mismatch(
        extra=[fact for fact in state - usual if fact.path in controller_fields],
        missing=[fact for fact in usual - state if fact.path in controller_fields],
    )


def _describe(phase: int, mismatch: _Mismatch, objects: Sequence[Object]) -> Difference:
    """Describe the most obvious fact in ``mismatch``.

    A whole object is preferred, then a field outside the status, then any field.
    """
    facts = mismatch.extra + mismatch.missing
    fact = min(facts, key=lambda each: (each.section != "kind", each.section == "status", each.path))
    is_extra = fact in mismatch.extra
    kind, field = fact.path[0], ".".join(fact.path[1:]).replace(".[", "[")
    of_kind = [each for each in objects if each["kind"] == kind]
    fitting = [each for each in of_kind if fact.is_true_of(each) == is_extra]
    name = name_of(found[0]) if len(found := fitting or of_kind) == 1 else f"one {kind}"
    if field == "kind":
        return Difference(phase, kind, kind, f"{name} is left over" if is_extra else f"one {kind} is missing")
    if all(other.path != fact.path for other in mismatch.extra):
        if field.startswith("metadata.deletion"):
            return Difference(phase, kind, kind, f"{name} is left over")
        field = re.sub(r"(\[\w+\]).*", r"\1", field)  # a whole condition
        return Difference(phase, kind, f"{kind} {field}", f"{name} is missing {field}")
    return Difference(phase, kind, f"{kind} {field}", f"{field} of {name} differs from a run without a fault")
