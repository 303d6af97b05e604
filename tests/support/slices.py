"""Drive incremental work one step at a time, to count its pauses and inspect the state in between."""

from collections.abc import Callable
from typing import Any

from rusd.base.steps import Steps, TimeBudget


class Sliced:
    """Runs the generator that ``make(budget)`` returns.  Each :meth:`step` runs it to its next pause.

    ``result`` is set once ``done`` is true.  ``pauses`` is the number of pauses so far.
    """

    def __init__(self, make: Callable[[TimeBudget], Steps[Any]]) -> None:
        self._turn = TimeBudget(0)
        self._steps = make(self._turn)
        self.result: Any = None
        self.done = False
        self.pauses = 0

    def step(self, budget: float = 1) -> bool:
        """Run to the next pause, and return whether the work is done."""
        if self.done:
            return True
        self._turn.left = budget
        try:
            next(self._steps)
        except StopIteration as stop:
            self.result, self.done = stop.value, True
        else:
            self.pauses += 1
        return self.done

    def close(self) -> None:
        """Abandon the work."""
        self._steps.close()


def run_sliced(
    make: Callable[[TimeBudget], Steps[Any]], at_pause: Callable[[], object] = lambda: None, budget: float = 1
) -> Any:
    """Run the work in steps of ``budget``, call ``at_pause`` between the steps, and return the result."""
    job = Sliced(make)
    while not job.step(budget):
        at_pause()
    return job.result
