"""Check that the tests in docs/reference/raft-rules.md fail without the rules that they are listed for."""

import inspect
import re
import subprocess
import sys
import textwrap
from pathlib import Path

import attrs
import pytest

import rusd.raft
from rusd.raft import Configuration, Message, MessageType, Node, Progress, Snapshot
from rusd.teaching.learn.lesson import NO_RULE, lessons, parse
from rusd.teaching.learn.player import Player, play
from rusd.teaching.learn.terminal import Painter
from scripts import walks
from tests.raft.breaking import find
from tests.raft.builders import make_node

ROOT = Path(__file__).resolve().parents[2]
PAGE = ROOT / "docs" / "raft.md"
REFERENCE = ROOT / "docs" / "reference" / "raft-rules.md"

_PICTURE = re.compile(r"<!-- rusd learn ([\w-]+), (step|picture) (\d+) -->\n\n((?:(?:    .*)?\n)+)")
_LESSON = re.compile(r"\[`([\w-]+)`\]\(\.\./\.\./rusd/teaching/learn/lessons/\d+-\1\.txt\)")
_CELL = re.compile(r"\[`([\w.]+)`\]\(\.\./\.\./([\w/.]+)\)")


@attrs.frozen
class Rule:
    """One row of a table: the method that implements a rule, its test, its mutant and its lesson."""

    method: str
    test: str
    test_module: str
    mutant: str
    lesson: str | None


def rules() -> list[Rule]:
    found = []
    for line in REFERENCE.read_text().splitlines():
        cells = [cell.strip() for cell in line.strip("|").split("|")]
        if line.startswith("| ") and len(cells) == 6 and cells[2].startswith("["):
            method, test, mutant = (_CELL.fullmatch(cell) for cell in cells[2:5])
            assert method, line
            assert test, line
            assert mutant, line
            lesson = _LESSON.fullmatch(cells[5])
            assert lesson or not cells[5].startswith("["), line
            found.append(Rule(method[1], test[1], test[2], mutant[1], lesson[1] if lesson else None))
    return found


RULES = rules()
LESSONS = lessons()

each_rule = pytest.mark.parametrize("rule", RULES, ids=lambda rule: rule.mutant)


def test_the_page_has_the_rules() -> None:
    assert len(RULES) > 30
    assert len({rule.mutant for rule in RULES}) == len(RULES)


@each_rule
def test_a_rule_is_a_method_that_a_node_has(rule: Rule) -> None:
    owner, _, name = rule.method.partition(".")
    classes = {found.__name__: found for found in Node.__mro__}
    assert owner == "Log" or name in vars(classes[owner])
    assert issubclass(find(rule.mutant), Node)


@pytest.mark.parametrize("rule", [rule for rule in RULES if rule.lesson], ids=lambda rule: rule.mutant)
def test_a_rules_lesson_ends_differently_without_the_rule(rule: Rule) -> None:
    lesson = LESSONS[rule.lesson or ""]
    player = Player(find(rule.mutant), Painter(colours=False))
    steps = player.play([*lesson.beginning, *lesson.with_rule])
    assert [failure for step in steps for failure in step.failures]


def test_every_lesson_is_listed_next_to_its_rule() -> None:
    beside = {(rule.lesson, rule.method, rule.mutant) for rule in RULES}
    for name, each in LESSONS.items():
        if each.rule is NO_RULE:
            assert f"-{name}.txt)" in PAGE.read_text()
        else:
            assert (name, each.rule.method, each.rule.broken.__name__) in beside


def test_the_names_of_figure_2_are_in_the_table_and_at_the_fields() -> None:
    table = REFERENCE.read_text().partition("## The names of figure 2")[2].partition("\n## ")[0]
    source = "".join(file.read_text() for file in (ROOT / "rusd" / "raft").glob("*.py"))
    examples = {
        "Node": make_node(),
        "Message": Message(type=MessageType.HEARTBEAT, from_=1, to=2, term=1),
        "MessageType": MessageType,
        "Progress": Progress(1, max_messages=1, max_bytes=1),
        "Snapshot": Snapshot(1, 1, Configuration()),
    }
    for owner, field in re.findall(r"`(\w+)\.(\w+)`", table):
        assert hasattr(examples[owner], field)
    rows = re.findall(r"\| `([a-z]+[A-Z]\w+)(?:\[\])?` \| [a-z ]*`\w+\.(\w+)`", table)
    assert len(rows) == 16
    for name, field in rows:
        assert re.search(rf"\b{field}\b.*  # .*\b{name}\b", source), name


def picture(lesson: str, kind: str, number: int) -> str:
    """Return what a step of a lesson prints: all of it, or only the picture of the servers."""
    steps = [piece.text for piece in play(LESSONS[lesson], Painter(colours=False)) if piece.is_step]
    text = steps[number - 1]
    if kind == "picture":
        text = "".join(line for line in text.partition("\n\n")[2].splitlines(True) if "✓" not in line)
    return text.rstrip()


def test_the_pictures_are_what_the_lessons_print() -> None:
    found = _PICTURE.findall(PAGE.read_text())
    assert len(found) == 2
    for lesson, kind, number, text in found:
        assert textwrap.dedent(text).rstrip() == textwrap.dedent(picture(lesson, kind, int(number)))


def test_the_example_of_a_lesson_depends_on_its_rule() -> None:
    example = re.search(r"my-lesson.txt`:\n\n((?:(?:    .*)?\n)+)", PAGE.read_text())
    assert example
    lesson = parse("my-lesson", textwrap.dedent(example[1]))
    plain = Painter(colours=False)
    assert not any(piece.failures for piece in play(lesson, plain))
    assert any(piece.failures for piece in play(lesson, plain, lesson.rule.broken))


def outcome(rule: Rule, *options: str) -> int:
    """Run the rule's test in its own process.  Return pytest's exit status."""
    command = [sys.executable, "-m", "pytest", "-q", "-x", "-p", "no:cacheprovider", *options]
    done = subprocess.run(
        [*command, f"{rule.test_module}::{rule.test}"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    assert done.returncode in {pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED}, done.stdout + done.stderr
    return done.returncode


@pytest.mark.long
@each_rule
def test_a_rules_test_fails_without_the_rule(rule: Rule) -> None:
    broken = ("-p", "tests.raft.breaking", "--broken", rule.mutant)
    assert outcome(rule, *broken) == pytest.ExitCode.TESTS_FAILED
    assert outcome(rule) == pytest.ExitCode.OK


def test_the_commands_for_what_if_run() -> None:
    section = PAGE.read_text().partition("### What if?")[2].partition("\n#")[0]
    state = re.findall(r"^    (.+)", section, re.MULTILINE)
    commands = re.findall(r"^\| `(.+?)`", section, re.MULTILINE)
    assert commands
    for command in commands:
        player = Player(Node, Painter(colours=False))
        for line in [*state, "timeout a"]:
            player.run(line)
        assert player.run(command) or player.cluster.unreachable, command


def test_the_reading_path_names_methods_in_the_files_that_it_links() -> None:
    path = PAGE.read_text().partition("### A path of about three hours")[2].partition("\n#")[0]
    assert re.findall(r"`([A-Z][\w.]+)`", path)[:2] == ["Node.step", "Ready"]
    assert sum(map(int, re.findall(r"\((\d+) minutes\)", path))) == 180
    classes = {each.__name__: each for each in (*Node.__mro__, Progress)}
    for found in re.finditer(r"`([A-Z]\w+)\.(\w+)`", path):
        owner = classes[found[1]]
        assert inspect.isfunction(vars(owner)[found[2]])
        assert f"(../{owner.__module__.replace('.', '/')}.py)" in path[: found.start()]


def test_the_walks_show_what_the_nodes_do_now() -> None:
    page = walks.PAGE.read_text()
    assert walks.updated(page) == page, "run: python -m scripts.walks"
    assert set(re.findall(r"- \[`\w+\.(\w+)`\]", page)) >= walks.SHOWN


def test_each_method_in_the_walks_is_called_by_the_one_above_it() -> None:
    callers = {}
    for indent, owner, name in re.findall(r"^( *)- \[`(\w+)\.(\w+)`\]", walks.PAGE.read_text(), re.MULTILINE):
        callers[len(indent)] = vars(next(each for each in Node.__mro__ if each.__name__ == owner))[name]
        if indent:
            assert f".{name}(" in inspect.getsource(callers[len(indent) - 4])


def test_a_change_in_the_walks_links_to_the_line_that_makes_it() -> None:
    changes = re.findall(r"\*\*\[(?:log\.)?(\w+).*\]\(\.\./(.+)#L(\d+)\)", walks.PAGE.read_text())
    assert len(changes) > 10
    for field, path, number in changes:
        assert re.search(rf"self\.{field} \+?= ", (ROOT / path).read_text().splitlines()[int(number) - 1])


def test_the_chapters_are_read_in_the_order_of_inheritance() -> None:
    chapters = Node.__mro__[-2:0:-1]
    shown = re.findall(r"^ +(\d)  (\w+) ", rusd.raft.__doc__, re.MULTILINE)
    assert shown == [(str(number), each.__name__) for number, each in enumerate(chapters, 1)]
    for number, each in enumerate(chapters, 1):
        assert inspect.getmodule(each).__doc__.startswith(f"Chapter {number}: ")


def test_only_the_named_constructors_create_messages() -> None:
    files = (ROOT / "rusd" / "raft").glob("*.py")
    assert {file.stem for file in files if re.search(r"\bMessage\(", file.read_text())} == {
        "messages",
        "rpcs",
    }
