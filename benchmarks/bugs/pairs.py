"""The table of bugs, as it is read from pairs.toml."""

import tomllib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

FOLDER = Path(__file__).parent


@dataclass(frozen=True)
class Library:
    """A published package, and the versions of its dependencies that are installed with it."""

    package: str
    pins: Sequence[str] = ()
    # For the versions that need other pins.
    pins_of: Mapping[str, Sequence[str]] = field(default_factory=dict)


@dataclass(frozen=True)
class Pair:
    """A version of a library with a reported bug, and a version in which that bug is fixed."""

    name: str
    library: Library
    bad: str
    fixed: str
    report: str
    bug: str
    program: Path
    arguments: Sequence[str]
    # The other bugs of the fixed version, each under its rule or a prefix of `rule: headline`.
    remaining: Mapping[str, str] = field(default_factory=dict)


def load() -> list[Pair]:
    """Return the pairs in the order of the table."""
    table = tomllib.loads((FOLDER / "pairs.toml").read_text())
    libraries = {name: Library(**row) for name, row in table["libraries"].items()}
    pairs = []
    for name, row in table["pairs"].items():
        parts = {"library": libraries[row["library"]], "program": FOLDER / "programs" / row["program"]}
        pairs.append(Pair(name=name, **row | parts))
    return pairs
