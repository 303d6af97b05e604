"""The ``flaky`` rule, which detects race conditions in the tests themselves.  Sans-IO."""

import re

from rusd.explore.envtest.history import KubeHistory, KubeStep, Writer
from rusd.explore.envtest.output import Report
from rusd.explore.envtest.plan import KubeFault
from rusd.explore.envtest.rules import KubeFailure, plural
from rusd.explore.envtest.signature import Verb, WriteSignature
from rusd.explore.rules.failure import Advice, Failure

_GAVE_UP = re.compile(r"timed out|timeout|never satisfied|deadline exceeded", re.IGNORECASE)
_CONFLICT = "the object has been modified"
_AT_ONCE_SECONDS = 0.3
"""A test that fails this soon after a write or a sleep has checked only once.

It allows for a busy machine, and for the output being read only every 0.06 s.
"""


def flaky(history: KubeHistory, fault_free: KubeHistory, fault: KubeFault) -> KubeFailure | None:
    """Return the race condition that made a test fail, or None.

    A test that timed out while polling is not flaky, because it only needed more time.
    """
    return _failed_on_stale_cache(history, fault_free) if fault is KubeFault.LAG else lost_write_race(history)


def lost_write_race(history: KubeHistory) -> KubeFailure | None:
    """Detect a test that failed because it didn't retry an update that conflicted with the controller's."""
    report, latest = history.report, dict[str, KubeStep]()
    if not _has_failed_itself(report):
        return None
    conflicts: list[tuple[int, KubeStep, KubeStep]] = []
    for number, step, _ in history.with_late_writes(until=report.failed_at):
        if step.is_write:
            latest[step.key] = step
        elif step.error == "Conflict" and step.key in latest and latest[step.key].writer is Writer.CONTROLLER:
            conflicts.append((number, step, latest[step.key]))
    for number, refusal, rival in conflicts[-1:]:
        # Unless its message mentions the conflict, the test must have failed immediately, before any retry.
        is_final = report.failed_at - refusal.time < _AT_ONCE_SECONDS and latest[rival.key] is rival
        if _CONFLICT in report.text or (is_final and rival.fault is KubeFault.RACE):
            part = _changed_part(rival.signature)
            text = f"its update of {rival.name} conflicts with the controller's write of {part}, and gets 409"
            return _unconfirmed(history, number, text, Advice.RETRY_UPDATE)
    return None


def breaks_consistently(history: KubeHistory) -> bool:
    """Return whether Gomega's ``Consistently`` failed, in which case the test may have seen a real bug."""
    return "Failed after " in history.report.text


def _has_failed_itself(report: Report) -> bool:
    return report.has_failed and not (report.is_checked_later or report.has_crashed)


def _failed_on_stale_cache(history: KubeHistory, fault_free: KubeHistory) -> KubeFailure | None:
    """Detect a test that checked its result only once, and failed because a cache was stale."""
    report, message = history.report, history.report.text
    phase, undelivered = history.moment(report.failed_at)
    if not (_has_failed_itself(report) and undelivered and history.follows(fault_free, phase)):
        return None
    if _GAVE_UP.search(message) or not _is_first_check(history, fault_free, phase):
        return None
    for write in undelivered:
        is_missed = write.verb is Verb.CREATE and "not found" in message
        if _names_object(message, write) and (is_missed or _CONFLICT in message):
            text = f'it reads {write.name} from the cache, which is missing {_whose(write)} "{write.verb}"'
            return _unconfirmed(history, phase, text, Advice.READ_DIRECTLY)
    if breaks_consistently(history):
        return None
    write = undelivered[-1]
    text = (
        f'it checks only once, while the cache is still missing {_whose(write)} "{write.verb} {write.name}"'
    )
    return _unconfirmed(history, phase, text, None)


def _names_object(message: str, write: KubeStep) -> bool:
    """Return whether an error message names the object of ``write``, and not one of another kind.

    A cache says ``App.example.com "shop"``, and the API server says ``apps.example.com "shop"``.
    """
    name = re.escape(write.content["metadata"]["name"])
    kinds = write.kind, plural(write.kind), write.resource.rpartition("/")[2]
    named = re.findall(rf'(?<![\w.-])[.-]*(\w+)(?:[.-][\w.-]*)? "{name}"', message)
    return any(word.lower() == kind.lower() for word in named for kind in kinds)


def _is_first_check(history: KubeHistory, fault_free: KubeHistory, phase: int) -> bool:
    """Return whether the test failed the first time that it checked a result, instead of polling for it.

    That is the case if it failed right after its write, or after a fixed sleep.  The length of the sleep is
    taken from the fault-free run.  There, the controller finishes before the test continues, so any further
    delay must be a sleep.
    """
    waited = history.report.failed_at - history.resumed_at(phase)
    sleep = fault_free.ended_at(phase) - fault_free.resumed_at(phase)
    return 0 <= waited <= _AT_ONCE_SECONDS or abs(waited - sleep) <= _AT_ONCE_SECONDS


def _changed_part(signature: WriteSignature) -> str:
    return "the status" if signature.changes_status else max(signature.sections, default=signature.resource)


def _whose(write: KubeStep) -> str:
    return "its own" if write.writer is Writer.TEST else "the controller's"


def _unconfirmed(history: KubeHistory, phase: int, text: str, advice: Advice | None) -> KubeFailure:
    return KubeFailure(Failure("flaky", text, location=history.name, is_warning=True, advice=advice), phase)
