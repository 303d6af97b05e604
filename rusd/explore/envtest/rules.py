"""The rules that detect controller bugs in one test's history.  Sans-IO.

They compare the history with ``fault_free``, the histories of the same test in fault-free runs.
"""

from __future__ import annotations

import itertools
import re
from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable, Iterator, Sequence

import attrs

from rusd.base.printable import printable
from rusd.control.kubernetes import Object, name_of
from rusd.explore.envtest.causes import cause_of
from rusd.explore.envtest.cluster import awaited
from rusd.explore.envtest.history import LOOP_WRITES, KubeHistory, KubeStep, Path, Writer, leaves, reordered
from rusd.explore.envtest.plan import PAUSE_SECONDS, KubeFault
from rusd.explore.envtest.signature import Verb, owner_of
from rusd.explore.envtest.states import UsualStates
from rusd.explore.rules.failure import Advice, Failure

AFTER_ERROR, AFTER_LAG = " [error]", " [lag]"
"""Suffixes that record in a failure's ``location`` whether unfinished work followed an error or a cache lag.

They keep the two cases apart, because the same symptom may need a different fix in each.
"""

_ECHOES, _ROUNDS = 4, 6  # a loop needs _ECHOES echoes in its last _ROUNDS iterations
_ECHO_SHARE = 1 / 8
"""The threshold for treating a write as an *echo*, which is a reaction to a delayed watch event.

The time from the event to the write must be within this fraction of the time since the previous write.
Timer-driven writes rarely follow an event so closely.
"""

_SLOW_ECHO_SHARE = 1 / 3  # if the loop gets faster without the lag, which no timer does
_FAST_ROUND_SECONDS = 0.5
_IDLE_SECONDS = 0.1
_REORDERINGS = 3  # reordering can be legitimate, but rarely this often for the same input
_IDENTIFIER = re.compile(r"(?!.*TIME)(?=.*\d)(?=.*[A-Za-z])\S+")


@attrs.frozen
class KubeFailure:
    """A rule violation in one ``phase`` of a test.  ``step`` is the offending step, if there is one."""

    failure: Failure
    phase: int
    step: KubeStep | None = None
    needs_pause: bool = False
    """Whether the controller might still correct the problem if it had more time."""
    cause: frozenset[Hashable] = frozenset()
    """Keys for the root cause.  Two findings that share a key count as one bug."""
    legacy_location: str = ""
    """The ``location`` that this failure may have in a baseline from an earlier release."""


def judge(history: KubeHistory, fault_free: Sequence[KubeHistory], fault: KubeFault) -> KubeFailure | None:
    """Return the first rule violation in a test's ``history``, or None.

    The order matters, because later rules often detect mere consequences of what earlier rules detect.
    """
    if fault is KubeFault.ECHO:
        loops = [*random_orders(history), *endless_writes(history), *replaced_ids(history, fault_free)]
        return min(loops, key=lambda each: each.failure.is_warning, default=None)
    if fault.can_fail_correct_tests or not any(step.fault for step in history.steps):
        return None
    rules = (panics, surplus, wrong_deletes, stale_writes, unfinished_work, replaced_ids)
    return next((found for rule in rules for found in rule(history, fault_free)), None)


def endless_writes(history: KubeHistory) -> Iterator[KubeFailure]:
    """Detect write loops, in which each delayed event triggers a useless write, and so another event."""
    for number, whole in enumerate(history.phases):
        phase = list(itertools.takewhile(lambda step: step.verb is not Verb.TOUCH, whole))
        writes = [step for step in phase if step.is_write]
        for each in (rounds[-_ROUNDS:] for rounds in _rounds_of_loops(phase, writes)):
            limit = (
                _SLOW_ECHO_SHARE if _speeds_up(writes, each[0][1], each[-1][1], len(each)) else _ECHO_SHARE
            )
            echoes = [step for share, step in each if share < limit]
            if len(echoes) >= _ECHOES:
                last = echoes[-1]
                field = min((path for step in echoes[1:] for path in step.fields), default="")
                what = f"causes a write to {field}" if field else "makes the controller delete or create it"
                location = f"{last.kind} {field.partition('[')[0]}"
                failure = Failure("endless-writes", f"each event for {last.name} {what}", location=location)
                yield KubeFailure(failure, number, last)


def random_orders(history: KubeHistory) -> Iterator[KubeFailure]:
    """Detect a list that is written in varying order for the same input, as when built from a Go map.

    Such a loop stops whenever an order happens to repeat, and restarts on any event.  Reordering a list in a
    Deployment restarts its Pods.  In a status it may only cost a write, so that is a warning.
    """
    for number, phase in enumerate(history.phases):
        seen: Counter[tuple[str, str]] = Counter()
        for step in (step for step in phase if step.writer is Writer.CONTROLLER):
            field = printable(reordered(step.old, step.new))
            if (is_status := field.startswith("status")) and not step.is_idle:
                continue  # the write was due anyway
            seen[step.key, field] += 1
            if field and seen[step.key, field] == _REORDERINGS:
                failure = Failure(
                    "endless-writes",
                    f"reconciles keep changing the order of {field} in {step.name}",
                    location=f"{step.kind} {field.partition('[')[0]}",
                    is_warning=is_status,
                    advice=Advice.SORT,
                )
                yield KubeFailure(failure, number, step)


def _rounds_of_loops(phase: list[KubeStep], writes: list[KubeStep]) -> Iterable[list[tuple[float, KubeStep]]]:
    """Return, for each object, the writes that may be iterations of a write loop.

    These are the writes since the last progress that each followed a delayed event.  Each is paired with the
    time since that event, as a fraction of the time since the previous write.  See :data:`_ECHO_SHARE`.
    """
    idle = Counter((step.key, step.signature) for step in writes if step.is_idle)
    total = Counter((step.key, step.signature) for step in writes)
    delivered: dict[str, float] = {}
    tried: dict[str, float] = {}
    rounds: defaultdict[str, list[tuple[float, KubeStep]]] = defaultdict(list)
    for step in phase:
        group = step.key, step.signature
        if step.verb is Verb.DELETE and step.writer is Writer.UNKNOWN:
            break  # the test cleans up, which a busy loop makes hard to recognize
        if step.verb is Verb.DELIVER:
            delivered[step.resource] = step.time
        elif step.is_write and not (step.is_idle or idle[group] > 1 or total[group] >= LOOP_WRITES):
            rounds.clear()  # this is progress
        elif step.is_write and tried.get(step.key, step.time) < delivered.get(step.resource, 0):
            share = (step.time - delivered[step.resource]) / (step.time - tried[step.key])
            rounds[step.key].append((share if step.writer is Writer.CONTROLLER else 1, step))
        if step.is_write or not 0 <= step.time - delivered.get(step.resource, 0) < _IDLE_SECONDS:
            tried[step.key] = step.time  # but not for the loser of a race after an event
    return rounds.values()


def panics(history: KubeHistory, fault_free: Sequence[KubeHistory]) -> Iterator[KubeFailure]:
    """Detect a controller that panics under a fault, but not in the fault-free runs."""
    if (why := history.report.panic) and not any(each.report.panic for each in fault_free):
        failure = Failure("bad-error-path", f"the controller panics: {why}", location=why, actor="controller")
        yield KubeFailure(failure, len(history.inputs))


def surplus(history: KubeHistory, fault_free: Sequence[KubeHistory]) -> Iterator[KubeFailure]:
    """Detect a controller that creates more objects than in fault-free runs, both overall and per owner."""
    usual_names = {step.name for each in fault_free for step in each.writes()}
    sizes = dict(_sibling_counts(history.writes()))
    for number, phase in enumerate(history.phases):
        made = [step for step in phase if step.verb is Verb.CREATE and step.writer is not Writer.TEST]
        # An object that also exists without a fault was just created earlier.
        extra = [step for step in made if step.name not in usual_names]
        for step in sorted(extra, key=lambda each: -sizes[each]):
            # If the test continued undetected, it may have asked for more objects, so compare with its whole
            # run.
            usual = [
                list(run.writes(number if _is_in_step(history, run, number) else None)) for run in fault_free
            ]
            limit = _max_siblings(usual, step)
            # The same total with a higher peak only means that objects were replaced in a different order.
            creations = _count(history.writes(number), Verb.CREATE, step)
            has_made_more = all(creations > _count(run, Verb.CREATE, step) for run in usual)
            if not (has_made_more and 0 < limit < sizes[step]):
                continue
            # Counting objects in a stale cache is always a bug.  After an error, though, even a ReplicaSet
            # creates one Pod too many, so that is a bug only if the extra object remains.
            at_end = [
                sizes[each]
                for each in phase
                if each in sizes and _sibling_group(each) == _sibling_group(step)
            ][-1]
            is_after_error = number > 0 and any(each.fault for each in phase)
            if step.is_stale or (is_after_error and at_end > limit):
                needs_pause = not step.is_stale and not _had_time(history, number)
                yield KubeFailure(_surplus_failure(step, sizes[step], limit), number, step, needs_pause)


def wrong_deletes(history: KubeHistory, fault_free: Sequence[KubeHistory]) -> Iterator[KubeFailure]:
    """Detect a controller that deletes objects it should have kept.

    It must delete more objects of some kind than in the fault-free runs, and end up with fewer of them.
    """
    so_far: list[KubeStep] = []
    for number, phase in enumerate(history.phases):
        usual = [list(each.writes(number)) for each in fault_free if _is_in_step(history, each, number)]
        for index, step in enumerate(phase):
            so_far.append(step)
            if step.verb is not Verb.DELETE or not usual or not _is_by_controller(step, history, fault_free):
                continue
            # After an error, a controller may delete an object that it just created, or one of its replicas.
            is_new = any(each.verb is Verb.CREATE and each.key == step.key for each in phase[1:index])
            may_go = is_new or "generateName" in step.content["metadata"]
            if not step.is_stale and (may_go or not any(each.fault for each in phase[:index])):
                continue
            made, deleted = _count(so_far, Verb.CREATE, step), _count(so_far, Verb.DELETE, step)
            counts = [(_count(run, Verb.CREATE, step), _count(run, Verb.DELETE, step)) for run in usual]
            if all(deleted > gone and made - deleted < created - gone for created, gone in counts):
                kinds = plural(step.kind)
                text = f"the controller deletes {step.name}, but deletes fewer {kinds} without a fault"
                yield KubeFailure(Failure("wrong-delete", text, location=step.kind), number, step)


def stale_writes(history: KubeHistory, fault_free: Sequence[KubeHistory]) -> Iterator[KubeFailure]:
    """Detect a controller that erases a change to an object, because it updates a stale cached copy.

    This counts only if the change survives in the fault-free runs.
    """
    for number, step, unseen in _blind_updates(history):
        if step.writer is not Writer.CONTROLLER:
            continue
        added = _words(unseen[-1].new) - _words(unseen[-1].old)
        lost = added - _words(step.new) - _last_words(history, number, step)  # a later write may fix it
        for each in fault_free:
            lost &= _last_words(each, number, step) if _is_in_step(history, each, number) else set()
        if lost:
            field = printable(min(lost)[0])
            text = f"the controller erases a change to {field} of {step.name}, which is not in its cache yet"
            failure = Failure("stale-write", text, location=f"{step.kind} {field}")
            yield KubeFailure(failure, number, step, not _had_time(history, number))


def replaced_ids(history: KubeHistory, fault_free: Sequence[KubeHistory]) -> Iterator[KubeFailure]:
    """Detect a controller that overwrites an id it just set, because the id is not in its cache yet.

    It has probably provisioned something twice, such as a cloud volume.  The explorer can't observe that, so
    this is only a warning.  A field that also changes without a fault, such as a hash, is not treated as an
    id.
    """
    usual = [step for each in fault_free for step in each.writes() if step.writer is not Writer.TEST]
    set_once = {(step.kind, path) for step in usual for path in _new_ids(step)}
    set_once -= {(step.kind, path) for step in usual for path in _replaced_ids(step)}
    for number, step, unseen in _blind_updates(history):
        own = [each for each in unseen if each.writer is not Writer.TEST]
        for path in _replaced_ids(step):
            if (step.kind, path) in set_once and any(path in _new_ids(each) for each in own):
                field = printable(".".join(path))
                text = (
                    f"the controller replaces its own {field} of {step.name}, which is not in its cache yet"
                )
                location, advice = f"{step.kind} {field}", Advice.ORDER_ONCE
                yield KubeFailure(
                    Failure("stale-write", text, location=location, is_warning=True, advice=advice),
                    number,
                    step,
                )


def _blind_updates(history: KubeHistory) -> Iterator[tuple[int, KubeStep, list[KubeStep]]]:
    """Yield (phase, update, missed updates) for each update of an object whose cached copy was stale.

    The test's own updates are skipped.
    """
    for number, step, undelivered in history.with_late_writes():
        unseen = [each for each in undelivered if each.key == step.key and each.verb is Verb.UPDATE]
        if unseen and step.verb is Verb.UPDATE and step.writer is not Writer.TEST:
            yield number, step, unseen


def _ids(content: Object | None) -> dict[Path, str]:
    """Return the fields that look like ids: words with digits, outside lists."""
    fields = ((path, text) for path, text in leaves(content) if not any(part[:1] == "[" for part in path))
    return {path: text for path, text in fields if _IDENTIFIER.fullmatch(text)}


def _new_ids(write: KubeStep) -> set[Path]:
    return _ids(write.new).keys() - dict(leaves(write.old)).keys()


def _replaced_ids(write: KubeStep) -> list[Path]:
    old = _ids(write.old)
    return [path for path, text in _ids(write.new).items() if old.get(path, text) != text]


def unfinished_work(history: KubeHistory, fault_free: Sequence[KubeHistory]) -> Iterator[KubeFailure]:
    """Detect a failed test whose controller went idle with objects that differ from the fault-free runs."""
    if not history.report.has_failed or history.report.has_mock_failure:
        return
    differences = UsualStates(fault_free).differences(history)
    # The test most likely failed in the phase where it waited longest, or else just before its clean-up.
    last = last_phase(history, fault_free[0])
    for harm in sorted(
        differences, key=lambda each: (-int(history.stalled_seconds(each.phase)), abs(each.phase - last))
    ):
        seconds = history.stalled_seconds(harm.phase)
        if seconds < _IDLE_SECONDS or awaited(history, fault_free[0], harm.phase):
            continue
        cause, fault = (
            cause_of(harm, history, fault_free[0]),
            AFTER_ERROR if history.has_failed_write else AFTER_LAG,
        )
        text = f"{cause.text}, so {harm.text}" if cause.text else harm.text
        headline = f"{text}, even after {seconds:.0f} s"
        yield KubeFailure(
            Failure("unfinished", headline, location=harm.location + fault, advice=cause.advice),
            harm.phase,
            needs_pause=not _had_time(history, harm.phase),
            cause=cause.marks,
            legacy_location=harm.legacy_location + fault,
        )


def last_phase(history: KubeHistory, fault_free: KubeHistory) -> int:
    """Return the last phase of a failed test that certainly comes before its clean-up."""
    phases = enumerate(history.phases[1:], 1)
    usual = [
        n
        for n, steps in phases
        if steps[0].verb in (Verb.CREATE, Verb.UPDATE) and history.follows(fault_free, n)
    ]
    return max(usual, default=0)


def plural(kind: str) -> str:
    """Return the plural of a kind, such as "Pods", "Ingresses" or "NetworkPolicies"."""
    if re.search("(ss|us|is|x|ch|sh)$", kind):
        return f"{kind}es"
    return re.sub("(?<![aeiou])y$", "ie", kind).removesuffix("s") + "s"


def _speeds_up(writes: Sequence[KubeStep], first: KubeStep, last: KubeStep, rounds: int) -> bool:
    """Return whether a loop wrote once per delayed event, and then sped up when the lag ended.

    Only the loop's last ``rounds`` iterations during the lag are checked.  ``first`` and ``last`` are the
    first and the last write of those iterations.
    """
    times = [step.time for step in writes if step.key == first.key and step.time >= first.time]
    later = [time for time in times if 0 < time - last.time < _ECHOES * _FAST_ROUND_SECONDS]
    return times[rounds - 1] == last.time and len(later) >= _ECHOES


def _is_in_step(history: KubeHistory, fault_free: KubeHistory, phase: int) -> bool:
    """Return whether two runs can be compared up to ``phase``.

    They can't if the test made different writes, or if one of its writes was mistaken for the controller's.
    """
    own = {*fault_free.inputs} - {
        step.signature for step in fault_free.writes() if step.writer is not Writer.TEST
    }
    return history.follows(fault_free, phase) and not any(
        step.signature in own and step.writer is not Writer.TEST and step.verb is not Verb.DELETE
        for step in history.writes(phase)
    )


def _had_time(history: KubeHistory, phase: int) -> bool:
    return history.stalled_seconds(phase) >= PAUSE_SECONDS * 2 / 3


def _is_by_controller(deletion: KubeStep, history: KubeHistory, fault_free: Sequence[KubeHistory]) -> bool:
    """Return whether a deletion can safely be attributed to the controller.

    Outside a window, the test may have made it.  A failed test may also clean up more than usual.
    """
    if deletion.writer is not Writer.UNKNOWN:
        return deletion.writer is Writer.CONTROLLER
    usual = [step for each in fault_free for step in each.writes() if step.signature == deletion.signature]
    return not any(history.report.has_failed or step.writer is not Writer.CONTROLLER for step in usual)


def _words(content: Object | None) -> set[tuple[str, str]]:
    """Split an object's field values into words, and return a ``(field, word)`` pair for each.

    The status is skipped, because every reconcile pass rewrites it.
    """
    fields = (
        (".".join(path).replace(".[", "["), text) for path, text in leaves(content) if path[0] != "status"
    )
    return {(field, word) for field, text in fields for word in text.split()}


def _last_words(history: KubeHistory, phase: int, like: KubeStep) -> set[tuple[str, str]]:
    """Return the :func:`_words` of an object as it was at the end of ``phase``.

    The object is the one with the same kind and name as in the step ``like``.  The namespace is ignored,
    because its name may be random.
    """
    last = {(step.kind, step.content["metadata"]["name"]): step.new for step in history.writes(phase)}
    return _words(last.get((like.kind, like.content["metadata"]["name"])))


def _count(steps: Iterable[KubeStep], verb: Verb, like: KubeStep) -> int:
    return sum(step.verb is verb and step.resource == like.resource for step in steps)


def _sibling_group(step: KubeStep) -> tuple[str, str, str]:
    """Return the key that groups sibling objects: their kind, and their owner's kind and UID."""
    owner = owner_of(step.content)
    return step.kind, owner.get("kind", ""), owner.get("uid", "")


def _max_siblings(runs: Iterable[Sequence[KubeStep]], like: KubeStep) -> int:
    """Return the largest number of objects that a single owner had at once in any of ``runs``.

    An object is counted only if its kind and its owner's kind both match those in the step ``like``.  Owners
    can't be matched by UID, because UIDs are random.
    """
    kinds = _sibling_group(like)[:2]
    return max(
        (n for run in runs for step, n in _sibling_counts(run) if _sibling_group(step)[:2] == kinds),
        default=0,
    )


def _surplus_failure(creation: KubeStep, size: int, limit: int) -> Failure:
    owner = owner_of(creation.content)
    metadata = creation.content["metadata"] | {"name": owner.get("name")}
    who = f"{name_of({'kind': owner['kind'], 'metadata': metadata})} owns" if owner else "there are"
    text = f"{who} {size} {plural(creation.kind)}, but never more than {limit} without a fault"
    return Failure("surplus", text, location=" ".join(_sibling_group(creation)[:2]).strip())


def _sibling_counts(writes: Iterable[KubeStep]) -> Iterator[tuple[KubeStep, int]]:
    """Yield each step that creates or deletes an object, along with the size of its sibling group afterwards.

    Siblings have the same kind and the same owner.  Only objects created by ``writes`` are counted.
    """
    groups: dict[str, tuple[str, str, str]] = {}
    sizes: Counter[tuple[str, str, str]] = Counter()
    for step in writes:
        if step.verb is Verb.CREATE:
            group = groups[step.key] = _sibling_group(step)
            sizes[group] += 1
            yield step, sizes[group]
        elif step.verb is Verb.DELETE and step.key in groups:
            sizes[group := groups.pop(step.key)] -= 1
            yield step, sizes[group]
