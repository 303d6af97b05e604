"""The page is well-formed, says what was found, and escapes untrusted text."""

import re
from html.parser import HTMLParser
from xml.dom import minidom

import attrs

from chaos.checkers.judge import judge
from chaos.history import (
    COMMAND,
    FAILED,
    RUNNING,
    STOPPED,
    UNKNOWN,
    Fault,
    History,
    Life,
    Output,
    Run,
    Shrunk,
    Status,
    Trouble,
)
from chaos.model import Put, Range
from chaos.reports.report import render
from chaos.reports.timeline import SHOWN_OPERATIONS
from tests.chaos.histories import ModelServer, application_run, changed, put_call, with_answer

EVIL = "</title><script>alert('x')</script>&\"<"


class Tags(HTMLParser):
    """Checks that every tag is closed in the right order."""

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


def a_run() -> tuple[History, ModelServer]:
    """A little of everything, with a malicious value in every field."""
    model = ModelServer()
    model.do(Put(EVIL, EVIL))
    model.do(Put("x", "1"), outcome=UNKNOWN)
    refused = model.do(Put("x", "2"), outcome=FAILED, happens=False)
    model.operations[refused.id - 1] = attrs.evolve(refused, error=EVIL, workload=EVIL)
    model.do(Range(EVIL))
    history = model.history()
    more = [
        Fault(EVIL, 1.0, 2.0, EVIL),
        Status(0, 0.5, 1, 2, 3, 4),
        Status(0, 1.0, 1, 2, 5, 6),
        Status(0, 1.5, 0, 3, 5, 6),
        Life(0, 0.0, RUNNING),
        Life(0, 1.7, STOPPED),
        Trouble(1.0, EVIL),
    ]
    return History([*history.records, *more]), model


def test_a_page_is_well_formed_and_escapes_untrusted_text() -> None:
    history, _ = a_run()
    page = render(history, judge(history), command=f"rusd chaos {EVIL}")
    tags = parsed(page)
    assert "script" not in tags.seen
    assert "<script" not in page
    assert any(EVIL in text for text in tags.text)


def test_violations_are_on_the_page_and_marked_in_the_timeline() -> None:
    history, model = a_run()
    wrong = with_answer(history, model.operations[-1], results=((),))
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


def first_screen(history: History) -> str:
    """The text above the charts, without the result line."""
    verdict = judge(history)
    header = re.search("<header>.*</header>", render(history, verdict), re.DOTALL)
    assert header is not None
    return "".join(parsed(header[0]).text).replace(verdict.line(), "")


def test_the_first_screen_says_what_broke_and_blames_no_fault() -> None:
    model = ModelServer()
    model.do(Put("x", "1"))
    read = model.do(Range("x"))
    history = with_answer(model.history(), read, results=((),))
    history.records.append(Fault("slow-disk", 0.5, 3.0, "n1"))
    text = first_screen(history)
    assert "FAIL A response was outdated or wrong, detected at 2.4\xa0s" in text
    assert "returned no such key" in text
    assert "slow-disk" not in text
    assert "--shrink" in text
    history.records.append(Shrunk(("slow-disk (n1)",), 3, 4, 2, 9, "rusd chaos", "smallest/report.html"))
    assert "has 1 fault: slow-disk (n1). It failed in 3 of 4 runs" in first_screen(history)


def test_a_stale_read_links_to_both_operations() -> None:
    model = ModelServer()
    model.do(Put("x", "1"))
    old = model.do(Range("x"))
    newer = model.do(Put("x", "2"))
    stale = model.do(Range("x"))
    assert old.answer is not None
    history = with_answer(model.history(), stale, revision=2, results=old.answer.results)
    page = render(history, judge(history))
    for one in (newer, stale):
        assert f'href="#op{one.id}"' in page
        assert f'id="op{one.id}"' in page


def test_a_failed_command_is_shown_with_its_output_and_its_repeated_call() -> None:
    calls = put_call(1, 0.5, UNKNOWN), attrs.evolve(put_call(2, 1.5, revision=3), text=EVIL, method=EVIL)
    failed = Trouble(9.0, "'app' exited with status 1", True, COMMAND)
    history = application_run(*calls, Output(8.0, EVIL), failed, changes=2)
    text = first_screen(history)
    assert "The command exited with status 1, after 8.0\xa0s" in text
    assert text.count(EVIL) == 2
    assert "retried it as call 2. The cluster made this change twice" in text
    assert "script" not in parsed(render(history, judge(history))).seen


def test_a_command_without_calls_is_not_shown_as_passed() -> None:
    assert first_screen(application_run()).startswith("NOT TESTED The command made no call")


def test_an_applications_changes_are_shown_instead_of_requests() -> None:
    history, _ = a_run()
    run = history.of(Run)[0]
    history = changed(history, run, attrs.evolve(run, application=True))
    text = "".join(parsed(render(history, judge(history))).text)
    assert "changes per second" in text
    assert "latency, from the median" not in text


def test_a_long_run_is_sampled_but_keeps_unusual_requests() -> None:
    model = ModelServer()
    for _ in range(SHOWN_OPERATIONS + 500):
        model.do(Range("x"))
    model.do(Put("x", "1"), outcome=UNKNOWN)
    history = model.history()
    page = render(history, judge(history))
    assert page.count('class="ok"') <= SHOWN_OPERATIONS
    assert 'class="unknown"' in page
    assert "successful operations are not shown" in page


def test_an_empty_history_has_a_page() -> None:
    parsed(render(History(), judge(History())))


def test_the_page_explains_the_rule_and_says_that_stale_reads_were_intended() -> None:
    history, model = a_run()
    run = history.of(Run)[0]
    history = changed(history, run, attrs.evolve(run, stale_reads=True))
    history = with_answer(history, model.operations[-1], results=((),))
    page = render(history, judge(history))
    assert "A response was outdated or wrong" in page
    assert "stale values on purpose" in page
    assert " stale-reads faults=" in page


def test_the_earliest_violations_are_shown_and_the_others_are_folded() -> None:
    history, _ = a_run()
    history.records.extend(Trouble(at, f"trouble {at}", fatal=True) for at in range(5, 0, -1))
    page = render(history, judge(history))
    parsed(page)
    assert page.index("trouble 1") < page.index("Show 2 more") < page.index("trouble 5")
