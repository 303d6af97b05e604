"""The page is well-formed, says what was found, and shows what came from outside as text only."""

from __future__ import annotations

import re
from html.parser import HTMLParser
from xml.dom import minidom

import attrs

from chaos.checkers.judge import judge
from chaos.history import FAILED, RUNNING, STOPPED, UNKNOWN, Fault, History, Life, Run, Status, Trouble
from chaos.model import Put, Range
from chaos.report import render
from chaos.timeline import SHOWN_OPERATIONS
from tests.chaos.histories import Play, changed, with_answer

EVIL = "</title><script>alert('x')</script>&\"<"


class Tags(HTMLParser):
    """Checks that every tag is closed in its turn."""

    def __init__(self) -> None:
        super().__init__()
        self.open: list[str] = []
        self.seen: set[str] = set()
        self.text: list[str] = []

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.seen.add(tag)
        if tag != "meta":
            self.open.append(tag)

    def handle_startendtag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.seen.add(tag)

    def handle_endtag(self, tag: str) -> None:
        assert self.open.pop() == tag

    def handle_data(self, data: str) -> None:
        self.text.append(data)


def parsed(page: str) -> Tags:
    """The page, read as a browser would."""
    tags = Tags()
    tags.feed(page)
    tags.close()
    assert tags.open == []
    for picture in re.findall("<svg.*?</svg>", page, re.DOTALL):
        minidom.parseString(picture)
    return tags


def a_run() -> tuple[History, Play]:
    """A little of everything, with an ill-meant value in each place."""
    play = Play()
    play.do(Put(EVIL, EVIL))
    play.do(Put("x", "1"), outcome=UNKNOWN)
    refused = play.do(Put("x", "2"), outcome=FAILED, happens=False)
    play.operations[refused.id - 1] = attrs.evolve(refused, error=EVIL, workload=EVIL)
    play.do(Range(EVIL))
    history = play.history()
    more = [
        Fault(EVIL, 1.0, 2.0, EVIL),
        Status(0, 0.5, 1, 2, 3, 4),
        Status(0, 1.0, 1, 2, 5, 6),
        Status(0, 1.5, 0, 3, 5, 6),
        Life(0, 0.0, RUNNING),
        Life(0, 1.7, STOPPED),
        Trouble(1.0, EVIL),
    ]
    return History([*history.records, *more]), play


def test_a_page_is_well_formed_and_shows_what_came_as_text() -> None:
    history, _ = a_run()
    page = render(history, judge(history), command=f"rusd chaos {EVIL}")
    tags = parsed(page)
    assert "script" not in tags.seen
    assert "<script" not in page
    assert any(EVIL in text for text in tags.text)


def test_violations_are_on_the_page_and_marked_in_the_timeline() -> None:
    history, play = a_run()
    wrong = with_answer(history, play.operations[-1], results=((),))
    verdict = judge(wrong)
    page = render(wrong, verdict)
    text = "".join(parsed(page).text)
    assert verdict.line() in text
    assert verdict.violations[0].text in text
    assert 'class="wrong"' in page
    (operation,) = verdict.violations[0].operations
    assert f'href="#op{operation}"' in page
    assert f'id="op{operation}"' in page
    assert 'class="alarm"' in page


def test_the_title_says_what_broke_and_after_which_fault() -> None:
    play = Play()
    play.do(Put("x", "1"))
    read = play.do(Range("x"))
    history = with_answer(play.history(), read, results=((),))
    history.records.append(Fault("kill", 0.5, 1.0, "kill -9 n1"))
    text = "".join(parsed(render(history, judge(history))).text)
    assert "Problem with linearizability at 2.4\xa0s, 1.4 s after the end of kill (kill -9 n1)" in text


def test_an_applications_changes_are_shown_instead_of_requests() -> None:
    history, _ = a_run()
    run = history.of(Run)[0]
    history = changed(history, run, attrs.evolve(run, application=True))
    text = "".join(parsed(render(history, judge(history))).text)
    assert "changes per second" in text
    assert "latency, from the median" not in text


def test_a_long_run_is_thinned_but_keeps_what_is_special() -> None:
    play = Play()
    for _ in range(SHOWN_OPERATIONS + 500):
        play.do(Range("x"))
    play.do(Put("x", "1"), outcome=UNKNOWN)
    history = play.history()
    page = render(history, judge(history))
    assert page.count('class="ok"') <= SHOWN_OPERATIONS
    assert 'class="unknown"' in page
    assert "successful operations are not shown" in page


def test_an_empty_history_has_a_page() -> None:
    parsed(render(History(), judge(History())))


def test_the_page_explains_the_rule_and_says_that_stale_reads_were_intended() -> None:
    history, play = a_run()
    run = history.of(Run)[0]
    history = changed(history, run, attrs.evolve(run, stale_reads=True))
    history = with_answer(history, play.operations[-1], results=((),))
    page = render(history, judge(history))
    assert "An answer was outdated or wrong" in page
    assert "outdated values on purpose" in page
    assert " stale-reads faults=" in page


def test_the_earliest_violations_are_shown_and_the_others_are_folded() -> None:
    history, _ = a_run()
    history.records.extend(Trouble(at, f"trouble {at}", fatal=True) for at in range(5, 0, -1))
    page = render(history, judge(history))
    parsed(page)
    assert page.index("trouble 1") < page.index("Show 2 more") < page.index("trouble 5")
