"""Table-driven tests of when a run counts as settled, and what happens next."""

import attrs
import pytest

from rusd.explore.runs.facts import ClientFacts, Facts, MoveCounts, PlanFacts, ThreadFacts
from rusd.explore.runs.limits import LearnedTimings, Limits
from rusd.explore.runs.settling import Settling, settling_of
from rusd.explore.runs.waiting import State, decide
from rusd.explore.schedules.schedule import Kind
from tests.explore.histories import move

LIMITS = Limits(patience=12, idle=0, without_progress=60, is_patient=True)
REPLAY = attrs.evolve(LIMITS, idle=12)
CHATTY = attrs.evolve(LIMITS, chatter=12)
CALL, POLL, SPIN = move("a.put.1"), move("a.range.1"), move("a.range.9", Kind.SPIN)
SHORT_WAITS = PlanFacts(shortens_waits=True, periodic=[POLL.name.series])


def actor(name="a", **facts):
    return ClientFacts(name=name, **{"cause": "put"} | facts)


def service(name="a", **facts):
    return actor(name, is_service=True, **facts)


def asleep(seconds, **facts):
    times = dict.fromkeys(("silence", "stall", "slept", "elapsed", "since_progress"), seconds)
    return ThreadFacts(**times | facts)


def awake(seconds):
    return ThreadFacts(is_quiescent=False, elapsed=seconds, since_progress=seconds)


def run(clients, threads, *moves, limits=LIMITS, **facts):
    return Facts(limits=limits, clients=clients, threads=threads, moves=moves, **facts)


AFTER_FAULT = MoveCounts(has_had_fault=True)
SHORT_TIMEOUTS = LearnedTimings(has_short_timeouts=True)
FUTILE_WAIT = LearnedTimings(futile_waits={("a", "put")})

SETTLING = {
    "it made a call": (run([actor(held_calls=1)], asleep(0)), Settling.DONE),
    "it waits for an event": (run([actor(awaits_event=True)], asleep(0)), Settling.DONE),
    "a watcher may retry": (
        run([actor(awaits_event=True, expects_retry=True)], asleep(0.9)),
        Settling.PAUSING,
    ),
    "a watcher has a timer": (
        run([actor(awaits_event=True)], asleep(0.01), plan=PlanFacts(timers={"a": 0.1})),
        Settling.PAUSING,
    ),
    "etcd's event may be late": (
        run([actor(awaits_event=True)], asleep(0.1), is_real_etcd=True),
        Settling.PAUSING,
    ),
    "it pauses": (run([actor()], asleep(0.9)), Settling.PAUSING),
    "it has paused for a second": (run([actor()], asleep(1)), Settling.DONE),
    "waiting was futile before": (run([actor()], asleep(0), timings=FUTILE_WAIT), Settling.DONE),
    "it is starting": (run([actor(cause=None)], asleep(3.9)), Settling.PAUSING),
    "it calls sleep": (run([actor(is_in_sleep=True)], asleep(3.9)), Settling.PAUSING),
    "it computes": (run([actor()], awake(4.9)), Settling.WORKING),
    "it never sleeps": (run([actor()], awake(5.1)), Settling.DONE),
    "it has never slept": (run([actor()], awake(1.3), timings=LearnedTimings(busy_streak=3)), Settling.DONE),
    "a service has some calls": (run([service(held_calls=7)], awake(0)), Settling.WORKING),
    "a service has many calls": (run([service(held_calls=8)], awake(0)), Settling.NEEDLESS),
    "the server is still busy": (
        run([service(held_calls=8)], asleep(0, is_quiescent=False, is_served=False)),
        Settling.WORKING,
    ),
    "it was killed": (run([actor(was_crashed=True)], asleep(59)), Settling.WORKING),
    "it doesn't die": (run([actor(was_crashed=True)], asleep(61)), Settling.DONE),
    "after a heartbeat": (run([service(has_repeated=True)], asleep(0), plan=SHORT_WAITS), Settling.DONE),
    "another service is recovering": (
        run([service(), service("b", held_calls=1)], asleep(0), plan=SHORT_WAITS, counts=AFTER_FAULT),
        Settling.DONE,
    ),
    "another service has a call": (
        run([service(), service("b", held_calls=1)], asleep(0.5)),
        Settling.PAUSING,
    ),
    "that call would time out": (
        run([service(), service("b", held_calls=1)], asleep(0.5), timings=SHORT_TIMEOUTS),
        Settling.DONE,
    ),
    "the trace has a fault next": (
        run([service(expects_retry=True)], asleep(0), plan=PlanFacts(is_fault_due=True)),
        Settling.DONE,
    ),
}

EXITED = actor("b", is_live=False, has_orphans=True)
MOVE_MISSING = PlanFacts(is_move_missing=True)

STATES = {
    "it has a call": (run([actor()], asleep(0), CALL), State.READY),
    "it waits": (run([actor()], asleep(11)), State.BLOCKED),
    "it waits for too long": (run([actor()], asleep(12)), State.STUCK),
    "it sleeps once": (run([actor()], asleep(12, is_in_same_sleep=True)), State.BLOCKED),
    "it counts down": (run([actor(is_in_sleep=True)], asleep(12)), State.BLOCKED),
    "it polls for too long": (run([actor(held_calls=1)], asleep(12), SPIN), State.STUCK),
    "it polls without sleeping": (
        run([actor(held_calls=1)], awake(12), SPIN, counts=MoveCounts(spins=3000)),
        State.STUCK,
    ),
    "it computes": (run([actor()], awake(59)), State.BLOCKED),
    "it computes for too long": (run([actor()], awake(61)), State.STALLED),
    "it never exits": (run([actor()], asleep(0), CALL, counts=MoveCounts(steps=2000)), State.TOO_LONG),
    "it waits for a lease": (run([actor(awaits_event=True), EXITED], asleep(0)), State.ORPHANED),
    "it may just be pausing": (run([actor(), EXITED], asleep(0.5)), State.BLOCKED),
    "no actor needs the lease": (run([service(), EXITED], asleep(0)), State.IDLE),
    "a planned move may still arrive": (
        run([actor()], asleep(0.5), CALL, plan=MOVE_MISSING),
        State.EXPECTING,
    ),
    "a planned move is missing": (run([actor()], asleep(1), CALL, plan=MOVE_MISSING), State.READY),
    "the fault comes first": (
        run([service()], asleep(0), CALL, plan=PlanFacts(has_call_after_fault=True)),
        State.IDLE,
    ),
    "a replay ends": (run([service()], asleep(1), limits=REPLAY, plan=SHORT_WAITS), State.BLOCKED),
    "a replay has a fault left": (
        run([service()], asleep(1), limits=REPLAY, plan=attrs.evolve(SHORT_WAITS, has_deviations_left=True)),
        State.IDLE,
    ),
    "watchers count as idle sooner": (
        run([service(awaits_event=True)], asleep(3), limits=REPLAY),
        State.IDLE,
    ),
    "a service repeats a call": (
        run([service()], asleep(0), POLL, counts=MoveCounts(steady_steps=7)),
        State.READY,
    ),
    "it only repeats itself": (
        run([service()], asleep(0), POLL, counts=MoveCounts(steady_steps=8)),
        State.IDLE,
    ),
    "the run shortens its waits": (
        run([service()], asleep(0), POLL, plan=SHORT_WAITS, counts=MoveCounts(steady_steps=2)),
        State.IDLE,
    ),
    "a poll found work": (
        run([service()], asleep(0), CALL, plan=SHORT_WAITS, counts=MoveCounts(steady_steps=2)),
        State.READY,
    ),
    "it never repeats a call": (
        run(
            [service()],
            asleep(0),
            CALL,
            limits=CHATTY,
            now=12,
            counts=MoveCounts(alone_since=0, alone_steps=9),
        ),
        State.IDLE,
    ),
    "it may still be starting": (
        run(
            [service()],
            asleep(0),
            CALL,
            limits=CHATTY,
            now=59,
            counts=MoveCounts(alone_since=0, alone_steps=9, new_call_at=58),
        ),
        State.READY,
    ),
}


@pytest.mark.parametrize("case", SETTLING)
def test_a_run_waits_for_a_program_as_long_as_it_may_still_call(case):
    facts, expected = SETTLING[case]
    assert settling_of(facts) is expected


@pytest.mark.parametrize("case", STATES)
def test_a_settled_run_is_in_the_expected_state(case):
    facts, expected = STATES[case]
    assert decide(facts) is expected


def test_a_run_does_not_linger_after_the_renewal_that_ends_a_recovery():
    facts = run([service()], asleep(0), plan=SHORT_WAITS)
    facts.counts.note_move(CALL, "expire", facts)
    assert settling_of(facts) is Settling.PAUSING
    facts.counts.note_move(move("a.leasekeepalive.1", Kind.RENEWAL), "", facts)
    assert settling_of(facts) is Settling.DONE


@pytest.mark.parametrize(
    ("client", "steps", "state"),
    [(actor(), 2000, State.TOO_LONG), (service(is_steady=True), 8, State.IDLE)],
)
def test_endless_calls_reach_the_step_limit_or_count_as_idle(client, steps, state):
    facts = run([client], asleep(0), CALL)
    for _ in range(steps):
        assert decide(facts) is State.READY
        facts.counts.note_move(CALL, "", facts)
    assert decide(facts) is state


@pytest.mark.parametrize("excuse", ["is_excused", "awaits_start"])
@pytest.mark.parametrize("case", STATES)
def test_an_excuse_postpones_only_the_states_that_lead_to_a_verdict(case, excuse):
    facts, usual = STATES[case]
    expected = State.EXCUSED if usual in (State.IDLE, State.STUCK, State.STALLED) else usual
    assert decide(attrs.evolve(facts, **{excuse: True})) is expected
