"""A run that was starved or interrupted fails only for violations that it proved."""

import pkgutil
import signal
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import attrs
import pytest
import trio

from chaos.__main__ import BROKEN, NOTHING, main
from chaos.checkers.judge import judge
from chaos.checkers.usage import Usage
from chaos.command.endpoints import ExternalTest
from chaos.command.signals import interruptions
from chaos.history import (
    LEFT_OUT,
    NOT_REACHED,
    STALL,
    STOPPED,
    VIOLATED,
    Delivery,
    End,
    Fault,
    History,
    Life,
    Played,
    Run,
    Trouble,
    Unfinished,
    to_line,
)
from chaos.model import Put, Range
from chaos.runs.progress import Silent
from tests.chaos.histories import ModelServer, with_answer


def cut_off(*, is_wrong: bool) -> History:
    """A history without its end, whose watchers received nothing."""
    model = ModelServer()
    model.do(Put("register/a", "x"))
    read = model.do(Range("register/a"))
    history = with_answer(model.history(), read, results=((),)) if is_wrong else model.history()
    return History([one for one in history.records if not isinstance(one, End | Delivery)])


@pytest.mark.parametrize("end", [Trouble(100, "n0 did not answer", True), End(100, 2)])
@pytest.mark.parametrize(
    ("stall", "is_wrong", "word"),
    [((40, 101), False, "NOT TESTED"), ((40, 101), True, "FAIL"), ((0, 70), False, "FAIL")],
)
def test_a_starved_tool_does_not_blame_the_cluster_for_its_deadlines(end, stall, is_wrong, word) -> None:
    history = cut_off(is_wrong=is_wrong)
    history.records += [end, Fault(STALL, *stall)]
    assert judge(history).word == word


@pytest.mark.parametrize(("is_wrong", "status"), [(True, BROKEN), (False, NOTHING)])
def test_an_interrupted_run_with_random_faults_is_checked(
    is_wrong, status, tmp_path: Path, monkeypatch
) -> None:
    async def run(*_: object) -> None:
        (tmp_path / "history.jsonl").write_text("".join(map(to_line, cut_off(is_wrong=is_wrong).records)))
        raise KeyboardInterrupt

    monkeypatch.setattr("chaos.command.local.run", run)
    assert main(["--faults=none", f"--report={tmp_path}"]) == status
    header = (tmp_path / "report.html").read_text().partition("</header>")[0]
    assert header.lower().count("the run was interrupted") == 1


def test_a_signal_and_its_copy_do_not_cut_the_checks_short(tmp_path: Path, monkeypatch) -> None:
    async def run(*_: object) -> History:
        return ModelServer().history()

    def interrupted_judge(history: History):
        signal.raise_signal(signal.SIGTERM)
        signal.raise_signal(signal.SIGTERM)
        return judge(history)

    monkeypatch.setattr("chaos.command.local.run", run)
    monkeypatch.setattr("chaos.command.local.judge", interrupted_judge)
    monkeypatch.setattr("chaos.command.signals.time", Mock(monotonic=float))
    assert main(["--faults=none", f"--report={tmp_path}"]) == NOTHING
    assert "The run was interrupted" in (tmp_path / "report.html").read_text()


def test_an_interruption_does_not_hide_a_violated_scenario(tmp_path: Path, monkeypatch, capsys) -> None:
    class Interrupted:
        def __init__(self, _settings, _command_of, _keep, on_result) -> None:
            on_result(Played("a", "a", VIOLATED, "it was lost", "durability"))
            raise KeyboardInterrupt

    monkeypatch.setattr("chaos.command.local.ScenarioRunner", Interrupted)
    assert main(["--scenarios=all", f"--report={tmp_path}"]) == BROKEN
    said = capsys.readouterr()
    assert said.out.splitlines()[-1].startswith("FAIL")
    assert not said.err


@pytest.mark.parametrize(("is_wrong", "status"), [(True, BROKEN), (False, NOTHING)])
def test_an_interrupted_scenario_is_checked(is_wrong, status, tmp_path: Path, monkeypatch) -> None:
    async def run(settings, _progress) -> None:
        settings.folder.mkdir(parents=True)
        lines = map(to_line, cut_off(is_wrong=is_wrong).records)
        (settings.folder / "history.jsonl").write_text("".join(lines))
        signal.raise_signal(signal.SIGTERM)
        await trio.sleep_forever()

    monkeypatch.setattr("chaos.runs.scenario_runner.run", run)
    assert main(["--scenarios=lost-place", f"--report={tmp_path}"]) == status
    assert (tmp_path / "scenarios/lost-place/report.html").exists()


def test_the_scenarios_that_held_do_not_make_an_interrupted_run_pass(tmp_path: Path, monkeypatch) -> None:
    async def run(settings, _progress) -> History:
        settings.folder.mkdir(parents=True)
        if settings.scenario.name != "lost-place":
            signal.raise_signal(signal.SIGTERM)
            await trio.sleep_forever()
        return ModelServer().history()

    monkeypatch.setattr("chaos.runs.scenario_runner.run", run)
    monkeypatch.setattr("chaos.runs.scenario_runner.at_once", lambda tls: 1)
    flags = ["--scenarios=lost-place,paused-leader,past-watchers", "--faults=kill", f"--report={tmp_path}"]
    assert main([*flags, f"--junit={tmp_path}/junit.xml"]) == NOTHING
    assert 'tests="4" failures="0" errors="1" skipped="2"' in (tmp_path / "junit.xml").read_text()
    assert main(["check", str(tmp_path / "history.jsonl")]) == NOTHING
    page = (tmp_path / "report.html").read_text()
    assert "1 held, 1 not reached, 1 left out" in page
    assert "Left out: the random faults" in page


@pytest.mark.parametrize(("is_wrong", "word"), [(True, "FAIL"), (False, "NOT TESTED")])
def test_a_killed_run_lacks_the_requests_that_were_in_flight(is_wrong, word) -> None:
    model = ModelServer()
    model.do(Put("register/a", "x"))
    read = model.do(Range("register/a"))
    model.do(Range("register/b"))
    in_flight = model.do(Put("register/a", "y"))
    model.do(Range("register/a"))
    model.do(Range("register/a"))
    history = with_answer(model.history(), read, results=((),)) if is_wrong else model.history()
    records = [one for one in history.records if one != in_flight and not isinstance(one, End)]
    assert judge(History(records)).word == word


def test_a_violation_does_not_hide_why_the_run_ended() -> None:
    history = History([*cut_off(is_wrong=True).records, Unfinished("--heal has failed")])
    assert judge(history).troubles == ("--heal has failed",)


@pytest.mark.parametrize(
    ("flag", "step"),
    [
        ("--faults=none", "reports.results.write_pages"),
        ("--endpoints=127.0.0.1:1", "reports.results.write_pages"),
        ("--endpoints=127.0.0.1:1", "command.endpoints.judge"),
    ],
)
def test_a_late_signal_prevents_a_pass(flag, step, tmp_path: Path, monkeypatch, capsys) -> None:
    original = pkgutil.resolve_name(f"chaos.{step}")

    def interrupted(*arguments):
        monkeypatch.setattr(f"chaos.{step}", original)
        signal.raise_signal(signal.SIGTERM)
        return original(*arguments)

    for module in ("command.local", "command.endpoints"):
        monkeypatch.setattr(f"chaos.{module}.run", AsyncMock(return_value=ModelServer().history()))
    monkeypatch.setattr(f"chaos.{step}", interrupted)
    assert main([flag, f"--report={tmp_path}"]) == NOTHING
    assert "PASS" not in capsys.readouterr().out
    assert "The run was interrupted" in (tmp_path / "report.html").read_text()


def test_callers_without_an_interruption_still_handle_signals(tmp_path: Path, monkeypatch) -> None:
    async def wait() -> None:
        signal.raise_signal(signal.SIGTERM)
        await trio.sleep_forever()

    async def run(_settings, _folder, _progress, playing) -> History:
        with playing:
            await wait()
        return History([*ModelServer().history().records, Unfinished("the run was interrupted")])

    with pytest.raises(KeyboardInterrupt), interruptions():
        signal.raise_signal(signal.SIGTERM)
    monkeypatch.setattr("chaos.command.endpoints.run", run)
    assert ExternalTest(Mock(urls=[]), Silent()).play(tmp_path).word == "NOT TESTED"


def test_a_killed_run_does_not_deny_the_fault_that_was_in_progress() -> None:
    head = Run(1, 3, 0.0, ("script",), (), "cluster", endpoints=("a", "b", "c"))
    verdict = judge(History([head, Life(member=1, at=4.0, state=STOPPED)]))
    assert not verdict.unplayed
    assert "duration=4s faults=unknown" in verdict.line()


def test_there_is_no_partial_result_if_nothing_finished() -> None:
    verdict = judge(cut_off(is_wrong=False))
    assert verdict.partial_result
    assert not attrs.evolve(verdict, usage=Usage.of(History())).partial_result
    scenarios = [Played("a", "a", outcome, "") for outcome in (NOT_REACHED, LEFT_OUT)]
    assert not judge(History([*scenarios, Unfinished("it ended")])).partial_result
