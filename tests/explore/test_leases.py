"""A lease has one clock, and a run passes only after the service has noticed the fault."""

from contextlib import suppress
from itertools import count

import pytest

from rusd.explore.findings.baseline import Baseline
from tests.explore.programs import ERRORS, get, grant, keep_alive, post, put, renew, wait_forever
from tests.explore.simulated import explore, now, pause, result_of, signs, sleep, spawn

pytestmark = pytest.mark.full


def seconds_left(address, lease):
    return int(post(address, "lease/timetolive", ID=lease).get("TTL", 0))


def test_a_service_may_renew_based_on_the_remaining_ttl():
    def serve(address):
        while True:
            put(address, "w", "up", lease := grant(address, 6))
            while (left := seconds_left(address, lease)) > 0:
                if left < 4:
                    renew(address, lease)
                pause(0.5)

    result = result_of(services=[serve], faults="expire", runs=4)
    assert (result.findings, result.steady_states) == ([], {"a": "keeps w with a lease"})


def test_a_lease_expires_when_its_reported_ttl_runs_out():
    seen = []

    def work(address):
        put(address, "k", 1, lease := grant(address, 4))
        for _ in range(5):
            seen.append((seconds_left(address, lease), get(address, "k")))
            sleep(1.1)

    assert not result_of(work, faults=[]).findings
    assert seen[-5:] == [(3, "1"), (2, "1"), (1, "1"), (0, "1"), (-1, None)]


def test_an_exited_actors_lease_counts_down_once_its_ttl_is_queried():
    def leave(address):
        put(address, "lease", lease := grant(address, 3))
        put(address, "k", 1, lease)

    def follow(address):
        while not (lease := get(address, "lease")) or not get(address, "k"):
            pause(0.3)
        before = seconds_left(address, lease)
        pause(2)
        assert seconds_left(address, lease) < before
        wait_forever(address)

    assert not result_of(leave, services=[follow], faults=[], depth=0).findings


def poller(period, on_failure):
    """Return a service that polls, and renews a lease without keys every ``period`` seconds."""

    def serve(address):
        lease, renewed_at = grant(address, 3 * period), now()
        while True:
            with suppress(*ERRORS):
                get(address, "k")
            pause(0.9)
            if now() - renewed_at < period:
                continue
            renewed_at, is_alive = now(), False
            with suppress(*ERRORS):
                is_alive = renew(address, lease)
            if not is_alive and on_failure == "stop":
                pause(3600)
            elif not is_alive and on_failure == "grant":
                with suppress(*ERRORS):
                    lease = grant(address, 3 * period)

    return serve


@pytest.mark.parametrize(
    ("fault", "period", "on_failure", "bug"),
    [
        ("expire", 10, "stop", "no-recovery"),
        ("expire", 20, "stop", "no-recovery"),  # only the long control run sees such a renewal
        ("expire", 10, "continue", "endless-retry"),
        ("expire", 10, "grant", None),
        ("break-renewals", 10, "stop", "no-recovery"),
        ("break-renewals", 10, "grant", None),
        ("outage", 10, "stop", "no-recovery"),
    ],
)
def test_a_run_lasts_until_the_renewal_that_the_fault_hits(fault, period, on_failure, bug):
    result = result_of(services=[poller(period, on_failure)], faults=fault, first=True, time=400)
    assert [each.kind for each in result.failures] == ([bug] if bug else [])
    assert bug or signs(result) == "✓"


@pytest.mark.parametrize(("on_failure", "sign"), [("grant", "✓"), ("stop", "✗")])
def test_a_search_without_the_long_control_run_waits_for_a_first_renewal(on_failure, sign):
    assert signs(result_of(services=[poller(20, on_failure)], faults="break-renewals", time=95)) == sign


def test_expiring_a_lease_that_is_never_used_again_is_not_a_pass():
    def serve(address):
        grant(address, 600)
        wait_forever(address)

    (row,) = result_of(services=[serve], faults="expire").rows()
    assert (row.sign, row.text) == ("-", "not tested, because it did not use the lease again")


@pytest.mark.parametrize(("ttl", "period"), [(5, 20), (30, 10)], ids=["rare renewals", "the same TTL"])
def test_a_run_also_waits_for_the_renewal_of_a_second_lease(ttl, period):
    def serve(address):
        def register():
            while True:
                with suppress(*ERRORS):
                    put(address, "w", "up", lease := grant(address, ttl))
                    keep_alive(address, lease)

        spawn(register)
        poller(period, "stop")(address)

    result = result_of(services=[serve], faults="expire", first=True, time=400)
    assert [each.headline.partition(" within")[0] for each in result.failures] == ["a does not read k again"]


def with_slow_session(is_alive):
    """Return a service that restores its registration, but stops working when its session is gone."""

    def serve(address):
        put(address, "w", "up", lease := grant(address, 4))
        session, works = grant(address, 60), True
        for tick in count(1):
            if not renew(address, lease):
                put(address, "w", "up", lease := grant(address, 4))
            if works:
                get(address, "jobs")
            if works and tick % 20 == 0:
                works = is_alive(address, session)
            pause(1)

    return serve


def renew_if_listed(address, lease):
    listed = post(address, "lease/leases").get("leases", ())
    return any(int(each["ID"]) == int(lease) for each in listed) and renew(address, lease)


@pytest.mark.parametrize(("is_alive", "seconds"), [(renew, 45), (renew_if_listed, 400)])
def test_a_slow_session_does_not_pass_before_its_loss_is_noticed(is_alive, seconds):
    result = result_of(services=[with_slow_session(is_alive)], faults="expire", first=True, time=seconds)
    assert signs(result) in ("✗", "?")
    assert seconds < 100 or [each.headline.partition(" within")[0] for each in result.failures] == [
        "a does not read jobs again"
    ]


def test_listing_leases_does_not_oblige_a_service_to_notice_a_lost_one():
    def serve(address):
        def report():
            while True:
                with suppress(*ERRORS):
                    post(address, "lease/leases")
                pause(2)

        spawn(report)
        while True:
            with suppress(*ERRORS):
                put(address, "w", "up", lease := grant(address, 110))
                keep_alive(address, lease, 54)

    assert signs(result_of(services=[serve], faults="expire", time=1000)) == "✓"


def test_the_waits_for_first_renewals_leave_time_for_the_verdicts():
    assert signs(result_of(services=[poller(20, "grant")], faults="expire,break-renewals", time=300)) == "✓✓"


def test_short_lived_leases_with_the_same_ttl_do_not_replace_a_session():
    def serve(address):
        session, renewed_at = grant(address, 30), now()
        while True:
            with suppress(*ERRORS):
                put(address, "status", "up", grant(address, 30))
            pause(1)
            if now() - renewed_at >= 20:
                renewed_at = now()
                if not renew(address, session):
                    pause(3600)

    assert signs(result_of(services=[serve], faults="expire", first=True, time=400)) == "✗"


@pytest.mark.parametrize(("line", "is_accepted"), [("reads k", True), ("keeps w", True), ("reads x", False)])
def test_a_baseline_may_name_any_missing_activity_of_a_stopped_service(line, is_accepted):
    def serve(address):
        put(address, "w", "up", lease := grant(address, 9))
        while renew(address, lease):
            for _ in range(6):
                get(address, "k")
                pause(0.5)
        pause(3600)

    def test(etcd):
        etcd.explore(services=[serve], faults="expire", depth=1, runs=2, first=False)

    result = explore(test, baseline=Baseline("known", entries={f"no-recovery: a {line}": 1}))
    assert (len(result.accepted), len(result.failures)) == ((1, 0) if is_accepted else (0, 1))


def announces_once(address):
    """Grant a new lease when the old one is gone, but write only the keys whose put never succeeded."""
    lease, written = grant(address, 6), set()
    while True:
        for key in sorted({"address", "state", "zone"} - written):
            with suppress(*ERRORS):
                put(address, key, 1, lease)
                written.add(key)
        pause(1)
        if not renew(address, lease):
            lease = grant(address, 6)


def test_the_keys_of_one_lease_are_one_bug_whichever_of_them_were_written():
    result = result_of(services=[announces_once], faults="expire", depth=1, first=False)
    rows = [row.text.endswith("; probably the same bug") for row in result.rows()]
    assert (len(result.failures), rows.count(False), any(rows)) == (1, 1, True)
