"""Counts the work of the event loop, which unlike its time does not depend on the machine."""

from collections.abc import Iterator
from contextlib import contextmanager

import trio


class Iterations(trio.abc.Instrument):
    """``steps`` has the number of tasks that ran in each event loop iteration."""

    def __init__(self) -> None:
        self.steps = [0]

    def before_io_wait(self, _timeout: float) -> None:
        self.steps.append(0)

    def before_task_step(self, _task: trio.lowlevel.Task) -> None:
        self.steps[-1] += 1


@contextmanager
def counted_iterations() -> Iterator[Iterations]:
    """Count the iterations that run during the block."""
    iterations = Iterations()
    trio.lowlevel.add_instrument(iterations)
    try:
        yield iterations
    finally:
        trio.lowlevel.remove_instrument(iterations)
