"""The rules that detect controller bugs in one test's history.  Sans-IO.

A rule doesn't know what the controller should do.  It compares the history with ``fault_free``, the histories
of the same test in fault-free runs.  What happens there is *usual*.  Each write by the test starts a *phase*
(see :mod:`.history`).  ``number`` is always the number of a phase, and ``writes(number)`` yields all writes
up to its end.  A step *is stale* if a cache lagged at its time.

Start with :func:`judge`.  Each later section has one kind of bug, and can be read alone.
"""

import re
from collections import Counter
from collections.abc import Hashable, Iterable, Iterator, Sequence
from typing import NamedTuple

import attrs

from rusd.base.printable import printable
from rusd.control.kubernetes import Object, name_of
from rusd.explore.envtest.causes import cause_of
from rusd.explore.envtest.cluster import awaited
from rusd.explore.envtest.echoes import write_loops
from rusd.explore.envtest.history import KubeHistory, KubeStep, Path, Writer, leaves, reordered
from rusd.explore.envtest.plan import QUIET_SECONDS, RETRY_SECONDS, KubeFault
from rusd.explore.envtest.signature import Verb, owner_of
from rusd.explore.envtest.states import UsualStates
from rusd.explore.rules.failure import Advice, Failure

AFTER_ERROR, AFTER_LAG = " [error]", " [lag]"
"""Suffixes that record in a failure's ``location`` whether unfinished work followed an error or a cache lag.

They keep the two cases apart, because the same symptom may need a different fix in each.
"""

_MIN_IDLE_SECONDS = 0.1
"""A controller that wrote more recently than this is still at work.

This is below ``QUIET_SECONDS``, so that a test that fails as soon as it is unblocked can still show a dropped
error.
"""
_REORDERINGS = 3
"""How many times a list's order must change in one phase to count as random.

Reordering can be legitimate, but rarely this often for the same input.
"""
_ID = re.compile(r"(?!.*TIME)(?=.*\d)(?=.*[A-Za-z])\S+")
"""One word with a letter and a digit, such as "vol-0a1b".  ``leaves`` turns timestamps into "TIME"."""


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
        found = [*random_orders(history), *endless_writes(history), *replaced_ids(history, fault_free)]
        return min(found, key=lambda each: each.failure.is_warning, default=None)  # bugs before warnings
    if fault.can_fail_correct_tests or not any(step.fault for step in history.steps):
        return None
    rules = (panics, surplus, wrong_deletes, stale_writes, unfinished_work, replaced_ids)
    return next((each for rule in rules for each in rule(history, fault_free)), None)


def panics(history: KubeHistory, fault_free: Sequence[KubeHistory]) -> Iterator[KubeFailure]:
    """Detect a controller that panics under a fault, but not in the fault-free runs."""
    if (why := history.report.panic) and not any(run.report.panic for run in fault_free):
        failure = Failure("bad-error-path", f"the controller panics: {why}", location=why, actor="controller")
        yield KubeFailure(failure, len(history.inputs))


# -- writes that never end ------------------------------------------------------------


def endless_writes(history: KubeHistory) -> Iterator[KubeFailure]:
    """Detect write loops, in which each event triggers a useless write, and so another event.

    Example: each reconcile pass puts the current time into the status.
    """
    for number, phase in enumerate(history.phases):
        for echoes in write_loops(phase):
            last = echoes[-1]
            field = min((path for step in echoes[1:] for path in step.fields), default="")
            what = f"causes a write to {field}" if field else "makes the controller delete or create it"
            text = f"each event for {last.name} {what}"
            yield KubeFailure(Failure("endless-writes", text, location=_location(last, field)), number, last)


def random_orders(history: KubeHistory) -> Iterator[KubeFailure]:
    """Detect a list that is written in varying order for the same input.

    Example: a controller builds a Deployment's ``env`` from a Go map, so each new order restarts the Pods.
    Such a loop stops whenever an order happens to repeat, and restarts on any event.  In a status, a new
    order may only cost a write, so that is a warning.
    """
    for number, phase in enumerate(history.phases):
        reorderings: Counter[tuple[str, str]] = Counter()
        for step in (step for step in phase if step.writer is Writer.CONTROLLER):
            field = printable(reordered(step.old, step.new))
            if (is_status := field.startswith("status")) and not step.is_idle:
                continue  # the status had other changes, so the write was due anyway
            reorderings[step.key, field] += 1
            if field and reorderings[step.key, field] == _REORDERINGS:
                text = f"reconciles keep changing the order of {field} in {step.name}"
                where = _location(step, field)
                failure = Failure(
                    "endless-writes", text, location=where, is_warning=is_status, advice=Advice.SORT
                )
                yield KubeFailure(failure, number, step)


def _location(step: KubeStep, field: str) -> str:
    """Return a location without list positions, such as "App status.conditions"."""
    return f"{step.kind} {field.partition('[')[0]}"


# -- too many objects -----------------------------------------------------------------


class _Siblings(NamedTuple):
    """Identifies the objects of one kind that have the same owner, such as the Pods of one App."""

    kinds: str
    """The objects' kind and their owner's, such as "Pod App".  Unlike the UID, it is the same in each run."""
    owner_uid: str


def surplus(history: KubeHistory, fault_free: Sequence[KubeHistory]) -> Iterator[KubeFailure]:
    """Detect a controller that creates more objects than usual, both overall and for one owner.

    Example: an App needs three Pods.  The controller counts them in a cache that doesn't have them yet, and
    creates three more.
    """
    usual_names = {step.name for run in fault_free for step in run.writes()}
    size_after = _group_sizes(history.writes())
    for number, phase in enumerate(history.phases):
        created = [step for step in phase if step.verb is Verb.CREATE and step.writer is not Writer.TEST]
        # An object that also exists without a fault was just created earlier.
        extra = [step for step in created if step.name not in usual_names]
        for step in sorted(extra, key=size_after.__getitem__, reverse=True):
            size, limit = size_after[step], _usual_limit(step, number, history, fault_free)
            if limit is None or size <= limit:
                continue
            # Counting objects in a stale cache is always a bug.  After an error, though, even a ReplicaSet
            # creates one Pod too many, so that is a bug only if the extra object remains.
            changes = [each for each in phase if each in size_after and _siblings(each) == _siblings(step)]
            remains = size_after[changes[-1]] > limit
            is_after_error = number > 0 and any(each.fault for each in phase)  # phase 0 precedes the test
            if step.is_stale or (is_after_error and remains):
                needs_pause = not step.is_stale and not _had_time(history, number)
                yield KubeFailure(_surplus_failure(step, size, limit), number, step, needs_pause)


def _usual_limit(
    creation: KubeStep, number: int, history: KubeHistory, fault_free: Sequence[KubeHistory]
) -> int | None:
    """Return how many objects like the one in ``creation`` an owner usually has, at most.

    Return None if there are usually none, or if the controller has not created more of them than usual.  The
    same total with a higher peak only means that objects were replaced in a different order.
    """
    total, kinds = _count(history.writes(number), Verb.CREATE, creation.resource), _siblings(creation).kinds
    sizes: list[int] = []
    for run in fault_free:
        # If the runs can't be compared, the test may have asked for more objects, so take the whole run.
        writes = list(run.writes(number if _are_comparable(history, run, number) else None))
        if total <= _count(writes, Verb.CREATE, creation.resource):
            return None
        sizes += [size for step, size in _group_sizes(writes).items() if _siblings(step).kinds == kinds]
    return max(sizes, default=0) or None


def _siblings(step: KubeStep) -> _Siblings:
    owner = owner_of(step.content)
    return _Siblings(f"{step.kind} {owner.get('kind', '')}".strip(), owner.get("uid", ""))


def _group_sizes(writes: Iterable[KubeStep]) -> dict[KubeStep, int]:
    """Map each create and delete to the size that the object's group of siblings has afterwards.

    Only the objects that ``writes`` created are counted.
    """
    group_of: dict[str, _Siblings] = {}
    sizes: Counter[_Siblings] = Counter()
    size_after = {}
    for step in writes:
        if step.verb is Verb.CREATE:
            group = group_of[step.key] = _siblings(step)
            sizes[group] += 1
            size_after[step] = sizes[group]
        elif step.verb is Verb.DELETE and step.key in group_of:
            group = group_of.pop(step.key)
            sizes[group] -= 1
            size_after[step] = sizes[group]
    return size_after


def _surplus_failure(creation: KubeStep, size: int, limit: int) -> Failure:
    owner = owner_of(creation.content)
    metadata = creation.content["metadata"] | {"name": owner.get("name")}
    who = f"{name_of({'kind': owner['kind'], 'metadata': metadata})} owns" if owner else "there are"
    text = f"{who} {size} {plural(creation.kind)}, but never more than {limit} without a fault"
    return Failure("surplus", text, location=_siblings(creation).kinds)


# -- too few objects ------------------------------------------------------------------


def wrong_deletes(history: KubeHistory, fault_free: Sequence[KubeHistory]) -> Iterator[KubeFailure]:
    """Detect a controller that deletes more objects of some kind than usual, and is left with fewer.

    Example: it deletes a Secret as an orphan, because the Secret's App is not in the cache yet.
    """
    so_far: list[KubeStep] = []
    for number, phase in enumerate(history.phases):
        usual = [list(run.writes(number)) for run in fault_free if _are_comparable(history, run, number)]
        for index, step in enumerate(phase):
            so_far.append(step)
            if step.verb is not Verb.DELETE or not _is_by_controller(step, history, fault_free):
                continue
            is_suspect = step.is_stale or _is_unexplained_after_error(step, earlier=phase[:index])
            if is_suspect and usual and all(_has_lost_more(so_far, run, step.resource) for run in usual):
                kinds = plural(step.kind)
                text = f"the controller deletes {step.name}, but deletes fewer {kinds} without a fault"
                yield KubeFailure(Failure("wrong-delete", text, location=step.kind), number, step)


def _is_by_controller(deletion: KubeStep, history: KubeHistory, fault_free: Sequence[KubeHistory]) -> bool:
    """Return whether a deletion can safely be attributed to the controller.

    The writer is unknown if the test was not blocked at the time.  The fault-free runs then decide.
    """
    if deletion.writer is not Writer.UNKNOWN:
        return deletion.writer is Writer.CONTROLLER
    writers = {
        step.writer for run in fault_free for step in run.writes() if step.signature == deletion.signature
    }
    # A failed test may clean up more than usual, including what the controller usually deletes.
    return not writers or (writers == {Writer.CONTROLLER} and not history.report.has_failed)


def _is_unexplained_after_error(deletion: KubeStep, earlier: Sequence[KubeStep]) -> bool:
    """Return whether ``deletion`` follows a fault, and is not a normal part of recovering from it.

    After an error, a controller may delete an object that it has just created, or one of its replicas.
    ``earlier`` has the previous steps of the phase.  The first one is the test's write.
    """
    is_new = any(step.verb is Verb.CREATE and step.key == deletion.key for step in earlier[1:])
    is_replica = "generateName" in deletion.content["metadata"]
    return any(step.fault for step in earlier) and not (is_new or is_replica)


def _has_lost_more(steps: Sequence[KubeStep], usual: Sequence[KubeStep], resource: str) -> bool:
    """Return whether ``steps`` delete more objects than ``usual``, and don't replace them all."""
    more_deleted = _count(steps, Verb.DELETE, resource) - _count(usual, Verb.DELETE, resource)
    more_created = _count(steps, Verb.CREATE, resource) - _count(usual, Verb.CREATE, resource)
    return more_deleted > max(0, more_created)


# -- updates that are based on a stale copy -------------------------------------------


def stale_writes(history: KubeHistory, fault_free: Sequence[KubeHistory]) -> Iterator[KubeFailure]:
    """Detect a controller that erases a change to an object, because it updates a stale cached copy.

    Example: a ConfigMap lists all Apps.  The controller adds "shop".  It then adds "blog" to its cached
    copy, which lacks "shop", and patches the whole list.  This counts only if "shop" usually stays listed.
    """
    for number, step, unseen in _stale_updates(history):
        if step.writer is not Writer.CONTROLLER:
            continue
        added = _words(unseen[-1].new) - _words(unseen[-1].old)
        lost = added - _words(step.new) - _final_words(history, number, step)  # a later write may restore it
        for run in fault_free:
            lost &= _final_words(run, number, step) if _are_comparable(history, run, number) else set()
        if lost:
            field = printable(min(field for field, _ in lost))
            text = f"the controller erases a change to {field} of {step.name}, which is not in its cache yet"
            failure = Failure("stale-write", text, location=f"{step.kind} {field}")
            yield KubeFailure(failure, number, step, needs_pause=not _had_time(history, number))


def replaced_ids(history: KubeHistory, fault_free: Sequence[KubeHistory]) -> Iterator[KubeFailure]:
    """Detect a controller that overwrites an id that it has just set, because its cache lacks the id.

    Example: ``status.volume`` becomes "vol-1", and then "vol-2".  The controller has probably provisioned two
    cloud volumes.  The explorer can't observe that, so this is only a warning.  A field that also changes
    without a fault, such as a hash, is not treated as an id.
    """
    usual = [step for run in fault_free for step in run.writes() if step.writer is not Writer.TEST]
    set_once = {(step.kind, path) for step in usual for path in _new_ids(step)}
    set_once -= {(step.kind, path) for step in usual for path in _changed_ids(step)}
    for number, step, unseen in _stale_updates(history):
        own = [each for each in unseen if each.writer is not Writer.TEST]
        for path in _changed_ids(step):
            if (step.kind, path) in set_once and any(path in _new_ids(each) for each in own):
                field = printable(".".join(path))
                text = (
                    f"the controller replaces its own {field} of {step.name}, which is not in its cache yet"
                )
                where = f"{step.kind} {field}"
                failure = Failure(
                    "stale-write", text, location=where, is_warning=True, advice=Advice.ORDER_ONCE
                )
                yield KubeFailure(failure, number, step)


def _stale_updates(history: KubeHistory) -> Iterator[tuple[int, KubeStep, list[KubeStep]]]:
    """Yield each update that overwrites updates which the caches haven't seen, unless the test made it.

    The items are the phase's number, the update, and the unseen updates.
    """
    for number, step, undelivered in history.with_late_writes():
        unseen = [each for each in undelivered if each.key == step.key and each.verb is Verb.UPDATE]
        if unseen and step.verb is Verb.UPDATE and step.writer is not Writer.TEST:
            yield number, step, unseen


def _words(content: Object | None) -> set[tuple[str, str]]:
    """Return a ``(field, word)`` pair for each word in an object, such as ``("data.apps", "shop")``.

    The status is skipped, because every reconcile pass rewrites it.
    """
    fields = (
        (".".join(path).replace(".[", "["), text) for path, text in leaves(content) if path[0] != "status"
    )
    return {(field, word) for field, text in fields for word in text.split()}


def _final_words(run: KubeHistory, number: int, write: KubeStep) -> set[tuple[str, str]]:
    """Return the :func:`_words` that the object of ``write`` has in ``run``, at the end of a phase.

    The object is found by its kind and name, because its namespace may be different in each run.
    """
    objects = {(step.kind, step.content["metadata"]["name"]): step.new for step in run.writes(number)}
    return _words(objects.get((write.kind, write.content["metadata"]["name"])))


def _ids(content: Object | None) -> dict[Path, str]:
    """Return the fields that look like ids, and are not inside a list."""
    fields = ((path, text) for path, text in leaves(content) if not any(part[:1] == "[" for part in path))
    return {path: text for path, text in fields if _ID.fullmatch(text)}


def _new_ids(write: KubeStep) -> set[Path]:
    return _ids(write.new).keys() - dict(leaves(write.old)).keys()


def _changed_ids(write: KubeStep) -> list[Path]:
    old = _ids(write.old)
    return [path for path, text in _ids(write.new).items() if path in old and old[path] != text]


# -- work that is never finished ------------------------------------------------------


def unfinished_work(history: KubeHistory, fault_free: Sequence[KubeHistory]) -> Iterator[KubeFailure]:
    """Detect a failed test whose controller is idle, although the objects are not as usual.

    Example: creating a Deployment times out.  The controller only logs the error, and never tries again.
    """
    if not history.report.has_failed or history.report.has_mock_failure:
        return
    first_run = fault_free[0]
    last = last_phase(history, first_run)
    suffix = AFTER_ERROR if history.has_failed_write else AFTER_LAG
    # The test most likely failed in the phase where it waited longest, in whole seconds.  If several are
    # equal, it failed just before its clean-up.
    differences = sorted(
        UsualStates(fault_free).differences(history),
        key=lambda each: (-int(history.stalled_seconds(each.phase)), abs(each.phase - last)),
    )
    for harm in differences:
        seconds = history.stalled_seconds(harm.phase)
        if seconds < _MIN_IDLE_SECONDS or awaited(history, first_run, harm.phase):
            continue  # the controller is busy, or waits for something that envtest lacks, such as a kubelet
        cause = cause_of(harm, history, first_run)
        text = f"{cause.text}, so {harm.text}" if cause.text else harm.text
        headline = f"{text}, even after {seconds:.0f} s"
        yield KubeFailure(
            Failure("unfinished", headline, location=harm.location + suffix, advice=cause.advice),
            harm.phase,
            needs_pause=not _had_time(history, harm.phase),
            cause=cause.marks,
            legacy_location=harm.legacy_location + suffix,
        )


def last_phase(history: KubeHistory, fault_free: KubeHistory) -> int:
    """Return the last phase of a failed test that certainly comes before its clean-up.

    That is the last one in which the test creates or updates an object, as it does without a fault.
    """
    numbers = [
        number
        for number, (write, *_) in enumerate(history.phases[1:], 1)
        if write.verb in (Verb.CREATE, Verb.UPDATE) and history.follows(fault_free, number)
    ]
    return max(numbers, default=0)


# -- shared by several rules ----------------------------------------------------------


def _are_comparable(history: KubeHistory, fault_free: KubeHistory, number: int) -> bool:
    """Return whether a phase means the same part of the test in both runs.

    It doesn't if the test made different writes, or if one of its writes was mistaken for the controller's.
    Example: only the test ever updates an App's spec, but ``history`` says that the controller did.
    """
    by_others = {step.signature for step in fault_free.writes() if step.writer is not Writer.TEST}
    only_by_test = set(fault_free.inputs) - by_others
    has_mistaken_writer = any(
        step.signature in only_by_test and step.writer is not Writer.TEST and step.verb is not Verb.DELETE
        for step in history.writes(number)
    )
    return history.follows(fault_free, number) and not has_mistaken_writer


def _had_time(history: KubeHistory, number: int) -> bool:
    """Return whether the controller has been idle for so long that a retry would have come."""
    return history.stalled_seconds(number) >= RETRY_SECONDS + QUIET_SECONDS


def _count(steps: Iterable[KubeStep], verb: Verb, resource: str) -> int:
    return sum(step.verb is verb and step.resource == resource for step in steps)


def plural(kind: str) -> str:
    """Return the plural of a kind, such as "Pods", "Ingresses" or "NetworkPolicies"."""
    if re.search("(ss|us|is|x|ch|sh)$", kind):
        return f"{kind}es"
    return re.sub("(?<![aeiou])y$", "ie", kind).removesuffix("s") + "s"
