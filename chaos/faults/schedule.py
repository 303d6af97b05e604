"""The schedule: which faults happen in a run, and when.  It depends only on the seed and the settings."""

import itertools
import random
import re
from collections.abc import Collection, Iterator, Sequence

import attrs

from rusd.base.durations import parse_seconds

from .base import FaultKind, Plan

FIRST_AT_SECONDS = 2.0
SHORTEST_SECONDS, LONGEST_SECONDS = 0.5, 8.0
PAUSES_SECONDS = (0.5, 4.0)
TWO_AT_ONCE = 0.3
LAST_END_SECONDS = 1.0
"""All faults end this many seconds before the end of the run."""


def make_schedule(
    seed: int, nodes: int, duration: float, faults: Sequence[FaultKind], named: Collection[str] = ()
) -> tuple[Plan, ...]:
    """Return the fault schedule for a run.  The same arguments always give the same schedule.

    Faults run one after another, with pauses in between, but 30% of the time a second fault overlaps the
    first.  Most faults last about as long as an election, and some last longer.  The ``named`` faults come
    first, once each, so that a short run can include them all.
    """
    last = duration - LAST_END_SECONDS - SHORTEST_SECONDS
    plans = itertools.takewhile(lambda plan: plan.at <= last, endless(seed, nodes, faults, named))
    return tuple(_cut(plan, duration) for plan in plans)


def endless(seed: int, nodes: int, faults: Sequence[FaultKind], named: Collection[str]) -> Iterator[Plan]:
    """Yield a seed's endless sequence of faults.  It ignores the duration, so fault numbers are stable."""
    rng = random.Random(f"faults {seed}")
    able = sorted((fault for fault in faults if fault.nodes <= nodes), key=lambda fault: fault.name)
    due = [fault for fault in able if fault.name in named]

    def choose(candidates: Sequence[FaultKind]) -> FaultKind:
        chosen = rng.choice(candidates)  # drawn first, so that a seed's schedule only changes if it must
        if due:
            chosen = chosen if chosen in due else rng.choice([one for one in candidates if one in due])
            due.remove(chosen)
        return chosen

    at = FIRST_AT_SECONDS
    while able:
        seconds = min(LONGEST_SECONDS, SHORTEST_SECONDS + rng.expovariate(1 / 2.5))
        fault = choose(able)
        yield fault.plan(rng, nodes, round(at, 3), round(seconds, 3))
        company = [other for other in able if other is not fault and not other.alone]
        is_ready = not due or any(other in due for other in company)
        if company and not fault.alone and rng.random() < TWO_AT_ONCE and is_ready:
            offset = rng.uniform(0, seconds / 2)
            yield choose(company).plan(rng, nodes, round(at + offset, 3), round(seconds - offset, 3))
        at += seconds + rng.uniform(*PAUSES_SECONDS)


def _cut(plan: Plan, duration: float) -> Plan:
    """Shorten ``plan`` to end before the run does.  If it starts too late, its length is zero or negative."""
    return attrs.evolve(plan, seconds=min(plan.seconds, round(duration - LAST_END_SECONDS - plan.at, 3)))


Selection = tuple[tuple[int, float | None], ...]
"""A subset of a seed's faults, as pairs of fault number (from 1) and start time (None for the default)."""

_MAX_NUMBER = 100_000


def select(
    seed: int,
    nodes: int,
    duration: float,
    faults: Sequence[FaultKind],
    only: Selection,
    *,
    named: Collection[str] = (),
) -> dict[int, Plan]:
    """Return the plans that ``only`` selects from a seed's schedule, keyed by number and sorted by time.

    A fault can be moved into a run that is too short to include it at its default time.  Raises
    :class:`ValueError` if a fault does not exist or starts too late.
    """
    highest = max((number for number, _ in only), default=0)
    plans = list(itertools.islice(endless(seed, nodes, faults, named), highest))
    chosen = {}
    for number, moved in only:
        if number > len(plans):
            raise ValueError(
                f"there is no fault {number}, because --faults selects no fault that this cluster supports"
            )
        plan = plans[number - 1]
        at = plan.at if moved is None else moved
        chosen[number] = _cut(attrs.evolve(plan, at=at), duration)
        if chosen[number].seconds <= 0:
            raise ValueError(
                f"fault {number} starts at {at:g} s, which is too late for --duration={duration:g}"
            )
    return dict(sorted(chosen.items(), key=lambda item: item[1].at))


def parse_selection(text: str) -> Selection:
    """Parse ``none``, or a list such as ``3,7@2.5``.  Raises :class:`ValueError`."""
    if text == "none":
        return ()
    chosen: dict[int, float | None] = {}
    for word in text.split(","):
        found = re.fullmatch(
            r"([0-9]+)(?:@([0-9]+(?:\.[0-9]+)?|(?:[0-9]+(?:\.[0-9]+)?(?:ms|s|m|h))+))?", word.strip()
        )
        if found is None or not 1 <= int(found[1]) <= _MAX_NUMBER or int(found[1]) in chosen:
            raise ValueError(
                f"--only takes none, or distinct numbers from --show-schedule such as 3,7@2.5, not {text!r}"
            )
        chosen[int(found[1])] = None if found[2] is None else parse_seconds(found[2])
    return tuple(chosen.items())


def format_selection(only: Selection) -> str:
    """Format a selection for ``--only``.  This is the inverse of :func:`parse_selection`."""
    words = [str(number) if at is None else f"{number}@{round(at, 3)}" for number, at in only]
    return ",".join(words) or "none"
