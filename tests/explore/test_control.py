"""End-to-end explorations that need a control run."""

import itertools
import random
import string
from contextlib import suppress

import pytest

from rusd.explore import ExploreError, Finding
from rusd.explore.findings.result import Result
from rusd.explore.runs.judge import FaultWindow
from rusd.explore.schedules.schedule import Plan
from tests.explore.programs import (
    ERRORS,
    EtcdError,
    encode,
    follower,
    get,
    grant,
    post,
    put,
    read,
    wait_forever,
    watch,
)
from tests.explore.simulated import pause, result_of, run_test, sleep, verdicts

pytestmark = pytest.mark.full


def fragile(address):
    """Watch k, and recover from a broken watch only if the next read succeeds."""
    with suppress(EtcdError):
        list(watch(address, "k"))
    with suppress(EtcdError):
        get(address, "n")
        follower("read")(address)
    wait_forever(address)


@pytest.mark.parametrize(("continues", "expected"), [(False, [("no-recovery", False)]), (True, [])])
def test_a_poller_must_continue_after_an_error(continues, expected):
    def serve(address):
        while True:
            try:
                get(address, "k")
            except EtcdError:
                if not continues:
                    wait_forever(address)
            pause(0.6)

    result = result_of(services=[serve], faults="lost", runs=2)
    assert verdicts(result) == expected
    assert all("--patience lengthens" in str(each) for each in result.findings)


def test_a_key_that_a_service_releases_on_its_own_need_not_be_restored():
    def serve(address):
        with suppress(EtcdError):
            put(address, "lock", "", lease := grant(address))
            for _ in range(30):
                if "TTL" not in post(address, "lease/keepalive", ID=lease)["result"]:
                    break
                pause(0.6)
            post(address, "lease/revoke", ID=lease)
        wait_forever(address)

    assert verdicts(result_of(services=[serve], faults="expire", runs=3)) == []


def test_faults_hit_a_watch_that_starts_late_and_the_token_says_how_long_to_observe():
    def serve(address):
        get(address, "config")
        pause(30)
        follower("sleep")(address)

    options = {"depth": 1, "services": [serve], "faults": "break-watch"}
    (finding,) = result_of(**options).failures
    assert finding.headline.partition(" within")[0] == "a does not watch k again"
    with pytest.raises(Finding, match="a does not watch k again"):
        run_test(lambda etcd: etcd.explore(**options), replay=finding.replay)


def test_a_service_that_fails_later_without_a_fault_is_a_finding():
    def serve(address):
        get(address, "k")
        pause(24)
        raise RuntimeError("it is too old")

    assert verdicts(result_of(services=[serve], faults="break-watch")) == [("error", False)]


def test_an_unconfirmed_failure_that_no_control_run_resolves_is_not_a_pass():
    starts = itertools.count()

    def serve(address):
        number = next(starts)
        with suppress(EtcdError):
            if number < 4:  # the first run, the short control run, the failing run, and its confirmation
                list(watch(address, "k"))
            else:
                get(address, "k")
                raise (OSError if number % 2 else AssertionError)
        wait_forever(address)

    with pytest.raises(ExploreError, match="it is not clear whether a does not watch k again"):
        result_of(services=[serve], faults="break-watch", runs=2)


def test_random_names_are_masked_in_schedules_and_tokens():
    def work(address):
        put(address, "nodes/" + "".join(random.choices(string.ascii_lowercase[6:], k=8)), "up")

    def test(etcd):
        etcd.explore(work, faults="lost")
        assert etcd.items(), "it is missing"

    with pytest.raises(Finding) as caught:
        run_test(test)
    with pytest.raises(Finding, match="it is missing"):
        run_test(test, replay=caught.value.replay)


@pytest.mark.parametrize(("wait", "seconds"), [(sleep, 1.1), (pause, 2.5)], ids=["sleep", "like a hang"])
def test_a_lease_counts_down_for_a_program_that_queries_its_ttl(wait, seconds):
    def work(address):
        lease = post(address, "lease/grant", TTL=600)["ID"]
        wait(seconds)
        assert int(post(address, "lease/timetolive", ID=lease)["TTL"]) < 599

    assert verdicts(result_of(work, faults=[])) == []


def test_a_run_with_real_time_leases_does_not_excuse_an_unrelated_failure():
    starts = itertools.count()

    def work(address):
        lease = post(address, "lease/grant", TTL=600)["ID"]
        assert next(starts) > 1, "it happens by chance"
        assert int(post(address, "lease/timetolive", ID=lease)["TTL"]) < 600

    with pytest.raises(ExploreError, match="it happens by chance"):
        result_of(work, faults=[])


def test_a_failure_after_a_pause_that_looks_like_a_hang_is_a_finding():
    def work(address):
        put(address, "k", 1)
        pause(1.5)
        assert get(address, "k") is None

    assert verdicts(result_of(work, faults=[])) == [("assertion", False)]


def test_a_lease_expires_without_a_fault():
    def work(address):
        put(address, "k", 1, post(address, "lease/grant", TTL=2)["ID"])
        sleep(3)
        assert get(address, "k") is None

    assert verdicts(result_of(work, faults=[])) == []


@pytest.mark.parametrize("is_pinned", [True, False])
def test_a_paginated_list_must_be_read_at_one_revision(is_pinned):
    def serve(address):
        revision = read(address, "a")[1]
        last = read(address, "b", revision=revision * is_pinned)[1]
        request = {"key": encode("a"), "range_end": encode("c")}
        list(watch(address, "a", (revision if is_pinned else last) + 1, **request))

    result = result_of(services=[serve], values=["a", "b"], faults="bystander")
    assert verdicts(result) == [("missed-events", False)] * (not is_pinned)


def test_a_call_without_a_timeout_is_a_warning():
    def serve(address):
        while True:
            with suppress(*ERRORS):
                get(address, "k")
            pause(0.6)

    assert verdicts(result_of(services=[serve], faults="outage")) == [("no-timeout", True)]


def test_each_way_of_not_recovering_has_its_own_trace():
    result = result_of(services=[follower("sleep")], faults="break-watch,compact")
    assert [each.faults for each in result.failures] == [["break-watch"], ["compact"]]


@pytest.mark.parametrize(("undecided", "sign"), [(1, "✓"), (2, "?")])
def test_a_row_with_mostly_inconclusive_runs_does_not_pass(undecided, sign):
    result, plan = Result(), Plan.from_token("a.range.1=lost")
    result.allowed_faults = ["lost"]
    for is_decided in (True, *[False] * undecided):
        result.count_run(plan, [FaultWindow(("lost",))], has_failed=False, is_decided=is_decided)
    assert [row.sign for row in result.rows()] == [sign]


def test_each_fault_that_a_finding_needs_is_marked():
    result = result_of(services=[fragile], faults="lost,break-watch", depth=2)
    assert [each.faults for each in result.failures] == [["break-watch", "lost"]]
    assert [row.sign for row in result.rows()] == ["✗", "✗"]


def test_a_search_that_ends_before_the_verdict_on_its_first_fault_has_judged_nothing():
    result = Result()
    result.steady_states, result.offered_faults, result.coverage.stopped_by = {"a": ""}, {"lost"}, "the time"
    assert result.has_judged_no_fault


def test_an_old_token_with_two_faults_in_a_service_still_replays():
    token = "a.idle.1=break-watch,a.after1.range.3d2.1=lost"
    with pytest.raises(Finding, match="a does not watch k again"):
        run_test(lambda etcd: etcd.explore(services=[fragile]), replay=token)
