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
from tests.explore.histories import Play, steady_state


def told(failure, play):
    return str(Finding(failure, narrate(play.history), actors="ab", replay="", command="", run=1, origin=""))


def test_a_jump_over_a_compaction_needs_a_new_read():
    play = Play()
    play.get("a", "k")
    watch = play.watch("a", "k", 2)
    play.put("b", "k")
    play.event(watch, compacted=3)
    play.watch("a", "k", 3)
    (unconfirmed,) = missed_events(find_mistakes(play.history))
    assert Advice.COMPACTED in told(unconfirmed.failure, play)
    assert Advice.COMPACTED in told(Failure("check", "k is old"), play)


@pytest.mark.parametrize(("start", "advice"), [(3, Advice.PAGES), (0, None)])
def test_a_watch_from_the_last_page_needs_the_revision_of_the_first(start, advice):
    play = Play()
    play.get("a", "k1")
    play.put("b", "k1")
    play.get("a", "k2")
    play.watch("a", "k*", start)
    assert [each.advice for each in find_mistakes(play.history)] == [advice]


@pytest.mark.parametrize(
    ("error", "obstacle", "advice"),
    [
        (errors.TIMEOUT, Obstacle.STUCK_MEMBER, Advice.MEMBER),
        (errors.COMPACTED, None, Advice.COMPACTED),
        (errors.LEASE_NOT_FOUND, None, Advice.LEASE),
    ],
)
def test_an_endless_retry_gets_the_advice_for_its_error(error, obstacle, advice):
    play = Play()
    for _ in range(3):
        play.get("a", "k", error=error(), obstacle=obstacle)
    assert [each.failure.advice for each in endless_retries(play.history, play.now)] == [advice]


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
    play = Play("a")
    play.strike("a", fault)
    assert [
        each.failure.advice for each in missing_steady_states(play.history, {"a": steady_state("k")})
    ] == [advice]


def queue(script):
    """Play steps such as "a?" for a read of the queue, "a-1" for a delete of a job and "a+key" for a put."""
    play, gone = Play(), set()
    for actor, verb, name in ((step[0], step[1], step[2:]) for step in script.split()):
        if verb == "?":
            play.get(actor, "queue/*")
        elif verb == "+":
            play.put(actor, name)
        else:
            changes = [] if name in gone else play.change(actor, f"queue/{name}", is_deletion=True)
            request = rpc_pb2.DeleteRangeRequest(key=f"queue/{name}".encode())
            play.call(
                actor,
                "KV/DeleteRange",
                request,
                rpc_pb2.DeleteRangeResponse(deleted=len(changes)),
                changes=changes,
            )
            gone.add(name)
    return play


@pytest.mark.parametrize(
    "script",
    [
        "a? b? a-1 a+sent/1 b-1 b+sent/1",
        "a? b? a-1 b-1 b+sent/1/b a+sent/1/a",
        "a? b? a+sent/1 b+sent/1 a-1 b-1",
    ],
)
def test_a_job_that_is_done_twice_gets_a_warning_with_a_check(script):
    play = queue(script)
    ((_, warning),) = jobs_done_twice(play.history)
    assert warning.is_warning and "sent/1" in warning.check
    assert "0 keys deleted" in told(warning, play) and "--check '" in told(warning, play)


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
def test_a_worker_that_skips_a_job_which_is_gone_gets_no_warning(script):
    assert not list(jobs_done_twice(queue(script).history))


@pytest.mark.parametrize(("value", "word"), [("me", "Version"), ("1", "EXPECTED")])
def test_a_lost_update_has_a_check_for_a_claim_or_for_a_counter(value, word):
    play = Play()
    play.get("a", "k")
    play.put("b", "k", value)
    play.put("a", "k", value)
    assert word in find_mistakes(play.history)[0].check


@pytest.mark.parametrize("renews", [False, True])
def test_a_lease_that_runs_out_is_named_and_a_late_renewal_warns(renews):
    play = Play("a")
    play.grant("a", 7)
    play.put("a", "me", lease=7)
    play.renew("a", 7)
    play.add(Incident, "a", "", "", play.change("a", "me", is_deletion=True, lease=7), [7])
    if renews:
        play.renew("a", 7, ttl=0)
    assert "lets the lease on me expire" in str(steady_states_of(play.history)["a"])
    assert len(list(late_renewals(play.history))) == renews


def test_a_story_folds_calls_that_repeat_in_any_order_and_with_other_numbers():
    actors = ["a", "b", *random.Random(1).choices("ab", k=18)]
    beats = [Line(name, f"put beat = {at}", f"revision {at}") for at, name in enumerate(actors)]
    fault, note = Line("a", "is paused", fault="expire"), Line("", "… 18 more lines like those above")
    assert shortened([*beats, fault, *beats]) == [*beats[:2], note, fault, *beats[:2], note]
    assert shortened(beats, verbose=True) == beats
    trace = [*beats, Line("a", "put n = 1", "revision 21", hint="it overwrites")]
    assert shortened(trace)[-4:] == trace[-4:]
