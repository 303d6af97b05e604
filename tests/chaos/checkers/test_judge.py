"""Correct histories pass however their requests overlap.  Each kind of error is caught after any history."""

from collections.abc import Callable

import attrs
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from chaos.checkers.judge import judge
from chaos.history import (
    ALLOWED,
    FAILED,
    FORBIDDEN,
    IMPOSSIBLE,
    MISSED,
    OK,
    STALL,
    UNKNOWN,
    Delivery,
    Fault,
    Hash,
    History,
    Run,
    Status,
    Trouble,
)
from chaos.model import WHOLE, Answer, Compare, Delete, Put, Range, Txn
from tests.chaos.histories import (
    ModelServer,
    changed,
    deliveries,
    everywhere,
    model_servers,
    rules,
    with_answer,
)

few_examples = settings(max_examples=15)


@few_examples
@given(model_servers())
def test_a_correct_servers_history_passes(model: ModelServer) -> None:
    verdict = judge(model.history())
    assert verdict.violations == ()
    assert verdict.line().startswith("PASS")


# -- linearizability ---------------------------------------------------------------------


def stale_read(model: ModelServer) -> History:
    """A read misses a write that was acknowledged before the read was sent."""
    model.do(Put("register/a", "old"))
    early = model.do(Range("register/a"))
    model.do(Put("register/a", "new"))
    read = model.do(Range("register/a"))
    assert early.answer is not None
    return changed(model.history(), read, attrs.evolve(read, answer=early.answer))


def stale_read_with_a_new_revision(model: ModelServer) -> History:
    """A stale read whose response claims to be up to date."""
    model.do(Put("register/a", "old"))
    early = model.do(Range("register/a"))
    model.do(Put("register/a", "new"))
    read = model.do(Range("register/a"))
    assert early.answer is not None
    return with_answer(model.history(), read, results=early.answer.results)


def read_older_than_a_watch_event(model: ModelServer) -> History:
    """Only a watch event, and no response, shows that the read is stale."""
    read_before = model.do(Range("register/a"))
    model.do(Put("register/a", "new"), outcome=UNKNOWN)
    read = model.do(Range("register/a"))
    return changed(model.history(), read, attrs.evolve(read, answer=read_before.answer))


def lost_write(model: ModelServer) -> History:
    """An acknowledged write that appears in no revision."""
    model.do(Put("register/b", "before"))
    lost = model.do(Put("register/a", "lost"), happens=False, outcome=UNKNOWN)
    model.do(Put("register/b", "after"))
    answer = Answer(model.revision + 1, True, (None,))
    answered = attrs.evolve(lost, outcome=OK, returned=lost.invoked + 0.5, answer=answer)
    return changed(model.history(), lost, answered)


def two_writes_with_the_same_revision(model: ModelServer) -> History:
    """Two writes are acknowledged with the same revision."""
    first = model.do(Put("register/a", "one"))
    lost = model.do(Put("register/a", "two"), happens=False, outcome=UNKNOWN)
    answered = attrs.evolve(lost, outcome=OK, returned=lost.invoked + 0.5, answer=first.answer)
    return changed(model.history(), lost, answered)


def write_executed_twice(model: ModelServer) -> History:
    """One request, two changes."""
    put = model.do(Put("register/a", "again"))
    model.do(Put("register/a", "again"))
    return History([record for record in model.history().records if record is not model.operations[put.id]])


def refused_write_that_happened(model: ModelServer) -> History:
    """A write takes effect, although its client was told that it was not executed."""
    model.do(Put("register/a", "refused"), outcome=FAILED)
    return model.history()


def write_before_it_was_sent(model: ModelServer) -> History:
    """The change is in the history before the request is."""
    put = model.do(Put("register/a", "early"))
    late = attrs.evolve(put, invoked=model.now + 5, returned=model.now + 6)
    return changed(model.history(), put, late)


def txn_that_took_the_wrong_branch(model: ModelServer) -> History:
    """The conditions hold, but the response says that they don't."""
    model.do(Put("register/a", "x"))
    compare = Compare("register/a", "value", "=", "x")
    txn = model.do(Txn((compare,), (Range("register/a"),), (Range("register/a"),)))
    return with_answer(model.history(), txn, succeeded=False)


def half_applied_txn(model: ModelServer) -> History:
    """One of a transaction's two puts is missing."""
    model.do(Txn((), (Put("pair/a", "x"), Put("pair/b", "x"))))
    revision = model.revision

    def half(delivery: Delivery) -> Delivery:
        if delivery.revision != revision:
            return delivery
        return attrs.evolve(delivery, events=delivery.events[:1])

    return everywhere(model.history(), half)


def deletion_with_a_wrong_count(model: ModelServer) -> History:
    """One key is deleted, but the response says two."""
    model.do(Put("register/a", "x"))
    delete = model.do(Delete("register/a"))
    return with_answer(model.history(), delete, results=(2,))


def hole_in_the_log(model: ModelServer) -> History:
    """An acknowledged write that no watcher received."""
    model.do(Put("register/a", "x"))
    revision = model.revision
    model.do(Put("register/a", "y"))
    return everywhere(model.history(), lambda one: None if one.revision == revision else one)


@pytest.mark.parametrize(
    "mistake",
    [
        stale_read,
        stale_read_with_a_new_revision,
        read_older_than_a_watch_event,
        lost_write,
        two_writes_with_the_same_revision,
        write_executed_twice,
        refused_write_that_happened,
        write_before_it_was_sent,
        txn_that_took_the_wrong_branch,
        half_applied_txn,
        deletion_with_a_wrong_count,
        hole_in_the_log,
    ],
    ids=lambda mistake: mistake.__name__,
)
def test_a_mistake_is_caught_after_any_history(mistake: Callable[[ModelServer], History]) -> None:
    @settings(few_examples, max_examples=5)
    @given(model_servers(max_requests=12))
    def holds(model: ModelServer) -> None:
        model.now += 10  # so that no earlier request overlaps with the mistake
        assert rules(judge(mistake(model)).violations) & {"linearizability", "completeness", "durability"}

    holds()


def test_an_unknown_write_may_have_happened_or_not() -> None:
    for happens in (True, False):
        model = ModelServer()
        model.do(Put("register/a", "x"), outcome=UNKNOWN, happens=happens)
        model.do(Range("register/a"))
        assert judge(model.history()).passed


def test_an_unknown_write_may_happen_much_later() -> None:
    model = ModelServer()
    model.do(Put("register/a", "x"), outcome=UNKNOWN, early=50)
    assert judge(model.history()).passed


def test_two_unknown_deletions_explain_two_steps_but_not_three() -> None:
    model = ModelServer()
    for number in range(3):
        model.do(Put("register/a", f"{number}"))
        model.do(Delete("register/a"), outcome=UNKNOWN)
    assert judge(model.history()).passed
    fewer = History([one for one in model.history().records if one is not model.operations[-1]])
    assert rules(judge(fewer).violations) == {"linearizability"}


def test_a_serializable_read_may_be_stale_but_not_invented() -> None:
    model = ModelServer()
    model.do(Put("register/a", "old"))
    early = model.do(Range("register/a", serializable=True))
    model.do(Put("register/a", "new"))
    read = model.do(Range("register/a", serializable=True))
    stale = changed(model.history(), read, attrs.evolve(read, answer=early.answer))
    assert judge(stale).passed
    assert not judge(with_answer(model.history(), read, results=((),))).passed


def test_requests_are_executed_only_with_permission() -> None:
    model = ModelServer()
    model.do(Put("register/a", "x"), note=FORBIDDEN, outcome=FAILED, happens=False)
    model.do(Put("register/a", "x"), note=FORBIDDEN, outcome=UNKNOWN, happens=False)
    assert judge(model.history()).passed
    model.do(Range("register/a"), note=FORBIDDEN)
    assert rules(judge(model.history()).violations) == {"access"}
    model = ModelServer()
    refused = model.do(Put("register/a", "x"), note=ALLOWED, outcome=FAILED, happens=False)
    assert judge(model.history()).passed
    denied = attrs.evolve(refused, error="PERMISSION_DENIED: etcdserver: permission denied")
    assert rules(judge(changed(model.history(), refused, denied)).violations) == {"access"}
    model = ModelServer()
    model.do(Put("register/a", "x"), note=FORBIDDEN, outcome=UNKNOWN)
    assert rules(judge(model.history()).violations) == {"linearizability"}


# -- agreement, hashes, recovery -------------------------------------------------------------


@given(st.integers(0, 3))
def test_members_that_report_different_changes_are_caught(which: int) -> None:
    model = ModelServer()
    for number in range(4):
        model.do(Put("register/a", f"{number}"))
    received = deliveries(model.history(), "all@n1")[which]
    event = received.events[0]
    other = attrs.evolve(event, kv=attrs.evolve(event.kv, value="else"))
    history = model.history()
    received = deliveries(history, "all@n1")[which]
    assert "agreement" in rules(
        judge(changed(history, received, attrs.evolve(received, events=(other,)))).violations
    )


def test_hashes_that_differ_are_caught_unless_compacted_differently() -> None:
    history = ModelServer().history()
    first = history.of(Hash)[0]
    assert rules(judge(changed(history, first, attrs.evolve(first, hash=7))).violations) == {"hash"}
    assert judge(changed(history, first, attrs.evolve(first, hash=7, compacted=1))).passed


def test_two_leaders_in_one_term_are_caught() -> None:
    history = history_of("rusd")
    said = [Status(0, 1.0, 0, 5, 1, 1), Status(1, 1.0, -1, 5, 1, 1), Status(1, 2.0, 0, 5, 1, 1)]
    assert judge(History([*history.records, *said])).passed
    other = [*said, Status(1, 3.0, 1, 6, 1, 1)]
    assert judge(History([*history.records, *other])).passed
    two = [*other, Status(0, 4.0, 0, 6, 1, 1)]
    assert rules(judge(History([*history.records, *two])).violations) == {"election"}


def test_etcd_may_report_a_new_leader_with_the_previous_term() -> None:
    """This lasts until it applies an entry of the new term.  3.5.1 does it on every leadership transfer."""
    said = [Status(1, 1.0, 2, 11, 212, 1), Status(1, 2.0, 0, 11, 214, 1), Status(1, 3.0, 0, 12, 216, 1)]
    assert judge(History([*history_of("etcd").records, *said])).passed


def history_of(server: str) -> History:
    """Return a correct history of a server with the given name."""
    history = ModelServer().history()
    run = history.of(Run)[0]
    return changed(history, run, attrs.evolve(run, server=server))


def test_a_cluster_that_does_not_recover_fails() -> None:
    history = ModelServer().history()
    assert not judge(History([*history.records, Trouble(1.0, "gone", fatal=True)])).passed
    assert judge(History([*history.records, Trouble(1.0, "noticed")])).passed


def test_a_truncated_history_does_not_pass() -> None:
    records = ModelServer().history().records
    assert judge(History(records[:1])).word == "NOT TESTED"


def test_the_result_line_names_only_faults_that_happened() -> None:
    history = ModelServer().history()
    run = history.of(Run)[0]
    history = changed(history, run, attrs.evolve(run, faults=("bad-disk", "kill", "pause")))
    faults = [Fault("kill", 1.0, 2.0, "kill -9 n0"), Fault("bad-disk", 1.0, 1.0, IMPOSSIBLE)]
    faults += [Fault(STALL, 3.0, 5.0), Fault("compact", 1.0, 2.0, f"{MISSED}: 0 compactions")]
    assert " faults=none:" in judge(history).line()
    assert " faults=kill:" in judge(History([*history.records, *faults])).line()


def test_requests_are_not_checked_in_a_run_with_an_application() -> None:
    history = refused_write_that_happened(ModelServer())
    run = history.of(Run)[0]
    assert not judge(history).passed
    assert judge(changed(history, run, attrs.evolve(run, application=True))).passed


def test_the_result_line_names_the_settings_and_the_violated_rule() -> None:
    line = judge(stale_read(ModelServer())).line()
    assert line.startswith("FAIL model nodes=2 seed=1")
    assert "linearizability" in line
    assert "\n" not in line


def test_everything_can_be_read_at_once() -> None:
    model = ModelServer()
    model.do(Put("register/a", "x"))
    model.do(Put("register/b", "y"))
    model.do(Range(WHOLE, WHOLE))
    assert judge(model.history()).passed


def test_a_repeated_problem_is_reported_once() -> None:
    troubles = [Trouble(1.0, "n0 exited"), Trouble(2.0, "n1 exited"), Trouble(3.0, "n0 exited")]
    assert judge(History(list(troubles))).troubles == ("2 times: n0 exited", "n1 exited")
    troubles = [Trouble(1.0, "n0 exited: index 7 at 0xc0f1"), Trouble(2.0, "n0 exited: index 12 at 0x5a")]
    assert judge(History(list(troubles))).troubles == ("2 times: n0 exited: index 7 at 0xc0f1",)


def test_an_impossible_fault_is_reported_and_proves_nothing_on_its_own() -> None:
    records = [*ModelServer().history().records, Fault("power-loss", 1.0, 1.0, f"{IMPOSSIBLE}: io_uring", 1)]
    verdict = judge(History(records))
    assert verdict.word == "NOT TESTED"
    assert verdict.refusals == (f"power-loss was {IMPOSSIBLE}: io_uring",)
    assert judge(History([*records, Fault("kill", 1.0, 2.0, "kill -9 n0", 2)])).passed
