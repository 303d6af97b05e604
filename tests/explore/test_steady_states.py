"""Steady states learned from a control run, and the rules that use them, on synthetic histories."""

import itertools

import pytest

from etcdpb import rpc_pb2
from rusd.api.services import errors
from rusd.explore.findings.shrinking import shrink
from rusd.explore.history import Incident, Obstacle, Start
from rusd.explore.rules.claims import is_supported
from rusd.explore.rules.leaks import leaks_after_faults, leaks_without_faults, unreleased_keys
from rusd.explore.rules.mistakes import find_mistakes, missed_events, reread_pause, unproven_mistakes
from rusd.explore.rules.recovery import missing_steady_states
from rusd.explore.rules.recovery.state import disturbed_at
from rusd.explore.rules.steady_states import name_of, steady_states_of
from rusd.explore.runs.judge import Judge, Reference, Waits
from rusd.explore.runs.leases import LeaseTimers
from rusd.explore.schedules.keys import pattern, use_masks, without_ids
from rusd.explore.schedules.masks import MAX_USES, Use, learn_masks
from rusd.explore.schedules.schedule import Plan
from tests.explore.histories import HistoryBuilder, failures, keys, steady_state


def control(seconds, each_second, services="a"):
    """Return the steady states of a run that is built by calling ``each_second(play, second)``."""
    builder = HistoryBuilder(services, pace=0)
    for second in range(seconds):
        builder.now = second
        each_second(builder, second)
    return steady_states_of(builder.history, seconds, patience=12)


def poller(period, until=1000):
    return lambda builder, second: second % period or second > until or builder.get("a", "k")


def suspected(builder, steady_states):
    return failures(missing_steady_states(builder.history, steady_states))


# -- activities


@pytest.mark.parametrize(
    ("period", "until", "expected"),
    [(2, 66, "reads k at least every 2.0 s"), (60, 66, "every 60.0 s"), (2, 20, "repeats no call")],
)
def test_a_call_is_an_activity_if_it_keeps_recurring(period, until, expected):
    assert str(control(66, poller(period, until))["a"]).endswith(expected)


@pytest.mark.parametrize(("competes", "other_writes"), [(True, True), (True, False), (False, True)])
def test_a_service_need_not_win_a_write_for_which_it_competes(competes, other_writes):
    steady_states = control(12, lambda builder, second: builder.put("ab"[second % 2], "k"), services="ab")
    builder = HistoryBuilder("ab")
    builder.inject("a", "lost")
    if competes:
        builder.get("a", "k")
    if other_writes:
        builder.put("b", "k")
    assert bool(suspected(builder, steady_states)) != (competes and other_writes)


def test_losing_a_contested_key_does_not_excuse_a_missing_write_to_the_services_own_key():
    def work(builder, name):
        builder.put(name, "k")
        builder.put(name, f"nodes/{'ab'.index(name)}")

    steady_states = control(12, lambda builder, second: work(builder, "ab"[second % 2]), services="ab")
    builder = HistoryBuilder("ab")
    builder.inject("a", "lost")
    builder.get("a", "k")
    builder.get("a", "nodes/*")
    work(builder, "b")
    assert [claim.keys for each in suspected(builder, steady_states) for claim in each.claims] == [
        keys("nodes/0")
    ]


def test_recovery_time_starts_at_the_members_first_timeout():
    builder = HistoryBuilder("a", pace=0)
    builder.inject("a", "bad-member")
    for second in (6, 9):
        builder.now = second
        builder.get("a", "k", error=errors.TIMEOUT(), obstacle=Obstacle.LEADERLESS_MEMBER)
    assert disturbed_at(builder.history) == 6


def test_writes_to_numbered_keys_are_one_activity():
    (activity,) = control(12, lambda builder, second: builder.put("a", f"log/{second}"))["a"].activities
    assert (activity.verb, activity.pause) == ("write", 1)


@pytest.mark.parametrize(("held", "is_kept"), [(range(8, 66), True), (range(20), False), ({0, 65}, False)])
def test_a_key_is_kept_only_if_the_service_never_gives_it_up(held, is_kept):
    def hold(builder, second):
        builder.get("a", f"{'x' * second}")
        builder.hold("a", **{"lock": 7} if second in held else {})

    assert [each.begin for each in control(66, hold)["a"].of("keep")] == [8] * is_kept


@pytest.mark.parametrize("period", [1, 7])
def test_log_entries_do_not_count_as_kept_keys_however_frequent_they_are(period):
    def serve(builder, second):
        if not second:
            builder.grant("a", 7)
            builder.grant("a", 8, ttl=3600)
        builder.renew("a", 7)
        if not second % period:
            builder.put("a", key := f"events/{second:04}", lease=8)
            builder.hold("a", member=7, **{key: 8})

    assert control(12, serve)["a"].keys == (b"member",)


# -- calls that must resume


@pytest.mark.parametrize(("period", "fails", "expected"), [(2, False, 1), (30, False, 0), (30, True, 1)])
def test_a_periodic_call_must_succeed_again_but_a_rare_one_only_if_it_failed(period, fails, expected):
    steady_states, builder = control(66, poller(period)), HistoryBuilder("a")
    builder.get("a", "k")
    builder.get("a", "k", fault="lost", error=errors.TIMEOUT()) if fails else builder.inject(
        "a", "break-watch"
    )
    unconfirmed_failures = list(missing_steady_states(builder.history, steady_states))
    assert [each.failure.brief for each in unconfirmed_failures] == ["does not read k again"] * expected
    assert all(each.since >= 2 * period for each in unconfirmed_failures)
    builder.get("a", "k")
    assert not suspected(builder, steady_states)


def test_the_expiry_of_a_keyless_lease_does_not_lengthen_the_wait():
    builder = HistoryBuilder("a", pace=10)
    builder.inject("a", "lost")
    injected_at = builder.now
    builder.add(Incident, "a", "lets a lease run out", leases=[7])
    assert disturbed_at(builder.history) == injected_at


def test_a_watch_may_replace_polling():
    builder = HistoryBuilder("a")
    builder.inject("a", "outage")
    builder.hold("a", "k")
    assert not suspected(builder, control(12, poller(2)))


def test_a_service_may_hand_its_work_to_another():
    def work(builder, second):
        builder.put("a", "work/a")
        builder.get("b", "leader")

    steady_states, builder = control(12, work, "ab"), HistoryBuilder("ab")
    builder.put("a", "work/a")
    builder.inject("a", "outage")
    assert [each.brief for each in suspected(builder, steady_states)] == ["does not write work/a again"]
    builder.put("b", "work/b")
    assert not suspected(builder, steady_states)


def test_a_standby_that_still_waits_in_its_queue_only_warns():
    first, second = "job/694d9a1b2c3d4e5f", "job/694d9a1b2c3d4e60"
    builder = HistoryBuilder("ab")
    builder.grant("b", 8)
    builder.renew("b", 8)
    builder.hold("a", **{first: 7})
    builder.hold("b", first, **{second: 8})
    steady_states = steady_states_of(builder.history)
    builder.expire("b", 8, second)
    builder.hold("b", first)
    assert [each.is_warning for each in suspected(builder, steady_states)] == [True]
    builder.hold("a")
    assert [each.is_warning for each in suspected(builder, steady_states) if "write" in each.brief] == [False]


@pytest.mark.parametrize(("later", "holds"), [(poller(2), True), (poller(2, 20), False), (poller(25), False)])
def test_a_longer_control_run_must_still_have_the_activity_with_short_pauses(later, holds):
    builder = HistoryBuilder("a")
    builder.get("a", "k", fault="lost", error=errors.TIMEOUT())
    (failure,) = suspected(builder, control(12, poller(2)))
    assert is_supported(failure, control(66, later)) == holds


def test_a_gap_is_harmless_if_the_service_periodically_rereads_all_keys():
    builder = HistoryBuilder("a")
    builder.get("a", "k")
    builder.put("b", "k")
    builder.watch("a", "k")
    short, long = control(12, poller(60)), control(66, poller(60))
    (unconfirmed,) = missed_events(find_mistakes(builder.history), short)
    assert not is_supported(unconfirmed.failure, long)
    assert not list(missed_events(find_mistakes(builder.history), long))


def test_a_count_only_read_is_not_a_reread():
    def count(builder, _):
        builder.call(
            "a", "KV/Range", rpc_pb2.RangeRequest(key=b"k", count_only=True), rpc_pb2.RangeResponse()
        )

    assert reread_pause(control(12, count)["a"], keys("k")) == 0


def test_a_pending_wait_does_not_hide_an_unconfirmed_failure():
    steady_states = {
        "a": steady_state(keep="leader", writes=frozenset([b"work"])),
        "b": steady_state(watch="leader"),
    }
    builder = HistoryBuilder("ab")
    judge = Judge(builder.history, Reference(steady_states), Waits(45, 12, 12, 45))
    builder.grant("a", 7)
    builder.hold("b", "leader")
    builder.expire("a", 7, "leader")
    assert judge.review(builder.now, is_idle=True)
    assert judge.suspected.brief == "does not write leader again"


# -- warnings


@pytest.mark.parametrize(
    ("between", "warns"), [("", True), ("restart", False), ("put", False), ("get", False)]
)
def test_an_event_must_not_reach_one_process_twice(between, warns):
    builder = HistoryBuilder("a")
    builder.put("b", "k")
    builder.event(builder.watch("a", "k", 2), "k")
    if between == "restart":
        builder.add(Start, "a")
    elif between:
        builder.get("a", "k") if between == "get" else builder.put("b", "k")
    builder.event(builder.watch("a", "k", builder.revision), "k")
    assert len(list(unproven_mistakes(find_mistakes(builder.history)))) == warns


@pytest.mark.parametrize(("steps", "warnings"), [((1, 1), 0), ((1, 0), 1), ((0, 1), 1)])
def test_each_of_two_watches_of_one_key_has_its_own_position(steps, warnings):
    builder = HistoryBuilder("a")
    builder.put("b", "k")
    for number in (1, 2):
        builder.event(builder.watch("a", "k", builder.revision), "k")
        builder.hold("a", *["k"] * number)
    for step in steps:
        builder.hold("a", "k")
        watch = builder.watch("a", "k", builder.revision + step)
        if not step:
            builder.event(watch, "k")
    assert len(list(unproven_mistakes(find_mistakes(builder.history)))) == warnings


def test_a_watch_that_lags_behind_its_twin_may_resume_earlier():
    builder = HistoryBuilder("a")
    ahead = builder.watch("a", "k", 2)
    builder.hold("a", "k")
    builder.watch("a", "k", 2)
    builder.put("b", "k")
    builder.event(ahead, "k")
    builder.hold("a")
    builder.watch("a", "k", 3)
    builder.hold("a", "k")
    builder.event(builder.watch("a", "k", 2), "k")
    assert not list(unproven_mistakes(find_mistakes(builder.history)))


@pytest.mark.parametrize(("key", "pause", "expected"), [("n", 0.1, 1), ("n", 2, 0), ("bills/{}", 2, 1)])
def test_the_next_round_of_periodic_work_is_not_a_repeated_write(key, pause, expected):
    steady_states = control(12, lambda builder, second: second % 2 or builder.put("a", key.format(second)))
    builder = HistoryBuilder("a", pace=pause)
    builder.put("a", key.format(0), fault="applied", error=errors.TIMEOUT())
    builder.put("a", key.format(0))
    assert len(find_mistakes(builder.history, steady_states)) == expected


@pytest.mark.parametrize(("lease", "rules"), [(8, ["unfenced-write"]), (0, [])])
def test_a_former_owner_must_not_delete_the_next_owners_lock(lease, rules):
    builder = HistoryBuilder()
    builder.expire("a", 7, "lock")
    deletion = builder.change("a", "lock", is_deletion=True, lease=lease)
    request, response = rpc_pb2.DeleteRangeRequest(key=b"lock"), rpc_pb2.DeleteRangeResponse()
    builder.call("a", "KV/DeleteRange", request, response, changes=deletion)
    assert [each.rule for each in find_mistakes(builder.history)] == rules


def leaks(builder, steady_states):
    return [each.brief for each in failures(leaks_after_faults(builder.history, steady_states))]


@pytest.mark.parametrize("renews_old", [True, False])
def test_an_old_lease_leaks_only_if_it_is_still_renewed(renews_old):
    builder = HistoryBuilder("a")
    builder.grant("a", 7)
    builder.renew("a", 7)
    steady_states = steady_states_of(builder.history)
    builder.inject("a", "break-watch")
    builder.grant("a", 8)
    builder.renew("a", 8)
    builder.renew("a", 7 if renews_old else 8)
    assert leaks(builder, steady_states) == ["piles up leases"] * renews_old


@pytest.mark.parametrize(("renewed", "is_leak"), [((8, 10), True), ((9, 10), False)])
def test_if_leases_come_and_go_only_one_from_the_time_of_the_fault_can_leak(renewed, is_leak):
    builder = HistoryBuilder("a", pace=2)
    builder.grant("a", 7)
    builder.add(Incident, "a", "its lease ends", leases=[7])
    builder.grant("a", 8)
    steady_states = steady_states_of(builder.history)
    builder.inject("a", "lost")
    builder.grant("a", 9)
    builder.grant("a", 10)
    builder.add(Incident, "a", "its lease ends", leases=[*{8, 9} - {*renewed}])
    for lease in renewed:
        builder.renew("a", lease)
    assert leaks(builder, steady_states) == ["piles up leases"] * is_leak


def worker_with_sessions(*registered, job_ttl=10):
    """Return a worker just after a fault.  It has one job at a time, and a session for each of these keys."""
    builder = HistoryBuilder("a", pace=2)
    for lease in range(1, len(registered) + 1):
        builder.grant("a", lease, ttl=60)
        builder.renew("a", lease)
    held = {key: lease for lease, key in enumerate(registered, 1) if key}
    builder.hold("a", **held)
    for lease in (5, 6):
        builder.grant("a", lease, job_ttl)
        builder.call(
            "a", "Lease/LeaseRevoke", rpc_pb2.LeaseRevokeRequest(ID=lease), rpc_pb2.LeaseRevokeResponse()
        )
    steady_states = steady_states_of(builder.history)
    builder.inject("a", "lost")
    return builder, steady_states


@pytest.mark.parametrize("registered", [["member"], ["shards/1", "shards/2"], [""]], ids=str)
@pytest.mark.parametrize("job_ttl", [10, 60], ids=["another TTL", "the session's TTL"])
def test_overlapping_jobs_are_not_a_leak_beside_a_permanent_lease(registered, job_ttl):
    builder, steady_states = worker_with_sessions(*registered, job_ttl=job_ttl)
    builder.grant("a", 8, job_ttl)
    builder.grant("a", 9, job_ttl)
    for lease in (*range(1, len(registered) + 1), 8, 9):
        builder.renew("a", lease)
    assert not leaks(builder, steady_states)


@pytest.mark.parametrize(
    ("registered", "held"),
    [("member", {"member": 8}), ("members/1", {"members/1": 1, "members/8": 8}), ("", {})],
)
def test_a_replaced_session_that_is_still_renewed_is_a_leak_beside_jobs(registered, held):
    builder, steady_states = worker_with_sessions(registered)
    builder.grant("a", 8, ttl=60)
    builder.hold("a", **held)
    builder.grant("a", 9)
    for lease in (1, 8, 9):
        builder.renew("a", lease)
    assert leaks(builder, steady_states) == ["piles up leases"]


@pytest.mark.parametrize(
    ("ttl", "periods", "wait"),
    [(3, {}, 4), (60, {}, 32), (60, {60: 20}, 22), (60, {60: 1}, 13), (120, {}, 62), (121, {}, 13)],
)
def test_after_a_failed_release_a_run_waits_only_for_the_next_renewal(ttl, periods, wait):
    builder = HistoryBuilder("a", pace=0)
    builder.grant("a", 7, ttl)
    builder.hold("a", lock=7)
    request = rpc_pb2.DeleteRangeRequest(key=b"lock")
    builder.call("a", "KV/DeleteRange", request, error=errors.TIMEOUT(), fault="lost")
    usual = steady_state(longest_holds={name_of("write", keys("lock")): 0.1}, renewal_periods=periods)
    assert [each.until for each in unreleased_keys(builder.history, {"a": usual}, 0)] == [wait]


def test_continual_lease_grants_do_not_postpone_the_verdict():
    builder = HistoryBuilder("a", pace=1)
    builder.grant("a", 7)
    builder.renew("a", 7)
    steady_states = steady_states_of(builder.history)
    builder.inject("a", "break-watch")
    for lease in range(8, 108):
        builder.grant("a", lease)
    assert all(each.until < 30 for each in leaks_after_faults(builder.history, steady_states))


def test_a_second_watch_is_a_leak_only_in_the_fault_window_that_added_it():
    builder = HistoryBuilder("a")
    builder.hold("a", "k")
    steady_states = steady_states_of(builder.history)
    builder.inject("a", "outage")
    builder.hold("a", "k", "k")
    assert leaks(builder, steady_states) == ["piles up watches of k"]
    builder.history.window = len(builder.history.records)
    builder.inject("a", "expire")
    assert not leaks(builder, steady_states)


@pytest.mark.parametrize(
    ("ttl", "counts", "since"), [(8, [2], 16), (8, [2, 1, 2, 3], 18), (8, [1, 2] * 50, 23), (3600, [2], 68)]
)
@pytest.mark.parametrize("owner", "ab")
def test_watches_that_come_and_go_leak_only_if_they_outlast_abandoned_leases(owner, ttl, counts, since):
    builder = HistoryBuilder("ab", pace=1)
    builder.grant("a", 6, 1)
    builder.grant(owner, 7, ttl)
    builder.hold("a", "k")
    builder.hold("a")
    steady_states = steady_states_of(builder.history)
    builder.inject("a", "outage")
    for count in counts:
        builder.hold("a", *"k" * count)
    assert [each.since for each in leaks_after_faults(builder.history, steady_states)] == [since]


@pytest.mark.parametrize(("limit", "warns"), [(100, True), (10, False)])
def test_watches_can_pile_up_without_a_fault(limit, warns):
    builder = HistoryBuilder("a", pace=1)
    for number in range(60):
        builder.hold("a", *["k"] * min(number, limit))
    assert len(list(leaks_without_faults(builder.history, builder.now))) == warns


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


def test_keys_used_in_a_different_order_are_not_masked():
    uses = [Use("a", "KV/Put", b"roles/" + bytes(word)) for word in itertools.product(b"ghijklm", repeat=4)]
    assert learn_masks(uses[:MAX_USES], (uses[:300][::-1] + uses[400:])[:MAX_USES]) == ()


def test_a_lease_ages_only_while_its_owner_is_not_held_back():
    builder = HistoryBuilder("a")
    timers = LeaseTimers()
    for lease in (7, 8, 9):
        timers.note_call(builder.grant("a", lease, ttl=2).entry, 0)
    for tick in range(1, 7):
        timers.note_call(builder.renew("a", 9, ttl=2).entry, 0)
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
