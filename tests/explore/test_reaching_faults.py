"""Faults reach the code that has the bug: the work loop, a call's deadline, and the last retry."""

import itertools
import re
import shlex
from contextlib import suppress

import pytest

from rusd.explore.findings.exploration import Exploration
from rusd.explore.findings.memory import Memory
from rusd.explore.frontends.progress import Progress
from rusd.explore.frontends.script import player
from rusd.explore.runs.outcome import Mode
from rusd.explore.schedules.schedule import Plan
from rusd.explore.schedules.targets import Cell
from tests.explore.programs import ERRORS, EtcdError, get, grant, keep_alive, put, wait_forever, watch
from tests.explore.simulated import now, pause, result_of, signs, spawn, verdicts
from tests.explore.test_passing_rows import cells, read_with_timeout, retry
from tests.support.tools import etcd_binary

pytestmark = pytest.mark.full

LONG_OUTAGE = "a.idle.1=outage.prolonged"


def search(*services, **options):
    return result_of(services=services, **{"faults": "lost", "patience": 4} | options)


# -- the work loop


def write(address):
    put(address, "k", "1")


def read(address):
    get(address, "k")


@pytest.mark.parametrize(("call", "times", "delay"), [(write, 3, 0), (read, 3, 0), (write, 1, 0.5)])
def test_a_call_at_startup_earns_no_pass_for_the_same_call_in_the_loop(call, times, delay):
    def serve(address):
        get(address, "settings")
        pause(delay)
        for _ in range(times):
            call(address)
        with suppress(*ERRORS):
            while True:
                pause(1.5)
                call(address)
        pause(1000)

    result = search(serve, runs=5, first=True)
    assert verdicts(result) == [("no-recovery", False)]
    assert list(cells(result, "lost").values()) == [Cell.PASSED, Cell.PASSED, Cell.FAILED]


def test_a_read_after_an_event_is_not_the_read_at_startup():
    def serve(address):
        read(address)
        for _ in watch(address, "version"):
            with suppress(*ERRORS):
                read(address)

    result = search(serve, faults="lost,bystander", values=["version"], depth=2, runs=12)
    assert cells(result, "lost")["get k"] is Cell.PASSED
    assert cells(result, "lost")["get k after startup"] is not Cell.PASSED
    assert signs(result)[0] != "✓"


def test_a_retry_or_a_restart_is_still_startup():
    def serve(address):
        retry(read, address)
        write(address)
        wait_forever(address)

    result = search(serve, depth=2)
    assert (signs(result), list(cells(result, "lost"))) == ("✓", ["get k", "put k"])


def test_a_bug_in_the_loop_is_not_blamed_on_an_earlier_fault():
    def serve(address):
        write(address)
        spawn(lambda: retry(wait_forever, address))
        with suppress(*ERRORS):
            while True:
                pause(1.5)
                write(address)
        pause(1000)

    assert signs(search(serve, faults="lost,applied,break-watch", depth=2, runs=14)) == "✗✓"


# -- the client's deadline


@pytest.mark.parametrize(("fault", "has_failed"), [("lost", False), ("lost.unanswered", True)])
def test_only_the_deadline_makes_a_read_of_the_go_client_fail(fault, has_failed):
    etcdctl = shlex.quote(str(etcd_binary("etcdctl")))
    service = f"{etcdctl} --command-timeout 8s get conf || echo no settings; exec {etcdctl} watch conf"
    exploration = Exploration(Memory(None, ""), str, Progress(None))
    play = player(exploration, lambda etcd: etcd.explore(services=[service]), {}, None)
    outcome = play(Plan.from_token(f"a.range.9a8.1={fault}"), Mode(has_trace=True))
    assert outcome.has_deviated
    assert any(line.text == "no settings" for line in outcome.lines) == has_failed


@pytest.mark.parametrize(("retried", "sign"), [((EtcdError,), "!"), (ERRORS, "✓")])
def test_a_timeout_gets_past_a_library_that_retries_errors(retried, sign):
    def serve(address):
        with suppress(*ERRORS):
            retry(read_with_timeout, address, errors=retried)
        wait_forever(address)

    result = search(serve)
    assert signs(result) == sign
    assert cells(result, "lost") == {"get k": Cell.PASSED}


def test_a_call_without_a_deadline_times_out_as_on_etcd_while_other_calls_are_served():
    failures, leases = [], []

    def serve(address):
        lease = grant(address, 3)
        spawn(lambda: leases.append(retry(keep_alive, address, lease, 1)))
        began = now()
        try:
            read(address)
        except EtcdError as error:
            failures.append((round(now() - began), str(error)))
            raise
        wait_forever(address)

    assert signs(search(serve)) == "✓"
    assert max(failures) == (7, "etcdserver: request timed out")
    assert leases == []


# -- the long outage, which lasts 30 s here


def registry(pauses, *, exits=False):
    """Return a service that registers again after each of ``pauses``, and then gives up."""

    def serve(address):
        left = iter(pauses())
        while True:
            with suppress(*ERRORS):
                put(address, "me", "1", lease := grant(address))
                left = iter(pauses())
                keep_alive(address, lease)
            if (seconds := next(left, None)) is None and exits:
                raise EtcdError
            pause(seconds or 1000)

    return serve


def test_only_the_long_outage_finds_a_service_that_gives_up():
    result = search(registry(lambda: [2] * 10), faults="outage", allow="no-timeout")
    (bug,) = result.failures
    assert bug.replay == LONG_OUTAGE
    assert "Retry for as long as etcd is down" in str(bug)
    assert str(bug).count("grant for 5 s") == 2  # the trace shows only the first of the failed attempts
    assert re.search(r"has its last failed call 2\d s into", str(bug))


@pytest.mark.parametrize(
    ("service", "has_bug"),
    [
        pytest.param(registry(lambda: [2] * 10, exits=True), False, id="exits"),
        pytest.param(registry(lambda: itertools.repeat(0.001)), False, id="has no pause"),
        pytest.param(registry(lambda: (0.9 * 2**n for n in range(9))), False, id="doubles its pause"),
        pytest.param(registry(lambda: (4**n for n in range(9))), False, id="quadruples its pause"),
        pytest.param(registry(lambda: [1, 3, 6, 5.5, 5.6, 55]), False, id="has jitter"),
        pytest.param(registry(lambda: [1, 2, 4]), True, id="backs off and gives up"),
    ],
)
def test_a_service_that_exits_or_still_backs_off_has_no_bug(service, has_bug):
    assert (
        verdicts(search(service, faults="outage", replay=LONG_OUTAGE)) == [("no-recovery", False)] * has_bug
    )


@pytest.mark.parametrize("pauses", [[100], [0.1, 0.1, 100], [1, 20, 400]])
def test_a_pause_that_is_unknown_or_too_long_to_wait_for_is_only_a_warning(pauses):
    result = search(registry(lambda: pauses), faults="outage", replay=LONG_OUTAGE)
    assert verdicts(result) == [("no-recovery", True)]
    assert "may only be pausing" in str(result.warnings[0])


def test_a_call_of_the_go_client_waits_for_the_end_of_the_long_outage():
    etcdctl = f"{shlex.quote(str(etcd_binary('etcdctl')))} --command-timeout 60s --dial-timeout 60s"
    service = f"while :; do {etcdctl} put k 1; sleep 1; done"
    exploration = Exploration(Memory(None, ""), str, Progress(None))
    play = player(exploration, lambda etcd: etcd.explore(services=[service], patience=0.5), {}, None)
    outcome = play(Plan.from_token(LONG_OUTAGE), Mode(has_trace=True))
    assert outcome.has_deviated
    assert not any("server stopped" in line.outcome for line in outcome.lines)


def test_work_that_ends_by_itself_during_the_long_outage_is_not_a_bug():
    def serve(address):
        end = now() + 28  # after the long control run
        while now() < end:
            with suppress(*ERRORS):
                read_with_timeout(address)
            pause(1)
        pause(1000)

    assert search(serve, faults="outage", runs=2).failures == []
