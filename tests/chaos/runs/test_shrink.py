"""The search for the faults that matter, on simulated runs."""

import itertools
from collections.abc import Callable

import pytest

from chaos.checkers.judge import judge
from chaos.faults import FAULTS
from chaos.faults.schedule import format_selection, make_schedule, parse_selection, select
from chaos.history import COMMAND, MISSED, UNKNOWN, Fault, Shrunk, Trouble
from chaos.runs.shrink import Failure, Search, Trial, describe, find_failure
from tests.chaos.histories import application_run, put_call

KINDS = [FAULTS["kill"], FAULTS["pause"], FAULTS["partition"]]
PLANS = dict(enumerate(make_schedule(1, 3, 60, KINDS), 1))


def failure_with(numbers: tuple[int, ...], at: float = 59.0) -> Failure:
    faults = tuple(Fault("kill", 0.0, 0.0, f"#{number}", number) for number in numbers)
    return Failure("watch", at, faults, faults)


def shrink(fails: Callable[[Trial], bool], max_runs: int = 200, at: float = 59.0) -> tuple[Trial, Shrunk]:
    def attempt(trial: Trial) -> Failure | None:
        assert select(1, 3, trial.duration, KINDS, parse_selection(format_selection(trial.only))).keys() == {
            *trial.numbers
        }
        return failure_with(trial.numbers) if fails(trial) else None

    first = failure_with(tuple(PLANS), at)
    search = Search(first, PLANS, 60, attempt, lambda: None, has_command=False, max_runs=max_runs)
    cut_short = "" if search.run() else "no more runs"
    return search.best, search.result("", "", cut_short)


@pytest.mark.parametrize("needed", [(), (1,), (9,), (2, 8), (3, 4, 10)])
def test_exactly_the_needed_faults_remain(needed: tuple[int, ...]) -> None:
    best, shrunk = shrink(lambda trial: set(needed) <= set(trial.numbers))
    assert best.numbers == needed
    assert "failed in 4 of 4 runs" in describe(shrunk)
    assert ("No fault is needed" in describe(shrunk)) == (not needed)


def test_a_late_fault_is_moved_to_the_start_of_a_shorter_run() -> None:
    best, _ = shrink(lambda trial: 9 in trial.numbers)
    assert best.only == ((9, 2.0),)
    assert best.duration <= 20


def test_a_fault_that_must_be_late_stays_late() -> None:
    best, _ = shrink(lambda trial: (9, PLANS[9].at) in trial.only)
    assert best.only == ((9, PLANS[9].at),)


def test_a_fault_that_only_moves_another_to_the_right_time_is_not_named() -> None:
    def fails(trial: Trial) -> bool:
        """Fault 9 does harm neither at the start nor at its original time."""
        return 2.0 < dict(trial.only).get(9, 0.0) < PLANS[9].at

    best, _ = shrink(fails)
    assert best.numbers == (9,)
    assert fails(best)


def test_a_fault_that_only_makes_the_run_longer_is_not_named() -> None:
    best, _ = shrink(lambda trial: 1 in trial.numbers and trial.duration >= 20, at=3.0)
    assert best.numbers == (1,)


def test_a_fault_that_only_delays_another_is_not_named() -> None:
    def attempt(trial: Trial) -> Failure | None:
        """Fault 1 takes 30 s longer than planned, and fault 2 does harm only after 30 s."""
        times = {number: at + 30 * (number > 1 and 1 in trial.numbers) for number, at in trial.only}
        faults = tuple(Fault("kill", 100 + at, 101 + at, "", number) for number, at in times.items())
        return Failure("status 1", 50.0, faults, faults, 100.0) if times.get(2, 0) > 30 else None

    first = attempt(Trial(((1, PLANS[1].at), (2, PLANS[2].at)), 600))
    search = Search(first, PLANS, 600, attempt, lambda: None, has_command=True)
    assert search.run()
    assert search.best.only == ((2, round(PLANS[2].at + 30, 1)),)


def test_an_intermittent_failure_is_counted() -> None:
    outcomes = itertools.cycle((False, True))
    best, shrunk = shrink(lambda trial: 5 in trial.numbers and next(outcomes))
    assert best.numbers == (5,)
    assert 0 < shrunk.failed < shrunk.runs


def test_a_search_that_runs_out_says_so() -> None:
    best, shrunk = shrink(lambda _: False, max_runs=3)
    assert (best.numbers, shrunk.total) == (tuple(PLANS), 3)
    assert describe(shrunk).endswith(
        "1 of 1 run, and in 0 of 2 without faults. The search is incomplete: no more runs."
    )


def test_suspects_began_before_the_failure_and_the_one_at_a_repeated_write_is_first() -> None:
    faults = [Fault("kill", at, at + 0.4, "", number) for number, at in enumerate((0.4, 5.0, 9.5), 1)]
    calls = put_call(1, 0.5, UNKNOWN), put_call(2, 1.5, revision=3)
    history = application_run(*faults, *calls, Trouble(9.0, "status 1", True, COMMAND), changes=2)
    assert find_failure(history, judge(history)) == Failure(
        "status 1", 8.0, tuple(faults[:2]), tuple(faults), 1.0
    )
    assert find_failure(history, judge(history), "status 2") is None


def test_a_search_that_is_interrupted_at_once_blames_no_fault() -> None:
    assert "it may fail without them too" in describe(
        Shrunk(("kill (n0)",), 1, 1, 0, 0, "", "", "interrupted")
    )


def test_a_run_counts_only_for_the_faults_that_it_injected() -> None:
    missed = Fault("kill", 2.0, 8.0, f"{MISSED}: it came too late", 1)
    history = application_run(missed, Trouble(6.0, "status 1", True, COMMAND))
    failure = find_failure(history, judge(history))
    assert failure is not None
    search = Search(failure, PLANS, 600, lambda _: None, lambda: None, has_command=True)
    search.run()
    shrunk = search.result("", "", "")
    assert (search.best.numbers, shrunk.failed, shrunk.runs, shrunk.calm_runs) == ((1,), 1, 4, 2)


def test_the_faults_before_the_failure_are_only_the_first_candidate() -> None:
    tried: list[tuple[int, ...]] = []

    def attempt(trial: Trial) -> Failure | None:
        tried.append(tuple(select(1, 3, trial.duration, KINDS, trial.only)))
        return failure_with(trial.numbers) if 9 in trial.numbers else None

    first = Failure("watch", 8.0, failure_with((1, 2)).faults, failure_with(tuple(PLANS)).faults)
    search = Search(first, PLANS, 60, attempt, lambda: None, has_command=False, max_runs=200)
    search.run()
    assert (tried[0], search.best.numbers) == ((1, 2), (9,))
