"""The lab's page says what has happened, and keeps what the learner is reading."""

import re

import pytest

from tests.teaching.lab.test_cluster import remove
from tests.teaching.viewer.learner import learning

pytestmark = pytest.mark.full


@pytest.fixture
def learner(tab, monkeypatch):
    with learning(tab, monkeypatch, size=3) as learner:
        yield learner


def test_two_leaders_of_one_term_are_named_with_the_rule(learner):
    learner.choose("Without the rule", "One vote per term")
    learner.click("New cluster")
    learner.click("Stop")
    rivals = learner.followers()
    for name in rivals:
        learner.select(name)
        learner.click("Time out")
    learner.click("Play")
    notice = learner.tab.get_by_role("alert").inner_text()
    assert "term 3 has two leaders" in notice
    assert set(re.findall(r"member\d", notice)) == set(rivals)
    assert learner.tab.locator("#caption").get_by_role("heading").inner_text() == "One vote per term"
    learner.choose("Which events", "Main events")
    assert not re.search(r"(member\d) \1|member\d member\d and|[0-9a-f]{12}", learner.panel.inner_text())


def test_a_write_that_has_reached_no_disk_is_lost_with_its_leader(learner):
    leader = learner.leader()
    learner.open("Follow a write")
    learner.click("Stop")
    learner.select(leader)
    for button in ("Cut off", "write greeting=hello", "Kill"):
        learner.click(button)
    assert "but a message in flight has it" in learner.panel.inner_text()  # the link could still be healed
    learner.click("Play")
    assert "the write is lost" in learner.panel.inner_text()
    assert learner.panel.get_by_role("heading").count() == 0  # no rule has deleted the entry
    assert learner.tab.get_by_title("greeting=hello").count() == 0
    learner.click("Restart")
    assert "the write is lost" in learner.panel.inner_text()


def test_a_removed_member_does_not_count_towards_a_majority(tab, monkeypatch):
    with learning(tab, monkeypatch, size=4) as learner:
        leader, (removed, killed, other) = learner.leader(), learner.followers()
        learner.simulated.run(remove, learner.lab, int(leader[-1]), int(removed[-1]))
        learner.simulated.run(learner.lab.kill, int(killed[-1]))
        learner.open("Follow a write")
        learner.write("a", "1")
        assert f"A majority has it on disk: {leader} and {other}." in learner.panel.inner_text()
        assert tab.get_by_role("button", name="Violation").count() == 0


def test_an_open_rule_stays_in_view_until_it_is_closed(learner):
    learner.write("a", "1")
    line = learner.panel.get_by_role("button", name=re.compile("append .*a=1")).first
    line.click()
    learner.choose("Writes/s", "10")
    rule = learner.panel.get_by_role("heading", name="The previous entry must match")
    assert rule.count() == 1
    box, events = rule.bounding_box(), learner.panel.locator("ol").bounding_box()
    assert events["y"] <= box["y"] <= events["y"] + events["height"] - box["height"]
    line.click()
    rule.wait_for(state="detached")


def test_new_cluster_keeps_the_current_choice(learner):
    learner.choose("Without the rule", "Ask before an election")
    for number in (2, 3):
        assert learner.button("New cluster").is_enabled()
        learner.click("New cluster")
        assert (learner.lab.header["cluster"], learner.lab.state()["broken_rule"]) == (number, "SkipsPreVote")


def test_each_action_happens_once_and_is_listed_once(learner):
    first, second = learner.followers()
    learner.click("Stop")
    learner.write("a", "1")
    learner.tab.get_by_role("list", name="In flight").get_by_text(re.compile("append .*a=1")).first.click()
    learner.click("Drop this message")
    assert re.search(r"lost: append \d:a=1", learner.panel.inner_text())
    learner.select(first)
    learner.click("Pause")
    learner.button("Resume").dispatch_event("click", {"detail": 2})  # the rest of a double click
    learner.wait()
    assert learner.member(first).get_attribute("aria-label").split()[3] == "paused,"
    learner.click("Resume")
    learner.click("Cut off")
    learner.select(second)
    learner.click("Cut off")
    events = learner.panel.inner_text()
    assert [events.count(text) for text in ("is paused", "resumes", "ended")] == [1, 1, 0]


def test_the_header_has_no_old_error_and_no_long_value(learner):
    header = learner.tab.get_by_role("banner")
    learner.tab.evaluate("rusd.command('resume', { member: 1 })")
    learner.sees("member1 is not paused", header)
    learner.write("a", "x" * 1000)
    assert header.get_by_role("alert").count() == 0
    assert learner.status.inner_text() == f"write a={'x' * 23}… at {learner.leader()}: revision 2"
