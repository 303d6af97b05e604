"""A violation is dated to when it became provable, so that no earlier fault is ruled out as its cause."""

import attrs
import pytest

from chaos.checkers import hashes, lease, linearize, log, replay, totals, watch
from chaos.checkers.judge import judge
from chaos.history import FAILED, IMPOSSIBLE, MISSED, STALL, UNKNOWN, Delivery, Fault, Hash, History, Watch
from chaos.model import Grant, Put, Range
from chaos.reports.report import headline, render
from chaos.workloads.keys import COUNTERS
from tests.chaos.histories import ModelServer, changed, everywhere, rules, with_answer

LATE = 50.0


def delivered_late(history: History) -> History:
    return everywhere(history, lambda one: attrs.evolve(one, at=LATE))


def forgetful() -> History:
    """A server acknowledges a write, loses it at second 4, and then gives its revision to another write."""
    before, after = ModelServer(), ModelServer(now=5.0)
    before.do(Put("register/a", "lost"))
    second = attrs.evolve(after.do(Put("register/b", "new")), id=2)
    return History([*before.history().records, second])


def test_a_lost_write_is_reported_with_a_time_after_the_fault() -> None:
    history = History([*forgetful().records, Fault("power-loss", 4.0, 5.0, "n0 lost power", 1)])
    verdict = judge(history)
    assert {one.at for one in verdict.violations} == {6.4}
    assert headline(history, verdict).startswith("An acknowledged write was lost")
    assert "No fault" not in render(history, verdict)


def test_the_first_screen_says_how_much_was_lost_and_with_which_flags() -> None:
    run, *rest = forgetful().records
    history = History([attrs.evolve(run, flags=("--unsafe-no-fsync",)), *rest])
    screen = render(history, judge(history)).partition("</header>")[0]
    assert "The cluster rolled back by at least 1 revision:" in screen
    assert "--unsafe-no-fsync" in screen


def test_a_wrong_revision_or_a_stale_read_is_not_a_lost_write() -> None:
    model = ModelServer()
    old = model.do(Range("register/a"))
    model.do(Put("register/a", "1"))
    write, read = model.do(Put("register/a", "2")), model.do(Range("register/a"))
    stale = changed(model.history(), read, attrs.evolve(read, answer=old.answer))
    for history in (with_answer(model.history(), write, revision=2), stale):
        assert rules(judge(history).violations) == {"linearizability"}


@pytest.mark.parametrize(
    ("fault", "said"),
    [
        (Fault(STALL, 2.0, 4.0, "the tool stalled"), "No fault had started"),
        (Fault("compact", 2.0, 4.0, f"{MISSED}: 0 compactions", 1), "No fault is known"),
        (Fault("clock", 2.0, 2.0, IMPOSSIBLE, 1), "No fault is known"),
    ],
)
def test_the_report_lists_faults_without_an_effect_separately(fault: Fault, said: str) -> None:
    history = History([*forgetful().records, fault])
    page, _, rest = render(history, judge(history)).partition("Not counted as faults")
    assert said in page
    assert fault.detail not in page
    assert fault.detail in rest


def test_a_wrong_response_is_dated_by_the_changes_that_contradict_it() -> None:
    model = ModelServer()
    write, read = model.do(Put("register/a", "1")), model.do(Range("register/a"))
    other = changed(model.history(), write, attrs.evolve(write, request=Put("register/a", "2")))
    for history in map(delivered_late, (other, with_answer(model.history(), read, results=((),)))):
        assert {one.at for one in replay.replay(history, log.build(history)).violations} == {LATE}


def test_a_write_that_took_effect_is_wrong_only_once_it_was_refused() -> None:
    model = ModelServer()
    model.do(Put(COUNTERS[0], "1"), outcome=FAILED, late=LATE - 1, note="add")
    model.do(Range(COUNTERS[0]))
    history = model.history()
    replayed = replay.replay(history, log.build(history)).violations
    for found in (replayed, linearize.KeySearch().check(history), totals.check(history)):
        assert [one.at for one in found] == [LATE]


def test_a_write_that_was_executed_twice_is_dated_by_the_second_time() -> None:
    model = ModelServer()
    model.do(Put("register/a", "1"), outcome=UNKNOWN)
    again = model.do(Put("register/a", "1"))
    history = changed(model.history(), again)
    assert [one.at for one in replay.replay(history, log.build(history)).violations] == [2.1]


def test_a_wrong_event_is_dated_by_the_correct_one() -> None:
    model = ModelServer()
    model.do(Put("register/a", "1"))
    (event,) = model.log[0][1]
    wrong = attrs.evolve(event, kv=attrs.evolve(event.kv, value="2"))
    own = [Watch("one", 1, 0, "register/a", "", 2, 0.0), Delivery("one", 1, 1.1, 2, (wrong,))]
    history = History([*own, *delivered_late(model.history()).records])
    assert [one.at for one in watch.check(history, log.build(history))] == [LATE]


def test_an_early_lease_expiry_is_dated_by_the_response_that_promised_its_ttl() -> None:
    model = ModelServer()
    model.do(Grant(7, 60), ttl=60, late=LATE - 1)
    model.do(Put("lease/a", "1", 7))
    ends, history = {7: model.expire(7)}, model.history()
    assert [one.at for one in lease.check(history, log.build(history), ends)] == [LATE]


def test_a_hash_mismatch_is_dated_by_the_later_hash() -> None:
    (found,) = hashes.check(History([Hash(0, 1.0, 5, 1, -1), Hash(1, LATE, 5, 2, -1)]))
    assert found.at == LATE
