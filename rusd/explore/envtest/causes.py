"""Finds the root cause when a controller leaves its work unfinished.  Sans-IO.

One mistake can have several symptoms, under several faults.  Findings with the same cause count as one bug.
"""

from collections import Counter
from collections.abc import Hashable, Sequence

import attrs

from rusd.explore.envtest.history import KubeHistory, KubeStep, Writer
from rusd.explore.envtest.signature import Verb
from rusd.explore.envtest.states import Difference
from rusd.explore.rules.failure import Advice

_STUCK_ATTEMPTS = 4
"""The number of refused creates of one object that indicate a retry loop.  A stale cache explains a few."""


@attrs.frozen
class Cause:
    """The root cause of a finding.

    ``marks`` are keys that identify the cause, and two findings have the same cause if they share a key.
    ``text`` is an optional explanation that is shown before the symptom.
    """

    marks: frozenset[Hashable]
    text: str = ""
    advice: Advice | None = None


def cause_of(harm: Difference, history: KubeHistory, fault_free: KubeHistory) -> Cause:
    """Return the likely reason why the objects in ``history`` differ from those in the fault-free run."""
    steps = history.phases[harm.phase]
    usual = fault_free.phases[harm.phase] if harm.phase < len(fault_free.phases) else []
    return (
        _unrepeatable_create(history, steps, usual)
        or _early_finalizer(harm, history, steps)
        or _failed_write(harm, history, steps)
        or _stale_cache(steps)
    )


def _unrepeatable_create(
    history: KubeHistory, steps: Sequence[KubeStep], usual: Sequence[KubeStep]
) -> Cause | None:
    """Detect a controller that treats AlreadyExists as an error.

    Example: it creates a ConfigMap and then a Deployment.  After one error, every retry fails at the
    ConfigMap.
    """
    if (key := _key_created_in_vain(steps)) and not _key_created_in_vain(usual):
        for write in (each for each in history.writes() if each.key == key):
            text = f"each reconcile fails to create {write.name}, which already exists"
            return Cause(frozenset({("create", write.resource)}), text, Advice.CREATE_AGAIN)
    return None


def _key_created_in_vain(steps: Sequence[KubeStep]) -> str:
    """Return the key of an object that the controller keeps trying to create, or "" if there is none.

    Each attempt must fail with AlreadyExists.  The count restarts whenever a cache catches up or a write
    makes progress.
    """
    refusals: Counter[str] = Counter()
    for step in steps:
        if step.error == "AlreadyExists":
            refusals[step.key] += 1
        elif step.verb is Verb.DELIVER or (step.is_write and not step.is_idle):
            refusals.clear()
    return next((key for key, number in refusals.most_common(1) if number >= _STUCK_ATTEMPTS), "")


def _early_finalizer(harm: Difference, history: KubeHistory, steps: Sequence[KubeStep]) -> Cause | None:
    """Detect a controller that removes its finalizer before cleaning up, and so is never called again.

    Example: the Pod and the Service are not in its cache yet, so both are left behind.
    """
    for write in (each for each in steps if _removes_finalizer(each) and each.kind != harm.kind):
        # An ignored error and a stale cache can leave the same Pod behind, but they need different fixes.
        advice = Advice.FINALIZER_LAST if history.has_failed_write else Advice.STALE_READ
        text = f"the finalizer of {write.name} is removed too early"
        return Cause(frozenset({("finalizer", write.kind, advice)}), text, advice)
    return None


def _removes_finalizer(step: KubeStep) -> bool:
    if not (step.is_write and step.old) or step.writer is Writer.TEST:
        return False
    before, after = (
        {*each["metadata"].get("finalizers", ())} if each else set() for each in (step.old, step.new)
    )
    return "deletionTimestamp" in step.old["metadata"] and not before <= after


def _failed_write(harm: Difference, history: KubeHistory, steps: Sequence[KubeStep]) -> Cause | None:
    """Detect a controller that never recovers from a failed write.

    Example: it annotates a ConfigMap only in the reconcile pass that updated it.  That breaks after a
    timeout, and also after a conflict caused by a stale cache.
    """
    same_harm = "failed write", harm.location
    given_up = _never_repeated(steps)
    for write in (each for each in given_up if each.fault):
        text = f'the controller never retries its failed "{write.signature.verb} {write.name}"'
        return Cause(frozenset({same_harm, ("given up", write.signature)}), text)
    if history.has_failed_write:
        return Cause(frozenset({same_harm}))
    harmed = {each.key: each.name for each in history.writes() if each.kind == harm.kind}
    for refusal in (each for each in given_up if each.key in harmed and _explains(each, harm)):
        text = f"the controller abandons its write to {harmed[refusal.key]} after a conflict"
        return Cause(frozenset({same_harm}), text)
    return None


def _explains(refusal: KubeStep, harm: Difference) -> bool:
    """Return whether a write that was refused because of a stale cache can explain an object's wrong state.

    Example: the controller tries to create a Deployment that is missing from its cache, and so never updates
    the real one.  However, a refused create can't explain why a whole object is left over.
    """
    is_about_field = harm.location != harm.kind
    return refusal.error == "Conflict" or (refusal.error == "AlreadyExists" and is_about_field)


def _never_repeated(steps: Sequence[KubeStep]) -> list[KubeStep]:
    """Return the refused writes that were never followed by a successful write to the same object."""
    refused: dict[str, KubeStep] = {}
    for step in steps:
        if step.verb is Verb.REFUSE:
            refused.setdefault(_object_of(step), step)
        elif step.is_write:
            refused.pop(_object_of(step), None)
    return list(refused.values())


def _object_of(step: KubeStep) -> str:
    """Return an identifier for the object that ``step`` writes.

    The identifier is the same for a retry of the write, even if ``generateName`` gives the object a new name.
    """
    prefix = step.signature.verb is Verb.CREATE and step.content["metadata"].get("generateName")
    return f"{step.resource} {prefix}" if prefix else step.key


def _stale_cache(steps: Sequence[KubeStep]) -> Cause:
    """Return the fallback cause, which is that the controller trusted a stale cache.

    Example: it lists the Secrets to delete from the cache and misses one, so that Secret and the reference to
    it remain.
    """
    late = {step.resource for step in steps if step.verb is Verb.DELIVER}
    marks = {("stale cache", resource) for resource in late if len(late) == 1}
    return Cause(frozenset(marks), advice=Advice.STALE_READ)
