"""Names the mistake behind unfinished work.  Sans-IO.

One mistake can do several kinds of harm, and under several faults.  Findings with the same cause are one bug.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable, Sequence

import attrs

from rusd.explore.envtest.history import KubeHistory, KubeStep, Writer
from rusd.explore.envtest.signature import Verb
from rusd.explore.envtest.states import Difference
from rusd.explore.rules.failure import Advice

_STUCK_ATTEMPTS = 4  # a few passes may meet an object that their cache still lacks, but a retry loop has more


@attrs.frozen
class Cause:
    """Two findings have the same cause if they share one of the ``marks``.  ``text`` may precede the harm."""

    marks: frozenset[Hashable]
    text: str = ""
    advice: Advice | None = None


def cause_of(harm: Difference, history: KubeHistory, plain: KubeHistory) -> Cause:
    """Return why the objects differ from those in the ``plain`` run."""
    steps = history.phases[harm.phase]
    usual = plain.phases[harm.phase] if harm.phase < len(plain.phases) else []
    return (
        _unrepeatable_create(history, steps, usual)
        or _early_finalizer(harm, history, steps)
        or _failed_write(harm, history, steps)
        or _stale_cache(steps)
    )


def _unrepeatable_create(
    history: KubeHistory, steps: Sequence[KubeStep], usual: Sequence[KubeStep]
) -> Cause | None:
    """The controller takes AlreadyExists for an error.

    Example: it creates a ConfigMap and a Deployment.  After an error, no pass gets beyond the ConfigMap.
    """
    if (key := _key_created_in_vain(steps)) and not _key_created_in_vain(usual):
        for write in (each for each in history.writes() if each.key == key):
            text = f"each pass fails to create {write.name}, which exists"
            return Cause(frozenset({("create", write.resource)}), text, Advice.CREATE_AGAIN)
    return None


def _key_created_in_vain(steps: Sequence[KubeStep]) -> str:
    """Return the key whose creation the API server keeps refusing, with current caches, or ""."""
    refusals: Counter[str] = Counter()
    for step in steps:
        if step.error == "AlreadyExists":
            refusals[step.key] += 1
        elif step.verb is Verb.DELIVER or (step.is_write and not step.is_idle):
            refusals.clear()
    return next((key for key, number in refusals.most_common(1) if number >= _STUCK_ATTEMPTS), "")


def _early_finalizer(harm: Difference, history: KubeHistory, steps: Sequence[KubeStep]) -> Cause | None:
    """The controller lets an object go before it has cleaned up, so no further pass comes.

    Example: its cache has no Pod and no Service yet, and both stay.
    """
    for write in (each for each in steps if _removes_finalizer(each) and each.kind != harm.kind):
        # A dropped error and a stale cache can leave the same Pod behind, but they need two repairs.
        advice = Advice.FINALIZER_LAST if history.has_failed_write else Advice.STALE_READ
        text = f"the finalizer of {write.name} goes too early"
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
    """The controller does not make up for a write that has failed.

    Example: it annotates a ConfigMap only in the pass that has updated it.  That fails after a timeout, and
    also after the conflicts that a stale cache causes.
    """
    same_harm = "failed write", harm.place
    given_up = _never_repeated(steps)
    for write in (each for each in given_up if each.fault):
        text = f'the controller never repeats its failed "{write.signature.verb} {write.name}"'
        return Cause(frozenset({same_harm, ("given up", write.signature)}), text)
    if history.has_failed_write:
        return Cause(frozenset({same_harm}))
    harmed = {each.key: each.name for each in history.writes() if each.kind == harm.kind}
    for refusal in (each for each in given_up if each.key in harmed and _explains(each, harm)):
        text = f"the controller gives up its write of {harmed[refusal.key]} after a conflict"
        return Cause(frozenset({same_harm}), text)
    return None


def _explains(refusal: KubeStep, harm: Difference) -> bool:
    """Return whether an error that a stale cache has caused can be the reason for the harm to its object.

    Example: the controller creates the Deployment that its cache lacks, and so never updates the real one.
    But a refused creation is no reason for an object that is left over.
    """
    is_about_field = harm.place != harm.kind
    return refusal.error == "Conflict" or (refusal.error == "AlreadyExists" and is_about_field)


def _never_repeated(steps: Sequence[KubeStep]) -> list[KubeStep]:
    """Return the refused writes that no write of their object has followed."""
    refused: dict[str, KubeStep] = {}
    for step in steps:
        if step.verb is Verb.REFUSE:
            refused.setdefault(_object_of(step), step)
        elif step.is_write:
            refused.pop(_object_of(step), None)
    return list(refused.values())


def _object_of(step: KubeStep) -> str:
    """Return what is equal for a write and its retry, which gets another name with ``generateName``."""
    prefix = step.signature.verb is Verb.CREATE and step.content["metadata"].get("generateName")
    return f"{step.resource} {prefix}" if prefix else step.key


def _stale_cache(steps: Sequence[KubeStep]) -> Cause:
    """The controller has believed a stale cache.

    Example: it lists the Secrets to clean up there, so one stays, and so does the reference to it.
    """
    late = {step.resource for step in steps if step.verb is Verb.DELIVER}
    marks = {("stale cache", resource) for resource in late if len(late) == 1}
    return Cause(frozenset(marks), advice=Advice.STALE_READ)
