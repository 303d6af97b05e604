"""A baseline file from an earlier release still accepts its bugs, however the messages are reworded.

Release 7b9174bf wrote ``released_baseline.txt`` for the failures below.  Users commit such files,
so never change or regenerate its lines.  For a new rule, add a failure here and append its line.
"""

from pathlib import Path

import attrs
import pytest

from etcdpb import rpc_pb2
from rusd.api.services import errors
from rusd.explore import Finding
from rusd.explore.envtest.flaky import lost_write_race
from rusd.explore.envtest.history import KubeHistory, KubeStep
from rusd.explore.envtest.output import Report
from rusd.explore.envtest.rules import panics, stale_writes
from rusd.explore.findings.baseline import Baseline, read_baseline
from rusd.explore.findings.result import Result
from rusd.explore.history import Incident, Obstacle, Unanswered, Wait
from rusd.explore.programs.actors import CommandActor
from rusd.explore.programs.functions import Ending
from rusd.explore.rules.busy_loops import busy_loops
from rusd.explore.rules.endings import judge_end
from rusd.explore.rules.failure import RULES, Failure
from rusd.explore.rules.hangs import judge_hang
from rusd.explore.rules.harm import data_of, judge_data
from rusd.explore.rules.lapses import late_renewals
from rusd.explore.rules.leaders import two_leaders
from rusd.explore.rules.leaks import leaks_after_faults
from rusd.explore.rules.mistakes import find_mistakes, missed_events, unproven_mistakes
from rusd.explore.rules.races import jobs_done_twice
from rusd.explore.rules.recovery import keeps_exiting, missing_steady_states
from rusd.explore.rules.retries import endless_retries, missing_backoff, missing_timeouts
from rusd.explore.rules.steady_states import steady_states_of
from rusd.explore.schedules.schedule import Plan
from tests.explore.envtest.test_rules import verdict
from tests.explore.histories import HistoryBuilder, failures, keys, steady_state
from tests.explore.test_advice import queue
from tests.explore.test_rules import compacted_watches, gap, leader_without_lease
from tests.explore.test_steady_states import control, poller

RELEASED = Path(__file__).with_name("released_baseline.txt")


class NoServer:
    @property
    def env(self):
        return {}


def ending_of(command):
    actor = CommandActor("a", command, {})
    actor.start(NoServer())
    try:
        return actor.wait(60)
    finally:
        actor.stop()


def failed_programs():
    yield Failure("check", Ending.of_error(AssertionError("Two increments gave 1")).summary)
    for fault, ending in [
        ("", Ending.of_error(AssertionError())),
        ("", ending_of("exit 3")),
        ("", ending_of("echo '--- FAIL: TestLock (0.1s)'; echo FAIL; exit 1")),
        ("lost", Ending.of_error(NameError("log"))),
    ]:
        builder = HistoryBuilder()
        if fault:
            builder.inject("a", fault)
        yield judge_end(builder.history, builder.end("a", ending.how, summary=ending.summary, bug=ending.bug))


def hangs():
    for how, key in [("returned", "result"), ("killed", "result"), ("killed", "lock")]:
        builder = HistoryBuilder()
        builder.put("a", "lock")
        builder.end("b", how)
        builder.add(Wait, "a", awaited=[keys(key)], found=[b"lock"])
        yield judge_hang(builder.history, 12)


def retries():
    for error, obstacle in [
        (errors.TIMEOUT, Obstacle.STUCK_MEMBER),
        (errors.LEASE_NOT_FOUND, None),
        (errors.INVALID_TOKEN, None),
        (errors.NO_LEADER, Obstacle.OUTAGE),
    ]:
        builder = HistoryBuilder(pace=0.002)
        for _ in range(50):
            builder.call("a", "KV/Put", rpc_pb2.PutRequest(key=b"k"), error=error(), obstacle=obstacle)
        yield from failures(endless_retries(builder.history, builder.now))
        yield from missing_backoff(builder.history)

    builder = HistoryBuilder()
    compacted_watches(builder, [2] * 20)
    yield from failures(endless_retries(builder.history, builder.now))

    builder = HistoryBuilder()
    builder.add(Unanswered, "a", builder.get("a", "k").call, 45)
    yield from missing_timeouts(builder.history)

    builder = HistoryBuilder("a")
    builder.inject("a", "compact")
    for _ in range(50):
        builder.call("a", "KV/Range", rpc_pb2.RangeRequest(key=b"k"), rpc_pb2.RangeResponse(), pause=0)
    yield from failures(busy_loops(builder.history, "a", {}, builder.now, calls_again=True))


def missing_recoveries():
    builder = HistoryBuilder("a")
    builder.inject("a", "compact")
    yield from failures(missing_steady_states(builder.history, {"a": steady_state(watch="jobs/*")}))
    yield from failures(missing_steady_states(builder.history, control(12, poller(2))))
    for _ in range(3):
        builder.end("a", "failed", summary="exit status 1", is_restarted=True)
    yield from failures(keeps_exiting(builder.history, builder.now))

    builder = leader_without_lease()
    yield from failures(missing_steady_states(builder.history, {"a": steady_state(keep="leader")}))


def misused_leases():
    builder = HistoryBuilder("a")
    builder.grant("a", 7)
    builder.renew("a", 7)
    builder.hold("a", "k")
    usual = steady_states_of(builder.history)
    builder.inject("a", "break-watch")
    builder.grant("a", 8)
    builder.renew("a", 8)
    builder.renew("a", 7)
    builder.hold("a", "k", "k")
    yield from failures(leaks_after_faults(builder.history, usual))

    builder = HistoryBuilder("a")
    builder.grant("a", 7)
    builder.put("a", "me", lease=7)
    builder.add(Incident, "a", "", "", builder.change("a", "me", is_deletion=True, lease=7), [7])
    builder.renew("a", 7, ttl=0)
    yield from late_renewals(builder.history)

    builder = HistoryBuilder("ab", pace=1)
    builder.inject("b", "break-watch")
    builder.hold("a", first=7)
    builder.hold("b", second=8)
    for name in "abab":
        builder.put(name, "work")
    leader = steady_state(keep="first", writes=frozenset([b"work"]))
    standby = steady_state(watch="first", keep="second")
    yield from failures(two_leaders(builder.history, {"a": leader, "b": standby}, builder.now))


def mistakes():
    yield from failures(missed_events(find_mistakes(gap().history)))
    yield from (race for _, race in jobs_done_twice(queue("a? b? a-1 a+sent/1 b-1 b+sent/1").history, {}))

    builder = HistoryBuilder("a")
    builder.put("b", "k")
    for _ in range(2):
        builder.event(builder.watch("a", "k", 2), "k")
    builder.expire("a", 7, "lock")
    builder.put("a", "n")
    yield from unproven_mistakes(find_mistakes(builder.history))

    builder = HistoryBuilder()
    builder.put_if("a", "n", "n", "1", fault="applied", error=errors.TIMEOUT())
    builder.get("a", "n")
    builder.get("b", "n")
    builder.put_if("a", "n", "n", "2")
    builder.put("b", "n")
    for mistake in find_mistakes(builder.history):
        yield judge_data(mistake, data_of({b"n": b"1"}), [data_of({b"n": b"2"})], is_complete=True)


def operator_bugs():
    def update(before, after):
        old, new = ({"kind": "App", "metadata": {"name": "shop"}, "pods": each} for each in (before, after))
        return KubeStep(0, "update", "apps", "shop", old, new, "controller")

    def history(*steps, **report):
        return KubeHistory("TestAdd", Report(**report), steps)

    first, conflict = update([], ["a"]), KubeStep(0, "refuse", "apps", "shop", error="Conflict")
    found = [
        *map(verdict, ["timestamp/lag.echo", "surplus/lag", "orphan/lag", "half-done/timeout.lost"]),
        *stale_writes(history(first, KubeStep(0, "hold", "apps"), update(["a"], ["b"])), [history(first)]),
        *panics(history(panic="nil map"), []),
        lost_write_race(history(first, conflict, has_failed=True, message=["the object has been modified"])),
    ]
    return [each.failure for each in found]


def all_failures():
    groups = failed_programs, hangs, retries, missing_recoveries, misused_leases, mistakes, operator_bugs
    return [failure for group in groups for failure in group()]


def accepted(bugs, baseline):
    """Yield the line and the title of each bug that ``baseline`` accepts, with warnings treated as bugs."""
    for bug in bugs:
        # Some lines name the fault, so try each bug with and without one.
        for plan in (Plan(), Plan.from_token("a.idle.1=compact")):
            strict, result = attrs.evolve(bug, is_warning=False), Result(baseline)
            finding = Finding(strict, (), actors="ab", replay=plan.token, command="", run=1, origin="")
            result.add(finding, [bug], plan, frozenset())
            yield from ((line, finding.title) for line in result.accepted.values())


@pytest.fixture(scope="module")
def bugs():
    return all_failures()


def test_the_released_baseline_has_a_line_for_each_rule():
    assert {line.partition(":")[0] for line in read_baseline(RELEASED).entries} == set(RULES)


def test_a_new_baseline_has_the_same_lines(bugs, tmp_path):
    new = Baseline(tmp_path / "baseline.txt", accepts_all=True)
    new.write(new.path, accepted(bugs, new))
    assert set(read_baseline(new.path).entries) == set(read_baseline(RELEASED).entries)


def test_the_released_baseline_accepts_each_bug(bugs):
    everything = Baseline("", accepts_all=True)
    assert list(accepted(bugs, read_baseline(RELEASED))) == list(accepted(bugs, everything))
