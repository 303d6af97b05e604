"""Leaves out of a schedule the departures that its failure does not need.  Sans-IO."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import attrs

from rusd.explore.findings.driver import Work
from rusd.explore.schedules.schedule import Departure, Plan


def shrink(plan: Plan, still_fails: Callable[[Plan], Work[bool]]) -> Work[Plan]:
    """Return a plan that ``still_fails``, and from which no single departure can be left out.

    This is delta debugging: large pieces go first, because each try is a run.
    """
    kept, tried = list(plan.departures), {plan}
    size = max(1, len(kept) // 2)
    while size:
        end = len(kept)
        while end > 0:
            start = max(0, end - size)
            rest = kept[:start] + kept[end:]
            smaller = attrs.evolve(plan, departures=_renumbered(rest), expected=())
            if rest and smaller not in tried:
                tried.add(smaller)
                kept = rest if (yield from still_fails(smaller)) else kept
            end = start
        size //= 2
    departures = _renumbered(kept)
    return plan if departures == plan.departures else attrs.evolve(plan, departures=departures, expected=())


def _renumbered(departures: Sequence[Departure]) -> tuple[Departure, ...]:
    """Return the departures with the names that they have when no other fault begins an episode."""
    renumbered, episode = [], 0
    for departure in departures:
        renumbered.append(departure.shifted(episode - departure.at.episode))
        episode += departure.is_at_rest
    return tuple(renumbered)
