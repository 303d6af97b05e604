"""Diagrams of a cluster for the terminal: one line for each server, with its log."""

import itertools
from collections.abc import Iterator, Sequence

import attrs

from rusd.base.words import listed
from rusd.raft import EntryType
from rusd.raft.quorum import majority
from rusd.teaching.events import wording
from rusd.teaching.learn.cluster import Cluster, Server
from rusd.teaching.learn.terminal import Painter

WIDTH = 80
INDENT = "  "
DOWN = "down"
_SNAPSHOT = "snapshot"


@attrs.frozen
class Row:
    """One server's row in a diagram."""

    name: str
    role: str
    term: int
    vote: str  # the name of a server, or nothing
    base: int  # the last index in the snapshot
    entries: Sequence[tuple[int, str]]  # after the snapshot: the term and the content of each
    commit: int
    durable: int  # the last index on disk
    is_disconnected: bool = False
    majority: str = ""


def draw(cluster: Cluster, painter: Painter) -> Iterator[str]:
    """Draw all of a lesson's servers, and return the diagram's lines."""
    servers = cluster.servers.values()
    has_changed = any(entry.type is EntryType.CONFIGURATION for each in servers for entry in each.entries)
    rows = [_row(cluster, server) for server in servers]
    yield from draw_rows(rows, painter, shows_majority=has_changed, may_condense=True)
    for pair in cluster.cut_links:
        yield INDENT + painter.faint(f"({listed(pair)} cannot reach each other)")
    for sender, receiver in cluster.one_way_cuts:
        yield INDENT + painter.faint(f"(messages from {sender} to {receiver} are lost)")


def draw_simplified(cluster: Cluster, painter: Painter, text_so_far: str) -> Iterator[str]:
    """Draw the servers and their values, with only those of Raft's words that ``text_so_far`` contains."""
    heading = "log" if "log" in text_so_far else "data"
    yield INDENT + painter.faint(f"{'server':8}{'state':16}{heading}")
    for server in cluster.servers.values():
        row = _row(cluster, server)
        state = row.role if row.role == DOWN or row.role in text_so_far else "up"
        if row.role == "candidate":
            state = "asks for votes"
        values = [
            f"{value} (committed)" if index <= row.commit and "committed" in text_so_far else value
            for index, (_, value) in enumerate(row.entries, row.base + 1)
            if value != wording.BLANK
        ]
        line = f"{row.name:8}{state:16}{', '.join(values) or '(empty)'}"
        if server.answer is not None:
            line += f"   → answers {server.answer}"
        yield INDENT + (painter.faint(line) if row.role == DOWN else line)


def draw_rows(
    rows: Sequence[Row],
    painter: Painter,
    *,
    shows_majority: bool = False,
    width: int = WIDTH,
    may_condense: bool = False,
) -> Iterator[str]:
    """Return the lines of a diagram.

    For example, ``a`` has committed two entries, and the third is not committed yet::

             role      term  vote  1      2      3
          a  leader       2  a     [1:·]  [2:·]   2:x

    Logs that are too long lose their first entries, unless ``may_condense`` is true and makes them fit.
    """
    names = max(len(row.name) for row in rows)
    roles = max(len(row.role) for row in rows)
    head = f"{'':{names}}  {'role':{roles}}  term  vote  "
    if shows_majority:
        head += "majority  "
    room = width - len(INDENT) - len(head)
    grid: _Grid | _DenseGrid = _Grid(rows, room)
    if may_condense and not grid.shows_all and (dense := _DenseGrid(rows, room)).shows_all:
        grid = dense
    yield INDENT + painter.faint((head + grid.header()).rstrip())
    for row in rows:
        line = f"{row.name:{names}}  {row.role:{roles}}  {row.term:4}  {row.vote or '-':4}  "
        if shows_majority:
            line += f"{row.majority:8}  "
        if row.role == DOWN:
            line = painter.faint(line)
        elif row.role == "leader":
            line = painter.strong(line)
        yield (INDENT + line + grid.line(row, painter)).rstrip()
    if away := [row.name for row in rows if row.is_disconnected]:
        yield INDENT + painter.faint(f"({listed(away)} cannot reach the other servers)")


def _row(cluster: Cluster, server: Server) -> Row:
    node = server.node
    state = node or server.disk.hard_state
    voters = len(node.configuration.voters) if node else 0
    return Row(
        server.name,
        node.role.value if node else DOWN,
        state.term,
        next((each.name for each in cluster.servers.values() if each.id == state.vote), ""),
        server.base_index,
        [(entry.term, wording.content(entry)) for entry in server.entries],
        server.commit,
        server.durable_index,
        server.name in cluster.disconnected,
        f"{majority(voters)} of {voters}" if voters else "",
    )


class _Grid:
    """Aligns the servers' logs, so that entries with the same index are in the same column."""

    def __init__(self, rows: Sequence[Row], width: int) -> None:
        self._cell = max([4, *(len(f"[{term}:{text}]") for row in rows for term, text in row.entries)])
        self._last = max(row.base + len(row.entries) for row in rows)
        shown = max(1, (width + 1) // (self._cell + 1))
        self._first = max(1, self._last - shown + 1)
        self.shows_all = self._first == 1

    def header(self) -> str:
        """Return the header row of log indexes."""
        return " ".join(f" {index:<{self._cell - 1}}" for index in range(self._first, self._last + 1))

    def line(self, row: Row, painter: Painter) -> str:
        """Format one server's log."""
        if 0 < row.base + len(row.entries) < self._first:
            return painter.faint(f"(ends at {row.base + len(row.entries)})")
        cells = []
        if row.base >= self._first:
            width = (row.base - self._first + 1) * (self._cell + 1) - 1
            cells.append("[" + painter.faint(_SNAPSHOT[: width - 2].center(width - 2, "=")) + "]")
        for index, (term, content) in enumerate(row.entries, row.base + 1):
            if index >= self._first:
                text, is_committed = f"{term}:{content}", index <= row.commit
                left, right = (
                    ("(", ")") if index > row.durable else ("[", "]") if is_committed else (" ", " ")
                )
                padding = " " * (self._cell - len(text) - 2)
                cells.append(left + painter.term(term, text, strong=is_committed) + right + padding)
        return " ".join(cells)


class _DenseGrid:
    """A grid for long logs, such as those of figure 7, in which entries share brackets: ``[1:x 1:y]2:z``."""

    def __init__(self, rows: Sequence[Row], width: int) -> None:
        lengths = ([len(f"{term}:{text}") for term, text in row.entries] for row in rows)
        self._cells = [max(column) for column in itertools.zip_longest(*lengths, fillvalue=0)]
        self.shows_all = sum(self._cells) + len(self._cells) + 1 <= width and not any(
            row.base or row.durable < len(row.entries) for row in rows
        )

    def header(self) -> str:
        """Return the header row of log indexes."""
        return "".join(f" {index:<{cell}}" for index, cell in enumerate(self._cells, 1))

    def line(self, row: Row, painter: Painter) -> str:
        """Format one server's log."""
        line = "[" if row.commit else " "
        for index, (term, content) in enumerate(row.entries, 1):
            text = f"{term}:{content}"
            line += painter.term(term, text, strong=index <= row.commit)
            line += ("]" if index == row.commit else " ") + " " * (self._cells[index - 1] - len(text))
        return line
