"""Write the tables of flags in the documentation, from the definitions of the flags in ``rusd.config``.

usage: python -m scripts.flag_tables

A table follows a comment that names a section of ``rusd --help``, such as ``<!-- flags: Clustering -->``,
or one of the tables below.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Mapping
from pathlib import Path

from rusd.config import FLAGS
from rusd.config.flags import Flag
from rusd.config.gates import GATES
from rusd.config.old_flags import WITHOUT_SUCCESSOR

DOCS = Path(__file__).resolve().parent.parent / "docs" / "reference"

COMMON = """
    data-dir heartbeat-interval election-timeout snapshot-count quota-backend-bytes max-request-bytes
    max-txn-ops auto-compaction-mode auto-compaction-retention watch-progress-notify-interval
    initial-cluster-state force-new-cluster max-learners corrupt-check-time auth-token-ttl listen-metrics-urls
    log-outputs log-format unsafe-no-fsync
"""
"""The flags of etcd that the page explains.  For the others, it leaves that to ``rusd --help``."""

_TABLE = re.compile(r"(?P<comment><!-- flags: (?P<name>.+) -->)(?:\n\n\|.*(?:\n\|.*)*)?")
_CODE = re.compile(r"--[a-z][\w-]+|:memory:|127[\d.]+:\d+|\w+=\w+(?:,\w+=\w+)+")


def main() -> None:
    """Renew the tables of all pages."""
    for page in sorted(DOCS.glob("*.md")):
        text = page.read_text()
        if (renewed := with_tables(text)) != text:
            page.write_text(renewed)
            print(f"renewed docs/{page.name}")


def with_tables(text: str) -> str:
    """Return a page with the tables that its comments ask for."""
    return _TABLE.sub(lambda match: f"{match['comment']}\n\n{table(match['name'])}", text)


def table(name: str) -> str:
    """Return the table with this name.  Raises :class:`KeyError` if there is none."""
    rows = TABLES[name]() if name in TABLES else flag_rows(sections()[name])
    lines = [f"| {' | '.join(row)} |".replace("|  |", "| |") for row in rows]
    return "\n".join([lines[0], "|---" * len(rows[0]) + "|", *lines[1:]])


def sections() -> Mapping[str, list[Flag]]:
    """Return the flags of each section of ``rusd --help``."""
    found: dict[str, list[Flag]] = {}
    for flag in FLAGS.values():
        if flag.heading:
            found[flag.heading] = []
        found[next(reversed(found))].append(flag)
    return found


def flag_rows(flags: list[Flag]) -> list[list[str]]:
    """Return a row for each flag, below a heading."""
    rows = [["flag", "default", "meaning"]]
    for flag in flags:
        default = flag.kind.show(flag.default)
        remark = " (**ignored**)" if flag.no_effect else ""
        rows.append([f"`--{flag.name}`", f"`{default}`" if default else "", prose(flag.about + remark)])
    return rows


def default_rows() -> list[list[str]]:
    """Return a row for each section of etcd's flags, with their defaults."""
    rows = [[name, ", ".join(map(_with_default, flags))] for name, flags in sections().items()]
    return [["topic", "flags"], *(row for row in rows if row[0] != "Only in rusd")]


def _with_default(flag: Flag) -> str:
    default = flag.kind.show(flag.default)
    return f"`--{flag.name}={default}`" if default else f"`--{flag.name}`"


def rows_without_effect() -> list[list[str]]:
    """Return a row for each reason why flags of etcd do nothing in rusd."""
    return _rows_by_reason({flag.name: flag.no_effect for flag in FLAGS.values() if flag.no_effect})


def old_rows() -> list[list[str]]:
    """Return a row for each reason why flags of older versions of etcd do nothing in rusd."""
    return _rows_by_reason({name: reason for name, (_, reason) in WITHOUT_SUCCESSOR.items()})


def _rows_by_reason(reasons: Mapping[str, str]) -> list[list[str]]:
    flags: defaultdict[str, list[str]] = defaultdict(list)
    for name, reason in reasons.items():
        flags[reason].append(f"`--{name}`")
    rows = [[", ".join(names), prose(reason)] for reason, names in flags.items()]
    return [["flags without effect", "reason, or what to do instead"], *rows]


def gate_rows() -> list[list[str]]:
    """Return a row for each feature gate."""
    rows = [["feature", "default", "in rusd"]]
    for name, gate in GATES.items():
        effect = f"no effect: {gate.no_effect}" if gate.no_effect else "as in etcd"
        rows.append([f"`{name}`", "on" if gate.default else "off", effect])
    return rows


TABLES: Mapping[str, Callable[[], list[list[str]]]] = {
    "common": lambda: flag_rows([FLAGS[name] for name in COMMON.split()]),
    "defaults": default_rows,
    "without effect": rows_without_effect,
    "old": old_rows,
    "feature gates": gate_rows,
}


def prose(text: str) -> str:
    """Return text of ``--help`` for a page: flags and values are marked as code."""
    return _CODE.sub(r"`\g<0>`", text.replace("<name>.etcd", "`<name>.etcd`").replace("|", r"\|"))


if __name__ == "__main__":
    main()
