"""Steady states learned from a control run, and the rules that use them, on synthetic histories."""

import itertools

import pytest

from etcdpb import rpc_pb2
from rusd.api.services import errors
from rusd.explore.findings.shrinking import shrink
from rusd.explore.history import Incident, Obstacle, Start
from rusd.explore.rules.claims import is_supported
from rusd.explore.rules.leaks import leaks_after_faults, leaks_without_faults
from rusd.explore.rules.mistakes import find_mistakes, missed_events, reread_pause, unproven_mistakes
from rusd.explore.rules.recovery import missing_steady_states
from rusd.explore.rules.recovery.state import disturbed_at
from rusd.explore.rules.steady_states import steady_states_of
from rusd.explore.runs.judge import Judge, Reference, Waits
from rusd.explore.runs.leases import LeaseTimers
from rusd.explore.schedules.keys import pattern, use_masks, without_ids
from rusd.explore.schedules.masks import MAX_USES, Use, learn_masks
from rusd.explore.schedules.schedule import Plan
from tests.explore.histories import Play, failures, keys, steady_state


def control(seconds, each_second, services="a"):
    """Return the steady states of a run that is built by calling ``each_second(play, second)``."""
    play = Play(services, pace=0)
    for second in range(seconds):
        play.now = second
        each_second(play, second)
    return steady_states_of(play.history, seconds, patience=12)


def poller(period, until=1000):
    return lambda play, second: second % period or second > until or play.get("a", "k")


def suspected(play, steady_states):
    return failures(missing_steady_states(play.history, steady_states))


# -- activities


@pytest.mark.parametrize(
    ("period", "until", "expected"),
    [(2, 66, "reads k at least every 2.0 s"), (60, 66, "every 60.0 s"), (2, 20, "repeats no call")],
)
def test_a_call_is_an_activity_if_it_keeps_coming(period, until, expected):
    assert str(control(66, poller(period, until))["a"]).endswith(expected)


@pytest.mark.parametrize(("competes", "other_writes"), [(True, True), (True, False), (False, True)])
def test_a_service_need_not_win_a_write_for_which_it_competes(competes, other_writes):
    steady_states = control(12, lambda play, second: play.put("ab"[second % 2], "k"), services="ab")
    play = Play("ab")
    play.strike("a", "lost")
    if competes:
        play.get("a", "k")
    if other_writes:
        play.put("b", "k")
    assert bool(suspected(play, steady_states)) != (competes and other_writes)


def test_a_lost_competition_excuses_no_write_of_a_key_of_its_own():
    def work(play, name):
        play.put(name, "k")
        play.put(name, f"nodes/{'ab'.index(name)}")

    steady_states = control(12, lambda play, second: work(play, "ab"[second % 2]), services="ab")
    play = Play("ab")
    play.strike("a", "lost")
    play.get("a", "k")
    play.get("a", "nodes/*")
    work(play, "b")
    assert [claim.keys for each in suspected(play, steady_states) for claim in each.claims] == [
        keys("nodes/0")
    ]


def test_the_time_to_recover_begins_at_the_first_timeout_of_a_member():
    play = Play("a", pace=0)
    play.strike("a", "bad-member")
    for second in (6, 9):
        play.now = second
        play.get("a", "k", error=errors.TIMEOUT(), obstacle=Obstacle.LEADERLESS_MEMBER)
    assert disturbed_at(play.history) == 6


def test_writes_that_count_in_their_keys_are_one_activity():
    (activity,) = control(12, lambda play, second: play.put("a", f"log/{second}"))["a"].activities
    assert (activity.verb, activity.pause) == ("write", 1)


@pytest.mark.parametrize(("held", "is_kept"), [(range(8, 66), True), (range(20), False), ({0, 65}, False)])
def test_a_key_is_kept_only_if_the_service_never_gives_it_up(held, is_kept):
    def hold(play, second):
        play.get("a", f"{'x' * second}")
        play.hold("a", **{"lock": 7} if second in held else {})

    assert [each.begin for each in control(66, hold)["a"].of("keep")] == [8] * is_kept


@pytest.mark.parametrize("period", [1, 7])
def test_the_entries_of_a_log_are_not_kept_however_often_they_come(period):
    def serve(play, second):
        if not second:
            play.grant("a", 7)
            play.grant("a", 8, ttl=3600)
        play.renew("a", 7)
        if not second % period:
            play.put("a", key := f"events/{second:04}", lease=8)
            play.hold("a", member=7, **{key: 8})

    assert control(12, serve)["a"].keys == (b"member",)


# -- calls that must resume


@pytest.mark.parametrize(("period", "fails", "expected"), [(2, False, 1), (30, False, 0), (30, True, 1)])
def test_a_call_must_succeed_again_and_a_rare_one_only_if_it_has_failed(period, fails, expected):
    steady_states, play = control(66, poller(period)), Play("a")
    play.get("a", "k")
    play.get("a", "k", fault="lost", error=errors.TIMEOUT()) if fails else play.strike("a", "break-watch")
    unconfirmed_failures = list(missing_steady_states(play.history, steady_states))
    assert [each.failure.brief for each in unconfirmed_failures] == ["never reads k again"] * expected
    assert all(each.since >= 2 * period for each in unconfirmed_failures)
    play.get("a", "k")
    assert not suspected(play, steady_states)


def test_a_lease_without_keys_that_runs_out_does_not_lengthen_the_wait():
    play = Play("a", pace=10)
    play.strike("a", "lost")
    struck_at = play.now
    play.add(Incident, "a", "lets a lease run out", leases=[7])
    assert disturbed_at(play.history) == struck_at


def test_a_watch_may_take_the_place_of_polling():
    play = Play("a")
    play.strike("a", "outage")
    play.hold("a", "k")
    assert not suspected(play, control(12, poller(2)))


def test_a_service_may_hand_its_work_to_another():
    def work(play, second):
        play.put("a", "work/a")
        play.get("b", "leader")

    steady_states, play = control(12, work, "ab"), Play("ab")
    play.put("a", "work/a")
    play.strike("a", "outage")
    assert [each.brief for each in suspected(play, steady_states)] == ["never writes work/a again"]
    play.put("b", "work/b")
    assert not suspected(play, steady_states)


def test_a_standby_that_still_waits_in_its_queue_only_warns():
    first, second = "job/694d9a1b2c3d4e5f", "job/694d9a1b2c3d4e60"
    play = Play("ab")
    play.grant("b", 8)
    play.renew("b", 8)
    play.hold("a", **{first: 7})
    play.hold("b", first, **{second: 8})
    steady_states = steady_states_of(play.history)
    play.expire("b", 8, second)
    play.hold("b", first)
    assert [each.is_warning for each in suspected(play, steady_states)] == [True]
    play.hold("a")
    assert [each.is_warning for each in suspected(play, steady_states) if "writes" in each.brief] == [False]


@pytest.mark.parametrize(("later", "holds"), [(poller(2), True), (poller(2, 20), False), (poller(25), False)])
def test_a_longer_control_run_must_still_have_the_activity_with_short_pauses(later, holds):
    play = Play("a")
    play.get("a", "k", fault="lost", error=errors.TIMEOUT())
    (failure,) = suspected(play, control(12, poller(2)))
    assert is_supported(failure, control(66, later)) == holds


def test_a_gap_is_harmless_if_the_service_reads_all_keys_again_by_the_clock():
    play = Play("a")
    play.get("a", "k")
    play.put("b", "k")
    play.watch("a", "k")
    short, long = control(12, poller(60)), control(66, poller(60))
    (unconfirmed,) = missed_events(find_mistakes(play.history), short)
    assert not is_supported(unconfirmed.failure, long)
    assert not list(missed_events(find_mistakes(play.history), long))


def test_counting_the_keys_is_no_new_read_of_them():
    def count(play, _):
        play.call("a", "KV/Range", rpc_pb2.RangeRequest(key=b"k", count_only=True), rpc_pb2.RangeResponse())

    assert reread_pause(control(12, count)["a"], keys("k")) == 0


def test_a_mere_wait_does_not_hide_an_open_suspicion():
    steady_states = {
        "a": steady_state(keep="leader", writes=frozenset([b"work"])),
        "b": steady_state(watch="leader"),
    }
    play = Play("ab")
    judge = Judge(play.history, Reference(steady_states), Waits(45, 12, 12, 45))
    play.grant("a", 7)
    play.hold("b", "leader")
    play.expire("a", 7, "leader")
    assert judge.review(play.now, is_idle=True)
    assert judge.suspected.brief == "never writes leader again"


# -- warnings


@pytest.mark.parametrize(
    ("between", "warns"), [("", True), ("restart", False), ("put", False), ("get", False)]
)
def test_an_event_must_not_reach_one_process_twice(between, warns):
    play = Play("a")
    play.put("b", "k")
    play.event(play.watch("a", "k", 2), "k")
    if between == "restart":
        play.add(Start, "a")
    elif between:
        play.get("a", "k") if between == "get" else play.put("b", "k")
    play.event(play.watch("a", "k", play.revision), "k")
    assert len(list(unproven_mistakes(find_mistakes(play.history)))) == warns


@pytest.mark.parametrize(("key", "pause", "expected"), [("n", 0.1, 1), ("n", 2, 0), ("bills/{}", 2, 1)])
def test_the_next_turn_of_periodic_work_is_no_repetition(key, pause, expected):
    steady_states = control(12, lambda play, second: second % 2 or play.put("a", key.format(second)))
    play = Play("a", pace=pause)
    play.put("a", key.format(0), fault="applied", error=errors.TIMEOUT())
    play.put("a", key.format(0))
    assert len(find_mistakes(play.history, steady_states)) == expected


@pytest.mark.parametrize(("lease", "rules"), [(8, ["unfenced-write"]), (0, [])])
def test_a_former_owner_must_not_delete_the_lock_of_the_next(lease, rules):
    play = Play()
    play.expire("a", 7, "lock")
    deletion = play.change("a", "lock", is_deletion=True, lease=lease)
    request, response = rpc_pb2.DeleteRangeRequest(key=b"lock"), rpc_pb2.DeleteRangeResponse()
    play.call("a", "KV/DeleteRange", request, response, changes=deletion)
    assert [each.rule for each in find_mistakes(play.history)] == rules


def leaks(play, steady_states):
    return [each.brief for each in failures(leaks_after_faults(play.history, steady_states))]


@pytest.mark.parametrize("renews_old", [True, False])
def test_an_old_lease_leaks_only_if_it_is_still_renewed(renews_old):
    play = Play("a")
    play.grant("a", 7)
    play.renew("a", 7)
    steady_states = steady_states_of(play.history)
    play.strike("a", "break-watch")
    play.grant("a", 8)
    play.renew("a", 8)
    play.renew("a", 7 if renews_old else 8)
    assert leaks(play, steady_states) == ["piles up leases"] * renews_old


def test_leases_that_keep_coming_do_not_put_off_the_verdict():
    play = Play("a", pace=1)
    play.grant("a", 7)
    play.renew("a", 7)
    steady_states = steady_states_of(play.history)
    play.strike("a", "break-watch")
    for lease in range(8, 108):
        play.grant("a", lease)
    assert all(each.until < 30 for each in leaks_after_faults(play.history, steady_states))


def test_a_second_watch_leaks_only_in_the_episode_that_has_added_it():
    play = Play("a")
    play.hold("a", "k")
    steady_states = steady_states_of(play.history)
    play.strike("a", "outage")
    play.hold("a", "k", "k")
    assert leaks(play, steady_states) == ["piles up watches of k"]
    play.history.window = len(play.history.records)
    play.strike("a", "expire")
    assert not leaks(play, steady_states)


@pytest.mark.parametrize(("limit", "warns"), [(100, True), (10, False)])
def test_watches_can_pile_up_without_a_fault(limit, warns):
    play = Play("a", pace=1)
    for number in range(60):
        play.hold("a", *["k"] * min(number, limit))
    assert len(list(leaks_without_faults(play.history, play.now))) == warns


# -- names, leases and schedules


@pytest.mark.parametrize(
    ("one", "other", "key", "masked"),
    [
        ("nodes/web-ghijk", "nodes/web-lmnop", "nodes/web-qrs", "nodes/web-*"),
        ("nodes/web-g7ijk", "nodes/web-lm2op", "nodes/web-qrstu", "nodes/web-*"),
        ("nodes/ghijk", "nodes/lmnop", "nodes/config", "nodes/config"),
        ("nodes/694d9a1b2c3d4e5f", "nodes/694d9a1b2c3d4e60", "nodes/leader", "nodes/leader"),
        ("jobs/one", "locks/two", "jobs/three", "jobs/three"),
        ("happy_turing/up", "sad_hopper/up", "calm_curie/up", "*_*/up"),
    ],
)
def test_words_that_differ_between_two_starts_are_masked(one, other, key, masked):
    runs = ([Use("a", "KV/Put", each.encode()) for each in (name, "nodes/config")] for name in (one, other))
    use_masks(learn_masks(*runs))
    try:
        assert (pattern(key.encode()).decode(), without_ids(key)) == (masked, masked.replace("*", "ID"))
    finally:
        use_masks(())


def test_keys_that_come_in_another_order_are_not_masked():
    uses = [Use("a", "KV/Put", b"roles/" + bytes(word)) for word in itertools.product(b"ghijklm", repeat=4)]
    assert learn_masks(uses[:MAX_USES], (uses[:300][::-1] + uses[400:])[:MAX_USES]) == ()


def test_a_lease_runs_out_only_in_the_time_in_which_its_owner_is_free():
    play = Play("a")
    timers = LeaseTimers()
    for lease in (7, 8, 9):
        timers.note_call(play.grant("a", lease, ttl=2).entry)
    for tick in range(1, 7):
        timers.note_call(play.renew("a", 9, ttl=2).entry)
        timers.tick(tick / 2, [7, 9])
    assert timers.due([7, 8, 9]) == [7]
    timers.refill()
    assert timers.due([7]) == []


def test_a_joined_plan_keeps_only_the_faults_that_its_failure_needs():
    faults = ["expire", "compact", *["outage"] * 18, "break-watch"]
    joined = Plan.from_token(
        ",".join(f"a.{f'after{i}.' * (i > 0)}idle.1={each}" for i, each in enumerate(faults))
    )

    def still_fails(plan):
        yield plan
        return {"compact", "break-watch"} <= {each.fault for each in plan.deviations}

    def tries():
        smallest = yield from shrink(joined, still_fails)
        assert smallest.token == "a.idle.1=compact,a.after1.idle.1=break-watch"

    assert len(list(tries())) < len(faults)
