"""Decide whether a run without violations passes.  It passes only if it demonstrably tested something."""

from ..history import ACCEPTED, HELD, MISSED, Aim, Effect, Fault, History, Played, Run, Unfinished
from . import usage
from .responses import ResponseRates


def why_untested(history: History, rates: ResponseRates) -> str:
    """Return why a run without violations proves nothing, or an empty string if it may pass.

    This does not read the operations themselves, only their counts in ``rates``.
    """
    played = [fault for fault in history.of(Fault) if fault.number]

    for unfinished in history.of(Unfinished):
        return unfinished.reason

    # The exit status of the user's scripts proves nothing.  Both the outage and the recovery must be
    # observed.
    if any(run.endpoints and run.faults for run in history.of(Run)):
        if not played:
            return "no script was run; see the notes on what this run left out"
        if idle := [fault for fault in played if not fault.happened]:
            what = "no script had a visible effect" if idle == played else "a script had no visible effect"
            return f"{what}: {_named(idle)}; check that --break hits this member, or raise --hold"
        if lost := [fault for fault in played if not fault.has_returned]:
            advice = "check that --heal starts it, and pass each member's address to --endpoints"
            return f"a broken member was not seen to come back: {_named(lost)}; {advice}"

    if is_summary(history) and not any(one.outcome in (HELD, ACCEPTED) for one in history.of(Played)):
        return "no scenario reached its target situation"
    if reason := usage.why_untested(history):
        return reason
    if played and all(fault.effect is Effect.IMPOSSIBLE for fault in played):
        return "none of the faults was possible"
    if missed := next((aim.missed for aim in history.of(Aim) if aim.missed), ""):
        is_scenario = any(run.scenario for run in history.of(Run))
        return f"its target situation was not reached, because {missed}" if is_scenario else missed
    if rates.are_too_few:
        return (
            f"the workloads got almost no responses: {rates.overall};"
            " see the errors in the report, or give the cluster more time without faults"
        )
    return ""


def is_summary(history: History) -> bool:
    """Return whether there were only scenarios, and no random faults."""
    return bool(history.of(Played)) and not any(run.duration for run in history.of(Run))


def _named(faults: list[Fault]) -> str:
    """Describe the first of ``faults``, and say how many more there are.

    The description includes the fault's ``detail``, which starts with the affected member.
    """
    more = f" and {len(faults) - 1} more" if faults[1:] else ""
    return f"{faults[0].name} ({faults[0].detail.removeprefix(f'{MISSED}: ')}){more}"
