"""Check a long history in windows, so that memory use hardly depends on the length of the run.

A window consists of several pieces of the file, and shares two of them with the next window.  It reports the
violations from the middle of one overlap to the middle of the next, so each violation has at least one piece
of context on either side.

A window boundary must never look like a violation:

* **A window ends like an interrupted run.**  Requests in flight have an unknown outcome.  A violation counts
  only if later events could not refute it.
* **A window starts with the keys at one revision**, the latest that an earlier piece mentions.  The window
  therefore has the responses and events for all later revisions.  :class:`_Past` adds the few earlier records
  that still matter, including all requests with an unknown outcome.  After eight hours of faults, those take
  about 60 MB and slow the checks down.

A window can miss a violation whose proof needs records that are more than 2 MB apart.  That is almost a
minute, and less with a higher ``--rate``.  For example:

* A watcher or a serializable read lags that far behind, and gets wrong data from that time.
* A request with an unknown outcome is executed twice, with that much time in between.
* A lease ends too early or too late, that long after its last renewal.

Other differences from a short run:

* In each later window, the search for a linearizable order allows a key to start with any value.  It keeps
  each key's result for the whole run, which takes about 15 MB after eight hours.
* Checking stops at the first window with a violation that is not a known etcd bug.  The report's charts and
  figures and the recording show that window, or otherwise the last one.
* If no watcher receives events while writes continue, the window and its memory grow until a watcher catches
  up.
* The check for diverging members, which runs before each of the user's scripts, compares only events that
  arrived within about half a minute of each other.
"""

import math
from collections import Counter
from collections.abc import Callable, Sequence

import attrs

from ..history import (
    OK,
    UNKNOWN,
    Delivery,
    Edges,
    End,
    Fault,
    History,
    Load,
    Operation,
    Record,
    Run,
    Skew,
    Status,
    Unfinished,
    Watch,
    WatchEnd,
)
from ..long_history import WINDOW_PIECES, LongHistory, Piece
from ..model import Compact, Lock, OldRange, Range, Revoke
from . import durability, ledger, totals
from .log import Log, edges_at, last_revision
from .verdict import Violation

OVERLAP_PIECES = 2
"""The number of pieces that a window shares with the next one.

The next window takes over at the start of the last piece.  With 1, it would have no context before that
point, and would miss violations there.
"""
_CHECKED = (Operation, Watch, Delivery, WatchEnd, Status)


@attrs.frozen
class Findings:
    """The results of checking a history.  For a long history, ``log`` covers only the last window checked."""

    violations: list[Violation]
    bugs: dict[Violation, str]
    log: Log
    gaps: Sequence[range] = ()
    notes: tuple[str, ...] = ()


def examine(history: History, find: Callable[[History], Findings]) -> Findings:
    """Apply ``find`` to a history, or to each window of a long one.

    Checking stops at the first window with a violation that is not a known bug.  After a lost write, for
    example, the next window's initial keys are unknown.
    """
    if not isinstance(history, LongHistory):
        return find(history)
    general = find(History(history.records))  # hashes and troubles need no window
    violations: list[Violation] = []
    bugs = dict(general.bugs)
    windows = _Windows(history)
    notes = ["the history is long, so it was checked in windows; see docs/reference/chaos/runs.md#long-runs"]
    while True:
        found = windows.examine_next(find)
        violations += found.violations
        bugs |= found.bugs
        if windows.is_last:
            break
        if any(one not in bugs for one in found.violations):
            notes.append(
                f"left out: the responses after {windows.judged_until:.0f} s, because of the violation"
            )
            break
        windows.move_on(found.log)
        del found  # avoid keeping two windows in memory
    gaps = [*windows.earlier_gaps, *found.log.gaps]
    return Findings(violations + general.violations, bugs, found.log, _joined(gaps), tuple(notes))


def _joined(gaps: Sequence[range]) -> list[range]:
    """Merge the gaps that were split by a window boundary."""
    joined: list[range] = []
    for gap in gaps:
        start = joined.pop().start if joined and joined[-1].stop >= gap.start else gap.start
        joined.append(range(start, gap.stop))
    return joined


class _Windows:
    """A sliding window over a long history."""

    def __init__(self, history: LongHistory) -> None:
        self.judged_until = -math.inf
        self.earlier_gaps: list[range] = []
        self._history = history
        self._past = _Past({name for end in history.of(End) for name in end.watchers})
        self._loaded: list[tuple[Piece, list[Record]]] = []
        self._next = 0

    @property
    def is_last(self) -> bool:
        return self._next == len(self._history.pieces)

    def examine_next(self, find: Callable[[History], Findings]) -> Findings:
        """Read more pieces, and return the violations that this window is responsible for."""
        count = WINDOW_PIECES - min(OVERLAP_PIECES, len(self._loaded))
        for piece in self._history.pieces[self._next : self._next + count]:
            self._loaded.append((piece, list(self._history.read(piece, _CHECKED))))
            self._next += 1
        window = self._window()
        found = find(window)
        since = self.judged_until
        self.judged_until = math.inf if self.is_last else self._loaded[-1][0].begun
        # A request from before the window may have been answered by a state that the window doesn't have.
        earlier = {one.id for one in window.operations if one.invoked <= self._past.until}
        own = [
            one
            for one in found.violations
            # The next window may start from the state after the loss, and would miss it.
            if one.rule == durability.RULE
            or (
                since < (math.inf if one.at is None else one.at) <= self.judged_until
                and not (one.operations and earlier.issuperset(one.operations))
            )
        ]
        return Findings(own, {one: found.bugs[one] for one in own if one in found.bugs}, found.log)

    def move_on(self, log: Log) -> None:
        """Advance the window, by dropping the pieces that it does not share with the next one.

        A piece is dropped only if ``log`` covers its revisions.  So if all watchers lag behind, the window
        grows until one catches up or skips a gap.
        """
        last = log.last
        for piece, records in self._loaded[:-OVERLAP_PIECES]:
            if last_revision(History(records)) > last:
                break
            self._past.take(records, piece.ended)
            del self._loaded[0]
        self._past.settle(log)
        self.earlier_gaps += [gap for gap in log.gaps if gap.start <= self._past.edges.revision]

    def _window(self) -> History:
        last = self._loaded[-1][0]
        kinds = (Run, Fault, Skew, Load, End, Unfinished) if self.is_last else (Run, Fault, Skew)
        records = [
            *(one for one in self._history.records if isinstance(one, kinds)),
            *self._past.records(),
            *(record for _, records in self._loaded for record in records),
            *(attrs.evolve(one, returned=None, outcome=UNKNOWN, answer=None) for one in last.under_way),
        ]
        return History(records, attrs.evolve(self._past.edges, ended=last.ended))


class _Past:
    """A summary of the part of a long history that was already checked, for checking the next window.

    ``awaited`` holds the names of the watchers that must catch up.
    """

    def __init__(self, awaited: set[str]) -> None:
        self.edges = Edges()
        self.until = -math.inf
        self._awaited = awaited
        self._revision = 1
        self._increments: Counter[str] = Counter()
        self._streams: dict[str, Watch] = {}
        self._unsettled: list[Operation] = []
        """Requests that may still take effect at any time, for example after their member's long pause."""
        self._revocations: list[Operation] = []
        """The revocations of leases that still have keys."""
        self._compactions: list[Operation] = []
        """The compaction with the highest revision, if any."""
        self._cancellations: dict[str, WatchEnd] = {}
        """Each watcher's latest cancellation due to a compaction, which explains a gap."""
        self._writes: list[Operation] = []
        """The latest writes to each key, which reveal a loss if the cluster rolls back."""

    def records(self) -> list[Record]:
        """Return the records that the window needs."""
        # Clear the note, so that an increment is not counted twice.
        writes = [attrs.evolve(one, note="") for one in self._writes]
        watchers: list[Record] = [*self._cancellations.values(), *self._streams.values()]
        return [*watchers, *self._unsettled, *self._revocations, *self._compactions, *writes]

    def take(self, records: Sequence[Record], until: float) -> None:
        """Keep the records that still matter from the next piece, which ends at the time ``until``."""
        self.until = until
        piece = History(list(records))
        self._revision = max(self._revision, last_revision(piece))
        self._increments += totals.increments(piece)
        self._writes = ledger.latest_writes([*self._writes, *piece.operations])
        for record in records:
            match record:
                case Watch():
                    self._streams[record.watcher] = record
                case WatchEnd():
                    self._take_end(record)
                case Operation():
                    self._take_operation(record)

    def _take_end(self, end: WatchEnd) -> None:
        if end.compacted:
            self._cancellations[end.watcher] = end
        elif end.watcher not in self._awaited and end.watcher not in self._cancellations:
            self._streams.pop(end.watcher, None)

    def _take_operation(self, one: Operation) -> None:
        match one.request:
            case Range() | OldRange():
                pass
            case Compact():
                self._compactions = [max([*self._compactions, one], key=_compacted_revision)]
            case Lock() if one.outcome != OK and one.was_sent:  # even a refused call may delete its key
                self._unsettled.append(one)
            case _ if one.outcome == UNKNOWN:
                self._unsettled.append(one)
            case Revoke() if one.outcome == OK:
                self._revocations.append(one)

    def settle(self, log: Log) -> None:
        """Compute the next window's initial state from the current window's ``log``."""
        if self.until == -math.inf:
            return
        edges = edges_at(log, self._revision)
        self.edges = attrs.evolve(edges, begun=self.until, increments=dict(self._increments))
        left = {Revoke(kv.lease) for kv in self.edges.keys}
        self._revocations = [one for one in self._revocations if one.request in left]


def _compacted_revision(one: Operation) -> int:
    assert isinstance(one.request, Compact)
    return one.request.revision
