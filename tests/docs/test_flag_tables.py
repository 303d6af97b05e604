"""Check the references of flags, commands and metrics against the code."""

import re

import pytest

from rusd.base.arguments import Parser
from rusd.config.gates import GATES, STAGES
from rusd.config.parsing import KINDS
from scripts.command_page import command_parts
from scripts.flag_tables import DOCS, PAGES
from scripts.markup import prose


@pytest.mark.parametrize("name", PAGES)
def test_the_pages_are_up_to_date(name: str) -> None:
    assert (DOCS / name).read_text() == PAGES[name](), "run `python -m scripts.flag_tables`"


def test_every_flag_and_gate_of_the_server_is_listed() -> None:
    listed = re.findall(r"`(?:--)?([\w.-]+)`", (DOCS / "server-flags.md").read_text())
    assert {*KINDS, *GATES, *STAGES} <= set(listed)


@pytest.mark.parametrize("name", ["server-flags.md", "commands.md", "metrics.md"])
def test_each_row_has_a_meaning(name: str) -> None:
    rows = re.findall(r"^\| (.+)\|$", (DOCS / name).read_text(), re.MULTILINE)
    assert len(rows) > 100
    assert [row for row in rows if not re.match(r" [^ ;]", row.rpartition("|")[2])] == []


def test_a_flag_without_help_is_refused() -> None:
    parser = Parser(prog="rusd new")
    parser.add_argument("--silent")
    with pytest.raises(ValueError, match="--silent SILENT has no help"):
        list(command_parts("rusd new", parser))


@pytest.mark.parametrize(
    ("text", "marked"),
    [
        ("as in --flag=--max-txn-ops=1000; or --tls.", "as in `--flag=--max-txn-ops=1000`; or `--tls`."),
        ("as `rusd cluster --help` says", "as `rusd cluster --help` says"),
        ("$MEMBER and ETCDCTL_*; * allows all", "`$MEMBER` and `ETCDCTL_*`; `*` allows all"),
        ("in <name>.etcd", "in `<name>.etcd`"),
    ],
)
def test_markdown_does_not_swallow_words_of_a_help(text: str, marked: str) -> None:
    assert prose(text) == marked
