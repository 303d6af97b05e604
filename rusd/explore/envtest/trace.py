"""Formats a test's history as a trace, in Kubernetes terms.  Sans-IO."""

import math
import textwrap
from collections.abc import Iterator, Sequence

from rusd.base.printable import printable
from rusd.base.words import counted
from rusd.control.kubernetes import ROOT, describe_changes
from rusd.explore.envtest.history import KubeHistory, KubeStep, Writer
from rusd.explore.envtest.output import Report
from rusd.explore.envtest.plan import KubeFault
from rusd.explore.envtest.rules import KubeFailure, plural
from rusd.explore.envtest.signature import Verb
from rusd.explore.envtest.suite_under_test import SuiteUnderTest
from rusd.explore.findings.trace import Line
from rusd.explore.options import output_lines
from rusd.explore.rules.failure import Evidence


def trace_lines(
    history: KubeHistory, found: KubeFailure | None, suite: SuiteUnderTest, *, values: bool
) -> Iterator[Line]:
    """Yield the lines of a test's trace.

    The trace ends at the rule violation ``found``.  If that is None, it ends where the test failed.
    """
    evidence, blamed = found and found.failure.rule.evidence, found and found.step
    is_standstill = evidence is Evidence.STANDSTILL
    until = math.inf if blamed or is_standstill or not history.report.has_failed else history.report.failed_at
    kinds = suite.kinds | {step.resource: step.kind for step in history.writes()}
    for number, step, undelivered in history.with_late_writes(until):
        if found and number > found.phase:
            break
        kind = kinds.get(step.resource, step.resource)
        if step.verb is Verb.HOLD:
            yield Line("cache", f"of {plural(kind)} falls behind", fault=step.fault.flag)
        elif step.verb in (Verb.ADVANCE, Verb.DELIVER):
            yield Line("cache", f"of {plural(kind)} {_delivery(step, undelivered)}")
        elif step.error:
            name = step.key.removeprefix(f"{ROOT}{step.resource}/")
            if evidence is not Evidence.ECHOES:  # they would hide the loop
                yield Line("API server", printable(f"refuses to {step.request} {kind} {name}: {step.error}"))
        elif step.content:
            may_be_test = (
                step.writer is Writer.UNKNOWN
                and step.signature in suite.fault_free.tests[history.name].inputs
            )
            yield Line(
                "test"
                if step.writer is Writer.TEST
                else "unknown"
                if may_be_test and not step.fault
                else "controller",
                _write(step, values),
                step.fault.outcome,
                step.fault.flag,
                "" if step.writer is Writer.TEST else _cache_note(undelivered),
                found.failure.headline if found and step is blamed else "",
            )
        elif step.verb is Verb.TOUCH:
            yield Line("", "another client rewrites the controller's objects unchanged, to trigger it")
        if step is blamed:
            return
    if found and is_standstill:
        seconds = history.stalled_seconds(found.phase)
        yield Line("controller", f"makes no progress in {seconds:.0f} s, with up-to-date caches")
    if history.report.has_failed:
        yield Line("test", "fails")


def message_lines(report: Report) -> list[str]:
    """Return the test's failure message, formatted for display."""
    message = report.message if report.has_failed else []
    return output_lines("test", textwrap.dedent("\n".join(message)).splitlines())


def _delivery(step: KubeStep, undelivered: Sequence[KubeStep]) -> str:
    late = sum(each.resource == step.resource for each in undelivered)
    if step.fault is KubeFault.RELIST:
        return f"lists again, and never gets {counted(late, 'event')}"
    if step.verb is Verb.ADVANCE:
        return f"gets {step.events} of {late} late events"
    return f"gets {counted(late, 'event')} late"


def _write(step: KubeStep, values: bool) -> str:
    verb = step.signature.verb
    if verb != Verb.UPDATE:
        return f"{verb} {step.name}"
    fields = describe_changes(step.old or {}, step.content, values, limit=20 if values else 3)
    return f"update {step.name}: {fields or 'no field'}"


def _cache_note(undelivered: Sequence[KubeStep]) -> str:
    more = f", and {counted(len(undelivered) - 1, 'later write')}" if undelivered[1:] else ""
    return f'the cache is missing "{_write(undelivered[0], values=False)}"{more}' if undelivered else ""
