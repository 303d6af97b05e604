"""A lesson never confirms a false expectation about an entry, however the entry is written."""

import pytest

from rusd.teaching.learn.lesson import parse
from rusd.teaching.learn.player import play
from rusd.teaching.learn.terminal import Painter

OPPOSITES = [
    ("b has {}", "b lacks {}"),
    ("b has committed {}", "b has not committed {}"),
    ("{} is committed", "{} is not committed"),
]
each_condition = pytest.mark.parametrize(("yes", "no"), OPPOSITES)


def failures(condition: str, commands: str = "write x to a") -> list[str]:
    """Check a condition after all servers have committed what ``commands`` write."""
    lines = f"servers a b c; timeout a; deliver; {commands}; deliver; wait; expect {condition}".split(";")
    lesson = parse("mine", "A title\n\n" + "".join(f"    {line}\n" for line in lines))
    return [failure for piece in play(lesson, Painter(colours=False)) for failure in piece.failures]


@each_condition
@pytest.mark.parametrize(
    ("commands", "words"),
    [
        ("write x to a", "x 1:x · 1:·"),
        ("write x as p1 to a", "x 1:x x/p1 1:x/p1"),
        ("add d at a", "+d 1:+d"),
        ("write 12:30 to a", "12:30 1:12:30"),
        ("write . to a", ". 1:."),
        ("write 7 to a", "7 1:7"),
        ("servers a b c; given a b c log 1:[x]; start; timeout a; deliver", "[x] 1:[x]"),
    ],
)
def test_a_condition_takes_a_value_or_an_entry(yes: str, no: str, commands: str, words: str) -> None:
    for word in words.split():
        assert failures(yes.format(word), commands) == []
        assert failures(no.format(word), commands) == [f"not true: {no.format(word)}"]


@each_condition
@pytest.mark.parametrize("word", ["y", "1:y", "2:x", "x/p1", "+d", "1:5"])
def test_another_value_or_term_does_not_match(yes: str, no: str, word: str) -> None:
    assert failures(yes.format(word)) == [f"not true: {yes.format(word)}"]
    assert failures(no.format(word)) == []


@each_condition
@pytest.mark.parametrize(
    "word", [".", "1:.", "1:", ":x", "x:1", "01:x", "[1:x]", "(x)", "1:•", "very-long-x"]
)
def test_a_word_that_is_neither_is_refused(yes: str, no: str, word: str) -> None:
    for condition in (yes, no):
        (failure,) = failures(condition.format(word))
        assert f"`{word}` is neither" in failure


def test_a_number_is_not_taken_for_a_term_or_an_index_in_a_log() -> None:
    assert "`1` is neither" in failures("b lacks 1")[0]
    assert failures("5 is not committed") == []


def test_values_and_entries_can_be_mixed_but_must_be_in_order() -> None:
    assert failures("b has · 1:x y", "write x to a; write y to a") == []
    assert failures("b has y x", "write x to a; write y to a")
    assert failures("b has x y")


def test_a_server_has_committed_the_entries_in_its_snapshot() -> None:
    compacted = "write x to a; deliver; wait; compact b"
    assert failures("b lacks 1:x", compacted) == []
    assert failures("b has committed 1:x", compacted) == []
    assert failures("b has not committed 1:x", compacted)
