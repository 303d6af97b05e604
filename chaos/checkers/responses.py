"""Decide whether the workloads received enough responses for their checks to be meaningful."""

from collections import Counter

import attrs

from rusd.base.words import counted

from ..history import FORBIDDEN, OK, Delivery, History, Load, Operation, Run

ONE_IN = 20
"""A response rate of one in this many requests, or lower, is too low to test anything.

Healthy runs stay above that rate.  The worst case is a single member with kill faults on a busy machine,
because the member is down most of the time, and errors return faster than responses.  In a one-minute run of
that kind, the worst workload had a rate of 1 in 16, and the overall rate was 1 in 6.
"""
PLENTY = 100
"""The number of responses that is always enough for a check, however many errors there were.

Errors return faster than responses, so a run with long outages can have a low rate and still test a lot.
"""
FEW = 10
"""With fewer responses than this in total, a low overall rate counts even if one workload did well.

Otherwise a run would pass if one workload got 3 responses to 15 requests while hundreds of other requests got
none.
"""

_CHECKS = {
    "append": "totals",
    "counter": "totals",
    "txn": "totals",
    "lease": "lease",
    "lock": "lock",
    "watch": "watch",
    "intruder": "access",
    "rights": "access",
}
"""The check that each workload exercises, in addition to linearizability."""


@attrs.frozen
class ResponseRate:
    """The number of requests that were sent, and how many of them were answered."""

    answered: int
    requests: int

    @property
    def is_tiny(self) -> bool:
        return self.answered * ONE_IN <= self.requests and self.answered < PLENTY

    @property
    def is_negligible(self) -> bool:
        """Whether almost no requests were answered, and enough were sent that this is not just chance."""
        return self.is_tiny and self.answered < FEW and self.requests >= ONE_IN

    def __str__(self) -> str:
        return f"{self.answered} of {counted(self.requests, 'request')}"


def count(history: History) -> Counter[tuple[str, bool]]:
    """Count the requests by workload and by whether they were answered.

    The counts are additive, so a history can be counted in parts.
    """
    counts = Counter(
        # For a forbidden request, the rejection is the expected response.
        (one.workload, one.outcome == OK or (one.note == FORBIDDEN and "permission denied" in one.error))
        for one in history.each(Operation)
    )
    # A watcher sends few requests, so its deliveries count as responses.  Its name starts with its workload.
    counts.update((one.watcher.partition(" ")[0], True) for one in history.each(Delivery))
    return counts


@attrs.frozen
class ResponseRates:
    """The response rate of each workload, excluding the tool's own clients such as the probes."""

    by_workload: dict[str, ResponseRate]

    @classmethod
    def of(cls, history: History, counts: Counter[tuple[str, bool]]) -> ResponseRates:
        """Compute the rates from the result of :func:`count`.  There are none unless the workloads ran."""
        names = [*run.workloads for run in history.of(Run)] if history.of(Load) else []
        return cls(
            {
                name: ResponseRate(counts[name, True], counts[name, True] + counts[name, False])
                for name in names
            }
        )

    @property
    def overall(self) -> ResponseRate:
        by_workload = self.by_workload.values()
        return ResponseRate(
            sum(one.answered for one in by_workload), sum(one.requests for one in by_workload)
        )

    @property
    def are_too_few(self) -> bool:
        """Whether workloads ran, but received too few responses to test anything."""
        if not self.by_workload:
            return False
        return all(one.is_tiny for one in self.by_workload.values()) or self.overall.is_negligible

    def notes(self) -> list[str]:
        """Return a line for each workload whose check was not tested."""
        return [
            f"not tested: {_CHECKS.get(name, 'linearizability')} for the workload {name},"
            f" which got a response to {rate}"
            for name, rate in self.by_workload.items()
            if rate.is_tiny
        ]
