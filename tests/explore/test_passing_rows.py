"""A ✓ means that each variant of the fault was tried at each kind of call, and that the service recovered."""

import io
import re
from contextlib import suppress

import pytest

from etcdpb import rpc_pb2
from rusd.control.calls import KeyRange
from rusd.explore import ExploreError
from rusd.explore.fault_kinds import FORMS
from rusd.explore.findings.baseline import Baseline
from rusd.explore.findings.report import write_report
from rusd.explore.frontends.progress import Progress
from rusd.explore.rules.failure import Claim, Failure
from rusd.explore.rules.leaks import leaks_after_faults
from rusd.explore.runs.outcome import Mode
from rusd.explore.schedules.keys import generalize
from rusd.explore.schedules.schedule import Plan
from rusd.explore.schedules.targets import Cell, Target
from tests.explore.histories import HistoryBuilder, failures, steady_state
from tests.explore.programs import (
    ERRORS,
    EtcdError,
    create,
    encode,
    follower,
    get,
    grant,
    keep_alive,
    put,
    put_if,
    read,
    renew,
    wait_forever,
    watch,
)
from tests.explore.scripted import World
from tests.explore.simulated import connect, explore, pause, result_of, signs, spawn, verdicts

pytestmark = pytest.mark.full


def cells(result, variant):
    return {text: result.targets[Target(variant, call)] for call, text in result.targets.calls.items()}


def headlines(result):
    return [finding.headline.partition(" within")[0] for finding in result.findings]


def recovery_seconds(result):
    (row,) = result.rows()
    return float(re.search(r"recovers within (\S+) s", row.text)[1])


def retry(function, *arguments, seconds=0.5, errors=ERRORS):
    while True:
        with suppress(*errors):
            return function(*arguments)
        pause(seconds)


# -- coverage


def read_with_timeout(address):
    connection = connect(address.host, address.port, timeout=2)
    try:
        connection.request("POST", "/v3/kv/range", '{"key": "aw=="}')
        with connection.getresponse() as response:
            if response.status != 200:
                raise EtcdError
    finally:
        connection.close()


@pytest.mark.parametrize(
    ("retried", "variant"),
    [((EtcdError, TimeoutError), "outage.refused"), ((EtcdError, ConnectionError), "outage.silent")],
)
def test_each_kind_of_outage_hits_the_first_read(retried, variant):
    def serve(address):
        with suppress(*ERRORS):
            retry(read_with_timeout, address, errors=retried)
        retry(wait_forever, address)

    result = result_of(services=[serve], faults="outage", time=1000)
    assert headlines(result) == ["a does not retry its failed read of k"]
    states = {each: cells(result, each)["get k"] for each in ("outage", "outage.refused", "outage.silent")}
    assert states == dict.fromkeys(states, Cell.PASSED) | {variant: Cell.WARNED}


def two_writes_under_one_guard(address):
    for version, key in enumerate(["member", "job"]):
        retry(put_if, address, {"key": encode("member"), "target": "VERSION", "version": version}, key, 1)
    pause(3600)


@pytest.mark.parametrize(("runs", "state", "sign"), [(2, Cell.UNTRIED, "?"), (5, Cell.PASSED, "✓")])
def test_transactions_that_write_different_keys_are_different_kinds_of_calls(runs, state, sign):
    result = result_of(services=[two_writes_under_one_guard], faults="lost", runs=runs)
    assert cells(result, "lost") == {"txn member (put member)": Cell.PASSED, "txn member (put job)": state}
    assert signs(result) == sign


def test_a_call_keeps_its_kind_once_the_explorer_has_learned_that_its_key_is_random():
    assert generalize("put vote/my-name3a665b957af6776b") == generalize("put vote/my-ID")


def test_an_outage_also_hits_a_second_transaction_with_the_same_guard():
    result = result_of(services=[two_writes_under_one_guard], faults="outage", time=1000)
    assert (cells(result, "outage.refused")["txn member (put job)"], signs(result)) == (Cell.PASSED, "✓")


@pytest.mark.parametrize(
    ("after_error", "keys", "sign"), [("now", "", "-"), ("now", "k", "✗"), ("read", "k", "✓")]
)
def test_a_compaction_passes_only_if_it_hid_a_change_from_the_service(after_error, keys, sign):
    result = result_of(services=[follower(after_error)], values=keys, faults="compact", depth=2, time=1000)
    assert signs(result) == sign
    assert (cells(result, "compact.missed")["idle"] is Cell.NO_EFFECT) == (not keys)


def test_a_compaction_must_hide_a_change_in_each_watched_range():
    def serve(address):
        spawn(lambda: [next(watch(address, "z")) for _ in range(9)])
        follower("read")(address)

    (row,) = result_of(services=[serve], values="k", faults="compact", time=1000).rows()
    assert (row.sign, row.text) == ("?", "not tried on z, because no such key exists (see --setup)")


def test_a_known_bug_that_two_other_faults_show_together_is_in_their_rows_too():
    faults = "compact,break-watch,bystander"
    result = result_of(services=[follower("now")], values="k", faults=faults, depth=2, runs=16, time=1000)
    assert (signs(result), len(result.failures)) == ("✗✗✗", 1)


def test_a_service_is_also_killed_after_its_last_call():
    def serve(address):
        if not create(address, "pid", 1):
            raise OSError("already running")
        pause(3600)

    result = result_of(services=[serve], faults="crash", processes=True, time=1000)
    assert cells(result, "crash") == {"txn pid (put pid)": Cell.PASSED, "idle": Cell.FAILED}


def test_a_restarted_service_may_take_over_its_old_lease():
    def serve(address):
        if not (lease := get(address, "me")):
            put(address, "me", lease := grant(address, 9), lease)
        while renew(address, lease):
            pause(3)
        pause(3600)

    result = result_of(services=[serve], faults="crash", processes=True, time=1000)
    assert (cells(result, "crash")["idle"], result.findings) == (Cell.PASSED, [])


def test_a_mistake_during_startup_is_not_blamed_on_an_earlier_crash():
    def serve(address):
        get(address, "a")
        give_up(get, address, "k")
        wait_forever(address)

    assert signs(result_of(services=[serve], faults="lost,crash", processes=True, depth=2, time=1000)) == "!✓"


def test_the_report_has_each_cell_and_says_why_some_are_impossible(tmp_path):
    write_report(tmp_path / "page", result_of(services=[follower("read")], faults="lost,compact"))
    rows = dict(re.findall(r'<th scope="row">(.*?)</th>(.*)', (tmp_path / "page").read_text()))
    found = {name: "".join(re.findall(r">(.)</td>", row)) for name, row in rows.items()}
    assert found == {"lost": "✓--", "lost.unanswered": "✓--", "compact": "-✓✓", "compact.missed": "--○"}
    assert "no watched key existed" in rows["compact.missed"]
    assert all(row.scope for row in FORMS.values())


# -- recovery


def give_up(function, *arguments):
    with suppress(*ERRORS):
        function(*arguments)


def retry_slowly(function, *arguments):
    retry(function, *arguments, seconds=30)


def exit_on_error(function, *arguments):
    function(*arguments)


@pytest.mark.parametrize("handle", [give_up, retry_slowly, exit_on_error])
@pytest.mark.parametrize(("verb", "call"), [("read", (get, "k")), ("write", (put, "k", 1))])
def test_a_failed_call_must_be_retried_although_the_watch_stays_open(handle, verb, call):
    def serve(address):
        handle(call[0], address, *call[1:])
        wait_forever(address)

    result = result_of(services=[serve], faults="lost", runs=3, time=1000)
    if handle is give_up:
        assert (signs(result), headlines(result)) == ("!", [f"a does not retry its failed {verb} of k"])
    else:
        assert (signs(result), result.findings) == ("✓", [])
        assert (recovery_seconds(result) >= 30) == (handle is retry_slowly)


def test_an_actor_does_not_excuse_a_call_that_is_abandoned_during_startup():
    def serve(address):
        give_up(get, address, "k")
        wait_forever(address)

    assert signs(result_of(lambda address: put(address, "x", 1), services=[serve], faults="lost")) == "!"


def test_a_retry_may_write_a_key_with_the_next_number():
    def serve(address):
        numbers = iter(range(9))
        retry(lambda: put(address, f"boot/{next(numbers)}", 1))
        wait_forever(address)

    assert signs(result_of(services=[serve], faults="lost", runs=3)) == "✓"


def test_a_read_that_happens_once_a_minute_needs_no_retry():
    def serve(address):
        while True:
            give_up(get, address, "k")
            pause(58)

    assert not result_of(services=[serve], faults="lost", runs=2, time=1000).findings


def test_a_watch_from_the_first_revision_makes_up_for_a_failed_read():
    def serve(address):
        revision = 0
        with suppress(*ERRORS):
            revision = read(address, "k")[1]
        list(watch(address, "k", revision + 1))

    assert signs(result_of(services=[serve], faults="lost", runs=3)) == "✓"


def test_a_warning_about_a_missing_activity_is_confirmed_for_each_row():
    def serve(address):
        if get(address, "started"):
            pause(20)
        put(address, "started", 1)
        with suppress(*ERRORS):
            get(address, "k")
            wait_forever(address)
        pause(3600)

    assert signs(result_of(services=[serve], faults="lost,crash", processes=True, time=2000)) == "!✓"


@pytest.mark.parametrize(("seconds", "is_leak"), [(0.1, False), (2, True)])
def test_a_renewal_that_was_queued_during_an_outage_is_not_a_leak(seconds, is_leak):
    builder = HistoryBuilder("a")

    def call(method, lease):
        request, response = (getattr(rpc_pb2, method + part) for part in ("Request", "Response"))
        builder.call("a", f"Lease/{method}", request(ID=lease), response(ID=lease, TTL=9))

    call("LeaseGrant", 1)
    builder.inject("a", "outage.silent")
    call("LeaseGrant", 2)
    builder.now += seconds
    call("LeaseKeepAlive", 1)
    builder.now += 3
    call("LeaseKeepAlive", 2)
    assert bool(failures(leaks_after_faults(builder.history, {"a": steady_state(max_leases=1)}))) == is_leak


def candidate(address):
    def campaign():
        with suppress(*ERRORS):
            while True:
                create(address, "me", 1, lease)
                get(address, "leader")
                pause(0.5)

    lease = grant(address, 10)
    spawn(campaign)
    keep_alive(address, lease, 3)


def test_a_bug_is_reported_with_the_run_that_shows_the_harm():
    result = result_of(services=[candidate], faults="lost,applied", runs=6, time=1000)
    (bug,) = result.failures
    assert bug.replay.endswith("=lost")
    assert re.match(r"a does not .*write me, and does not read leader, me again", bug.headline)
    assert bug.headline.removeprefix("a ") in next(result.rows()).text


def test_a_baseline_line_from_the_harmless_run_still_accepts_the_bug():
    def test(etcd):
        etcd.explore(services=[candidate], faults="lost,applied", depth=1, runs=6, time=1000, first=False)

    result = explore(test, baseline=Baseline("known", entries={"no-recovery: a reads leader, me": 1}))
    assert (len(result.accepted), result.failures) == (1, [])


@pytest.mark.parametrize("copies", [1, 2])
def test_a_service_that_closes_its_watch_after_a_lost_lease_has_a_bug(copies):
    def serve(address):
        connection = connect(address.host, address.port)
        connection.request("POST", "/v3/watch", '{"create_request": {"key": "aw=="}}')
        with connection.getresponse():
            keep_alive(address, grant(address, 30), 10)
        connection.close()
        while True:
            keep_alive(address, grant(address, 30), 10)

    result = result_of(services=[serve] * copies, faults="expire", first=True, time=1000)
    assert (verdicts(result), headlines(result)) == ([("no-recovery", False)], ["a does not watch k again"])


def test_the_time_to_recover_includes_the_wait_for_the_old_key():
    def serve(address):
        lease = grant(address, 20)
        while not create(address, "me", 1, lease):
            pause(6)
            renew(address, lease)
        spawn(lambda: keep_alive(address, lease, 6))
        wait_forever(address)

    assert 6 <= recovery_seconds(result_of(services=[serve], faults="crash", processes=True, time=1000)) < 9


def test_the_time_to_recover_lasts_until_periodic_calls_resume():
    def serve(address):
        while True:
            retry(get, address, "k", seconds=10)
            pause(1)

    assert 10 <= recovery_seconds(result_of(services=[serve], faults="lost", runs=5, time=1000)) < 12


def test_an_unaffected_timer_adds_nothing_to_the_time_to_recover():
    def serve(address):
        spawn(lambda: [(get(address, "x"), pause(2.5)) for _ in range(999)])
        follower("pause")(address)

    assert recovery_seconds(result_of(services=[serve], faults="break-watch")) < 1


# -- messages


def test_fetching_the_version_counts_as_connecting():
    def serve(address):
        connection = connect(address.host, address.port)
        connection.request("GET", "/version")
        with connection.getresponse() as response:
            raise OSError(response.read())

    with pytest.raises(ExploreError, match=r"a connected but made no call(?s:.*)The address works"):
        result_of(services=[serve])


def test_a_longer_control_run_is_announced_too():
    claims = (Claim("watch", KeyRange(b"k")),)
    failure = Failure.of("no-recovery", "a", "does not watch", claims=claims, age=200)
    world = World(lambda run: run.faults and {"failure": failure, "is_unconfirmed": True})
    assert ("no-recovery: a does not watch", 240) in world.confirmations


def test_a_longer_control_run_in_the_background_is_announced_with_its_own_time():
    def script(run):
        claims, age = (Claim("watch", KeyRange(b"k")),), 200
        failure = Failure.of("no-recovery", "a", f"fails after {run.faults}", claims=claims, age=age)
        # The second failure shows while the control run for the first one is under way.
        wait = 100.0 if run.faults == ["expire"] and not run.mode.confirms else 0.0
        return run.faults and {"failure": failure, "is_unconfirmed": True, "longest_wait": wait}

    world = World(script, faults="break-watch,expire", workers=2)
    assert "  68.0  start default (control run of 240 s)" in world.log
    assert " 111.0  start a.idle.1=expire (confirms no-recovery)" in world.log
    assert world.confirmations[-1] == ("no-recovery: a fails after ['expire']", 68 + 240 - 111)


def test_a_search_in_overtime_says_what_it_confirms_and_for_how_long(monkeypatch):
    world, stream = World(lambda _run: None), io.StringIO()
    first = world.play(Plan(), Mode())
    monkeypatch.setattr("rusd.explore.frontends.progress.time", world)
    progress = Progress(stream, writes_lines=True)
    progress.estimate(first, 300, 180)
    world.sleep(170)
    progress.confirming("no-recovery: a does not watch k again", 50)
    assert "time is up" not in stream.getvalue().lower()
    world.sleep(20)
    progress.show("waiting")
    assert stream.getvalue().endswith("\n  no-recovery: a does not watch k again (about 30 s)\n")
    world.sleep(31)
    progress.confirming("no-timeout: a waits", 45)
    assert re.search(r"about 45 s more.*\n  no-timeout: a waits \(about 45 s\)\n$", stream.getvalue())
