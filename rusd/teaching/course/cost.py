"""Measures a Raft's cost per command in a run without faults, and compares it with the solution's."""

from collections import Counter
from collections.abc import Iterator
from typing import Any

from rusd.teaching.course import grader, mistakes
from rusd.teaching.course.interface import AppendEntries
from rusd.teaching.course.loading import Code, Program
from rusd.teaching.course.stages import Stage
from rusd.teaching.course.world import Envelope, WorldObserver
from rusd.teaching.learn.terminal import Painter, wrap

SITUATION = "steady-load"
_MANY_TIMES = 5
_CAUSES = {
    "messages": "Does it send messages on every tick, or answer each reply with another request?",
    "entries": "Does the leader resend entries that a follower has already acknowledged?",
    "saves": "Does it save when nothing has changed, for example on every tick?",
}


class _Meter(WorldObserver):
    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()

    def moved(self, what: str, envelope: Envelope) -> None:
        if what == "sent":
            self.counts["messages"] += 1
            if isinstance(envelope.message, AppendEntries) and isinstance(
                envelope.message.entries, list | tuple
            ):
                self.counts["entries"] += len(envelope.message.entries)

    def happened(self, server: int, what: str, value: Any = None) -> None:
        self.counts[what] += 1


def per_command(program: Code, stage: Stage) -> dict[str, float]:
    """Return the average number of messages, sent entries and saves per command, across all servers."""
    meter = _Meter()
    case = grader.passed_again(grader.play(program, stage, SITUATION))
    grader.passed_again(grader.replay(program, case, meter, lambda _: None))
    return {what: meter.counts[what] / max(meter.counts["gets"], 1) for what in _CAUSES}


def lines(program: Code, stage: Stage, painter: Painter) -> Iterator[str]:
    """Return a table of costs, with a warning for any that far exceed the reference solution's."""
    own = per_command(program, stage)
    usual = per_command(Program("solution.py", mistakes.source()), stage)
    yield "    per command     " + "".join(f"{what:>10}" for what in _CAUSES)
    for title, costs in (("your Raft", own), ("the solution", usual)):
        yield f"    {title:16}" + "".join(f"{each:10.1f}" for each in costs.values())
    for what, cause in _CAUSES.items():
        if (times := own[what] / usual[what]) >= _MANY_TIMES:
            text = f"Warning: your Raft needs {times:.0f} times as many {what} as the solution. {cause}"
            yield from map(painter.strong, wrap(text))
