import random

import hypothesis.strategies as st
from hypothesis import settings
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from rusd.rpc.grpc import Deadline, Deadlines


class DeadlinesMachine(RuleBasedStateMachine):
    """Compares the heap with a dictionary of due times."""

    def __init__(self) -> None:
        super().__init__()
        self.alarm = float("inf")
        self.deadlines = Deadlines(self._earlier)
        self.expected: dict[int, float] = {}
        self.entries: dict[int, Deadline] = {}
        self.called: list[int] = []
        self.now = 0.0

    def _earlier(self) -> None:
        at = self.deadlines.arm()
        assert at is not None
        self.alarm = at

    @rule(delay=st.floats(0, 10))
    def add(self, delay: float) -> None:
        name = len(self.entries)
        self.entries[name] = self.deadlines.add(self.now + delay, lambda: self.called.append(name))
        self.expected[name] = self.now + delay

    @rule(choice=st.integers(0, 1000))
    def cancel(self, choice: int) -> None:
        if self.entries:
            name = choice % len(self.entries)
            self.deadlines.cancel(self.entries[name])
            self.expected.pop(name, None)

    @rule(step=st.floats(0, 5))
    def pass_time(self, step: float) -> None:
        self.now += step
        due = sorted((at, name) for name, at in self.expected.items() if at <= self.now)
        self.called.clear()
        assert self.deadlines.expire(self.now) == len(due)
        assert sorted(self.called) == sorted(name for _, name in due)
        assert [self.expected[name] for name in self.called] == [at for at, _ in due]
        for _, name in due:
            del self.expected[name]
        at = self.deadlines.arm()
        self.alarm = float("inf") if at is None else at

    @invariant()
    def nothing_is_due_before_the_alarm(self) -> None:
        self.deadlines.check()
        assert len(self.deadlines) == len(self.expected)
        assert self.alarm <= min(self.expected.values(), default=float("inf"))


TestDeadlines = DeadlinesMachine.TestCase
TestDeadlines.settings = settings(max_examples=60, stateful_step_count=30)


def test_cancelled_entries_do_not_pile_up() -> None:
    deadlines = Deadlines()
    kept = deadlines.add(1.0, lambda: None)
    for _ in range(10_000):
        deadlines.cancel(deadlines.add(1e9, lambda: None))
    assert len(deadlines._heap) < 3000
    assert len(deadlines) == 1
    assert kept.action is not None


def test_timers_fire_on_time_after_the_cancelled_ones_were_removed() -> None:
    deadlines, called = Deadlines(), []
    times = random.Random(0).sample(range(3000), 3000)
    for entry in [deadlines.add(at, lambda at=at: called.append(at)) for at in times]:
        if entry.at % 10:
            deadlines.cancel(entry)
    deadlines.check()
    for now in range(0, 3000, 10):
        assert deadlines.expire(now) == 1
        assert called[-1] == now


def test_the_wakeup_is_rescheduled_only_for_an_earlier_deadline() -> None:
    calls: list[float] = []
    deadlines = Deadlines(lambda: calls.append(1))
    deadlines.add(5.0, lambda: None)
    deadlines.add(6.0, lambda: None)
    assert len(calls) == 1
    deadlines.add(4.0, lambda: None)
    assert len(calls) == 2
    assert deadlines.arm() == 4.0


def test_calls_that_end_before_their_deadlines_wake_the_owner_only_once() -> None:
    wake_ups: list[None] = []
    deadlines = Deadlines(lambda: wake_ups.append(None))
    for now in (0.0, 0.1, 0.2):
        deadlines.cancel(deadlines.add(now + 5, lambda: None))
        deadlines.expire(now)
        assert deadlines.arm() == 5.0
    assert len(wake_ups) == 1
    assert deadlines.expire(5.0) == 0
    assert deadlines.arm() is None


def test_no_more_actions_are_called_at_once_than_allowed() -> None:
    deadlines, called = Deadlines(), []
    for number in range(5):
        deadlines.add(number, lambda number=number: called.append(number))
    assert [deadlines.expire(3, 3), deadlines.expire(3, 3), deadlines.expire(3, 3)] == [3, 1, 0]
    assert called == [0, 1, 2, 3]
