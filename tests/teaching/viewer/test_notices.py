"""The lab's page says what has happened, and keeps what the learner is reading."""

import re

import pytest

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
