"""The report and the recording of a failed chaos run, in a browser."""

from pathlib import Path

import pytest
lazy from playwright.sync_api import Page

from chaos.__main__ import BROKEN, main
from chaos.history import COMMAND, UNKNOWN, Cut, Fault, Output, Traffic, Trouble, to_line
from tests.chaos.histories import application_run, put_call

pytestmark = pytest.mark.full

CUT_OFF = """() => [...document.querySelectorAll('td, th, .names div, svg text, header *')]
    .filter((one) => one.getBoundingClientRect().right > innerWidth
        || one.matches('td') && one.offsetWidth < 9)
    .map((one) => one.textContent)"""


@pytest.fixture
def report(tmp_path: Path) -> str:
    """The URL of the report about an application that repeated a write."""
    history = application_run(
        put_call(1, 0.5, UNKNOWN),
        put_call(2, 5.0, revision=3),
        Fault("partition", 3.0, 9.5, "isolate around n0, " * 5, 1),
        Cut(3.0, ((0, 1),)),
        Traffic(0, 0.5, 9.0, 123_456_789, 123_456_789),
        Output(8.0, "x" * 500),
        Trouble(9.0, "'app' ended with exit status 1", True, COMMAND),
        changes=2,
    )
    (tmp_path / "history.jsonl").write_text("".join(map(to_line, history.records)))
    assert main(["check", str(tmp_path / "history.jsonl")]) == BROKEN
    return (tmp_path / "report.html").as_uri()


@pytest.mark.parametrize("width", [400, 1400])
def test_the_report_fits_the_screen_and_its_timeline_can_be_zoomed(
    tab: Page, report: str, width: int
) -> None:
    tab.set_viewport_size({"width": width, "height": 700})
    tab.goto(report)
    assert tab.evaluate("document.documentElement.scrollWidth") <= width
    assert tab.evaluate(CUT_OFF) == []
    assert tab.evaluate("document.querySelector('header').getBoundingClientRect().bottom") < 700
    rows = "document.querySelector('.timeline .rows').offsetWidth"
    whole = tab.evaluate(rows)
    assert whole > 0.7 * width
    tab.get_by_role("link", name="call 2").first.click()
    tab.get_by_label("Zoom").fill("4")
    assert tab.evaluate(rows) == pytest.approx(16 * whole, rel=0.01)
    assert 0 < tab.evaluate("document.querySelector('#op2').getBoundingClientRect().left") < width


def test_the_recording_opens_at_the_violation_and_links_back(tab: Page, report: str) -> None:
    tab.goto(report)
    tab.get_by_role("link", name="Play this run").click()
    tab.locator(".events .wrong", has_text="exit status 1").wait_for()
    assert tab.evaluate("[rusd.player.time, [...rusd.player.state.cut]]") == [9000, ["1>2"]]
    tab.get_by_role("link", name="Back to the report").click()
    tab.wait_for_url(report)
