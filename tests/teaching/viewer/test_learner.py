"""The lab's page stays true and usable while a learner takes their time."""

import itertools
import math
import re
from urllib.parse import urlsplit

import pytest
import trio

from tests.teaching.viewer.learner import SimulatedLab, learning

pytestmark = pytest.mark.full

FOCUSED = "document.activeElement"


@pytest.fixture
def learner(tab, monkeypatch):
    with learning(tab, monkeypatch, 3) as learner:
        yield learner


def test_a_write_at_a_follower_is_followed_from_its_start(learner):
    learner.write("a", "1")
    learner.click("Stop")
    follower = learner.followers()[0]
    learner.choose("Which member to ask", f"at {follower}")
    learner.write("a", "2")
    learner.open("Follow a write")
    learner.sees(f"The client sends put a=2 to {follower}.")
    learner.sees("The client waits until a leader adds it to its log.")
    learner.until(learner.panel.get_by_text(f"{learner.leader()} adds it to its log"), learner.step)
    learner.sees("The client waits until a majority has it on disk")


@pytest.mark.parametrize("is_replaced", [True, False])
def test_the_story_of_a_write_continues_after_its_timeout(learner, is_replaced):
    leader, followers = learner.leader(), learner.followers()
    learner.open("Follow a write")
    learner.click("Stop")
    for name in [leader] if is_replaced else followers:
        learner.select(name)
        learner.click("Cut off" if is_replaced else "Kill")
    learner.write("a", "1")
    learner.click("Play")
    learner.until(learner.status.get_by_text("request timed out"))
    learner.wait(4)
    learner.sees(f"The entry is still in the log of {leader}, so it may yet be committed or deleted.")
    learner.click("Heal all links" if is_replaced else "Restart")
    ending = "so the write is lost" if is_replaced else "knows that it is committed"
    learner.until(learner.panel.get_by_text(ending))
    assert learner.panel.get_by_text("Only conflicting entries are deleted").count() == is_replaced
    assert "may yet" not in learner.panel.inner_text()


def test_a_write_to_a_paused_member_fails_when_it_is_killed(learner):
    learner.write("a", "1")
    learner.open("Follow a write")
    learner.select(learner.followers()[0])
    learner.click("Pause")
    learner.click("write a=1")
    learner.sees("no response yet", learner.status)
    learner.sees("which is paused and has not seen the write", learner.panel)
    learner.click("Kill")
    learner.click("Restart")
    learner.status.locator(".problem").wait_for()


def test_a_new_cluster_needs_a_confirmation_and_all_pages_follow(learner):
    tab = learner.tab
    learner.write("a", "1")
    learner.open("Follow a write")
    other = tab.context.new_page()
    other.goto(learner.simulated.url)
    other.get_by_title("a=1").first.wait_for()
    tab.bring_to_front()
    tab.get_by_label("Without the rule").focus()
    learner.press("ArrowDown")
    assert learner.lab.state()["broken_rule"] is None
    learner.sees("put a=1 to member", learner.panel)
    learner.press("Tab")
    learner.press("Enter")
    learner.sees("No client has written anything yet")
    assert "a=1" not in tab.locator("body").inner_text()
    learner.choose("Writes/s", "1")
    learner.choose("Lost messages", "5 %")
    other.bring_to_front()
    other.get_by_text("without the rule “").wait_for()
    menus = "[...document.querySelectorAll('#controls label select')].map(({ value }) => value).join()"
    other.wait_for_function(
        f"(wanted) => {menus} === wanted", arg=f"1,0.05,{learner.lab.state()['broken_rule']}"
    )


def test_an_old_tab_follows_a_new_lab_on_the_same_port(learner, monkeypatch):
    learner.simulated.stop()
    new = SimulatedLab(monkeypatch, 1, urlsplit(learner.simulated.url).port, seed=1)
    try:
        learner.sees("Open the whole address that the running lab has printed.")
        learner.tab.evaluate("(url) => { location.href = url; }", new.url)
        learner.tab.get_by_role("heading", name="A cluster of 1 member").wait_for()
        assert learner.tab.get_by_role("alert").count() == 0
    finally:
        new.stop()


def test_a_reload_keeps_the_speed(learner):
    learner.tab.get_by_label("Speed").select_option("0.1")
    learner.wait(0.1)
    for button in ("Stop", "Play"):
        learner.tab.reload()
        learner.leader()
        learner.wait(0.1)
        assert learner.tab.get_by_label("Speed").input_value() == "0.1"
        learner.button(button).click()
        learner.wait(0.1)
    assert learner.lab.clock.speed == 0.1


def test_keys_says_what_it_cannot_list(tab, monkeypatch):
    with learning(tab, monkeypatch, 1) as learner:

        async def write(keys):
            async with trio.open_nursery() as nursery:
                for key in keys:
                    nursery.start_soon(learner.lab.put, key, "")

        monkeypatch.setattr("rusd.teaching.lab.key_space.MAX_KEYS", 14)
        learner.simulated.run(write, "abcdefghijklmn")
        learner.open("Follow a write")
        assert learner.panel.locator("option").last.inner_text() == "Go back in time for earlier writes"
        learner.open("Keys")
        learner.sees(re.compile(r"member1 has 14 such keys now\.$"))
        learner.simulated.run(write, "o")
        learner.sees("member1 has 15 such keys now. Only the first 14 are listed")
        assert learner.panel.get_by_role("rowheader").count() == 14
        learner.select("member1")
        learner.click("Kill")
        learner.sees("No member can be asked")
        assert "no such keys" not in learner.panel.inner_text()


def test_each_message_in_flight_can_be_picked(learner):
    learner.click("Stop")
    for number in range(10):
        learner.simulated.run(learner.lab.put, "a", str(number))
    learner.wait()
    messages = learner.tab.get_by_role("list", name="In flight").get_by_role("button", name="append")
    messages.nth(19).click()
    learner.sees(":a=9]", learner.tab.get_by_role("region", name="The message"))


@pytest.mark.parametrize("how", ["click", "Enter in the field", "Space on the button"])
def test_after_a_write_the_keys_control_time(learner, how):
    if how == "click":
        learner.click("Write")
    elif how == "Enter in the field":
        learner.tab.get_by_label("Value").focus()
        learner.press("Enter")
    else:
        learner.button("Write").focus()
        learner.press("Space")
    learner.press("Space")
    assert learner.lab.clock.speed == 0
    before = learner.now
    learner.step()
    assert learner.now > before
    assert learner.tab.evaluate("rusd.history.calls.length") == 1


def test_a_tab_takes_the_arrow_keys_only_if_the_keyboard_has_reached_it(learner):
    chosen = learner.tab.get_by_role("tab", selected=True)
    learner.open("Follow a write")
    learner.step()
    assert (chosen.inner_text(), learner.lab.clock.speed) == ("Follow a write", 0)
    for key in ("Shift+Tab", "Tab", "ArrowRight"):
        learner.press(key)
    assert chosen.inner_text() == "Keys"


def test_the_focus_stays_near_a_button_that_disappears(learner):
    learner.member(learner.followers()[0]).focus()
    learner.press("Enter")
    for name, area in (("Pause", "#details"), ("Resume", "#details"), ("Cut off", "#details")):
        learner.button(name).focus()
        learner.press("Enter")
        assert learner.tab.evaluate(f"document.querySelector('{area}').contains({FOCUSED})"), name
    for name, area in (("Heal all links", "#controls"), ("Close", "#details")):
        learner.button(name).focus()
        learner.press("Enter")
        assert learner.tab.evaluate(f"document.querySelector('{area}').contains({FOCUSED})"), name


def test_a_phone_shows_the_focus_and_does_not_scroll_sideways(learner):
    tab = learner.tab
    tab.set_viewport_size({"width": 380, "height": 700})
    learner.write("k" * 200, "W" * 200)
    learner.select(learner.leader())
    for name in ("Keys", "Follow a write", "Speed", "Events"):
        learner.open(name)
        if name == "Keys":
            learner.panel.get_by_role("rowheader").wait_for()
        assert tab.evaluate("document.documentElement.scrollWidth") <= 380, name
    tab.get_by_label("Key", exact=True).focus()
    bar = tab.locator("footer").bounding_box()["y"]
    for _ in range(30):  # the controls, the members, the details, and the first events
        bottom, html = tab.evaluate(f"[{FOCUSED}.getBoundingClientRect().bottom, {FOCUSED}.outerHTML]")
        assert bottom <= bar, html
        tab.keyboard.press("Tab")
    learner.press("ArrowLeft")
    learner.button("Back to now").wait_for()
    assert tab.evaluate("document.documentElement.scrollWidth") <= 380


def test_a_laptop_has_room_for_nine_members_and_for_events_beside_a_member(tab, monkeypatch):
    tab.set_viewport_size({"width": 1280, "height": 800})
    with learning(tab, monkeypatch, 9) as learner:
        learner.member(learner.leader()).click()
        learner.button("Kill").wait_for()
        events = learner.panel.locator("ol")
        assert (
            events.bounding_box()["height"]
            > 10 * events.get_by_role("listitem").first.bounding_box()["height"] / 1.5
        )
        events.get_by_role("button").nth(5).click()
        button = learner.button("Go to this moment").bounding_box()
        assert button["y"] + button["height"] <= tab.locator("footer").bounding_box()["y"]
        assert tab.evaluate("document.documentElement.scrollHeight") == 800
        for width in (1280, 380):
            tab.set_viewport_size({"width": width, "height": 800})
            tab.wait_for_function("() => rusd.layout.width === document.querySelector('.stage').clientWidth")
            boxes = [each.bounding_box() for each in tab.locator(".member .body").all()]
            for one, other in itertools.combinations(boxes, 2):
                assert math.dist((one["x"], one["y"]), (other["x"], other["y"])) >= one["width"] + 12
