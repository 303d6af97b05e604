"""When a survey makes its run with the long outage."""

import attrs
import pytest

from rusd.control.calls import KeyRange
from rusd.explore import ExploreError
from rusd.explore.rules.failure import Claim, Failure
from tests.explore.scripted import World, reference

LONG = "outage.prolonged"
GIVES_UP = {
    "failure": Failure.of("no-recovery", "a", "stops", claims=(Claim("watch", KeyRange(b"k")),), age=91),
    "is_unconfirmed": True,
}


class Search(World):
    def __init__(self, script=lambda run: None, faults="outage", **options):
        super().__init__(
            lambda run: ({"seconds": 91} if LONG in run.faults else {}) | (script(run) or {}),
            faults=faults,
            **options,
        )
        self.starts = [float(line.split()[0]) for line in self.log if LONG in line and "cancel" not in line]
        self.sign = list(self.result.rows())[-1].sign

    def _idle_moves(self, window):
        return tuple(attrs.evolve(move, faults=(*move.faults, LONG)) for move in super()._idle_moves(window))


def test_it_runs_beside_the_long_control_run():
    search = Search(workers=2, depth=2)
    assert (search.sign, search.starts) == ("✓", [14])
    assert search.now < 110
    assert search.result.coverage.complete


@pytest.mark.parametrize(("workers", "end"), [(2, 151), (0, 330)])
def test_its_failure_needs_no_second_outage_and_is_not_remembered(workers, end):
    search = Search(lambda run: LONG in run.faults and GIVES_UP, workers=workers)
    assert (search.sign, len(search.starts), search.remembered) == ("✗", 1, None)
    assert search.now < end


def test_without_parallel_runs_it_comes_late_and_adds_a_minute():
    search = Search(
        lambda run: run.faults and LONG not in run.faults and {"seconds": 5},
        faults="lost,applied,outage",
        services="abcde",
        depth=2,
    )
    assert 60 <= search.starts[0] <= 150
    assert 235 <= search.now <= 245


def test_it_does_not_begin_if_it_would_add_more_than_a_minute():
    search = Search(lambda run: run.faults and {"seconds": 160})
    assert (search.sign, search.starts) == ("?", [])


def test_a_crash_loop_beside_a_copy_is_not_a_bug():
    exits = GIVES_UP | {"failure": Failure.of("no-recovery", "a", "keeps exiting", keeps_exiting=True)}
    search = Search(lambda run: LONG in run.faults and run.concurrent_runs and exits, workers=2)
    assert (search.sign, len(search.starts)) == ("✓", 2)


@pytest.mark.parametrize("workers", [0, 2])
def test_a_duration_that_is_too_short_for_it_earns_no_pass(workers):
    search = Search(workers=workers, time=80)
    assert (search.sign, search.starts) == ("?", [])
    assert "a longer --duration" in next(search.result.rows()).text


@pytest.mark.parametrize("workers", [0, 2])
def test_it_gets_one_of_the_allowed_runs(workers):
    search = Search(workers=workers, faults="lost,outage", depth=2, runs=4)
    assert (search.result.coverage.runs, len(search.starts)) == (4, 1)


@pytest.mark.parametrize("workers", [0, 2])
def test_it_is_dropped_if_a_short_outage_shows_a_bug(workers):
    early = GIVES_UP | {"failure": attrs.evolve(GIVES_UP["failure"], age=50)}
    search = Search(lambda run: run.faults and early, workers=workers)
    assert [bug.replay for bug in search.result.failures] == ["a.idle.1=outage"]
    assert search.now < (100 if workers else 150)


def test_it_is_repeated_if_the_long_control_run_shows_more_work():
    search = Search(
        lambda run: run.mode.observes > 60 and {"reference": reference("kl", seconds=66)}, workers=2
    )
    assert (search.sign, len(search.starts)) == ("✓", 2)


def test_it_is_repeated_alone_if_the_program_fails_beside_a_copy():
    def script(run):
        if LONG in run.faults and run.concurrent_runs:
            raise ExploreError("the port is in use")

    search = Search(script, workers=2)
    assert (search.sign, len(search.starts)) == ("✓", 2)


def test_a_failure_that_outlasts_the_long_control_run_does_not_stop_the_search():
    search = World(lambda run: run.faults and GIVES_UP, workers=2)
    assert search.result.failures
    assert [line.split()[1] for line in search.log if "(control run" in line] == ["start"] * 3
