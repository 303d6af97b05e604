"""Shrinks a failing schedule by removing deviations that aren't needed to reproduce it.  Sans-IO."""

from collections.abc import Callable, Sequence

import attrs

from rusd.explore.findings.driver import Work
from rusd.explore.schedules.schedule import Deviation, Plan


def shrink(plan: Plan, still_fails: Callable[[Plan], Work[bool]]) -> Work[Plan]:
    """Return a minimal plan that satisfies ``still_fails``, meaning that no single deviation can be removed.

    This is delta debugging.  Large chunks are removed first, because each attempt costs a run.
    """
    kept, tried = list(plan.deviations), {plan}
    size = max(1, len(kept) // 2)
    while size:
        end = len(kept)
        while end > 0:
            start = max(0, end - size)
            rest = kept[:start] + kept[end:]
            smaller = attrs.evolve(plan, deviations=_renumbered(rest), expected=())
            if rest and smaller not in tried:
                tried.add(smaller)
                kept = rest if (yield from still_fails(smaller)) else kept
            end = start
        size //= 2
    deviations = _renumbered(kept)
    return plan if deviations == plan.deviations else attrs.evolve(plan, deviations=deviations, expected=())


def _renumbered(deviations: Sequence[Deviation]) -> tuple[Deviation, ...]:
    """Renumber the deviations' fault windows, to close the gaps left by removed faults."""
    renumbered, window = [], 0
    for deviation in deviations:
        renumbered.append(deviation.shifted(window - deviation.at.window))
        window += deviation.hits_idle_service
    return tuple(renumbered)
