"""Measure the steps of a job without a clock."""

from collections.abc import Callable
from typing import Any

from rusd.base.sizes import Sizes
from rusd.base.steps import TimeBudget, is_steps
from tests.support.work import counted

TINY = Sizes(page=2, publish_at_once=2, sort_run=4, sample_every=2, many_leased_keys=2, lease_shards=64)
"""Sizes with which a few keys or leases are a large job."""


def run_in_steps(
    job: Callable[[TimeBudget], Any], at_pause: Callable[[], object] = lambda: None, records: float = 0.01
) -> Any:
    """Return the result of a job that gets a budget of ``records`` for each step."""
    budget = TimeBudget(records, TINY)
    result = job(budget)
    while is_steps(result):
        at_pause()
        budget.left = records
        try:
            next(result)
        except StopIteration as stop:
            result = stop.value
    return result


def longest_step(job: Callable[[TimeBudget], Any]) -> tuple[int, float]:
    """Run a job in the shortest steps.  Return the most calls in a step, and the most records charged."""
    budgets: list[TimeBudget] = []
    calls, records = [], []

    def note() -> None:
        calls.append(work.calls)
        records.append(abs(budgets[0].left))
        work.calls = 0

    with counted() as work:
        run_in_steps(lambda budget: budgets.append(budget) or job(budget), note)
        note()
    return max(calls), max(records)
