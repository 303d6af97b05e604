"""The terminal, the report and the JUnit file say why a command failed, and what they leave out."""

import html

import attrs
import pytest

from chaos.__main__ import BROKEN, main
from chaos.checkers.judge import judge
from chaos.history import COMMAND, UNKNOWN, Output, Trouble
from chaos.reports.report import render
from chaos.reports.results import as_played, print_findings
from chaos.runs.progress import Progress
from tests.chaos.histories import application_run, put_call

FAILURE = Trouble(9.0, "'app' exited with status 1", True, COMMAND)
LINE = 'etcd.fail("KV/Put", "request timed out", applied=True, key="a")'


def lost_writes(count, *more):
    calls = [
        attrs.evolve(put_call(number, 0.5, UNKNOWN), digest=str(number), ranges=(("a", ""),))
        for number in range(1, count + 1)
    ]
    return application_run(*calls, *more, FAILURE, changes=count)


@pytest.mark.parametrize(("count", "more"), [(3, False), (5, True)])
def test_the_terminal_shows_how_to_repeat_three_writes_and_counts_the_rest(count, more, capsys):
    history = lost_writes(count)
    print_findings(history, judge(history), Progress())
    said = capsys.readouterr().out
    assert said.count("noticed:") == said.count(LINE) == 3
    assert ("… and 2 more writes without a response" in said) == ("…" in said) == more


def test_the_report_has_the_kits_line_and_names_no_unrelated_write():
    history = lost_writes(1, attrs.evolve(put_call(77, 3.0), digest="of another process"))
    header = html.unescape(render(history, judge(history)).partition("</header>")[0])
    assert LINE in header
    assert "call 77" not in header


def test_the_report_says_what_its_summary_leaves_out():
    calls = [attrs.evolve(put_call(at, at, UNKNOWN), digest=name) for at, name in enumerate("aaaaabb", 1)]
    history = application_run(FAILURE, *calls, *(Output(8.0, f"line {number}") for number in range(5)))
    header = render(history, judge(history)).partition("</header>")[0]
    assert "earlier lines are left out)\nline 1" in header
    assert "2 more requests not shown" in header
    assert "2 writes</a> without a response were" in header


def test_a_result_with_several_violations_counts_them():
    history = application_run(FAILURE, Trouble(9.5, "n0 exited", True, "exit"))
    assert as_played(judge(history)).detail.endswith("… and 1 more violation; see the report")


@pytest.mark.full
def test_the_junit_file_has_the_last_lines_of_a_failed_command(tmp_path):
    flags = ["--members=1", "--faults=none", f"--report={tmp_path / 'report'}", f"--junit={tmp_path / 'x'}"]
    assert main([*flags, "--command=seq 100; exit 1"]) == BROKEN
    last = "\n".join(map(str, range(71, 101)))
    assert f"(earlier lines are left out)\n{last}\n" in (tmp_path / "x").read_text()
