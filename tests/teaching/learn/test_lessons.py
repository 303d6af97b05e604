"""Every lesson is a test: it passes, and without its rule it ends differently."""

import re

import pytest

from rusd.raft import Node
from rusd.teaching.learn.lesson import NO_RULE, Lesson, LessonError, find_mutant, lessons, parse
from rusd.teaching.learn.player import Player, play
from rusd.teaching.learn.terminal import Painter

LESSONS = lessons()
WITH_A_RULE = {name: lesson for name, lesson in LESSONS.items() if lesson.rule is not NO_RULE}
PLAIN = Painter(colours=False)

each_lesson = pytest.mark.parametrize("lesson", LESSONS.values(), ids=LESSONS)


def failures(lesson: Lesson, broken: type[Node] | None = None) -> list[str]:
    return [failure for piece in play(lesson, PLAIN, broken) for failure in piece.failures]


@each_lesson
def test_a_lesson_violates_no_safety_property(lesson: Lesson) -> None:
    player = Player(Node, PLAIN)
    pieces = list(player.play([*lesson.beginning, *lesson.with_rule]))
    assert [failure for piece in pieces for failure in piece.failures] == []
    assert [piece.text for piece in pieces if "Raft is broken" in piece.text] == []


@pytest.mark.parametrize("lesson", WITH_A_RULE.values(), ids=WITH_A_RULE)
def test_without_its_rule_a_lesson_ends_differently(lesson: Lesson) -> None:
    """The normal ending fails, and the other ending describes what happens."""
    player = Player(lesson.rule.broken, PLAIN)
    pieces = list(player.play([*lesson.beginning, *lesson.with_rule]))
    assert any(piece.failures for piece in pieces)
    assert failures(lesson, lesson.rule.broken) == []


@each_lesson
def test_a_lesson_checks_what_it_says(lesson: Lesson) -> None:
    for end in [lesson.beginning] if lesson.rule is NO_RULE else [lesson.with_rule, lesson.without_rule]:
        assert any(line.startswith("expect ") for paragraph in end for line in paragraph.lines)


@each_lesson
@pytest.mark.parametrize("is_broken", [False, True])
def test_a_lesson_fits_a_terminal_of_80_columns(lesson: Lesson, is_broken: bool) -> None:
    pieces = play(lesson, PLAIN, lesson.rule.broken if is_broken else None)
    assert [line for piece in pieces for line in piece.text.splitlines() if len(line) > 80] == []


def prose(lesson: Lesson) -> list[str]:
    paragraphs = [*lesson.beginning, *lesson.with_rule, *lesson.without_rule]
    return [" ".join(each.lines) for each in paragraphs if not each.is_step]


@each_lesson
def test_a_lesson_mentions_nothing_that_only_the_terminal_shows(lesson: Lesson) -> None:
    assert not re.findall(r"diagram|>|(?:the first|next) command|`deliver|`with ", " ".join(prose(lesson)))


def test_the_first_lesson_takes_small_steps() -> None:
    unknown = {"leader", "vote", "majority", "follower", "log", "commit", "term", "Raft"}
    never_used = {"timeout", "deliver", "candidate", "heartbeat", "entry", "·", "["}
    unknown |= never_used
    steps = [["", ""]]  # the text and the diagram between two pauses
    for piece in play(next(iter(LESSONS.values())), PLAIN):
        steps[-1][piece.is_step] += piece.text
        if piece.is_step or piece.pauses:
            steps.append(["", ""])
    for text, diagram in steps:
        new = {word for word in unknown if word in text}
        unknown -= new
        assert len(new) <= 1, text
        assert len(re.findall(r"[.?]", text)) in {1, 2}, text
        assert not [word for word in unknown if word in diagram], diagram
    assert unknown == never_used
    assert re.search(r"b +leader +x \(committed\) +→ answers x", steps[-2][1])


HEADER = """\
A title

Rule: A rule.
Source: §5
Method: Replication.may_commit
Mutant: CommitsOldTerms

"""


def test_a_script_is_text_and_steps() -> None:
    lesson = parse(
        "mine",
        HEADER + "Text\nof two lines.\n\n    servers a b\n    timeout a\n\n== With the rule ==\n\nEnd.\n",
    )
    assert lesson.title == "A title"
    assert lesson.rule.module == "rusd/raft/replication.py"
    assert [(list(each.lines), each.is_step) for each in lesson.beginning] == [
        (["Text", "of two lines."], False),
        (["servers a b", "timeout a"], True),
    ]
    assert [list(each.lines) for each in lesson.with_rule] == [["End."]]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "line 1: the first line must be the title"),
        ("    servers a\n    timeout a\n", "line 1: the first line must be the title"),
        (
            "    servers a\n\nText.\n\n    timeout a\n    servers b\n",
            "line 1: the first line must be the title",
        ),
        ("servers a  # one\n\n    timeout a\n", "line 1: the first line must be the title"),
        (
            "A title\n\nRule: A rule.\n\nText",
            "line 5: after the title, write a line that starts with `So",
        ),
        (HEADER.replace("may_commit", "may_comit"), "no method Replication.may_comit"),
        (HEADER.replace("CommitsOldTerms", "Commits"), "no class Commits"),
        (
            HEADER + "Text.\n\n    servers a\n    crush a\n",
            "line 11: `crush a` is not a command. Try something like `crash",
        ),
        (HEADER + "    expect a leeds\n", "line 8: `a leeds` is not a condition"),
        (HEADER + "    servers A\n", "for example `servers a b c`"),
        (HEADER + "== Without ==\n", "line 8: write `== With the rule ==` or `== Without the rule ==`"),
    ],
)
def test_an_error_in_a_script_says_where_it_is_and_what_would_be_right(text: str, message: str) -> None:
    with pytest.raises(LessonError) as caught:
        parse("mine", text)
    assert message in str(caught.value)


@pytest.mark.parametrize(
    ("text", "command"),
    [
        ("Now a crashes.\n{}", "crash a"),
        ("Now a crashes\n{}\nand b leads.", "crash a"),
        ("{}\nThe client waits.", "write x to b"),
        ("The new server crashes.\n{}", "crash d"),
        ("Another server joins.\n{}", "add e at a"),
        ("Both have an entry.\n{}", "given a b term 2 log 1"),
        ("The votes arrive:\n{}", "deliver"),
        ("The votes arrive.\n{}", "deliver until a leads"),
        ("Again.\n{}", "servers a b c"),
        ("{}  # the leader", "crash a"),
        ("{}  # at last", "expect a leads"),
    ],
)
def test_a_command_without_its_indent_is_not_taken_for_prose(text: str, command: str) -> None:
    script = f"A title\n\n    servers a b\n    add d at a\n{text}\n    wait\n"
    number = script.partition("{}")[0].count("\n") + 1
    with pytest.raises(LessonError, match=f"line {number}: `{command}` is a command, so indent it"):
        parse("mine", script.format(command))


@pytest.mark.parametrize(
    "text",
    [
        "Then the election\ntimeout expires.",
        "Then we\ncrash a.",
        "Now we\ndisconnect the leader from a\nfollower.",
        "The others\nwait",
        "The\nservers do not vote\ntwice.",
        "Two steps follow.\ntimeout expires\nfirst.",
        "start",
    ],
)
def test_prose_may_look_like_a_command(text: str) -> None:
    lesson = parse("mine", f"A title\n\n{text}\n\n    servers a b\n")
    assert prose(lesson) == [" ".join(text.split())]


@pytest.mark.parametrize("title", ["servers that lie", "wait", "crash course"])
def test_a_title_may_look_like_a_command(title: str) -> None:
    assert parse("mine", f"{title}\n\nText.\n\n    # a comment\n    servers a b\n").title == title


def test_an_impossible_step_fails_and_the_lesson_continues() -> None:
    lesson = parse("mine", HEADER + "    servers a\n    restart a\n    timeout a\n    expect a leads\n")
    assert failures(lesson) == ["restart a: a is running: use `crash a` first"]


def test_a_rule_is_found_by_its_method_or_its_mutant() -> None:
    broken = LESSONS["figure-8"].rule.broken
    for name in ("may_commit", "may-commit", "Replication.may_commit", "CommitsOldTerms"):
        assert find_mutant(name) is broken
    forgotten = LESSONS["forgotten-vote"].rule
    assert find_mutant("hard_state", forgotten) is forgotten.broken
    with pytest.raises(LessonError, match="ForgetsItsTerm or ForgetsItsVote"):
        find_mutant("hard_state")
    with pytest.raises(LessonError, match="`--without may_commit`"):
        find_mutant("may_comit", LESSONS["figure-8"].rule)


def test_servers_without_pre_vote_ask_for_no_pre_votes() -> None:
    lesson = LESSONS["pre-vote"]
    text = "".join(piece.text for piece in play(lesson, PLAIN, lesson.rule.broken))
    assert "pre-vote request" not in text
    assert "becomes leader of term 1" in text
