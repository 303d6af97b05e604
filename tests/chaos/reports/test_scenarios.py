"""How the results of scenarios become one verdict, one page and one file for CI."""

from pathlib import Path
from xml.etree import ElementTree

import attrs

from chaos.checkers.judge import judge
from chaos.history import HELD, LEFT_OUT, NOT_REACHED, VIOLATED, Aim, Fault, History, Played, Run
from chaos.reports.junit import write_junit
from chaos.reports.report import render
from tests.chaos.histories import ModelServer

EVIL = "<script>\x1b[31m"
GOOD = Played("good", "a good one", HELD, "3 times", report="scenarios/good/report.html")
BAD = Played("bad", EVIL, VIOLATED, EVIL, "durability", report="scenarios/bad/report.html", command=EVIL)
MISSED = Played("missed", "a missed one", NOT_REACHED, "it rained")
ABSENT = Played("absent", "an absent one", LEFT_OUT, "it needs Linux")


def after(*records: Played | Aim | Fault) -> History:
    history = ModelServer().history()
    history.records += records
    return history


def test_the_last_line_counts_what_was_not_shown() -> None:
    line = judge(after(GOOD, MISSED, ABSENT)).line()
    assert line.startswith("PASS")
    assert "3 scenarios (1 held, 1 not reached, 1 left out)" in line


def test_one_violated_scenario_fails_the_whole_run() -> None:
    history = after(GOOD, BAD)
    verdict = judge(history)
    assert verdict.word == "FAIL"
    page = render(history, verdict)
    assert 'href="scenarios/bad/report.html"' in page
    assert EVIL not in page


def test_a_scenario_that_missed_its_situation_is_not_tested() -> None:
    assert judge(after(Aim("", "it rained"))).word == "NOT TESTED"
    assert judge(after(Aim("1 time"))).word == "PASS"


def test_the_faults_that_were_not_injected_are_listed() -> None:
    history = after(Fault("kill", 0, 1), Fault("compact", 0, 1, "nothing happened"))
    (run,) = history.of(Run)
    history.records[history.records.index(run)] = attrs.evolve(run, faults=("compact", "kill", "pause"))
    verdict = judge(history)
    assert verdict.unplayed == ["compact", "pause"]
    assert "Not injected: compact, pause" in render(history, verdict)


def test_junit_has_a_test_for_each_result_and_is_always_xml(tmp_path: Path) -> None:
    write_junit(tmp_path / "result.xml", [GOOD, BAD, MISSED, ABSENT], tmp_path, error="\0")
    (suite,) = ElementTree.parse(tmp_path / "result.xml").getroot()
    assert [suite.get(name) for name in ("tests", "failures", "skipped", "errors")] == ["5", "1", "2", "1"]
    assert f"{tmp_path}/scenarios/bad/report.html" in suite.findtext("testcase[@name='bad']/failure", "")


def test_junit_gives_each_test_a_unique_name(tmp_path: Path) -> None:
    write_junit(tmp_path / "result.xml", [GOOD, BAD, GOOD], tmp_path)
    cases = ElementTree.parse(tmp_path / "result.xml").iter("testcase")
    assert [case.get("name") for case in cases] == ["good", "bad", "good (2)"]
