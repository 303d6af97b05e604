"""Compares the objects at the end of a phase against fault-free runs.  Sans-IO.

Many names are random, so a state only counts how many objects of each kind have each value in each field.  A
field that differs between two fault-free runs is also considered random, and is ignored.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Sequence
from functools import partial

import attrs

from rusd.control.kubernetes import Object, name_of
from rusd.explore.envtest.cluster import kinds_finalized
from rusd.explore.envtest.history import KubeHistory, Path, Writer, leaves
from rusd.explore.envtest.signature import Verb, owner_of

State = Counter[tuple[Path, str]]
"""Each path begins with the kind.  The counts are relative to the start of the test."""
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
    legacy_location: str


class UsualStates:
    """The expected object states for one test, learned from the fault-free runs ``fault_free``."""

    def __init__(self, fault_free: Sequence[KubeHistory]) -> None:
        self._fault_free = fault_free
        self._finalized = kinds_finalized(fault_free)
        self._random_values: Collection[Path] = ()
        self._random_keys: Collection[Path] = ()
        runs: list[defaultdict[Path, set[str]]] = [defaultdict(set) for _ in fault_free]
        for history, values in zip(fault_free, runs, strict=True):
            for path, value in {fact for state, _ in self._states(history) for fact in state}:
                values[path].add(value)
        paths = {path for values in runs for path in values}
        self._random_keys = {path[:-1] for path in paths if any(path not in values for values in runs)}
        self._random_values = {path for path in paths if any(each[path] != runs[0][path] for each in runs)}
        self._usual = [[state for state, _ in self._states(history)] for history in fault_free]

    def differences(self, history: KubeHistory) -> Iterator[Difference]:
        """Yield a difference for each phase that ends in an unusual state."""
        controller_fields = {
            (write.kind, *path)
            for each in (history, *self._fault_free)
            for write in each.writes()
            if write.writer is not Writer.TEST
            for path, _ in {*leaves(write.old)} ^ {*leaves(write.new)}
        }
        for phase, (state, objects) in enumerate(self._states(history)):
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
            extra, missing = _compare(state, usual, controller_fields)
            if _is_only_status(extra) and (not missing or history.has_overtaken(phase)):
                continue  # a controller may record errors, and need not act on a version that it never saw
            kind, location, text = _describe(extra, missing, objects)
            as_before = _compare(state, nearest, controller_fields)
            legacy_location = _describe(*as_before, objects)[1] if any(as_before) else location
            yield Difference(phase, kind, location, text, legacy_location)

    def _has_yet_to_delete(self, history: KubeHistory, phase: int) -> bool:
        """Return whether the test would normally delete an object next, but has not done so in ``phase``.

        Example: the test times out waiting for a child object.  The child is also absent after the clean-up,
        but comparing with that state would wrongly report the owner as left over.
        """
        following = self._fault_free[0].inputs[phase : phase + 1]
        made = {step.signature for step in history.phases[phase] if step.is_write}
        return any(each.verb is Verb.DELETE and each not in made for each in following)

    def _is_garbage(self, content: Object, gone: Collection[str]) -> bool:
        """Return whether an object is there only because envtest has no garbage collector."""
        return owner_of(content).get("uid") in gone and content["kind"] not in self._finalized

    def _states(self, history: KubeHistory) -> Iterator[tuple[State, list[Object]]]:
        first: dict[str, Object | None] = {}
        now: dict[str, Object | None] = {}
        gone: set[str] = set()
        earliest: dict[tuple[str, Path], str] = {}
        for phase in history.phases:
            for write in (step for step in phase if step.is_write):
                first.setdefault(write.key, write.old)
                now[write.key] = write.new
                for path, value in leaves(write.content, ()):
                    earliest.setdefault((write.key, path), value)
                if write.new is None:
                    gone.add(write.content["metadata"].get("uid", ""))
            state: State = Counter()
            for objects, sign in ((now, 1), (first, -1)):
                for key, content in objects.items():
                    if not content or self._is_garbage(content, gone):
                        continue
                    for path, value in leaves(content):
                        whole = (content["kind"], *path)
                        if whole[:-1] not in self._random_keys:
                            is_first = "[]" in path or earliest.get((key, path), value) == value
                            fact = f"random {is_first}" if whole in self._random_values else value
                            state[whole, fact] += sign
            yield state, [content for content in now.values() if content]


def _distance(one: State, other: State, controller_fields: Collection[Path]) -> tuple[int, int]:
    """Return a sort key that measures how much two states differ.

    The key is the number of differences in fields that no controller writes, followed by the total number of
    differences.  With the total alone, a state that lacks a child object would seem closest to the state
    after the test's clean-up, where the child is also absent.
    """
    paths = [path for path, _ in (one - other) + (other - one)]
    return sum(path not in controller_fields for path in paths), len(paths)


def _compare(state: State, usual: State, controller_fields: Collection[Path]) -> tuple[State, State]:
    """Return the extra and the missing field values in ``state``, compared with ``usual``.

    Only the fields in ``controller_fields`` count.  The others are written by the test or by a webhook.
    """
    extra, missing = (
        Counter(fact for fact in facts if fact[0] in controller_fields)
        for facts in (state - usual, usual - state)
    )
    return extra, missing


def _is_only_status(facts: State) -> bool:
    return all(path[1] == "status" for path, _ in facts)


def _describe(extra: State, missing: State, objects: Sequence[Object]) -> tuple[str, str, str]:
    """Return the kind, place and description of the most obvious difference.

    A whole object is preferred, then a field outside the status, then any field.
    """
    path, value = min(
        [*extra, *missing], key=lambda fact: (fact[0][1] != "kind", fact[0][1] == "status", fact[0])
    )
    kind, field = path[0], ".".join(path[1:]).replace(".[", "[")
    of_kind = [each for each in objects if each["kind"] == kind]
    fitting = [each for each in of_kind if ((path[1:], value) in leaves(each)) == ((path, value) in extra)]
    name = name_of(found[0]) if len(found := fitting or of_kind) == 1 else f"one {kind}"
    if field == "kind":
        return kind, kind, f"{name} is left over" if (path, value) in extra else f"one {kind} is missing"
    if all(other != path for other, _ in extra):
        if field.startswith("metadata.deletion"):
            return kind, kind, f"{name} is left over"
        field = re.sub(r"(\[\w+\]).*", r"\1", field)  # a whole condition
        return kind, f"{kind} {field}", f"{name} is missing {field}"
    return kind, f"{kind} {field}", f"{field} of {name} differs from a run without a fault"
