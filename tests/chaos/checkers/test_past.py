"""Reads of old revisions."""

import pytest

from chaos.checkers.judge import judge
from chaos.history import FAILED, OK, UNKNOWN, Operation
from chaos.model import Answer, Compact, KeyValue, OldRange, Put
from tests.chaos.histories import ModelServer, rules

COMPACTED = "OUT_OF_RANGE: etcdserver: mvcc: required revision has been compacted"


@pytest.mark.parametrize(
    ("keys", "compacted", "is_right"),
    [
        ((KeyValue("k", "old", 2, 2, 1),), 0, True),
        ((KeyValue("k", "new", 2, 3, 2),), 0, False),
        ((), 3, False),
        (None, 3, True),
        (None, 2, False),
    ],
)
def test_a_read_gets_the_old_state_or_is_refused_after_a_compaction(
    keys: tuple[KeyValue, ...] | None, compacted: int, is_right: bool
) -> None:
    model = ModelServer()
    model.do(Put("k", "old"))
    model.do(Put("k", "new"))
    model.do(Compact(compacted), outcome=UNKNOWN, happens=False)
    outcome = (FAILED, None, COMPACTED) if keys is None else (OK, Answer(3, results=(keys,)), "")
    history = model.history()
    history.records.append(Operation(9, 1, 0, "test", OldRange("k", "", 2), 8.0, 9.0, *outcome))
    assert rules(judge(history).violations) == (set() if is_right else {"past"})
