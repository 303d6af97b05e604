"""A recording in a browser: what the page says and shows."""

import json
import re
import subprocess
from pathlib import Path
from typing import Any

import pytest
lazy from playwright.sync_api import Page

from rusd.teaching.viewer import page
from tests.support.tools import program

pytestmark = pytest.mark.full


@pytest.fixture(scope="module")
def recording() -> dict[str, Any]:
    """The recording that the JavaScript tests also use."""
    script = Path(__file__).with_name("recording.js").as_uri()
    code = f"import({json.dumps(script)}).then(({{ recording }}) => console.log(JSON.stringify(recording)))"
    done = subprocess.run([program("node"), "-e", code], capture_output=True, check=True)
    found: dict[str, Any] = json.loads(done.stdout)
    return found


@pytest.fixture
def opened(tab: Page, recording: dict[str, Any], tmp_path: Path) -> Page:
    """The recording, opened from disk."""
    file = tmp_path / "recording.html"
    file.write_text(page(recording), encoding="utf-8")
    tab.goto(file.as_uri())
    return tab


def seek(tab: Page, time: float) -> None:
    tab.get_by_role("slider", name="Time").fill(str(time))


def member(tab: Page, name: str) -> str:
    text = tab.get_by_role("button", name=re.compile(f"^{name} term")).get_attribute("aria-label")
    assert text is not None
    return text


def test_a_recording_shows_who_leads_at_each_time(opened: Page) -> None:
    seek(opened, 25)
    opened.get_by_text("b leads", exact=True).wait_for()
    assert member(opened, "b").startswith("b term 1 leader")
    seek(opened, 90)
    opened.get_by_text("c leads", exact=True).wait_for()
    assert member(opened, "b").startswith("b term 2 follower")


def test_the_logs_show_which_entries_are_committed(opened: Page) -> None:
    seek(opened, 60)
    logs = opened.get_by_role("region", name="Logs")
    logs.get_by_title("Entry 2, term 1: x (committed and applied)").wait_for()
    logs.get_by_title("Entry 3, term 1: y (only in memory)").wait_for()
    seek(opened, 90)
    logs.get_by_title("Entry 3, term 2: a new leader's blank entry (only in memory)").first.wait_for()
    assert logs.get_by_title("Entry 3, term 1: y").count() == 0


def test_the_keyboard_steps_through_the_events(opened: Page) -> None:
    seek(opened, 0)
    times = []
    for key in ("ArrowRight", "ArrowRight", "ArrowRight", "ArrowLeft"):
        opened.keyboard.press(key)
        times.append(opened.evaluate("rusd.player.time"))
    assert times == [1, 10, 11, 10]


def test_a_write_is_explained_step_by_step(opened: Page) -> None:
    seek(opened, 90)
    opened.get_by_role("tab", name="Follow a write").click()
    steps = opened.get_by_role("tabpanel").locator(".steps li")
    steps.first.wait_for()
    assert [text.split(maxsplit=2)[2] for text in steps.all_inner_texts()] == [
        "The client sends write x to b.",
        "b adds it to its log as entry 2 of term 1.",
        "A majority has it on disk: b and a.",
        "b knows that it is committed. It can't be lost any more.",
        "b applies it to its keys.",
        "The client receives the response: ok.",
    ]


@pytest.mark.parametrize("width", [400, 900, 1400])
def test_the_page_fits_its_window(opened: Page, width: int) -> None:
    opened.set_viewport_size({"width": width, "height": 800})
    seek(opened, 90)
    opened.get_by_text("c leads", exact=True).wait_for()
    assert opened.evaluate("document.documentElement.scrollWidth") <= width


def test_after_a_jump_over_many_entries_each_one_can_be_read(tab: Page, tmp_path: Path) -> None:
    entries = [[1, f"k={number}"] for number in range(500)]
    recording = {
        "source": "simulation",
        "members": [{"id": 1, "name": "a"}],
        "events": [
            {"at": 0, "kind": "log", "member": 1, "from": 1, "entries": entries[:1]},
            {"at": 1000, "kind": "log", "member": 1, "from": 1, "entries": entries},
        ],
    }
    file = tmp_path / "long.html"
    file.write_text(page(recording), encoding="utf-8")
    tab.clock.install()
    tab.goto(file.as_uri())
    tab.clock.run_for(5000)  # the page plays, and measures how fast the log grows
    seek(tab, 1000)
    tab.clock.run_for(1000)
    tab.get_by_title("Entry 500, term 1: k=499 (only in memory)").wait_for()
    tab.get_by_title("Earlier entries").click()
    seek(tab, 0)  # the log is now shorter than the reader has gone back
    tab.get_by_title("Entry 1, term 1: k=0 (only in memory)").wait_for()


def test_a_write_that_has_no_response_yet_says_what_it_waits_for(opened: Page) -> None:
    opened.get_by_role("tab", name="Follow a write").click()
    for time, text in (
        (33, "a majority has it on disk: 1 of 2 so far"),
        (38, "the leader knows that it is committed"),
        (40, "b responds"),
    ):
        seek(opened, time)
        opened.get_by_text(f"The client waits until {text}.").wait_for()
        assert opened.get_by_text("The client receives the response").count() == 0


def test_the_keyboard_jumps_between_the_main_events(opened: Page) -> None:
    seek(opened, 90)
    times = []
    for key in ("Shift+ArrowLeft", "Shift+ArrowLeft", "Shift+ArrowRight", "Home", "Shift+ArrowRight"):
        opened.keyboard.press(key)
        times.append(opened.evaluate("rusd.player.time"))
    assert times == [80, 70, 80, 0, 20]


def test_a_write_can_be_applied_after_its_client_received_an_error(opened: Page) -> None:
    seek(opened, 90)
    opened.evaluate("Object.assign(rusd.history.calls[0], { to: 33, outcome: 'unknown' })")
    opened.get_by_role("tab", name="Follow a write").click()
    assert "b applies it" in opened.locator(".steps li").last.inner_text()


def test_a_note_marks_the_member_and_the_entry_that_it_blames(tab: Page, tmp_path: Path) -> None:
    blames = {"member": 2, "index": 2, "term": 1, "label": "1:x"}
    events = [
        {"at": 0, "kind": "log", "member": 1, "from": 2, "base": 1, "entries": [[1, "x"]] * 60},
        {"at": 9, "kind": "note", "level": "wrong", "text": "b has lost x", "blames": blames, "clues": []},
    ]
    members = [{"id": 1, "name": "a"}, {"id": 2, "name": "b"}]
    recording = {"format": 1, "source": "course", "members": members, "rules": {}, "events": events}
    file = tmp_path / "trace.html"
    file.write_text(page(recording | {"title": "A trace", "start": 9}), encoding="utf-8")
    tab.goto(file.as_uri())
    assert tab.get_by_role("alert").inner_text() == "b has lost x"
    assert ["has broken" in member(tab, name) for name in "ab"] == [False, True]
    tab.get_by_title("b lacks 1:x").wait_for()  # although the end of the log is far away
    assert tab.locator("td .blamed").get_attribute("title").startswith("Entry 2, term 1")
    tab.get_by_text("in a snapshot").wait_for()
    seek(tab, 0)
    tab.get_by_title("b lacks 1:x").wait_for(state="detached")
