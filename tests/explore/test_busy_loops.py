"""A busy loop doesn't count as recovery, and fast polling or a backlog doesn't count as a busy loop."""

from contextlib import suppress
from itertools import count

import pytest

from rusd.explore.runs.limits import LearnedTimings
from tests.explore.programs import ERRORS, delete, get, put, read, watch
from tests.explore.simulated import explore, pause, result_of, signs, verdicts

pytestmark = pytest.mark.full

BRIEFLY = {"patience": 2, "runs": 2, "call_seconds": 0.015}  # each simulated call in a loop costs real time


def falls_back(then):
    """Return a service that watches k, and calls ``then`` in a loop once the watch ends."""

    def serve(address):
        with suppress(*ERRORS):
            next(each for each in watch(address, "k", read(address, "k")[1] + 1) if each.get("canceled"))
        while True:
            then(address)

    return serve


@pytest.mark.parametrize("call_seconds", [0.015, 0.06], ids=["a library", "a process for each call"])
def test_reading_without_a_pause_does_not_replace_a_watch(call_seconds):
    service = falls_back(lambda address: get(address, "k"))
    result = result_of(services=[service], faults="compact", **BRIEFLY | {"call_seconds": call_seconds})
    assert [each.title for each in result.findings] == ["busy-loop: a repeats get k with hardly any pause"]


def test_a_busy_loop_with_many_calls_per_iteration_is_detected():
    service = falls_back(lambda address: [get(address, "k" + "x" * length) for length in range(12)])
    assert verdicts(result_of(services=[service], faults="compact", **BRIEFLY)) == [("busy-loop", False)]


def test_polling_quickly_may_replace_a_watch():
    service = falls_back(lambda address: [get(address, "k"), get(address, "k"), pause(0.015)])
    result = result_of(services=[service], faults="compact", **BRIEFLY)
    assert not result.findings and "✗" not in signs(result)


def test_pollers_that_make_two_calls_in_a_row_do_not_keep_a_run_going():
    rounds = []

    def serve(address):
        while True:
            with suppress(*ERRORS):
                get(address, "k")
                get(address, "other")
            rounds.append(address.name)
            pause(0.5)

    def test(etcd):
        rounds.clear()
        etcd.explore(services=[serve, serve], patience=4)

    assert not explore(test, replay="a.range.75d.2=lost").findings
    assert rounds.count("a") < 50


def test_a_loop_that_begins_after_some_polls_is_detected():
    rounds = count()

    def poll(address):
        get(address, "k")
        pause(0.2 * (next(rounds) < 4))

    def serve(address):
        nonlocal rounds
        rounds = count()
        falls_back(poll)(address)

    result = result_of(services=[serve], faults="compact", **BRIEFLY)
    assert verdicts(result) == [("busy-loop", False)]


def test_a_loop_that_ignores_the_watched_key_is_reported_as_no_recovery():
    service = falls_back(lambda address: get(address, "other"))
    assert verdicts(result_of(services=[service], faults="compact", **BRIEFLY | {"call_seconds": 0.06})) == [
        ("no-recovery", False)
    ]


@pytest.mark.parametrize(("usual_pause", "expected"), [(0.5, [("busy-loop", False)]), (0, [])])
def test_a_poller_must_keep_pausing_after_a_fault(usual_pause, expected):
    def serve(address):
        seconds = usual_pause
        while True:
            try:
                get(address, "k")
            except ERRORS:
                seconds = 0
            pause(seconds)

    assert verdicts(result_of(services=[serve], faults="lost", **BRIEFLY)) == expected


@pytest.mark.parametrize("call_seconds", [0.15, 0.4])
def test_a_service_that_never_sleeps_may_be_slow_too(call_seconds):
    def serve(address):
        while True:
            with suppress(*ERRORS):
                get(address, "k")

    assert signs(result_of(services=[serve], faults="lost", call_seconds=call_seconds)) == "✓"


@pytest.mark.parametrize("stalled_round", [4, 5])
def test_one_stall_does_not_end_the_run_before_a_slow_busy_loop_shows(stalled_round):
    def serve(address):
        rounds = count(1)
        falls_back(lambda _: get(address, "k") or (next(rounds) == stalled_round and pause(1.2)))(address)

    result = result_of(services=[serve], faults="break-watch", patience=4, runs=2, call_seconds=0.35)
    assert verdicts(result) == [("busy-loop", False)]


def test_an_earlier_machine_stall_does_not_make_slow_iterations_count_as_pauses(monkeypatch):
    monkeypatch.setattr(LearnedTimings, "busy_streak", property(lambda _: 1, lambda *_: None))
    serve = falls_back(lambda address: get(address, "k"))
    result = result_of(services=[serve], faults="break-watch", patience=4, runs=2, call_seconds=0.1)
    assert verdicts(result) == [("busy-loop", False)]


def test_working_through_a_backlog_is_not_a_busy_loop():
    def serve(address):
        with suppress(*ERRORS):
            list(watch(address, "k"))
        for job in range(100):
            put(address, f"jobs/{job}", get(address, "k"))
            delete(address, f"jobs/{job}")
        list(watch(address, "k"))

    assert not result_of(services=[serve], faults="break-watch", **BRIEFLY).findings


@pytest.mark.parametrize("other_calls", ["reads at startup", "a quick poller"])
def test_other_fast_calls_do_not_excuse_a_busy_loop(other_calls):
    def serve(address):
        for _ in range(4 if other_calls == "reads at startup" else 0):
            get(address, "k")
        falls_back(lambda address: get(address, "k"))(address)

    def poll(address):
        while True:
            get(address, "k")
            pause(0.07)

    services = [serve, poll] if other_calls == "a quick poller" else [serve]
    assert verdicts(result_of(services=services, faults="compact", **BRIEFLY)) == [("busy-loop", False)]
