"""Generate the reference pages for the flags, commands and metrics, from their definitions in the code.

usage: python -m scripts.flag_tables

In a hand-written page, a comment such as ``<!-- flags: old -->`` marks where one of ``TABLES`` goes.
"""

import re
from collections import defaultdict
from collections.abc import Mapping
from pathlib import Path

from rusd.config import FLAGS
from rusd.config.old_flags import WITHOUT_SUCCESSOR
from scripts.command_page import command_page
from scripts.control_page import control_page
from scripts.markup import code, prose, table
from scripts.metric_page import metric_page
from scripts.server_page import server_page

DOCS = Path(__file__).resolve().parent.parent / "docs" / "reference"

PAGES = {
    "server-flags.md": server_page,
    "commands.md": command_page,
    "control-api.md": control_page,
    "metrics.md": metric_page,
    "compatibility.md": lambda: with_tables((DOCS / "compatibility.md").read_text()),
}
"""For each page, the function that returns its text."""

TABLES = {
    "without effect": {flag.name: flag.no_effect for flag in FLAGS.values() if flag.no_effect},
    "old": {name: reason for name, (_, reason) in WITHOUT_SUCCESSOR.items()},
}
"""For each table, its flags and the reason why each does nothing in rusd."""

_TABLE = re.compile(r"(?P<comment><!-- flags: (?P<name>.+) -->)(?:\n\n\|.*(?:\n\|.*)*)?")


def main() -> None:
    """Regenerate all pages."""
    for name, make in PAGES.items():
        path, text = DOCS / name, make()
        if not path.exists() or path.read_text() != text:
            path.write_text(text)
            print(f"updated docs/reference/{name}")


def with_tables(text: str) -> str:
    """Return a page with the tables that its comments ask for."""
    return _TABLE.sub(lambda match: f"{match['comment']}\n\n{_by_reason(TABLES[match['name']])}", text)


def _by_reason(reasons: Mapping[str, str]) -> str:
    flags: defaultdict[str, list[str]] = defaultdict(list)
    for name, reason in reasons.items():
        flags[reason].append(f"--{name}")
    rows = [(code(*names), prose(reason)) for reason, names in flags.items()]
    return table(("flags without effect", "reason, or what to do instead"), rows)


if __name__ == "__main__":
    main()
