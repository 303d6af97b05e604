"""A history that stays on disk because it is too large to fit in memory.

A history consists almost entirely of requests, events and statuses.  :class:`LongHistory` reads them on
demand, a few pieces of the file at a time.  :mod:`chaos.checkers.windows` checks it the same way.
"""

import math
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path

import attrs

from .history import (
    FREQUENT,
    Call,
    Cut,
    Delivery,
    Edges,
    End,
    Fault,
    FormatError,
    History,
    Life,
    Operation,
    Output,
    Record,
    Status,
    Traffic,
    Trouble,
    Watch,
    WatchEnd,
    from_line,
    is_ignored,
    read,
)

PIECE_BYTES = 2_000_000
"""The size of a piece of the file.  With default settings, this is a little less than a minute of a run."""
WINDOW_PIECES = 6
"""The number of pieces in memory at a time.  Together they need about 50 MB."""


@attrs.define
class Piece:
    """A range of whole lines in the history file.

    It starts at the byte ``offset``, which is line number ``first_line``, and ``lines`` is its length.  It
    covers the time from ``begun`` to ``ended``.  ``watches`` are the streams that were open at its start.
    ``under_way`` are the operations that were sent before its end, but are recorded in a later piece.
    """

    offset: int
    first_line: int
    begun: float
    watches: tuple[Watch, ...] = ()
    lines: int = 0
    ended: float = math.inf
    under_way: list[Operation] = attrs.Factory(list)


@attrs.define(kw_only=True)
class LongHistory(History):
    """A history that is read from ``file`` on demand.  ``records`` omits the types in ``FREQUENT``."""

    file: Path
    pieces: list[Piece]
    counts: Counter[tuple[str, str]]

    def of[R](self, kind: type[R]) -> list[R]:
        """Return all records of one type.  For a frequent type, prefer :meth:`each`."""
        return list(self.each(kind))

    def each[R](self, kind: type[R]) -> Iterator[R]:
        if kind not in FREQUENT:
            return super().each(kind)
        found = (record for piece in self.pieces for record in self.read(piece, (kind,)))
        return (record for record in found if isinstance(record, kind))

    def count_operations(self) -> Counter[tuple[str, str]]:
        return self.counts

    def read(self, piece: Piece, kinds: Sequence[type] = FREQUENT) -> Iterator[Record]:
        """Yield the records of these ``kinds`` in ``piece``.  Raises :class:`FormatError`."""
        beginnings = tuple(map(_beginning, kinds))
        with self.file.open("rb") as lines:
            lines.seek(piece.offset)
            for number, line in zip(range(piece.lines), lines, strict=False):
                if line.startswith(beginnings):
                    yield _parse(line, piece.first_line + number)

    def around(self, at: float | None) -> History:
        time = math.inf if at is None else at
        position = next(position for position, piece in enumerate(self.pieces) if time <= piece.ended)
        stop = min(len(self.pieces), max(WINDOW_PIECES, position + 2))
        pieces = self.pieces[stop - WINDOW_PIECES : stop]
        begun, ended = pieces[0].begun, pieces[-1].ended
        frequent = [*pieces[0].watches, *(record for piece in pieces for record in self.read(piece))]
        return History(frequent + _within(self.records, begun, ended), Edges(begun, ended))


def load(file: Path, piece_bytes: int = PIECE_BYTES) -> History:
    """Load the history in ``file``, as a :class:`LongHistory` unless it fits in one in-memory window.

    Raises :class:`FormatError`.
    """
    if file.stat().st_size > WINDOW_PIECES * piece_bytes and _is_as_recorded(file):
        history = _survey(file, piece_bytes)
        if len(history.pieces) > WINDOW_PIECES:
            return history
    with file.open(encoding="utf-8-sig") as lines:
        return read(lines)


def _beginning(kind: type) -> bytes:
    """Return the line prefix for a record type.  Matching it is 100 times as fast as parsing the line."""
    return b'{"record":"%b",' % kind.__name__.encode()


def _is_as_recorded(file: Path) -> bool:
    """Return False if another program reformatted the file, so that its lines can't be matched by prefix."""
    with file.open("rb") as lines:
        return all(
            line.startswith(b'{"record":"') or line.isspace() for line in lines if line.endswith(b"\n")
        )


def _parse(line: bytes, number: int) -> Record:
    try:
        return from_line(line.decode())
    except FormatError as error:
        raise FormatError(f"line {number}: {error}") from error


def _survey(file: Path, piece_bytes: int) -> LongHistory:
    """Read the file once, to divide it into pieces, count the operations and keep the rare records."""
    history = LongHistory(file=file, pieces=[Piece(0, 1, 0.0)], counts=Counter())
    streams: dict[str, Watch] = {}
    offset, latest, has_ended = 0, 0.0, False
    delivery = _beginning(Delivery)
    with file.open("rb") as lines:
        for number, line in enumerate(lines, 1):
            is_record = not is_ignored(line.decode())
            if not is_record and not line.isspace():
                break  # the run was killed
            piece = history.pieces[-1]
            piece.lines += 1
            offset += len(line)
            is_full = offset - piece.offset >= piece_bytes
            if not is_record or (line.startswith(delivery) and not is_full):
                continue
            match record := _parse(line, number):
                case Operation():
                    _take_operation(history, record)
                case Watch():
                    streams[record.watcher] = record
                case WatchEnd():
                    streams.pop(record.watcher, None)
                case End():
                    has_ended = True  # the last window must include all events received by then
            if not isinstance(record, FREQUENT):
                history.records.append(record)
            elif (at := _recorded_at(record)) >= latest:
                latest = at
                if is_full and at > piece.begun and not has_ended:
                    piece.ended = at
                    history.pieces.append(Piece(offset, number + 1, at, tuple(streams.values())))
    return history


def _take_operation(history: LongHistory, operation: Operation) -> None:
    history.counts[operation.workload, operation.outcome] += 1
    position = len(history.pieces) - 2
    while position >= 0 and operation.invoked <= history.pieces[position].ended:
        history.pieces[position].under_way.append(operation)
        position -= 1


def _recorded_at(record: Record) -> float:
    """Return when a frequent record was written, or -inf if unknown, as for an unanswered operation."""
    match record:
        case Operation(returned=float(at)) | Call(ended=at) | Traffic(closed=at):
            return at
        case Watch() | Delivery() | WatchEnd() | Status():
            return record.at
    return -math.inf


def _within(records: Sequence[Record], begun: float, ended: float) -> list[Record]:
    """Return the records that are needed to draw the period from ``begun`` to ``ended``.

    ``records`` are the infrequent records of the whole run.  The result starts with the state of the members
    and the network at the beginning of the period.
    """
    states: dict[int | None, Record] = {}
    chosen: list[Record] = []
    for record in records:
        match record:
            case Life() if record.at < begun:
                states[record.member] = attrs.evolve(record, at=begun)
            case Cut() if record.at < begun:
                states[None] = attrs.evolve(record, at=begun)
            case Life() | Cut() | Output() | Trouble() | End() if not begun <= record.at <= ended:
                pass
            case Fault() if record.ended < begun or record.begun > ended:
                pass
            case _:
                chosen.append(record)
    return [*states.values(), *chosen]
