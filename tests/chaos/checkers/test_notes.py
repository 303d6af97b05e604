"""A verdict says what was checked, and what was left out."""

import attrs
import pytest

from chaos.checkers import linearize
from chaos.checkers.judge import judge
from chaos.history import FAILED, FORBIDDEN, UNKNOWN, End, Hash, History, Status
from chaos.model import WHOLE, Compare, Delete, Grant, KeyValue, Put, Range, Store, Txn
from chaos.reports.report import render
from tests.chaos.checkers.test_windows import ROOMY, TINY, busy, saved, verdicts
from tests.chaos.histories import ModelServer, application_run, changed, rules, with_answer


def misread(model: ModelServer, read) -> History:
    return with_answer(model.history(), read, results=((KeyValue(read.request.key, "invented", 2, 2, 1),),))


def test_each_request_is_counted_once_with_its_reason():
    model = ModelServer()
    for request in (
        Put("a", "1"),
        Put("b", "2"),
        Range(WHOLE, WHOLE),
        Range("a", serializable=True),
        Grant(7, 100),
        Put("leased", "3", 7),
        Range("leased"),
        Txn((Compare("counted", "version", "=", 0),), (Put("counted", "4"),)),
        Txn(success=(Put("left", "5"), Put("right", "6"))),
    ):
        model.do(request)
    model.do(Put("a", "7"), outcome=FAILED, happens=False)
    model.do(Delete(WHOLE, WHOLE), outcome=UNKNOWN, happens=False, note=FORBIDDEN)
    verdict = judge(model.history())
    assert verdict.notes == (
        "linearizability search: 3 of 11 requests; 2 keys linearizable, 0 not linearizable, 0 unknown",
        "checked only by revision: 2 requests on 1 key with leases",
        "checked only by revision: 1 request on 1 key whose revisions or versions are compared",
        "checked only by revision: 1 request on 2 keys used together with other keys",
        "not searched: 4 other requests, such as failed calls, serializable reads and renewals",
    )
    assert "3 of 11 requests" in render(model.history(), verdict)


@pytest.mark.parametrize(
    ("request_", "searched"),
    [
        (Range("a"), 1),
        (Range(WHOLE, WHOLE), 1),
        (Txn((Compare("a", "value", "=", "1"),), (Range("a"),)), 1),
        (Txn((Compare("a", "value", "=", "1"),), (Range("a"),), (Delete("a"),)), 2),
        (Put("a", "2"), 2),
    ],
)
def test_a_request_without_a_response_is_searched_only_if_it_may_have_written(request_, searched):
    model = ModelServer()
    model.do(Put("a", "1"))
    model.do(request_, outcome=UNKNOWN, happens=False)
    assert judge(model.history()).notes[0].startswith(f"linearizability search: {searched} of 2 requests")


def overlapping_pairs(key: str) -> ModelServer:
    model = ModelServer()
    for number in range(20):
        model.do(Put(key, str(number)), early=50, late=50)
        model.do(Range(key), early=50, late=50)
    model.now += 100
    model.do(Range(key))
    for number in range(20, 25):
        model.do(Put(key, str(number)), outcome=UNKNOWN)
        model.do(Range(key))
    return model


def test_timed_out_puts_that_were_read_are_tried_before_all_orders_of_earlier_calls():
    assert judge(overlapping_pairs("a").history()).unknown_keys == ()


def test_a_key_that_is_too_hard_is_unknown_and_the_run_passes(monkeypatch):
    monkeypatch.setattr(linearize, "STEPS", 10)
    monkeypatch.setattr(linearize, "STEPS_PER_CALL", 0)
    verdict = judge(overlapping_pairs("hard").history())
    assert verdict.notes == (
        "linearizability search: 0 of 51 requests; 0 keys linearizable, 0 not linearizable, 1 unknown",
        "unknown: 51 requests on 1 key (hard), because the search reached its limit of steps",
    )
    assert (verdict.passed, verdict.unknown_keys) == (True, ("hard",))


def test_all_requests_of_a_busy_key_are_searched():
    model = ModelServer()
    for number in range(3100):
        model.do(Put("a", str(number)))
    read = model.do(Range("a"))
    violations = linearize.KeySearch().check(misread(model, read))
    assert [one.operations for one in violations] == [(read.id,)]


@pytest.mark.parametrize("writes", range(40, 52, 3))
def test_later_windows_are_searched(writes, tmp_path):
    model = busy(ModelServer(), writes)
    model.do(Put("a", "1"))
    read = model.do(Range("a"))
    for verdict in verdicts(saved(misread(busy(model, 30), read), tmp_path), ROOMY):
        assert sum("no order of the operations on a" in one.text for one in verdict.violations) == 1
        assert "1 not linearizable" in verdict.notes[0]
        assert any("a key's first value in a window" in note for note in verdict.notes)


def test_a_lease_from_an_earlier_window_may_delete_its_key(tmp_path):
    model = ModelServer()
    model.do(Put("leased", "1", 7))
    busy(model, 60).do(Range("leased"))
    model.expire(7)
    model.do(Range("leased"))
    assert all(verdict.passed for verdict in verdicts(saved(model.history(), tmp_path), TINY))


def test_a_key_is_unknown_if_a_killed_run_may_lack_its_write():
    model = ModelServer()
    unrecorded = model.do(Put("a", "1"), late=10)
    model.do(Range("a"))
    records = [one for one in changed(model.history(), unrecorded).records if not isinstance(one, End)]
    verdict = judge(History(records))
    assert (verdict.violations, verdict.unknown_keys) == ((), ("a",))
    assert "because the history lacks requests" in verdict.notes[1]
    assert "a missing record" in verdict.notes[2]


def test_a_killed_run_keeps_a_stale_read_although_it_cannot_prove_the_lost_write():
    model = ModelServer()
    model.do(Put("a", "1"))
    before = Store(model.store.keys.values()), model.revision
    model.do(Put("a", "2"))
    model.store, model.revision = before
    model.log.pop()
    for _ in range(3):
        model.do(Range("a"))
    unrecorded = model.do(Range("b"), late=50)
    model.do(Put("c", "3"))
    model.do(Range("c"))
    records = [one for one in changed(model.history(), unrecorded).records if not isinstance(one, End | Hash)]
    assert any("no order of the operations on a" in one.text for one in judge(History(records)).violations)


def test_compactions_that_cannot_be_checked_are_noted():
    run, *rest = ModelServer().history().records
    (note,) = judge(History([attrs.evolve(run, flags=("--auto-compaction-retention=1h",)), *rest])).notes
    assert "really compacted" in note


def test_an_applications_run_that_ends_early_is_noted():
    records = [one for one in application_run().records if not isinstance(one, End)]
    assert any("a missing record" in note for note in judge(History(records)).notes)


def test_hashes_that_cannot_be_compared_are_noted():
    history = ModelServer().history()
    assert judge(history).notes == ()
    first = history.of(Hash)[0]
    (note,) = judge(changed(history, first, attrs.evolve(first, compacted=1))).notes
    assert note.startswith("left out: the hash check")


@pytest.mark.parametrize("is_rusd", [False, True])
def test_the_check_of_elections_is_noted_as_left_out_for_etcd(is_rusd):
    run, *rest = ModelServer().history().records
    history = History([attrs.evolve(run, is_rusd=is_rusd), Status(0, 1.0, 0, 2, 3, 1), *rest])
    assert any("the election check" in note for note in judge(history).notes) != is_rusd


def test_an_applications_requests_are_noted_as_unchecked():
    (note,) = judge(application_run()).notes
    assert note.startswith("left out: the checks of requests")


@pytest.mark.parametrize("request_", [Range("count/a"), Range("account/", "account0")])
def test_an_invented_value_in_place_of_a_number_is_a_violation(request_):
    model = ModelServer()
    assert "totals" in rules(judge(misread(model, model.do(request_))).violations)
