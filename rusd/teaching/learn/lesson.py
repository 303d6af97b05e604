"""Lessons: executable plain-text scripts that read like a page of a book.

A script begins with a title and a few lines about its rule::

    Why a leader commits only entries of its own term

    Rule: A leader commits entries of earlier terms only together with one of its own term.
    Source: §5.4.2, figure 8
    Method: Replication.may_commit
    Mutant: CommitsOldTerms

Then paragraphs of text alternate with commands, which are indented by any amount.  The commands are listed in
:mod:`rusd.teaching.learn.commands`.  ``expect`` checks a condition, and ``#`` begins a comment::

    a's election timeout expires first.

        timeout a
        deliver
        expect a leads

The line ``== With the rule ==`` starts the lesson's normal ending, and ``== Without the rule ==`` the ending
for servers that break the rule.  A script that isn't about a rule omits the four lines after the title.
"""

import inspect
import itertools
import re
import textwrap
from collections.abc import Container, Iterator, Sequence
from importlib.resources import files

import attrs

from rusd.base.guessing import did_you_mean
from rusd.raft import Log, Node
from rusd.teaching.events.rules import find_method
from rusd.teaching.learn import commands, mutants
from rusd.teaching.learn import lessons as scripts
from rusd.teaching.learn.cluster import StepError
from rusd.teaching.learn.commands import CommandError

WITH, WITHOUT = "== With the rule ==", "== Without the rule =="
_HEADER = ("Rule", "Source", "Method", "Mutant")
EXPECT = "expect"


class LessonError(Exception):
    """Raised for an invalid script, lesson name or rule name.  The message explains how to fix it."""


@attrs.frozen
class Paragraph:
    """A block of prose, or the commands for one step."""

    lines: Sequence[str]
    is_step: bool


@attrs.frozen
class Rule:
    """A lesson's rule, the :class:`rusd.raft.Node` method that implements it, and a mutant that breaks it."""

    text: str
    source: str
    method: str
    broken: type[Node]

    @property
    def module(self) -> str:
        """The file that defines the method, such as ``rusd/raft/elections.py``."""
        return find_method(self.method)[0]

    @property
    def short_name(self) -> str:
        """The name to pass to ``--without``.  This is the method name, such as ``may_commit``."""
        return self.method.partition(".")[2].strip("_")


NO_RULE = Rule("", "", "", Node)
"""A placeholder for scripts that don't name a rule, such as saved games."""


@attrs.frozen
class Lesson:
    """A parsed script.  ``name`` identifies it on the command line."""

    name: str
    title: str
    rule: Rule
    beginning: Sequence[Paragraph]
    with_rule: Sequence[Paragraph]
    without_rule: Sequence[Paragraph]

    def paragraphs(self, broken: type[Node] | None) -> Sequence[Paragraph]:
        """Return the paragraphs to play for the mutant ``broken``, or for correct servers if it is None."""
        return [*self.beginning, *(self.without_rule if broken is self.rule.broken else self.with_rule)]

    @property
    def first_commands(self) -> Sequence[str]:
        """The commands up to the point where the rule matters."""
        lines = [*paragraph.lines for paragraph in self.beginning if paragraph.is_step]
        return [line for line in lines if not line.startswith(f"{EXPECT} ")]


def lessons() -> dict[str, Lesson]:
    """Return all lessons by name, in reading order."""
    found: dict[str, Lesson] = {}
    for file in sorted(files(scripts).iterdir(), key=lambda each: each.name):
        if file.name.endswith(".txt"):
            name = file.name.removesuffix(".txt").partition("-")[2]  # without the number
            found[name] = parse(name, file.read_text(encoding="utf-8"))
    return found


def parse(name: str, text: str) -> Lesson:
    """Parse a lesson script.

    Raises :class:`LessonError`, including the line number, if a line is invalid.
    """
    lines = textwrap.dedent("\n".join(text.splitlines())).splitlines()
    title = lines[0].strip() if lines else ""
    if not title or title.startswith("Rule:") or _begins_with_servers(lines):
        raise LessonError(f"{name}, line 1: the first line must be the title")
    header, body_starts = _read_header(name, lines)
    rule = _read_rule(name, header) if header else NO_RULE
    parts: dict[str, list[Paragraph]] = {"": [], WITH: [], WITHOUT: []}
    part = ""
    servers = _server_names(lines)
    for number, paragraph in _paragraphs(lines, body_starts):
        if paragraph.lines[0].startswith("=="):
            part = paragraph.lines[0].strip()
            if part not in parts or len(paragraph.lines) > 1:
                raise LessonError(f"{name}, line {number}: write `{WITH}` or `{WITHOUT}`")
            continue
        if paragraph.is_step:
            _check_step(name, number, paragraph)
        else:
            _check_text(name, number, paragraph, servers)
        if kept := [line for line in paragraph.lines if line]:  # a line with only a comment is empty
            parts[part].append(attrs.evolve(paragraph, lines=kept))
    return Lesson(name, title, rule, parts[""], parts[WITH], parts[WITHOUT])


def _begins_with_servers(lines: Sequence[str]) -> bool:
    """Return whether the first line is the ``servers`` command that the next command needs.

    Otherwise it is a title, even if it looks like that command, as in "servers that lie".
    """
    words = (commands.without_comment(line, ()) for line in lines)
    first = next(words)
    if not (commands.starts_cluster(first) and _is_command(first)):
        return False
    return not commands.starts_cluster(next(filter(_is_command, words), ""))


def _server_names(lines: Sequence[str]) -> set[str]:
    """Return the names of all servers that the script's commands start or add."""
    steps = [commands.without_comment(line, ()).split() for line in lines if _kind(line) == "command"]
    started = {name for words in steps if words[:1] == ["servers"] for name in words[1:]}
    return started | {found[1] for line in lines if (found := re.match(r"\s*add\s+(\S+)\s+at\s", line))}


def _read_header(name: str, lines: Sequence[str]) -> tuple[dict[str, str], int]:
    header: dict[str, str] = {}
    at = 1
    while at < len(lines) and (not lines[at].strip() or len(header) < len(_HEADER)):
        found = re.fullmatch(r"(\w+): *(.+)", lines[at])
        if found and found[1] in _HEADER:
            header[found[1]] = found[2].strip()
        elif lines[at].strip():
            break
        at += 1
    missing = [word for word in _HEADER if word not in header]
    if header and missing:
        raise LessonError(
            f"{name}, line {at + 1}: after the title, write a line that starts with `{missing[0]}:`"
        )
    return header, at


def _read_rule(name: str, header: dict[str, str]) -> Rule:
    owner, _, method = header["Method"].partition(".")
    classes = (Log,) if owner == Log.__name__ else Node.__mro__[:-1]
    owners = [each.__name__ for each in classes if method in vars(each)]
    if not owners or all(owner != each.__name__ for each in classes):
        raise LessonError(
            f"{name}: rusd.raft has no method {header['Method']}. Specify its class and name, such as"
            " `Replication.may_commit`"
        )
    found = all_mutants().get(header["Mutant"])
    if found is None:
        raise LessonError(f"{name}: rusd/teaching/learn/mutants.py has no class {header['Mutant']}")
    owner = owner if owner in owners else owners[0]  # a node has the method, whichever chapter defines it
    return Rule(header["Rule"], header["Source"], f"{owner}.{method}", found)


def _paragraphs(lines: Sequence[str], start: int) -> Iterator[tuple[int, Paragraph]]:
    """Yield each block of prose, commands or headings, with the number of its first line."""
    number = start + 1
    added = {match[1] for line in lines[start:] if (match := re.match(r"\s+add\s+(\S+)\s+at\s", line))}
    for kind, run in itertools.groupby(lines[start:], _kind):
        found = [commands.without_comment(line, added) if kind == "command" else line.strip() for line in run]
        if kind != "empty":
            yield number, Paragraph(found, is_step=kind == "command")
        number += len(found)


def _kind(line: str) -> str:
    if not line.strip():
        return "empty"
    if line.lstrip().startswith("=="):
        return "heading"
    return "command" if line[0].isspace() else "text"


def _check_text(name: str, number: int, paragraph: Paragraph, servers: Container[str]) -> None:
    """Reject unindented commands, because the lesson would pass without running them."""
    if list(paragraph.lines) == [commands.START]:  # may be a heading; the next step reports a missing `start`
        return
    only_commands = all(map(_is_command, paragraph.lines))
    for at, (previous, text) in enumerate(itertools.pairwise([".", *paragraph.lines]), number):
        line = commands.without_comment(text, servers)
        if only_commands or _is_meant_as_command(line, previous, servers):
            raise LessonError(f"{name}, line {at}: `{line}` is a command, so indent it")


def _is_meant_as_command(line: str, previous: str, servers: Container[str]) -> bool:
    """Return whether a line among prose is a command, and not a piece of a sentence.

    For example, "timeout expires" names no server of the lesson, and "wait" may continue the previous line.
    """
    if not _is_command(line):
        return False
    if names := commands.servers_in(line):
        return all(name in servers for name in names)
    return line.startswith(f"{EXPECT} ") or previous.endswith((".", ":", "!", "?"))


def _is_command(line: str) -> bool:
    try:
        check(line)
    except CommandError, StepError:
        return False
    return True


def _check_step(name: str, number: int, paragraph: Paragraph) -> None:
    for at, line in enumerate(paragraph.lines, number):
        try:
            if line:
                check(line)
        except (CommandError, StepError) as error:
            raise LessonError(f"{name}, line {at}: {error}") from None


def check(line: str) -> None:
    """Raise :class:`~rusd.teaching.learn.commands.CommandError` if ``line`` is not valid in a lesson."""
    first, _, rest = line.partition(" ")
    if first == EXPECT:
        commands.condition(rest)
    elif commands.starts_cluster(line):
        commands.start(line, Node)
    elif line not in (commands.REMEMBER, commands.GO_BACK):
        commands.command(line)


# -- rules that can be broken -----------------------------------------------------------------------


def all_mutants() -> dict[str, type[Node]]:
    """Return the classes in :mod:`rusd.teaching.learn.mutants`, keyed by name."""
    return {
        name: found
        for name, found in inspect.getmembers(mutants, inspect.isclass)
        if issubclass(found, Node) and found is not Node
    }


def broken_rule(broken: type[Node]) -> str:
    """Extract the broken rule and its citation from a mutant's docstring."""
    text = " ".join((broken.__doc__ or "").split())
    return text.removeprefix("Breaks this rule: ").removeprefix("Breaks ")


def names_of(broken: type[Node]) -> Sequence[str]:
    """Return the names that :func:`find_mutant` accepts for this mutant."""
    return [broken.__name__, *(name for name in sorted(_methods(broken)) if _mutants_of(name) == [broken])]


def _methods(broken: type[Node]) -> set[str]:
    """Return the methods that a mutant overrides, such as ``may_commit``."""
    return {name.strip("_") for name in vars(broken) if not name.startswith("__")}


def _mutants_of(method: str) -> Sequence[type[Node]]:
    return [each for each in all_mutants().values() if method in _methods(each)]


def find_mutant(name: str, own: Rule | None = None) -> type[Node]:
    """Return the node class that breaks a rule.

    ``name`` is the method that implements the rule, such as ``may_commit``, or the name of a mutant.  ``own``
    is the rule of the lesson to play, which is preferred if several rules are implemented by the same method.

    Raises :class:`LessonError` if there is no such rule.
    """
    wanted = name.rpartition(".")[2].replace("-", "_").strip("_")
    if own is not None and wanted == own.short_name:
        return own.broken
    found = all_mutants()
    if name in found:
        return found[name]
    by_method = _mutants_of(wanted)
    if len(by_method) == 1:
        return by_method[0]
    if by_method:
        names = [each.__name__ for each in by_method]
        raise LessonError(f"{name} implements several rules. Choose a mutant: {' or '.join(names)}")
    hint = f"For this lesson, write `--without {own.short_name}`. " if own else ""
    guess = did_you_mean(name, rule_names())
    raise LessonError(f"there is no rule {name}. {hint}`rusd learn --rules` lists all of them{guess}")


def rule_names() -> list[str]:
    """Return all names that :func:`find_mutant` accepts."""
    return [*names_of(broken) for broken in all_mutants().values()]
