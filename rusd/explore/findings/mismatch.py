"""Explains why a replay token does not match a run."""

from collections.abc import Iterator

from rusd.explore.schedules.equivalence import Execution
from rusd.explore.schedules.names import MoveName
from rusd.explore.schedules.schedule import Deviation, Plan


def describe_mismatch(plan: Plan, execution: Execution, misplaced: Deviation | None = None) -> str:
    """Return the error message for a run that did not follow ``plan``.  It names the first missing call."""
    offered = {move.name for move in execution.moves}
    reason = "they arrived in a different order, or its faults don't apply to them"
    if missing := next((name for name in _named_moves(plan) if name not in offered), None):
        reason = f"it waits for {missing} ({missing.label.method} by {missing.actor}), which never arrived"
    elif misplaced is not None and (point := dict(plan.injection_points).get(misplaced.at)):
        reason = f"{point} did not arrive right before {misplaced.at}; for a long pause, raise --patience"
    return (
        f"the replayed schedule does not match the program's calls: {reason}. A fix that removes or "
        "changes a call can cause this. To check the fix, explore the program again without the token"
    )


def _named_moves(plan: Plan) -> Iterator[MoveName]:
    for deviation in plan.deviations:
        yield deviation.at
        if deviation.instead is not None:
            yield deviation.instead
    for _, point in plan.injection_points:
        yield point
