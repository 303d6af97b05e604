"""Leases that end too early or too late or are renewed after ending, and locks with the wrong holder."""

import attrs

from chaos.checkers import judge as judging
from chaos.checkers import lease, log
from chaos.checkers.judge import judge
from chaos.history import OK, UNKNOWN, Fault, History, Status
from chaos.model import Compare, Grant, KeepAlive, Lock, Put, Range, Revoke, Txn, Unlock
from chaos.reports.report import render
from tests.chaos.histories import ModelServer, changed, rules

LEASE = 0x17


def leased(ttl: int = 10) -> ModelServer:
    """A lease with two keys."""
    model = ModelServer()
    model.do(Grant(LEASE, ttl), ttl=ttl)
    model.do(Put("leased/x", "1", LEASE))
    model.do(Put("leased/y", "1", LEASE))
    return model


def test_a_lease_that_runs_out_in_time_is_fine() -> None:
    model = leased()
    model.expire(LEASE, after=11)
    assert judge(model.history()).passed


def test_a_lease_that_ends_too_early_is_caught() -> None:
    model = leased()
    model.expire(LEASE, after=5)
    verdict = judge(model.history())
    assert rules(verdict.violations) == {"lease"}
    assert "before its TTL of 10 s ran out" in verdict.violations[0].text
    first_screen = render(model.history(), verdict).partition("</header>")[0]
    assert "A lease ended too early" in first_screen
    assert "grant lease 17 with a TTL of 10 s" in first_screen


def test_rounded_times_do_not_make_a_lease_look_early() -> None:
    history = leased().history()
    seen = {4: history.operations[0].invoked + 10 - 1e-6}
    assert lease.check(history, log.Log(seen=seen), {LEASE: 4}) == []


def test_a_renewal_counts_from_when_it_was_sent() -> None:
    model = leased()
    model.do(KeepAlive(LEASE), ttl=10, early=0.4)
    model.expire(LEASE, after=9.5)  # delivered 0.1 s later: 10 s after the renewal was sent
    assert judge(model.history()).passed
    model = leased()
    model.do(KeepAlive(LEASE), ttl=10, early=0.4)
    model.expire(LEASE, after=9)
    assert rules(judge(model.history()).violations) == {"lease"}


def test_an_unanswered_renewal_promises_nothing() -> None:
    model = leased()
    model.do(KeepAlive(LEASE), ttl=10, outcome=UNKNOWN)
    model.expire(LEASE, after=8)
    assert judge(model.history()).passed


def test_a_revoked_lease_may_end_at_any_time() -> None:
    for outcome in (OK, UNKNOWN):
        model = leased()
        model.do(Revoke(LEASE), outcome=outcome)
        assert judge(model.history()).passed


def test_a_renewal_after_the_end_is_caught() -> None:
    model = leased()
    model.expire(LEASE, after=12)
    model.do(KeepAlive(LEASE), ttl=10)
    assert rules(judge(model.history()).violations) == {"lease"}
    model = leased()
    model.expire(LEASE, after=12)
    model.do(KeepAlive(LEASE), ttl=0)
    assert judge(model.history()).passed


def test_a_key_that_survives_its_revoked_lease_is_caught() -> None:
    model = leased()
    revoke = model.do(Revoke(LEASE), happens=False, outcome=UNKNOWN)
    answered = attrs.evolve(revoke, outcome=OK, returned=model.now, answer=model.operations[-2].answer)
    assert rules(judge(changed(model.history(), revoke, answered)).violations) == {"lease"}


def test_a_lease_that_loses_only_some_of_its_keys_is_caught() -> None:
    model = leased()
    model.store.keys["leased/y"] = attrs.evolve(model.store.keys["leased/y"], lease=0)
    model.expire(LEASE, after=20)
    assert rules(judge(model.history()).violations) == {"linearizability"}


def test_a_lease_that_expires_late_is_caught_unless_there_was_a_fault() -> None:
    model = leased(ttl=2)
    model.expire(LEASE, after=40)
    history = model.history()
    assert rules(judge(history).violations) == {"lease"}
    assert judge(History([*history.records, Fault("pause", 10, 11)])).passed


# -- locks ---------------------------------------------------------------------------------------


def guarded(key: str, value: str) -> Txn:
    """The write that a lock's holder makes."""
    return Txn((Compare(key, "create", ">", 0),), (Put("guarded/value", value),), (Range(key),))


def test_a_lock_that_is_handed_over_is_fine() -> None:
    model = ModelServer()
    first = model.do(Lock("lock", 1))
    assert first.answer is not None
    model.do(guarded(first.answer.key, "a"), note=f"guard:{first.answer.key}")
    model.do(Unlock(first.answer.key))
    model.do(guarded(first.answer.key, "too late"), note=f"guard:{first.answer.key}")
    second = model.do(Lock("lock", 2))
    assert second.answer is not None
    model.do(guarded(second.answer.key, "b"), note=f"guard:{second.answer.key}")
    assert judge(model.history()).passed


def test_a_write_under_a_lost_lock_is_caught() -> None:
    model = ModelServer()
    lock = model.do(Lock("lock", 1))
    assert lock.answer is not None
    key = lock.answer.key
    model.do(Unlock(key))
    # The server forgets to check the condition.
    unguarded = model.do(Put("guarded/value", "fenced off"))
    write = attrs.evolve(unguarded, request=guarded(key, "fenced off"), note=f"guard:{key}")
    found = rules(judge(changed(model.history(), unguarded, write)).violations)
    assert found == {"linearizability", "lock"}


def test_a_write_by_a_client_waiting_for_the_lock_is_caught() -> None:
    model = ModelServer()
    model.do(Lock("lock", 1))
    waiting = model.do(Lock("lock", 2), outcome=UNKNOWN)
    model.do(guarded("lock/2", "x"), note="guard:lock/2")
    assert rules(judge(model.history()).violations) == {"lock"}
    assert waiting.answer is None


def test_two_holders_at_once_are_caught() -> None:
    model = ModelServer()
    model.do(Lock("lock", 1))
    model.do(Lock("lock", 2))  # granted, although the first key still exists
    assert rules(judge(model.history()).violations) == {"lock"}


def test_a_lock_granted_before_it_was_free_is_caught() -> None:
    model = ModelServer()
    first = model.do(Lock("lock", 1))
    assert first.answer is not None
    model.do(Lock("lock", 2))  # answered here
    model.do(Put("other", "x"))
    model.do(Unlock(first.answer.key))  # but free only now, after a write that was sent after the response
    assert rules(judge(model.history()).violations) == {"lock"}


def test_only_leases_known_to_have_ended_are_checked() -> None:
    model = leased()
    model.do(Txn((), ()), outcome=UNKNOWN)
    history = model.history()
    assert lease.check(history, log.build(history), {}) == []
    assert judging.judge(history).passed


def test_a_lease_that_never_ends_is_caught_unless_a_fault_or_election_extended_it() -> None:
    model = leased()
    model.now += lease.overdue_after(10)
    model.do(Range("leased/x"))
    history = model.history()
    (violation,) = judge(history).violations
    assert "still existed" in violation.text
    for excuse in (Fault("kill", 20, 21), Status(0, 20, leader=1, term=3, index=1, revision=1)):
        assert judge(History([*history.records, excuse])).passed
