"""In a cluster of the user, unknown clients create revisions and compact them."""

from __future__ import annotations

import pytest

from chaos.checkers.judge import judge
from chaos.history import OK, Delivery, End, History, Operation, Run, Watch, WatchEnd
from chaos.model import PUT, WHOLE, Answer, Event, KeyValue, Put, Range
from tests.chaos.histories import rules

VERSIONS = [KeyValue("a", str(number), 10, 10 * number, number) for number in (1, 2, 3)]


def history_with(read: KeyValue, *, delivered: bool, compacted: int) -> History:
    """Writes at the revisions 10, 20 and 30, a read at 25, and a watcher that may miss the second write."""
    first, second, third = (Event(PUT, one) for one in VERSIONS)
    return History(
        [
            Run(1, 1, 1, (), (), "cluster", endpoints=("http://a:1",)),
            *(
                Operation(
                    kv.mod,
                    1,
                    1,
                    "",
                    Put("a", kv.value),
                    kv.mod,
                    kv.mod + 1,
                    OK,
                    Answer(kv.mod, results=(None,)),
                )
                for kv in VERSIONS
            ),
            Operation(25, 1, 1, "", Range("a"), 25, 26, OK, Answer(25, results=((read,),))),
            Watch("all", 1, 1, WHOLE, WHOLE, 5, 0),
            Delivery("all", 1, 21, 20, (first, second) if delivered else (first,)),
            WatchEnd("all", 1, 27, "", compacted),
            Watch("all", 2, 1, WHOLE, WHOLE, compacted or (21 if delivered else 11), 28),
            Delivery("all", 2, 31, 30, (third,)),
            End(32, 30, ("all",)),
        ]
    )


@pytest.mark.parametrize(("delivered", "compacted"), [(True, 0), (True, 21), (False, 25)])
def test_gaps_are_no_violation_and_hide_no_stale_read(delivered: bool, compacted: int) -> None:
    verdict = judge(history_with(VERSIONS[1], delivered=delivered, compacted=compacted))
    assert verdict.passed
    assert any("from revision 11 on" in note for note in verdict.notes) != delivered
    stale = judge(history_with(VERSIONS[0], delivered=delivered, compacted=compacted))
    assert rules(stale.violations) == {"linearizability"}


def test_only_a_compaction_excuses_a_missing_event() -> None:
    assert "completeness" in rules(judge(history_with(VERSIONS[1], delivered=False, compacted=0)).violations)
