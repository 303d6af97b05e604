"""The changes of Kubernetes' objects during one test.  Sans-IO.

Each write of the test begins a *phase*, which lasts while the controller reacts to it.  Runs are compared
phase by phase, as long as the test has made the same writes.
"""

from __future__ import annotations

import enum
import functools
import json
import math
import re
from collections.abc import Iterator, Sequence
from typing import Any

import attrs

from rusd.control.kubernetes import BOOKKEEPING, Object, changes, name_of
from rusd.explore.envtest.output import Report
from rusd.explore.envtest.plan import KubeFault
from rusd.explore.envtest.signature import Verb, WriteSignature, owner_of, sections_of, verb_of

Path = tuple[str, ...]

LOOP_WRITES = 50
"""So many writes of the same fields in one phase are a loop, even if each has a new value."""

_TIME = re.compile(r"\d{4}-\d\d-\d\d|\d\d:\d\d:\d\d(\.\d+)?| m=\+[\d.]+|\b(1[7-9]|2\d)\d{8}(\d{3}){0,3}\b")


class Writer(enum.StrEnum):
    TEST = "test"
    CONTROLLER = "controller"
    UNKNOWN = "unknown"


@attrs.frozen(eq=False, slots=False)
class KubeStep:
    """One thing that has happened.  For a write, ``old`` and ``new`` are the object, or None without one."""

    time: float
    verb: Verb = attrs.field(converter=Verb)
    resource: str = ""
    key: str = ""
    old: Object | None = None
    new: Object | None = None
    writer: Writer = attrs.field(default=Writer.UNKNOWN, converter=Writer)
    fault: KubeFault = attrs.field(default=KubeFault.NONE, converter=KubeFault)
    is_idle: bool = False
    """Whether the object was like this before in this phase, apart from times and the order of lists."""
    is_stale: bool = False
    """Whether a cache was behind at that moment."""
    request: str = ""
    error: str = ""
    """Why the API server has refused a ``request`` such as "patch", which has then not reached etcd."""
    events: int = 0
    """How many events the caches get, for ADVANCE."""

    @property
    def is_write(self) -> bool:
        return self.verb in (Verb.CREATE, Verb.UPDATE, Verb.DELETE, Verb.REMOVE)

    @property
    def content(self) -> Object:
        return self.new or self.old or {}

    @property
    def kind(self) -> str:
        return str(self.content["kind"])

    @property
    def name(self) -> str:
        return name_of(self.content)

    @functools.cached_property
    def fields(self) -> tuple[str, ...]:
        """The paths that an update changes."""
        return tuple(path for path, _ in changes(self.old, self.new)) if self.old and self.new else ()

    @functools.cached_property
    def signature(self) -> WriteSignature:
        """The signature of a write, also of one that a fault has refused."""
        match verb := verb_of(self.old, self.new) if self.content else self.verb:
            case Verb.CREATE:
                return WriteSignature(verb, self.resource, creates_owned_object=bool(owner_of(self.content)))
            case Verb.UPDATE:
                return WriteSignature(verb, self.resource, sections_of(self.fields))
        return WriteSignature(verb, self.resource)


class KubeHistory:
    """The ``steps`` of the test ``name``.  Its first phase is the time before its first write."""

    def __init__(self, name: str, report: Report, steps: Sequence[KubeStep]) -> None:
        self.name, self.report, self.steps = name, report, steps
        self.phases: list[list[KubeStep]] = [[]]
        for step in steps:
            if step.writer is Writer.TEST:
                self.phases.append([])
            self.phases[-1].append(step)
        self.inputs = [phase[0].signature for phase in self.phases[1:]]
        self.unreadable = {step.resource for step in steps if step.verb is Verb.UNREADABLE}

    @classmethod
    def not_run(cls, name: str) -> KubeHistory:
        """Return the history of a test that should have run, and has not."""
        return cls(name, Report(has_failed=True, message=["It has not run."]), ())

    @property
    def has_failed_write(self) -> bool:
        """Whether a fault has given the controller an error."""
        return any(step.fault.fails_writes for step in self.steps)

    def writes(self, last_phase: int | None = None) -> Iterator[KubeStep]:
        """Yield the writes that have had an effect, up to the end of a phase."""
        phases = self.phases if last_phase is None else self.phases[: last_phase + 1]
        return (step for phase in phases for step in phase if step.is_write)

    def with_late_writes(self, until: float = math.inf) -> Iterator[tuple[int, KubeStep, Sequence[KubeStep]]]:
        """Yield each step ``until`` that time, with its phase and the writes that the caches lack."""
        yield from ((number, step, before) for number, step, before, _ in self._lacks() if step.time <= until)

    def moment(self, time: float) -> tuple[int, Sequence[KubeStep]]:
        """Return the phase at this ``time``, and the writes that the caches lack then."""
        so_far = [(number, after) for number, step, _, after in self._lacks() if step.time <= time]
        return so_far[-1] if so_far else (0, ())

    def _lacks(self) -> Iterator[tuple[int, KubeStep, Sequence[KubeStep], Sequence[KubeStep]]]:
        lacks: list[KubeStep] = []
        latest: dict[str, KubeStep] = {}
        for number, phase in enumerate(self.phases):
            for step in phase:
                before, own = lacks, [each for each in lacks if each.resource == step.resource]
                if step.is_write:
                    latest[step.resource] = step
                    lacks = [*lacks, step] if own else lacks
                elif step.verb is Verb.HOLD and step.resource in latest:  # it follows its first write
                    lacks = [*lacks, latest[step.resource]]
                elif step.verb in (Verb.ADVANCE, Verb.DELIVER):
                    delivered = own if step.verb is Verb.DELIVER else own[: step.events]
                    lacks = [each for each in lacks if each not in delivered]
                yield number, step, before, lacks

    def resumed_at(self, phase: int) -> float:
        """Return when the test has gone on after its write of this number, or infinity."""
        return next((step.time for step in self.phases[phase] if step.verb is Verb.RESUME), math.inf)

    def ended_at(self, phase: int) -> float:
        """Return when the test has made its next write after this phase, or has ended."""
        return (self.phases[phase + 1][0] if self.phases[phase + 1 :] else self.steps[-1]).time

    def own_failed_write(self) -> KubeStep | None:
        """Return the write of the test that a fault has failed by mistake, if the test has failed for it.

        A controller's timer can write just when the test is due to.  The controller is then held in place of
        the test, which shows when the test fails although it should be standing still.
        """
        if not self.report.has_failed:
            return None
        failed_at = self.report.failed_at
        phase, _ = self.moment(failed_at)
        if failed_at >= self.resumed_at(phase):
            return None
        hit = [step for step in self.phases[phase] if step.fault.fails_writes and step.time <= failed_at]
        return hit[-1] if hit else None

    def follows(self, other: KubeHistory, phase: int) -> bool:
        """Return whether the test has made the same writes in both runs, up to this ``phase``."""
        return self.inputs[:phase] == other.inputs[:phase]

    def has_overtaken(self, phase: int) -> bool:
        """Return whether the test has replaced a write of its own before the caches had it."""
        unseen: dict[str, set[str]] = {}
        for step in (step for steps in self.phases[: phase + 1] for step in steps):
            if step.verb is Verb.DELIVER:
                unseen.pop(step.resource, None)
            elif step.writer is Writer.TEST:
                if step.is_stale and step.key in unseen.get(step.resource, ()):
                    return True
                unseen.setdefault(step.resource, set()).add(step.key)
        return False

    def calm_seconds(self, phase: int) -> float:
        """Return for how long, at the end of a phase, the caches were up to date and nothing progressed."""
        since = self.phases[phase][0].time
        behind, closed = set[str](), dict[str, float]()
        for step in (step for steps in self.phases[1 : phase + 1] for step in steps):
            match step.verb:
                case Verb.HOLD:
                    behind.add(step.resource)
                case Verb.DELIVER:
                    behind.discard(step.resource)
                case Verb.UNWATCH:  # the test may have stopped its controller
                    closed[step.resource] = step.time
                case Verb.WATCH:
                    closed.pop(step.resource, None)
            if step.fault or (step.is_write and not step.is_idle):
                since = max(since, step.time)
        return 0.0 if behind else min([self.ended_at(phase), *closed.values()]) - since


def reordered(old: Any, new: Any, path: str = "") -> str:
    """Return the path of a list whose items have only changed their order, or ""."""
    if old == new or path in BOOKKEEPING:
        return ""
    inner: Iterator[str] = iter(())
    if isinstance(old, list) and isinstance(new, list) and len(old) == len(new):
        if sorted(map(_canonical, old)) == sorted(map(_canonical, new)):
            return path
        inner = (
            reordered(*pair, f"{path}[{index}]") for index, pair in enumerate(zip(old, new, strict=True))
        )
    elif isinstance(old, dict) and isinstance(new, dict):
        inner = (reordered(old[name], new.get(name), f"{path}.{name}" if path else name) for name in old)
    elif isinstance(old, str) and isinstance(new, str) and _in_any_order(old) == _in_any_order(new):
        return path  # the lines of a configuration file, for example
    return next(filter(None, inner), "")


def _canonical(value: Any) -> str:
    return json.dumps(value, sort_keys=True)


def _in_any_order(text: str) -> str:
    return " ".join(sorted(re.split(r"[\s,;]+", text)))


def leaves(value: Any, path: Path = ()) -> Iterator[tuple[Path, str]]:
    """Yield the fields of an object, without what says nothing about progress: times, ids, and positions."""
    if isinstance(value, dict):
        for name, each in value.items():
            if name != "uid" and ".".join((*path, name)) not in BOOKKEEPING:
                yield from leaves(each, (*path, name))
    elif isinstance(value, list):
        for each in value:
            label = each.get("type", "") if path[-1] == "conditions" and isinstance(each, dict) else ""
            yield from leaves(each, (*path, f"[{label}]"))
    elif value is not None:
        yield path, _in_any_order(_TIME.sub("TIME", str(value)))
