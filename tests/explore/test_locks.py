"""Services that take a lock and release it, again and again."""

import itertools
import random
from contextlib import suppress
from functools import partial

import pytest

from rusd.explore.findings.summary import describe_result
from tests.explore.programs import ERRORS, delete, encode, get, grant, post, put, renew
from tests.explore.simulated import pause, result_of, signs, spawn, verdicts

pytestmark = pytest.mark.full


def revoke(address, key, lease):
    post(address, "lease/revoke", ID=lease)


def deletes(address, key, lease):
    delete(address, key)


def deletes_in_txn(address, key, lease):
    post(address, "kv/txn", success=[{"request_delete_range": {"key": encode(key)}}])


def unlocks(address, key, lease):
    post(address, "lock/unlock", key=encode(key))


def locker(release=deletes, *, after_error, holds=(0,), ttl=3, period=1):
    """Return a service that holds a new key for each of ``holds`` seconds in turn.

    If the release fails, the service "renews" the lease forever, lets it "expire", or tries again after
    ``after_error`` seconds.
    """

    def keep(address, lease, held):
        while pause(period) or lease in held:
            with suppress(*ERRORS):
                renew(address, lease)

    def finish(address, key, lease, held):
        try:
            release(address, key, lease)
        except ERRORS:
            if after_error == "renews":
                return
            if after_error != "expire":
                spawn(lambda: pause(after_error) or finish(address, key, lease, held))
                return
        held.remove(lease)
        with suppress(*ERRORS):
            revoke(address, key, lease)

    def serve(address):
        held = set()
        for number, seconds in enumerate(itertools.cycle(holds), 100):
            with suppress(*ERRORS):
                put(address, key := f"readers/{number}", "", lease := grant(address, ttl))
                held.add(lease)
                spawn(partial(keep, address, lease, held))
                pause(seconds)
                finish(address, key, lease, held)
            pause(0.5)

    return serve


def search(service, **options):
    return result_of(services=[service], **{"faults": "lost", "patience": 2, "time": 2000} | options)


@pytest.mark.parametrize(
    "options",
    [{"release": each} for each in (deletes, deletes_in_txn, unlocks, revoke)] + [{"holds": [0.2, 1.5]}],
)
def test_a_lock_that_is_renewed_after_a_failed_release_is_a_leak(options):
    service = locker(after_error="renews", **options)
    result = search(service)
    assert (verdicts(result), signs(result)) == ([("leak", True)], "!")
    assert "a keeps renewing readers/" in result.findings[0].headline
    assert verdicts(search(service, replay=result.findings[0].replay)) == [("leak", True)]


@pytest.mark.parametrize(("ttl", "period"), [(60, 20), (120, 59)])
def test_a_leaked_lock_is_found_even_if_its_renewals_are_rare(ttl, period):
    result = search(locker(after_error="renews", ttl=ttl, period=period), replay="a.deleterange.ca7.1=lost")
    assert verdicts(result) == [("leak", True)]
    assert "a keeps renewing readers/" in result.findings[0].headline


@pytest.mark.parametrize(
    "options",
    [
        {"after_error": "expire"},
        {"after_error": "expire", "ttl": 60, "period": 20},
        {"after_error": "expire", "ttl": 3600},
        {"after_error": 0.5},
        {"after_error": 5},
        {"after_error": "expire", "holds": [0, 0, 0, 1.5]},
        {"after_error": 1, "holds": [0.1] * 12 + [40]},
        {"after_error": 1, "holds": [random.Random(seed).expovariate(1) for seed in range(50)]},
    ],
    ids=lambda options: str(options)[:60],
)
def test_a_lock_that_is_released_late_or_expires_is_not_a_leak(options):
    assert verdicts(search(locker(**options))) == []


def test_a_call_that_a_timer_makes_later_gets_its_faults():
    def release(address, key, lease):
        pause(2)
        for call in (deletes, revoke):
            with suppress(*ERRORS):
                call(address, key, lease)

    def serve(address):
        for number in itertools.count(100):
            with suppress(*ERRORS):
                put(address, key := f"readers/{number}", "", lease := grant(address, 4))
                spawn(partial(release, address, key, lease))
            pause(2.5)

    result = search(serve, patience=4)
    assert (signs(result), result.coverage.undecided) == ("✓", [])
    assert search(serve, replay="a.leaserevoke.1=lost", patience=4).coverage.runs == 1


def test_a_complete_search_explains_a_missing_verdict_and_does_not_advise_itself():
    starts = itertools.count()

    def serve(address):
        if next(starts) < 3:
            put(address, "once", 1)
        unread = list("abcd")  # so that most runs have a verdict
        while unread:
            with suppress(*ERRORS):
                get(address, unread[-1])
                unread.pop()
        while True:
            with suppress(*ERRORS):
                put(address, "beat", 1)
            pause(1)

    text = describe_result(search(serve))
    assert 'such as "put once"; the runs there had no verdict' in text
    assert "did not reach" in text
    assert "--faults" not in text and "--jobs" not in text and "one run at a time" not in text
