"""A run passes only if it has injected the faults that it was asked for."""

import re
from unittest.mock import Mock, patch

import pytest
import trio
from trio.testing import MockClock

from chaos.checkers.judge import judge
from chaos.command.agenda import make_agenda
from chaos.command.flags import make_parser
from chaos.faults import FAULTS, Stage
from chaos.faults.base import impossible, missed
from chaos.history import End, Recorder
from chaos.runs.progress import Progress
from chaos.runs.random_faults import RandomFaults
from chaos.runs.run import head

SIX = "--faults=kill,partition,pause,delay,compact,quota"


def why_untested(flags, results=None, overrun=0.0):
    """Play the schedule without a cluster.  ``results`` has what a fault's first invocations return."""
    given = ["--seed=1", "--workloads=none", *flags.split()]
    settings = make_agenda(make_parser().parse_args(given), given).settings
    results = {name: iter(texts) for name, texts in (results or {}).items()}

    async def play(_stage, plan):
        await trio.sleep(plan.seconds + overrun * FAULTS[plan.fault].alone)
        return next(results.get(plan.fault, iter(())), "done")

    async def run():
        recorder = Recorder(trio.current_time)
        recorder.add(head(settings))
        await RandomFaults(settings, Stage(Mock(), recorder, Mock()), Progress()).play()
        recorder.add(End(recorder.now(), 1))
        return recorder.history

    with patch.dict(FAULTS, {name: Mock(alone=one.alone, play=play) for name, one in FAULTS.items()}):
        history = trio.run(run, clock=MockClock(autojump_threshold=0))
    return judge(history).untested


def advice(reason):
    return re.fullmatch(r".*; this seed needs (--duration=\d+s)", reason)[1]


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize(
    ("flags", "problem"),
    [
        ("--duration=2s", "no fault was injected"),
        ("--faults=kill,partition --duration=2s", "a fault in --faults was not injected: kill and partition"),
        (f"{SIX} --duration=6s", "a fault in --faults was not injected: "),
        ("--faults=all,kill,quota --duration=3.5s", "a fault in --faults was not injected: "),
    ],
)
def test_a_run_that_is_too_short_says_how_long_it_needs(flags, problem, seed):
    reason = why_untested(f"{flags} --seed={seed}", overrun=4)
    assert reason.startswith(problem)
    assert why_untested(f"{flags} --seed={seed} {advice(reason)}", overrun=4) == ""


def test_a_named_fault_without_an_effect_needs_another_turn():
    results = {"compact": [missed("0 compactions")]}
    flags = "--faults=compact --duration=4s"
    reason = why_untested(flags, results)
    assert "not injected: compact (nothing happened: 0 compactions);" in reason
    assert why_untested(f"{flags} {advice(reason)}", results) == ""


def test_the_advice_includes_the_time_that_a_slow_fault_has_cost():
    flags = "--faults=quota,replace --duration=20s"
    reason = why_untested(flags, overrun=30)
    assert why_untested(f"{flags} {advice(reason)}", overrun=30) == ""


@pytest.mark.parametrize(
    "flags",
    [
        "--duration=5s",
        "--faults=all,-kill --duration=5s",
        "--faults=none --duration=2s",
        f"{SIX} --only=none --duration=2s",
        f"{SIX} --only=2",
        "--faults=kill,partition,impostor --members=1 --duration=5s",
    ],
)
def test_a_fault_that_was_not_asked_for_or_is_unsupported_may_be_missing(flags):
    assert why_untested(flags) == ""


def test_a_fault_that_turns_out_to_be_impossible_may_be_missing():
    results = {"pause": [impossible()] * 100}
    assert why_untested("--faults=kill,pause", results) == ""
    assert why_untested("--faults=pause", results) == "none of the faults was possible"
