"""Trio runs tasks that are ready in a random order.  A test that needs the same order each time seeds it."""

import random
from collections.abc import Callable
from contextvars import ContextVar

import pytest
import trio

HOST: ContextVar[object] = ContextVar("HOST")
"""The simulated machine on which a task runs."""


class Scheduler(random.Random):
    """Orders the ready tasks in each iteration of Trio's event loop, and can suspend a machine's tasks.

    ``steps`` counts the iterations in which a task ran.  ``before_step`` is called before each of them.
    """

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.steps = 0
        self.before_step: Callable[[], None] = lambda: None
        self.suspended: set[object] = set()
        """The machines whose tasks don't run, as after SIGSTOP.  See :data:`HOST`."""
        self._held: list[trio.lowlevel.Task] = []

    def shuffle(self, batch) -> None:
        """Called by Trio, which then runs the tasks that are left in ``batch``."""
        if self.suspended or self._held:
            ready = self._held + batch
            self._held = [task for task in ready if task.context.get(HOST) in self.suspended]
            batch[:] = [task for task in ready if task.context.get(HOST) not in self.suspended]
        if batch:
            self.steps += 1
            self.before_step()
        super().shuffle(batch)


def seed_task_order(seed: int, monkeypatch: pytest.MonkeyPatch) -> Scheduler:
    """Make the order of Trio's tasks depend only on ``seed``, until the end of the test."""
    monkeypatch.setattr(trio._core._run, "_ALLOW_DETERMINISTIC_SCHEDULING", True)
    monkeypatch.setattr(trio._core._run, "_r", scheduler := Scheduler(seed))
    return scheduler


def current_scheduler() -> Scheduler:
    """Return the scheduler that :func:`seed_task_order` has installed."""
    return trio._core._run._r
