"""The pages that ``rusd learn --page`` writes, in a browser."""

from pathlib import Path

import pytest
lazy from playwright.sync_api import Page

from rusd.teaching.learn.command import main
from rusd.teaching.learn.lesson import lessons

pytestmark = pytest.mark.full


@pytest.mark.parametrize(("name", "added"), [("election", ""), ("figure-8", ""), ("membership", "d")])
def test_a_lesson_shows_the_names_of_its_script_from_the_first_frame(
    tab: Page, name: str, added: str, tmp_path: Path
) -> None:
    first_step = next(paragraph for paragraph in lessons()[name].beginning if paragraph.is_step)
    servers = first_step.lines[0].removeprefix("servers").removesuffix("with PreVote").split()
    file = tmp_path / "lesson.html"
    assert main([name, "--page", str(file)]) == 0
    tab.clock.install(time=0)
    tab.clock.pause_at(3600)  # the page plays only when the test advances the clock
    tab.goto(file.as_uri())
    circles = tab.locator("svg text.name")
    rows = tab.get_by_role("region", name="Logs").locator("tbody th b")
    for _ in range(3):
        tab.clock.run_for(100)
        assert circles.all_text_contents() == rows.all_text_contents() == servers
        tab.keyboard.press("ArrowRight")
    tab.get_by_role("slider", name="Time").press("End")
    tab.clock.run_for(100)
    assert circles.all_text_contents() == rows.all_text_contents() == [*servers, *added]


def test_a_lesson_waits_at_its_first_paragraph_and_fits_a_projector(tab: Page, tmp_path: Path) -> None:
    file = tmp_path / "lesson.html"
    assert main(["figure-8", "--without", "--page", str(file)]) == 0
    tab.set_viewport_size({"width": 1024, "height": 640})
    tab.goto(file.as_uri())
    tab.get_by_role("button", name="Continue").wait_for()
    assert tab.locator("#caption").inner_text().startswith("This time, the servers break this rule")
    assert tab.get_by_text("This time").count() == 1
    tab.get_by_role("slider", name="Time").press("End")
    tab.get_by_text("Raft is broken: 2:• is committed").wait_for()
    assert tab.evaluate("document.documentElement.scrollHeight") == 640


def test_continue_keeps_the_focus(tab: Page, tmp_path: Path) -> None:
    file = tmp_path / "lesson.html"
    assert main(["election", "--page", str(file)]) == 0
    tab.clock.install()
    tab.goto(file.as_uri())
    tab.get_by_role("button", name="Continue").focus()
    for stop in tab.evaluate("rusd.player.stops.filter((time) => time > rusd.player.time).slice(0, 2)"):
        tab.keyboard.press("Enter")
        tab.clock.run_for(round(stop - tab.evaluate("rusd.player.time")) + 100)
        assert tab.evaluate("[rusd.player.time, document.activeElement.textContent]") == [stop, "Continue"]


def test_the_first_lesson_shows_no_word_before_its_text_uses_it(tab: Page, tmp_path: Path) -> None:
    file = tmp_path / "lesson.html"
    assert main(["basics", "--page", str(file)]) == 0
    tab.goto(file.as_uri())
    tab.get_by_role("button", name="Continue").wait_for()
    pauses = tab.evaluate("""rusd.player.stops.map((time) => {
        rusd.seek(time);
        rusd.draw(performance.now());
        return ["#caption", "main"].map((part) => document.querySelector(part).innerText.toLowerCase());
    })""")
    unknown = {"leader", "vote", "follower", "log", "commit", "term", "candidate", "heartbeat", "•"}
    for caption, page in pauses:
        unknown = {word for word in unknown if word not in caption}
        assert not [word for word in unknown if word in page], page
    assert unknown == {"candidate", "heartbeat", "•"}
    assert "follower" in pauses[-1][1]


def test_a_write_needs_a_majority_of_its_leaders_voters(tab: Page, tmp_path: Path) -> None:
    file = tmp_path / "lesson.html"
    assert main(["membership", "--page", str(file)]) == 0
    tab.goto(file.as_uri())
    tab.get_by_role("slider", name="Time").press("End")
    tab.get_by_role("tab", name="Follow a write").click()
    steps = tab.get_by_role("tabpanel").filter(has_text="b knows that it is committed")
    assert "A majority has it on disk: b and c." in steps.inner_text()  # b doesn't know of d
    tab.get_by_label("Which write").select_option(index=1)
    tab.get_by_text("a majority has it on disk: 2 of 3 so far").wait_for()
