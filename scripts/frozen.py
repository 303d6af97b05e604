"""Read ``frozen.txt``, which says which names of the reference's modules and classes are public."""

import re
from pathlib import Path

LIST = Path(__file__).with_name("frozen.txt")

_ROW = re.compile(r"(public|internal) ([\w.]+):([\w\s]+)")


def parse(text: str) -> dict[str, dict[str, str]]:
    """Return the mark of each name, "public" or "internal", by the path of its module or class."""
    marks: dict[str, dict[str, str]] = {}
    for row in re.findall(r"^[^#\n].*(?:\n .*)*", text, re.MULTILINE):
        match = _ROW.fullmatch(row)
        if not match:
            raise ValueError(
                f"a row of {LIST.name} must be `public PATH: NAMES` or `internal PATH: NAMES`: {row}"
            )
        mark, owner, names = match.groups()
        for name in names.split():
            if name in marks.setdefault(owner, {}):
                raise ValueError(f"{LIST.name} has {owner}.{name} twice; remove one")
            marks[owner][name] = mark
    return marks


MARKS = parse(LIST.read_text())

CLASSES = [path for path in MARKS if path.rpartition(".")[2][0].isupper()]
"""The paths in the list that name a class.  The others name a module."""


def marked(mark: str, owner: str) -> list[str]:
    """Return the names in the module or class ``owner`` that have ``mark``, in the order of the list."""
    return [name for name, its_mark in MARKS.get(owner, {}).items() if its_mark == mark]
