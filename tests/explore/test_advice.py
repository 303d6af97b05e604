"""The text of a finding: advice that fits its trace, races that need a check, and repeated calls."""

import random

import pytest

from etcdpb import rpc_pb2
from rusd.api.services import errors
from rusd.explore import Finding
from rusd.explore.findings.narrator import narrate
from rusd.explore.findings.trace import Line, shortened
from rusd.explore.history import Incident, Obstacle
from rusd.explore.rules.failure import Advice, Failure
from rusd.explore.rules.lapses import late_renewals
from rusd.explore.rules.mistakes import find_mistakes, missed_events
from rusd.explore.rules.races import jobs_done_twice
from rusd.explore.rules.recovery import missing_steady_states
from rusd.explore.rules.retries import endless_retries
from rusd.explore.rules.steady_states import steady_states_of
from tests.explore.histories import HistoryBuilder, steady_state


def trace_text(failure, builder):
    return str(
        Finding(failure, narrate(builder.history), actors="ab", replay="", command="", run=1, origin="")
    )


def test_skipping_past_a_compaction_gets_the_advice_to_reread():
    builder = HistoryBuilder()
    builder.get("a", "k")
    watch = builder.watch("a", "k", 2)
    builder.put("b", "k")
    builder.event(watch, compacted=3)
    builder.watch("a", "k", 3)
    (unconfirmed,) = missed_events(find_mistakes(builder.history))
    assert Advice.COMPACTED in trace_text(unconfirmed.failure, builder)
    assert Advice.COMPACTED in trace_text(Failure("check", "k is old"), builder)


@pytest.mark.parametrize(("start", "advice"), [(3, Advice.PAGES), (0, None)])
def test_watching_from_the_last_page_gets_the_advice_to_use_the_first_pages_revision(start, advice):
    builder = HistoryBuilder()
    builder.get("a", "k1")
    builder.put("b", "k1")
    builder.get("a", "k2")
    builder.watch("a", "k*", start)
    assert [each.advice for each in find_mistakes(builder.history)] == [advice]


@pytest.mark.parametrize(
    ("error", "obstacle", "advice"),
    [
        (errors.TIMEOUT, Obstacle.STUCK_MEMBER, Advice.MEMBER),
        (errors.COMPACTED, None, Advice.COMPACTED),
        (errors.LEASE_NOT_FOUND, None, Advice.LEASE),
    ],
)
def test_an_endless_retry_gets_the_advice_for_its_error(error, obstacle, advice):
    builder = HistoryBuilder()
    for _ in range(3):
        builder.get("a", "k", error=error(), obstacle=obstacle)
    assert [each.failure.advice for each in endless_retries(builder.history, builder.now)] == [advice]


@pytest.mark.parametrize(
    ("fault", "advice"),
    [
        ("break-watch", Advice.WATCH),
        ("bad-member", Advice.WATCH),
        ("compact", Advice.COMPACTED),
        ("token", Advice.LOGIN),
    ],
)
def test_a_lost_watch_gets_the_advice_for_its_fault(fault, advice):
    builder = HistoryBuilder("a")
    builder.inject("a", fault)
    assert [
        each.failure.advice for each in missing_steady_states(builder.history, {"a": steady_state("k")})
    ] == [advice]


def queue(script):
    """Build a history from steps: "a?" reads the queue, "a-1" deletes job 1, and "a+key" puts a key."""
    builder, gone = HistoryBuilder(), set()
    for actor, verb, name in ((step[0], step[1], step[2:]) for step in script.split()):
        if verb == "?":
            builder.get(actor, "queue/*")
        elif verb == "+":
            builder.put(actor, name)
        else:
            changes = [] if name in gone else builder.change(actor, f"queue/{name}", is_deletion=True)
            request = rpc_pb2.DeleteRangeRequest(key=f"queue/{name}".encode())
            builder.call(
                actor,
                "KV/DeleteRange",
                request,
                rpc_pb2.DeleteRangeResponse(deleted=len(changes)),
                changes=changes,
            )
            gone.add(name)
    return builder


@pytest.mark.parametrize(
    "script",
    [
        "a? b? a-1 a+sent/1 b-1 b+sent/1",
        "a? b? a-1 b-1 b+sent/1/b a+sent/1/a",
        "a? b? a+sent/1 b+sent/1 a-1 b-1",
    ],
)
def test_a_job_that_is_done_twice_gets_a_warning_with_a_check(script):
    builder = queue(script)
    ((_, warning),) = jobs_done_twice(builder.history)
    assert warning.is_warning and "sent/1" in warning.check
    assert "0 keys deleted" in trace_text(warning, builder) and "--check '" in trace_text(warning, builder)


@pytest.mark.parametrize(
    "script",
    [
        "a? b? a-1 a+sent/1 b-1",
        "a? b? a-1 a+total b-1 b-2 b+total a-2",
        "a? b? a-1 a+total b-1 b? b+total",
        "a? b? a-1 a+jobs/done/1 b-1 b+jobs/skipped/1",
        "a? b? a-1 a+alive/a b-1 b+alive/b",
        "a-1 a+k b-1 b+k",
    ],
)
def test_a_worker_that_skips_an_already_taken_job_gets_no_warning(script):
    assert not list(jobs_done_twice(queue(script).history))


@pytest.mark.parametrize(("value", "word"), [("me", "Version"), ("1", "EXPECTED")])
def test_a_lost_update_suggests_a_check_for_a_claim_or_a_counter(value, word):
    builder = HistoryBuilder()
    builder.get("a", "k")
    builder.put("b", "k", value)
    builder.put("a", "k", value)
    assert word in find_mistakes(builder.history)[0].check


@pytest.mark.parametrize("renews", [False, True])
def test_an_expired_lease_is_mentioned_and_a_late_renewal_warns(renews):
    builder = HistoryBuilder("a")
    builder.grant("a", 7)
    builder.put("a", "me", lease=7)
    builder.renew("a", 7)
    builder.add(Incident, "a", "", "", builder.change("a", "me", is_deletion=True, lease=7), [7])
    if renews:
        builder.renew("a", 7, ttl=0)
    assert "lets the lease on me expire" in str(steady_states_of(builder.history)["a"])
    assert len(list(late_renewals(builder.history))) == renews


def test_a_trace_folds_repeated_calls_regardless_of_order_and_numbers():
    actors = ["a", "b", *random.Random(1).choices("ab", k=18)]
    beats = [Line(name, f"put beat = {at}", f"revision {at}") for at, name in enumerate(actors)]
    fault, note = Line("a", "is paused", fault="expire"), Line("", "… 18 more lines like those above")
    assert shortened([*beats, fault, *beats]) == [*beats[:2], note, fault, *beats[:2], note]
    assert shortened(beats, verbose=True) == beats
    trace = [*beats, Line("a", "put n = 1", "revision 21", hint="it overwrites")]
    assert shortened(trace)[-4:] == trace[-4:]
