"""The pages of a long run have all its faults, and the requests of one window."""

from pathlib import Path

import pytest

from chaos.checkers.judge import judge
from chaos.history import Fault, Traffic
from chaos.long_history import load
from chaos.model import Range
from chaos.reports.results import write_pages
from tests.chaos.checkers.test_windows import busy, saved
from tests.chaos.histories import ModelServer, application_run, put_call, with_answer


@pytest.mark.parametrize(("is_wrong", "shown", "hidden"), [(True, 51, 101), (False, 101, 51)])
def test_the_window_has_the_violation_or_the_end(
    is_wrong: bool, shown: int, hidden: int, tmp_path: Path
) -> None:
    model = busy(ModelServer(), 50)
    read = model.do(Range("other"))
    history = busy(model, 50).history()
    history.records.append(Fault("kill", 1.0, 2.0, "the very first"))
    history = load(saved(with_answer(history, read, results=((),)) if is_wrong else history, tmp_path), 1500)
    write_pages(history, judge(history), tmp_path)
    report, recording = ((tmp_path / name).read_text() for name in ("report.html", "recording.html"))
    assert f"operation {shown} to" in report
    assert f"operation {hidden} to" not in report
    assert "101 operations" in report
    assert "the very first" in report
    assert "the very first" not in recording


def test_the_calls_and_connections_of_all_windows_count(tmp_path: Path) -> None:
    calls = [put_call(number, number / 4) for number in range(1, 41)]
    connections = [Traffic(0, 10.0, 11.0 + number, 3, 4, "TLS") for number in range(20)]
    history = application_run(*calls, *connections, Fault("kill", 1.0, 2.0))
    history.records.sort(key=lambda one: one not in (*calls, *connections))
    verdict = judge(load(saved(history, tmp_path, is_in_order=True), 500))
    assert "in windows" in verdict.notes[-1]
    assert verdict.line() == judge(history).line()
    assert (
        "40 calls (40 ok, 0 failed, 0 unknown) and 20 connections (TLS) with 60 bytes sent" in verdict.line()
    )
