"""Generate the reference page for all commands and the pytest options, from their parsers."""

import argparse
import re
import textwrap
from collections.abc import Iterator
from importlib import import_module
from itertools import groupby
from typing import Any, Self

from chaos.faults import FAULTS
from chaos.scenarios import SCENARIOS
from chaos.workloads import WORKLOADS
from rusd.cli import MODULES
from rusd.config.usage import COMMANDS
from rusd.explore.envtest import plan as envtest
from rusd.explore.fault_kinds import KINDS
from rusd.explore.rules.failure import RULES
from rusd.rusdutl.command import _parser as rusdutl_parser
from rusd.testing import pytest_plugin
from scripts.markup import Row, code, flag_table, page, prose, split_default, table
from scripts.reference import in_checkout

INTRODUCTION = """\
# Commands

    rusd help explore

This page has the help of each command. There are separate pages for [the server's flags](server-flags.md)
and [the rules that all commands share](command-line.md).

A `TIME` is a duration such as `30s` or `1h30m`, or a plain number of seconds. Anything in square brackets is
optional.

The exit status is 0 on success, and 2 for an invalid command line. A command's section lists its other
statuses, which also apply to its subcommands unless they list their own.
[Ctrl-C and other signals](command-line.md#stopping-a-command) have their own rules."""

GUIDES = {
    "rusd run": "../run.md",
    "rusd explore": "../explore.md",
    "rusd chaos": "../chaos.md",
    "rusd cluster": "../testing/other-languages.md#a-cluster",
    "rusd vendor": "../testing/vendoring.md",
    "rusd learn": "../raft.md",
    "rusd course": "../course.md",
    "rusd lab": "../lab.md",
    "rusdutl": "../migration.md",
}

_DETAILS = {
    "lost": ", and is not applied",
    "applied": ", but is applied",
    "late": ", and is applied later",
    "stale": "; only for serializable reads",
    "token": "; needs --auth, or a --setup that enables access control",
    "bad-member": "; needs --endpoints with 2 or more",
    "bystander": " an unrelated key, or rewrites a watched one",
    "delete": " that the program watches",
}
"""Additions to the faults' titles, which are short because they head rows of the explorer's result."""

NAMES = {
    "rusd explore": {
        "Names of the faults that hit a program": {
            name: kind.title + _DETAILS.get(name, "") for name, kind in KINDS.items()
        },
        "Names of the faults with --envtest": {name: fault.heading for name, fault in envtest.FLAGS.items()},
        "Names of the rules, and what to do": {name: rule.advice for name, rule in RULES.items()},
    },
    "rusd chaos": {
        "Names of the scenarios": {name: scenario.title for name, scenario in SCENARIOS.items()},
        "Names of the random faults": {name: fault.summary for name, fault in FAULTS.items()},
        "Names of the workloads": {name: workload.summary for name, workload in WORKLOADS.items()},
    },
}
"""For each command, the tables that explain the values of its flags, by heading."""

UNLISTED = {"scenarios", "faults", "workloads", "without"}
"""Flags whose row doesn't list the values, because ``NAMES`` or ``rusd learn --rules`` explains them."""

WITHOUT_PARSER = {"version": "rusd version", "help": "rusd help [COMMAND [SUBCOMMAND]]"}
"""The usage of the commands that ``rusd.cli`` handles itself."""

_TERM = re.compile(r" +(?P<name>[A-Z]{2}.*?|[/{].*?|[a-z]+(?:/|\.[a-z]+))  +(?P<meaning>.+)")
"""A help line that explains variables, names in braces, HTTP paths or files."""


def command_page() -> str:
    """Return the page.  Raises :class:`ValueError` if a flag or an argument has no help."""
    return page("the parsers of the commands", _parts())


def _parts() -> Iterator[str]:
    summaries = {f"rusd {name}": summary for name, summary in COMMANDS.items()} | {
        "rusdutl": "Manage snapshots and data directories, like etcdutl",
        "pytest": "Run tests with rusd's fixtures",
    }
    yield INTRODUCTION
    yield _command_table(summaries)
    for name, summary in COMMANDS.items():
        if name in MODULES:
            # In a second worktree, `rusd.chaos` would be imported from the installed checkout.
            module = import_module(in_checkout(MODULES[name]))
            yield from command_parts(f"rusd {name}", module.make_parser())
        else:
            yield from (f"## rusd {name}", _block(WITHOUT_PARSER[name]), f"{summary}.")
    yield from command_parts("rusdutl", rusdutl_parser())
    yield from _pytest_parts()


def command_parts(name: str, parser: argparse.ArgumentParser, heading: str = "##") -> Iterator[str]:
    """Yield the paragraphs and tables about a command, and then those about its subcommands."""
    yield f"{heading} {name}"
    yield _block(_usage(name, parser))
    yield from _text(parser.description)
    if name in GUIDES:
        yield f"[The guide]({GUIDES[name]}) shows how to use it."
    has_headings = False
    for group in parser._action_groups:
        actions = list(filter(_is_shown, group._group_actions))
        if actions and group not in (parser._positionals, parser._optionals):
            has_headings = True
            yield f"{heading}# {str(group.title).capitalize()}"
            yield from _text(group.description)
        if actions:
            rows = [_row(action, group.description or "") for action in actions]
            yield flag_table(rows, "flag" if actions[0].option_strings else "argument")
    for title, names in NAMES.get(name, {}).items():
        yield f"{heading}# {prose(title)}"
        yield table(("name", "meaning"), [(code(each), prose(text)) for each, text in names.items()], "terms")
    if inherited := [action.option_strings[-1] for action in parser._actions if _is_inherited(action)]:
        program = name.partition(" ")[0]
        yield f"It also accepts the common flags of [`{program}`](#{program}): {code(*inherited)}."
    if parser.epilog and has_headings:  # otherwise it would seem to belong to the last group of flags
        yield f"{heading}# More about {name}"
    yield from _text(parser.epilog)
    commands = list(_subcommands(name, parser))
    if commands:
        yield _command_table({command: summary for command, summary, _ in commands})
    for command, _, subparser in commands:
        yield from command_parts(command, subparser, "###")


def _subcommands(
    name: str, parser: argparse.ArgumentParser
) -> Iterator[tuple[str, str, argparse.ArgumentParser]]:
    """Yield name, summary and parser.  A mere group, such as ``rusdutl wal``, is replaced by its commands."""
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for choice in action._choices_actions:
                command, subparser = f"{name} {choice.dest}", action.choices[choice.dest]
                yield from list(_subcommands(command, subparser)) or [(command, str(choice.help), subparser)]


def _command_table(summaries: dict[str, str]) -> str:
    rows = [(f"[`{name}`](#{name.replace(' ', '-')})", prose(text)) for name, text in summaries.items()]
    return table(("command", "meaning"), rows, "terms")


def _is_shown(action: argparse.Action) -> bool:
    return argparse.SUPPRESS not in (action.help, action.default) and action.nargs != argparse.PARSER


def _is_inherited(action: argparse.Action) -> bool:
    """Return whether a subcommand only repeats this flag from its parent, without its own default."""
    return action.default == argparse.SUPPRESS and action.dest != "help"


def _usage(name: str, parser: argparse.ArgumentParser) -> str:
    """Return the usage lines. argparse's own depend on the terminal and the Python version."""
    if parser.usage:
        return re.sub(r"\n +", "\n", parser.usage % {"prog": name})
    actions = list(filter(_is_shown, parser._actions))
    words = [name, *(_written(action) for action in actions if action.required or not action.option_strings)]
    if any(_subcommands(name, parser)):
        words.append("COMMAND")
    has_options = any(action.option_strings and not action.required for action in actions)
    if has_options or any(map(_is_inherited, parser._actions)):
        words.append("[options]")
    return " ".join(words)


def _written(action: argparse.Action) -> str:
    """Return an argument, or a flag with its value, as the help writes it: ``--shrink [RUNS]``."""
    value = str(action.metavar or action.dest.upper())
    value = {0: "", "?": f"[{value}]", "+": f"{value}..."}.get(action.nargs, value)
    return f"{_names(action)[0]} {value}".strip() if action.option_strings else value


def _names(action: argparse.Action) -> list[str]:
    """Return all names of a flag, starting with the usual one."""
    return sorted(action.option_strings, key=lambda name: not name.startswith("--"))


def _row(action: argparse.Action, said_above: str = "") -> Row:
    if not action.help:
        raise ValueError(f"{_written(action)} has no help")
    about, default = split_default(action.help % vars(action))
    meaning = [prose(about)]
    values = list(action.choices or vars(action).get("offered", tuple)())  # see rusd.base.arguments.offer
    if action.dest not in UNLISTED and not all(value in about + said_above for value in values):
        meaning.append(f"choose from {code(*values)}")
    if others := _names(action)[1:]:
        meaning.append(f"also written {code(*others)}")
    return code(_written(action)), default or _default(action), "; ".join(meaning)


def _default(action: argparse.Action) -> str:
    """Return the default of an argument whose help doesn't state one."""
    if action.required:
        return "required"
    if action.option_strings and action.nargs in (0, "?"):
        return "off"
    return code(str(action.default)) if action.default else "none"


def _text(text: str | None) -> Iterator[str]:
    """Yield the paragraphs of a help text.  Indented lines are examples, or each explain one name."""
    for paragraph in (text or "").split("\n\n"):
        for is_indented, group in groupby(paragraph.splitlines(), lambda line: line.startswith(" ")):
            lines = list(group)
            terms = [term for term in map(_TERM.fullmatch, lines) if term]
            if not is_indented:
                yield prose(" ".join(lines))
            elif len(terms) == len(lines):
                rows = [
                    (code(*re.split(r", (?!\")", term["name"])), prose(term["meaning"])) for term in terms
                ]
                yield table(("name", "meaning"), rows, "terms")
            else:
                yield _block(textwrap.dedent("\n".join(lines)))


def _block(text: str) -> str:
    return f"```text\n{text}\n```"


# -- pytest -------------------------------------------------------------------


class _PytestParser:
    """A fake ``pytest.Parser``, because the real one has no public way to list what a plugin added."""

    def __init__(self) -> None:
        self.options: list[Row] = []
        self.settings: list[Row] = []

    def getgroup(self, *_: str) -> Self:
        return self

    def addoption(self, *names: str, **more: Any) -> None:
        written, default, meaning = _row(argparse.ArgumentParser().add_argument(*names, **more))
        # With a space, pytest would take the value for a test's path when it looks for its configuration.
        self.options.append((written.replace(" ", "=", 1), default, meaning))

    def addini(self, name: str, about: str, *, default: object = "", **_: str) -> None:
        self.settings.append((code(name), code(str(default).lower()) or "none", prose(about)))


def _pytest_parts() -> Iterator[str]:
    parser = _PytestParser()
    for plugin in (pytest_plugin, *map(import_module, pytest_plugin.pytest_plugins)):
        plugin.pytest_addoption(parser)
    yield from ("## pytest", _block("pytest [options]"))
    yield "rusd's plugin adds these options. [The guide](../testing.md) shows how to use them."
    yield flag_table(parser.options)
    yield "These settings go in `pytest.ini`, or in any other pytest configuration file:"
    yield flag_table(parser.settings, "setting")
