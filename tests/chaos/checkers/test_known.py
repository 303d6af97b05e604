"""Known etcd bugs are named and can be accepted, and hide no other failure."""

import attrs
import pytest

from chaos.checkers.judge import judge
from chaos.checkers.known import BUGS
from chaos.faults import FAULTS
from chaos.history import ACCEPTED, FAILED, UNKNOWN, VIOLATED, Fault, History, Operation, Trouble
from chaos.model import Compare, Delete, Grant, Lock, Put, Range, Txn
from tests.chaos.histories import ModelServer, changed, with_answer


def stale(*actions):
    model = ModelServer()
    model.do(Put("a", "1"))
    model.do(Put("b", "1"))
    read = model.do(Txn((Compare("a", "mod", "=", 2),), actions))
    return with_answer(model.history(), read, revision=2)


def second_holder(*, loses_key, is_campaign=True):
    model, loser = ModelServer(), Lock("lock", 2, is_campaign=is_campaign)
    model.do(Lock("lock", 1, is_campaign=is_campaign))
    model.do(loser, late=5.0)
    if loses_key:
        model.do(Delete(loser.key))
    return model.history()


def early_end(fault):
    model = ModelServer()
    model.do(Grant(1, 60), ttl=60)
    model.do(Put("a", "1", 1))
    model.expire(1)
    return History([*model.history().records, Fault(fault, 2.2, 2.8)])


def judged(history, *more, **settings):
    run = history.records[0]
    return judge(changed(history, run, attrs.evolve(run, **settings), *more))


@pytest.mark.parametrize(
    ("bug", "history"),
    [
        ("STALE_COMPARISON", stale()),
        ("LOST_PLACE", second_holder(loses_key=True)),
        ("EXPIRED_WAITER", second_holder(loses_key=True, is_campaign=False)),
        ("OLD_TIMERS", early_end("pause")),
        (
            "OLD_TOKEN",
            History([*ModelServer().history().records, Trouble(0.5, "served", True, "state", "OLD_TOKEN")]),
        ),
    ],
)
def test_a_known_bug_passes_only_on_etcd_and_if_it_is_allowed(bug, history):
    outcome, detail, _ = judged(history, allowed=("SHARED_KEY",)).outcome("")
    assert (outcome, f"--allow {bug} accepts" in detail) == (VIOLATED, True)
    allowed = judged(history, allowed=(bug,))
    assert (allowed.word, allowed.outcome("")[0]) == ("PASS", ACCEPTED)
    assert allowed.line().endswith("no violation other than known bugs")
    assert judged(history, allowed=BUGS, is_rusd=True).word == "FAIL"


@pytest.mark.parametrize("history", [stale(Range("a")), second_holder(loses_key=False), early_end("kill")])
def test_a_similar_failure_is_not_known(history):
    outcome, detail, _ = judged(history, allowed=BUGS).outcome("")
    assert (outcome, detail.splitlines()[-1]) == (VIOLATED, "not a known bug in etcd 3.7.5")


def test_a_new_fault_that_stalls_a_member_explains_old_timers(monkeypatch):
    monkeypatch.setitem(FAULTS, "freeze", attrs.evolve(FAULTS["pause"], name="freeze"))
    assert judged(early_end("freeze"), allowed=("OLD_TIMERS",)).passed


SILENT = Operation(90, 90, 1, "probe", Range("p"), 2.0, None, UNKNOWN)
REFUSED = Operation(91, 91, 1, "probe", Range("p"), 2.3, 2.4, FAILED, error="no connection", was_sent=False)
LOGGED_OUT = attrs.evolve(REFUSED, error="invalid auth token", was_sent=True)


@pytest.mark.parametrize("scripts", [[], [Fault("pause", 2.2, 2.8)], [Fault("script", 1, 60)]])
@pytest.mark.parametrize(
    ("reads", "word"),
    [([SILENT], "PASS"), ([SILENT, LOGGED_OUT], "PASS"), ([SILENT, REFUSED], "FAIL"), ([LOGGED_OUT], "FAIL")],
)
def test_on_the_users_cluster_only_the_clients_reveal_a_pause(scripts, reads, word):
    history = History([*early_end("").records[:-1], *scripts, *reads])
    assert judged(history, allowed=("OLD_TIMERS",), endpoints=("http://a:1",)).word == word


@pytest.mark.parametrize("allowed", [(), BUGS])
def test_a_known_bug_does_not_hide_a_later_failure(allowed):
    verdict = judged(stale(), Trouble(9.0, "n0 exited", True, "exit"), allowed=allowed)
    more = "" if allowed else "\n… and 1 more violation; see the report"
    assert verdict.outcome("") == (VIOLATED, f"n0 exited\nnot a known bug in etcd 3.7.5{more}", "exit")


@pytest.mark.parametrize(("calls", "word"), [(1, "FAIL"), (2, "PASS")])
def test_the_key_of_a_lock_may_be_written_again_only_if_calls_share_it(calls, word):
    model, lock = ModelServer(), Lock("lock", 1)
    for _ in range(calls):
        model.do(Delete(lock.key))
        model.do(lock, late=9.0)
    rewrite = model.do(Put(lock.key, "", 1))
    assert judge(changed(model.history(), rewrite)).word == word
