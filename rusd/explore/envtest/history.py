"""The history of changes to Kubernetes objects during one test.  Sans-IO.

Each write by the test starts a *phase*, which includes the controller's reaction to that write.  Runs are
compared phase by phase, for as long as the test made the same writes in both.
"""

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
"""The number of writes to the same fields in one phase that counts as a loop, even if the values differ.

A controller that increments a counter in each pass needs this, because none of its writes is idle.
"""

_TIME = re.compile(r"\d{4}-\d\d-\d\d|\d\d:\d\d:\d\d(\.\d+)?| m=\+[\d.]+|\b(1[7-9]|2\d)\d{8}(\d{3}){0,3}\b")


class Writer(enum.StrEnum):
    TEST = "test"
    CONTROLLER = "controller"
    UNKNOWN = "unknown"


@attrs.frozen(eq=False, slots=False)
class KubeStep:
    """One event in a test's history.

    For a write, ``old`` and ``new`` are the object before and after it, or None if the object does not exist.
    """

    time: float
    verb: Verb = attrs.field(converter=Verb)
    resource: str = ""
    key: str = ""
    old: Object | None = None
    new: Object | None = None
    writer: Writer = attrs.field(default=Writer.UNKNOWN, converter=Writer)
    fault: KubeFault = attrs.field(default=KubeFault.NONE, converter=KubeFault)
    is_idle: bool = False
    """Whether the write makes no progress, because the object was already in this state in this phase.

    Timestamps and the order of lists are ignored.
    """
    is_stale: bool = False
    """Whether any cache was lagging at the time of this step."""
    request: str = ""
    error: str = ""
    """Why the API server refused ``request`` (such as "patch").  A refused request never reaches etcd."""
    events: int = 0
    """The number of watch events delivered to the caches, if the verb is ``ADVANCE``."""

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
        """The paths of the fields changed by this update."""
        return tuple(path for path, _ in changes(self.old, self.new)) if self.old and self.new else ()

    @functools.cached_property
    def signature(self) -> WriteSignature:
        """The signature that identifies this write across runs, even if a fault rejected the write."""
        match verb := verb_of(self.old, self.new) if self.content else self.verb:
            case Verb.CREATE:
                return WriteSignature(verb, self.resource, creates_owned_object=bool(owner_of(self.content)))
            case Verb.UPDATE:
                return WriteSignature(verb, self.resource, sections_of(self.fields))
        return WriteSignature(verb, self.resource)


class KubeHistory:
    """The steps of one test, grouped into phases.  Phase 0 is the time before the test's first write."""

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
        """Return a placeholder history for a test that should have run but did not."""
        return cls(name, Report(has_failed=True, message=["It did not run."]), ())

    @property
    def has_failed_write(self) -> bool:
        """Whether an injected fault made one of the controller's writes fail."""
        return any(step.fault.fails_writes for step in self.steps)

    def writes(self, last_phase: int | None = None) -> Iterator[KubeStep]:
        """Yield the applied writes, up to and including ``last_phase`` if given."""
        phases = self.phases if last_phase is None else self.phases[: last_phase + 1]
        return (step for phase in phases for step in phase if step.is_write)

    def with_late_writes(self, until: float = math.inf) -> Iterator[tuple[int, KubeStep, Sequence[KubeStep]]]:
        """Yield a ``(phase, step, undelivered)`` tuple for each step that happened no later than ``until``.

        ``undelivered`` lists the writes that had not reached the caches before that step.
        """
        yield from (
            (number, step, before)
            for number, step, before, _ in self._with_undelivered()
            if step.time <= until
        )

    def moment(self, time: float) -> tuple[int, Sequence[KubeStep]]:
        """Return the phase at ``time``, and the writes that had not reached the caches by then."""
        so_far = [(number, after) for number, step, _, after in self._with_undelivered() if step.time <= time]
        return so_far[-1] if so_far else (0, ())

    def _with_undelivered(self) -> Iterator[tuple[int, KubeStep, Sequence[KubeStep], Sequence[KubeStep]]]:
        undelivered: list[KubeStep] = []
        latest: dict[str, KubeStep] = {}
        for number, phase in enumerate(self.phases):
            for step in phase:
                before, own = undelivered, [each for each in undelivered if each.resource == step.resource]
                if step.is_write:
                    latest[step.resource] = step
                    undelivered = [*undelivered, step] if own else undelivered
                elif step.verb is Verb.HOLD and step.resource in latest:  # recorded after the first write
                    undelivered = [*undelivered, latest[step.resource]]
                elif step.verb in (Verb.ADVANCE, Verb.DELIVER):
                    delivered = own if step.verb is Verb.DELIVER else own[: step.events]
                    undelivered = [each for each in undelivered if each not in delivered]
                yield number, step, before, undelivered

    def resumed_at(self, phase: int) -> float:
        """Return the time at which the test was unblocked in ``phase``, or infinity if it never was."""
        return next((step.time for step in self.phases[phase] if step.verb is Verb.RESUME), math.inf)

    def ended_at(self, phase: int) -> float:
        """Return the time when ``phase`` ended, which is when the test made its next write or finished."""
        return (self.phases[phase + 1][0] if self.phases[phase + 1 :] else self.steps[-1]).time

    def own_failed_write(self) -> KubeStep | None:
        """Return the test's own write if a fault hit it by mistake and made the test fail, otherwise None.

        A controller's timer can trigger a write just when the test is expected to write.  The interceptor
        then confuses the two, and blocks the controller instead of the test.  This shows up as a test that
        fails while it is supposed to be blocked.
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
        """Return whether the test made the same writes in both runs, up to ``phase``."""
        return self.inputs[:phase] == other.inputs[:phase]

    def has_overtaken(self, phase: int) -> bool:
        """Return whether the test overwrote one of its own writes before that write reached the caches."""
        unseen: dict[str, set[str]] = {}
        for step in (step for steps in self.phases[: phase + 1] for step in steps):
            if step.verb is Verb.DELIVER:
                unseen.pop(step.resource, None)
            elif step.writer is Writer.TEST:
                if step.is_stale and step.key in unseen.get(step.resource, ()):
                    return True
                unseen.setdefault(step.resource, set()).add(step.key)
        return False

    def stalled_seconds(self, phase: int) -> float:
        """Return how many seconds the controller had gone without progress when ``phase`` ended.

        Return 0 if a cache was still lagging at that point.
        """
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
    """Return the path of a list that has the same items in ``old`` and ``new`` but a new order, or ""."""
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
    """Yield (path, value) for each leaf field of an object.

    Timestamps, ids and list positions are dropped or normalized, because they don't indicate progress.
    """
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
