"""The manual's experiments work at a person's pace.  Each test quotes the whole text that it performs."""

import re
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.teaching.viewer.learner import learning

pytestmark = pytest.mark.full

DOCS = Path(__file__).parents[3] / "docs"


def experiments():
    """Return the text of each experiment by its title, without the numbers of its steps."""
    guide = (
        (DOCS / "lab.md")
        .read_text(encoding="utf-8")
        .partition("## What you can try")[2]
        .partition("\n## ")[0]
    )
    tutorial = (
        (DOCS / "tutorials/raft.md").read_text(encoding="utf-8").partition("## 5.")[2].partition("\n## ")[0]
    )
    found = dict(re.findall(r"^- \*\*(.*?)\.\*\*(.*(?:\n  .*)*)", guide, re.MULTILINE))
    for title, text in (("Without the rule", guide), ("Kill a leader", tutorial)):
        found[title] = " ".join(re.findall(r"^\d\. (.*(?:\n  .*)*)", text, re.MULTILINE))
    return {title: " ".join(text.split()) for title, text in found.items()}


@contextmanager
def following(title):
    """Yield a function for quoting an experiment, piece by piece."""
    quoted = []
    yield quoted.append
    assert " ".join(quoted) == experiments()[title]


@pytest.fixture
def learner(tab, monkeypatch):
    with learning(tab, monkeypatch) as learner:
        yield learner


def test_each_experiment_has_a_test():
    source = Path(__file__).read_text(encoding="utf-8")
    assert re.findall(r'with following\("(.*)"\)', source) == list(experiments())


def test_follow_a_write(learner):
    with following("Follow a write") as says:
        says("Open the tab with that name,")
        learner.open("Follow a write")
        says("and stop time.")
        learner.press("Space")
        says("Write a key,")
        learner.write("a", "1")
        learner.sees("The client waits until a majority has it on disk", learner.panel)
        says("and press → to step through the messages.")
        learner.until(
            learner.panel.get_by_text("The client receives the response: revision 2."), learner.step
        )
        learner.sees("knows that it is committed", learner.panel)
        assert learner.lab.clock.speed == 0


def test_two_candidates(learner):
    with following("Let two candidates compete") as says:
        says("Stop time,")
        learner.click("Stop")
        says('and press "Time out" on two followers.')
        first, second = learner.followers()[:2]
        for name in (first, second):
            learner.select(name)
            learner.click("Time out")
        assert learner.tab.get_by_role("button", name="candidate, 1 vote").count() == 2
        says("Press Play.")
        learner.click("Play")
        says("The order in which their requests arrive decides who wins.")
        assert learner.leader() in (first, second)


def test_two_leaders(learner):
    old, new = learner.leader(), learner.followers()[0]
    with following("Give a cluster two leaders") as says:
        says("Stop time.")
        learner.click("Stop")
        says("Cut off the leader,")
        learner.select(old)
        learner.click("Cut off")
        says("and write to it.")
        learner.click("write greeting=hello")
        says('Press "Time out" on a follower,')
        learner.select(new)
        learner.click("Time out")
        says("and → until it leads too.")
        learner.until(learner.tab.get_by_text(f"{new} leads", exact=True), learner.step)
        learner.sees(f"{old} still leads term")
        says("Press Play,")
        learner.click("Play")
        says('and then "Heal all links".')
        learner.click("Heal all links")
        says("The old leader deletes your entry,")
        learner.panel.get_by_role("button", name=re.compile(rf"{old} deletes \d+:greeting=hello")).click()
        learner.sees("Only conflicting entries are deleted", learner.panel)
        says("and the write fails.")
        learner.until(learner.status.get_by_text("request timed out"))


def test_drop_a_message(learner):
    logs = learner.tab.get_by_role("region", name="Logs")
    with following("Drop a message") as says:
        says("Stop time,")
        learner.click("Stop")
        says("write a key,")
        learner.write("a", "1")
        says("click on an AppendEntries,")
        learner.tab.get_by_role("list", name="In flight").get_by_text(
            re.compile(r"append \d+:a=1")
        ).first.click()
        learner.wait()
        message = learner.tab.get_by_role("region", name="The message")
        learner.sees("prevLogIndex", message)
        says("and drop it.")
        learner.click("Drop this message")
        receiver = re.search(r"→ (member\d), lost", message.inner_text())[1]
        row = logs.get_by_role("row").filter(has_text=receiver)
        next_index, match_index = map(int, row.locator(".belief").all_inner_texts())
        assert next_index == match_index + 2
        says("Press →, and watch `nextIndex` and `matchIndex` until the gap is repaired.")
        learner.until(row.locator(".belief").last.filter(has_text=str(match_index + 1)), learner.step)
        learner.sees("a=1", row)


def test_send_a_snapshot(learner):
    follower = learner.followers()[0]
    with following("Send a snapshot") as says:
        says("Kill a follower,")
        learner.select(follower)
        learner.click("Kill")
        says('set "Writes/s" to 1000 for three seconds,')
        learner.choose("Writes/s", "1000")
        learner.choose("Writes/s", "none")
        says("and restart it.")
        learner.click("Restart")
        learner.choose("Which events", "Main events")
        learner.sees(re.compile(rf"{follower} replaces its entries up to \d+ with a snapshot"))


def test_a_stale_read(learner):
    with following("Without the rule") as says:
        says('Choose "A majority confirms a read",')
        learner.choose("Without the rule", "A majority confirms a read")
        says('and press "New cluster".')
        learner.click("New cluster")
        says("Write `a=1`.")
        learner.write("a", "1")
        says("Pause the leader,")
        old = learner.leader()
        learner.select(old)
        learner.click("Pause")
        says("and then cut it off.")
        learner.click("Cut off")
        says("Wait for a new leader,")
        learner.until(learner.tab.get_by_text(re.compile(rf"^(?!{old})member\d leads$")))
        says("and write `a=2`.")
        learner.write("a", "2")
        says("Stop time.")
        learner.press("Space")
        says("Resume the old leader,")
        learner.click("Resume")
        says("and read `a` from it.")
        learner.click("read a")
        says("It returns the stale value 1.")
        assert learner.status.inner_text() == f"read a at {old}: a=1"
        assert learner.tab.get_by_role("alert").inner_text() == (
            f"{old} responded with a=1 (revision 2), which is stale: "
            "a client had already seen a=2 (revision 3)"
        )
        learner.tab.locator("#caption").get_by_role("heading", name="A majority confirms a read").wait_for()


def test_the_tutorial_kills_a_leader(learner):
    timeouts = "[...rusd.player.state.members.values()].flatMap(({ timeout }) => timeout?.from ?? [])"
    with following("Kill a leader") as says:
        says("At the bottom left, set the speed to ×1/10.")  # noqa: RUF001
        learner.choose("Speed", "×⅒")  # noqa: RUF001
        says("The leader wears the crown, and keeps sending *heartbeats*.")
        old = learner.leader()
        assert learner.member(old).locator(".crown").count() == learner.tab.locator(".crown").count() == 1
        says("Look at the ring around each follower.")
        says("It shows the *election timeout*, which each heartbeat resets.")
        ages = [learner.now - start for start in learner.tab.evaluate(timeouts)]
        assert len(ages) == 4
        assert max(ages) < 300
        says('Click the leader, and then "Kill".')
        learner.select(old)
        killed_at = learner.now
        learner.click("Kill")
        says("The first follower whose timeout expires starts an election.")
        says("At this speed, that takes 10 to 20 seconds.")
        says("That follower is briefly a *pre-candidate*, which only asks the others whether it could win.")
        learner.choose("Which events", "Main events")
        first = learner.tab.evaluate("rusd.history.lines[0].filter(({ text }) => text.includes('could win'))")
        asked_at = next(line["at"] for line in first if line["at"] > killed_at)
        assert 8 <= (asked_at - killed_at) / 100 <= 21  # the timeout began at the last heartbeat
        learner.sees("hears from no leader, and asks whether it could win")
        assert learner.leader() != old
