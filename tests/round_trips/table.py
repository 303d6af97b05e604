"""Reads and writes ``table.txt``."""

import itertools
from collections.abc import Mapping
from pathlib import Path

from tests.round_trips.kinds import KINDS
from tests.round_trips.measuring import CALLS, GROWS, MEMBERS, Cell, Counts, Setup

PATH = Path(__file__).with_name("table.txt")
SERVERS = ("rusd", "etcd")

_LEGEND = f"""\
# The round trips between members for which a client waits.  To measure them again:
#
#     python -m tests.round_trips rusd     # in memory, in seconds
#     python -m tests.round_trips etcd     # on processes of etcd, in minutes
#
# Each column has four counts: 1 and 100 calls at the leader, then 1 and 100 calls at a follower.
# The 100 calls share a connection, and begin at once.  "In turn", each one waits for the one before.
# In the last three columns, access control is off again, but the client still sends a header.
#
#     N  {GROWS} or more: the count grows with the number of calls
#     .  not measured
#     !  rusd needs more than etcd; promises.py says why
"""
_COLUMNS = list(itertools.product(Setup, MEMBERS, CALLS))
_NAME_WIDTH = max(len(kind.name) for kind in KINDS) + 1


def read() -> dict[str, Counts]:
    """Return the pinned counts of each server."""
    table: dict[str, Counts] = {server: {} for server in SERVERS}
    kind = ""
    for line in PATH.read_text().splitlines():
        label, _, columns = line.partition("|")
        name, _, server = label.rstrip().rpartition(" ")
        if server in SERVERS and not line.startswith("#"):
            kind = name.strip() or kind
            for place, text in zip(
                _COLUMNS, columns.replace("|", " ").replace("!", " ").split(), strict=True
            ):
                if text != ".":
                    table[server][Cell(kind, *place)] = GROWS if text == "N" else int(text)
    return table


def render(table: Mapping[str, Counts]) -> str:
    """Return the text of the file."""
    heading = " " * (_NAME_WIDTH + 5) + "".join(f"| {setup.value:<12}" for setup in Setup)
    lines = [_LEGEND]
    for number, kind in enumerate(KINDS):
        if number % 12 == 0:
            lines.append(heading)
        for name, server in zip((kind.name, ""), SERVERS, strict=True):
            line = f"{name:<{_NAME_WIDTH}}{server} "
            for setup in Setup:
                column = [Cell(kind.name, setup, *place) for place in itertools.product(MEMBERS, CALLS)]
                line += "|" + "".join(_entry(table, server, cell) for cell in column) + " "
            lines.append(line)
    return "".join(f"{line.rstrip()}\n" for line in lines).replace(_LEGEND, _LEGEND + "\n")


def show(count: int | None) -> str:
    """Return a count as the table has it."""
    return {None: ".", GROWS: "N"}.get(count, str(count))


def _entry(table: Mapping[str, Counts], server: str, cell: Cell) -> str:
    count = table[server].get(cell)
    is_more = count is not None and count > table["etcd"].get(cell, GROWS)
    return f"{show(count):>2}{'!' if is_more else ' '}"
