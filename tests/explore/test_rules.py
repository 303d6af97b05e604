"""The rules, on synthetic histories."""

import sys

import pytest

from etcdpb import rpc_pb2
from rusd.api.services import errors
from rusd.explore.history import Incident, Obstacle, Start, Wait
from rusd.explore.rules.endings import judge_end, programming_error
from rusd.explore.rules.failure import Unprovable
from rusd.explore.rules.hangs import judge_hang
from rusd.explore.rules.harm import data_of, judge_data
from rusd.explore.rules.leaders import two_leaders
from rusd.explore.rules.mistakes import MistakeReader, find_mistakes, missed_events
from rusd.explore.rules.recovery import keeps_exiting, missing_steady_states
from rusd.explore.rules.retries import endless_retries, missing_backoff
from rusd.explore.rules.steady_states import have_own_steady_states, steady_states_of
from rusd.explore.runs.judge import Judge, Reference, Waits
from tests.explore.histories import Play, failures, keys, steady_state

TRACEBACK = "Traceback (most recent call last):"


# -- endings


@pytest.mark.parametrize(
    ("status", "lines"),
    [
        (1, [TRACEBACK, "  File 'x.py'", "NameError: name 'log2' is not defined"]),
        (2, ["panic: runtime error: invalid memory address or nil pointer dereference", "goroutine 1"]),
        (1, ['Exception in thread "main" java.lang.NullPointerException', "\tat Main.main"]),
        (1, ["TypeError: Cannot read properties of undefined", "    at x.js:1", "Node.js v20.1.0"]),
        (127, ["sh: 1: ehco: not found"]),
        (-11, []),
    ],
)
def test_a_programming_error_is_recognised(status, lines):
    assert programming_error(status, lines)


@pytest.mark.parametrize(
    "lines",
    [
        [TRACEBACK, "TypeError: handled and logged", "giving up"],
        [TRACEBACK, "TypeError: the cause", TRACEBACK, "ConnectionError: etcd is gone"],
        ["panic: etcdserver: request timed out", "goroutine 1"],
        ["TypeError: fetch failed", "Node.js v20.1.0"],
        ["Error: etcdserver: requested lease not found"],
    ],
)
def test_giving_up_is_no_programming_error(lines):
    assert not programming_error(1, lines)


@pytest.mark.parametrize(
    ("faulted", "bug", "expected"),
    [
        ("", "", ("error", False)),
        ("a", "", None),
        ("a", "NameError: x", ("bad-error-path", False)),
        ("b", "NameError: x", ("bad-error-path", True)),
        ("b", "", ("bad-error-path", True)),
    ],
)
def test_an_actor_that_fails_is_judged_by_the_faults_that_it_has_met(faulted, bug, expected):
    play = Play()
    if faulted:
        play.strike(faulted, "lost")
    failure = judge_end(play.history, play.end("a", "failed", summary="exit status 1", bug=bug))
    assert (failure and (failure.kind, failure.is_warning)) == expected


def test_an_actor_may_give_up_because_another_one_has():
    play = Play()
    play.strike("b", "lost")
    play.end("b", "failed")
    assert judge_end(play.history, play.end("a", "failed")) is None


# -- hangs


@pytest.mark.parametrize(
    ("wanted", "temporary", "kind"),
    [([], [], "waits-for-peer"), ([keys("k")], [], "hang"), ([], [b"k"], "hang")],
)
def test_waiting_for_a_peer_fails_only_if_it_has_left_an_obstacle(wanted, temporary, kind):
    play = Play()
    play.put("b", "k")
    play.end("b", "killed")
    play.add(Wait, "a", polled=[keys("k")], wanted=wanted, found=[b"k"])
    failure = judge_hang(play.history, 12, temporary)
    assert (failure.kind, failure.is_warning) == (kind, kind != "hang")


@pytest.mark.parametrize(
    ("awaited", "headline"),
    [
        (["lock"], "a waits forever for a change to its own key lock, and b has given up"),
        (["lock", "result"], "a waits forever for b, which has given up"),
    ],
)
def test_the_peer_is_not_blamed_if_an_actor_waits_only_for_its_own_key(awaited, headline):
    play = Play()
    play.put("a", "lock")
    play.end("b", "killed")
    play.add(Wait, "a", awaited=[*map(keys, awaited)], found=[b"lock"])
    assert judge_hang(play.history, 12).headline == headline


def test_waiting_for_a_peer_that_has_succeeded_is_a_hang():
    play = Play()
    play.end("b")
    play.add(Wait, "a", awaited=[keys("k")])
    assert judge_hang(play.history, 12).headline == "a waits forever"


# -- retries


def compacted_watches(play, starts):
    for start in starts:
        play.event(play.watch("a", "k", start), compacted=99)


def test_the_same_compacted_revision_is_an_endless_retry_for_as_long_as_it_goes_on():
    play = Play()
    compacted_watches(play, [2] * 20)
    (unconfirmed,) = endless_retries(play.history, play.now)
    assert unconfirmed.failure.headline == "a asks for the compacted revision 2 again and again"
    assert unconfirmed.is_fast
    assert not endless_retries(play.history, play.now + 2)


def test_other_revisions_and_errors_that_pass_are_no_endless_retry():
    play = Play()
    compacted_watches(play, range(2, 30))
    for _ in range(30):
        play.call("a", "KV/Put", rpc_pb2.PutRequest(key=b"k"), error=errors.TIMEOUT())
        play.call("a", "KV/Compact", rpc_pb2.CompactionRequest(revision=2), error=errors.COMPACTED())
    assert not endless_retries(play.history, play.now)


def test_an_old_login_is_no_endless_retry_if_the_call_succeeds_in_between():
    play = Play()
    for number in range(9):
        play.call("a", "KV/Put", rpc_pb2.PutRequest(key=b"k"), error=errors.INVALID_TOKEN())
        assert bool(endless_retries(play.history, play.now)) == (number == 8)
        if number < 6:
            play.put("a", "k")


def test_another_lease_does_not_hide_the_renewals_of_a_lost_one():
    play = Play(pace=1)
    for _ in range(3):
        play.renew("a", 7, ttl=0)
        play.renew("a", 8)
    assert endless_retries(play.history, play.now)[0].failure.brief.startswith("renews a lease that is gone")


def test_a_retry_counts_only_up_to_its_last_repetition():
    play = Play(pace=10)
    judge = Judge(play.history, Reference(), Waits(usual=45, fast=12, warning=12, gap=45))
    for _ in range(3):
        play.renew("a", 7, ttl=0)
    assert judge.review(play.now + 29, is_idle=False)
    assert not judge.review(play.now + 32, is_idle=False)
    assert judge.failure is None


def test_writes_with_a_lost_lease_are_excused_until_its_next_renewal():
    play = Play()
    play.grant("a", 7, ttl=60)
    for _ in range(30):
        play.call("a", "KV/Put", rpc_pb2.PutRequest(key=b"k", lease=7), error=errors.LEASE_NOT_FOUND())
    assert endless_retries(play.history, play.now)[0].since > 30
    play.renew("a", 7, ttl=0)
    assert endless_retries(play.history, play.now)[0].since == play.now


@pytest.mark.parametrize(("pause", "warns"), [(0.002, True), (0.025, False)])
def test_only_calls_without_a_pause_lack_a_backoff(pause, warns):
    play = Play(pace=pause)
    for _ in range(50):
        play.call(
            "a", "KV/Put", rpc_pb2.PutRequest(key=b"k"), error=errors.NO_LEADER(), obstacle=Obstacle.OUTAGE
        )
    assert [each.brief for each in missing_backoff(play.history)] == ["500 calls per second"] * warns


# -- recovery


def lacks(play, **steady_states):
    found = missing_steady_states(play.history, steady_states)
    return [(each.brief, each.is_warning) for each in failures(found)]


WATCHER = steady_state(watch="jobs/*")
LEADER = steady_state(keep="leader")
STANDBY = steady_state(watch="leader")


def test_the_routine_is_what_a_running_service_holds_in_the_end():
    play = Play("ab")
    play.hold("a", "old")
    play.hold("a", "routes/*", **{"nodes/694d9a1b2c3d4e5f": 7})
    play.end("b")
    assert {name: str(each) for name, each in steady_states_of(play.history).items()} == {
        "a": "watches routes/*, and keeps nodes/ID with a lease"
    }


@pytest.mark.parametrize(
    ("fault", "expected"),
    [("compact", ("never watches jobs/* again", False)), ("lost", ("never starts watching jobs/*", True))],
)
def test_a_watch_must_come_back_after_a_fault_that_has_ended_it(fault, expected):
    play = Play("a")
    assert not lacks(play, a=WATCHER)
    play.strike("a", fault)
    play.get("a", "jobs/*")
    assert lacks(play, a=WATCHER) == [expected]
    play.hold("a", "jobs/*")
    assert not lacks(play, a=WATCHER)


@pytest.mark.parametrize(("pace", "reads"), [(0.6, 3), (30, 1)])
def test_polling_is_a_recovery(pace, reads):
    play = Play("a", pace)
    play.strike("a", "break-watch")
    for _ in range(reads):
        play.get("a", "jobs/*")
    assert not lacks(play, a=WATCHER)


def test_a_key_that_is_gone_needs_no_watch():
    play = Play("a")
    play.strike("a", "break-watch")
    assert lacks(play, a=STANDBY)
    play.add(Incident, "b", "ends", changes=play.change("b", "leader", is_deletion=True))
    assert not lacks(play, a=STANDBY)


def test_a_key_with_an_id_that_an_earlier_fault_has_deleted_excuses_no_watch():
    play, waiter = Play("a"), steady_state(watch="queue/694d9a1b2c3d4e5f")
    play.expire("a", 7, "queue/694d9a1b2c3d4e60")
    play.strike("a", "compact")
    assert not lacks(play, a=waiter)
    play.history.window = len(play.history.records)
    play.strike("a", "compact")
    assert lacks(play, a=waiter) == [("never watches queue/ID again", False)]


@pytest.mark.parametrize(("fault", "waits"), [("token", 1), ("bad-member", 1), ("outage", 0)])
def test_a_fault_for_renewals_waits_for_the_first_one(fault, waits):
    play = Play("a")
    play.grant("a", 7)
    play.hold("a", leader=7)
    play.strike("a", fault, hits_idle_service=True)
    play.get("a", "k")
    assert len(list(missing_steady_states(play.history, {"a": LEADER}))) == waits
    play.renew("a", 7)
    assert not list(missing_steady_states(play.history, {"a": LEADER}))


def test_a_key_with_a_lease_that_is_never_renewed_may_expire_although_another_lease_is_renewed():
    play = Play("a")
    play.grant("a", 7)
    play.grant("a", 8)
    play.renew("a", 8)
    play.hold("a", leader=7, node=8)
    steady_states = steady_states_of(play.history)
    play.hold("a")
    play.strike("a", "expire")
    play.add(Incident, "a", "", "expire", play.change("a", "leader", is_deletion=True, lease=7), [7, 8])
    play.add(Incident, "a", "", "", play.change("a", "node", is_deletion=True, lease=8))
    assert lacks(play, a=steady_states["a"]) == [
        ("never writes node again", False),
        ("never writes leader again, and never renews its lease", True),
    ]


def test_the_long_lease_of_another_key_does_not_put_off_the_verdict():
    play = Play("a")
    play.grant("a", 7)
    play.grant("a", 8, ttl=3600)
    play.strike("a", "expire")
    play.add(Incident, "a", "", "expire", play.change("a", "leader", is_deletion=True, lease=7), [7, 8])
    assert lacks(play, a=LEADER) == [("never writes leader again", False)]


@pytest.mark.parametrize(
    ("writers", "change", "fails"),
    [
        ("abab", "", True),
        ("abab", "b writes anyway", False),
        ("abab", "a has no lease", True),
        ("abab", "they compare", False),
        ("abab", "they watch each other", False),
        ("ab-ab-ab", "", False),
        ("aabbbb", "", False),
        ("ababbbbbb", "", False),
    ],
)
def test_two_services_must_not_keep_doing_the_work_of_the_leader(writers, change, fails):
    work = frozenset([b"work"])
    steady_states = {
        "a": steady_state(watch="second" * ("each other" in change), keep="first", writes=work),
        "b": steady_state(
            watch="first", keep="second", writes=work if change == "b writes anyway" else frozenset()
        ),
    }
    play = Play("ab", pace=1)
    play.strike("b", "break-watch")
    play.hold("a", **{} if change == "a has no lease" else {"first": 7})
    play.hold("b", second=8)
    for name in writers:
        if name == "-":  # a lock is released
            delete = play.change("b", "lock", is_deletion=True)
            play.call("b", "KV/DeleteRange", rpc_pb2.DeleteRangeRequest(key=b"lock"), changes=delete)
        elif change == "they compare":
            play.put_if(name, "work", "work")
        else:
            play.put(name, "work")
    suspected = failures(two_leaders(play.history, steady_states, play.now))
    found = [each.headline for each in suspected if not each.is_warning]
    assert found == ["a and b keep taking turns writing work, which only the leader should write"] * fails


def leader_without_lease(ttl=10, renews=True):
    play = Play("ab")
    play.grant("a", 7, ttl)
    play.put("a", "leader", lease=7)
    if renews:
        play.renew("a", 7)
    play.hold("b", "leader")
    play.expire("a", 7, "leader")
    return play


def test_a_leased_key_must_come_back_unless_a_standby_takes_over():
    play = leader_without_lease()
    assert lacks(play, a=LEADER, b=STANDBY) == [("never writes leader again", False)]
    play.put("b", "leader", lease=8)
    play.hold("b", leader=8)
    assert not lacks(play, a=LEADER, b=STANDBY)
    assert not have_own_steady_states(play.history, {"a": LEADER, "b": STANDBY})


@pytest.mark.parametrize("renews", [True, False])
def test_a_key_that_is_meant_to_expire_need_not_be_written_after_a_restart(renews):
    play = Play("a")
    play.strike("a", "crash")
    assert len(lacks(play, a=steady_state(keep="events/1", renews=renews))) == renews


@pytest.mark.parametrize(
    ("leased", "renews", "kept"),
    [
        ({"member": 7, "log": 8}, False, (b"member",)),
        ({"member": 7, "log": 8}, True, (b"member", b"log")),
        ({"log": 8}, False, (b"log",)),
    ],
)
def test_a_long_lease_that_is_not_renewed_is_no_routine_beside_a_short_one(leased, renews, kept):
    play = Play("a")
    play.grant("a", 7, ttl=15)
    play.grant("a", 8, ttl=3600)
    play.renew("a", 8 if renews else 7)
    play.hold("a", **leased)
    assert steady_states_of(play.history)["a"].keys == kept


def test_the_time_for_a_lost_lease_counts_from_when_the_service_can_know():
    play = leader_without_lease(ttl=60)
    unconfirmed, *_ = missing_steady_states(play.history, {"a": LEADER})
    assert unconfirmed.since == play.now + 30
    play.renew("a", 7, ttl=0)
    unconfirmed, *_ = missing_steady_states(play.history, {"a": LEADER})
    assert unconfirmed.since == play.now
    unconfirmed, *_ = missing_steady_states(leader_without_lease(ttl=3600).history, {"a": LEADER})
    assert isinstance(unconfirmed, Unprovable) and "shorter lease" in unconfirmed.reason


def test_a_run_waits_for_the_next_renewal_until_the_lease_has_run_out():
    play = Play("a")
    play.grant("a", 7)
    play.renew("a", 7)
    play.hold("a", leader=7)
    play.strike("a", "break-renewals")
    (unconfirmed,) = missing_steady_states(play.history, {"a": LEADER})
    assert unconfirmed.until > play.now + 10
    play.renew("a", 7)
    assert not list(missing_steady_states(play.history, {"a": LEADER}))


def test_a_service_that_keeps_exiting_has_not_recovered():
    play = Play("a")
    play.strike("a", "crash")
    play.add(Incident, "a", "its former lease expires", leases=[7])
    for number in range(3):
        assert not list(keeps_exiting(play.history, play.now)), number
        play.end("a", "failed", summary="exit status 1", is_restarted=True)
        play.add(Incident, "a", "its former lease expires", leases=[8 + number])
    assert next(keeps_exiting(play.history, play.now)).failure.brief == "keeps exiting: exit status 1"
    assert not list(keeps_exiting(play.history, play.now + 5))


@pytest.mark.parametrize("recovers", [True, False])
def test_the_judge_waits_for_a_recovery_and_no_longer(recovers):
    play = Play("a")
    judge = Judge(play.history, Reference({"a": WATCHER}), Waits(usual=45, fast=12, warning=12, gap=45))
    play.strike("a", "break-watch")
    assert not judge.review(play.now, is_idle=False)
    assert judge.review(play.now + 44, is_idle=True)
    if recovers:
        play.hold("a", "jobs/*")
    assert not judge.review(play.now + 46, is_idle=True)
    assert (judge.failure is None, round(judge.longest_wait)) == (recovers, 46)


# -- mistakes


def rules(play):
    return [mistake.rule for mistake in find_mistakes(play.history)]


def unseen(play):
    return [unconfirmed.failure.brief for unconfirmed in missed_events(find_mistakes(play.history))]


def gap(**watch):
    play = Play()
    play.get("a", "jobs/*")
    play.put("b", "jobs/x")
    play.put("b", "other")
    play.watch("a", "jobs/*", **watch)
    return play


def test_a_change_between_a_read_and_a_watch_is_missed_until_the_key_is_read_again():
    play = gap()
    assert unseen(play) == ["never learns of a change to jobs/x between its read and its watch"]
    play.watch("a", "jobs/*")
    assert unseen(play)
    play.get("a", "jobs/x")
    assert (rules(play), unseen(play)) == (["missed-events"], [])


def test_a_watch_from_the_revision_of_the_read_or_without_puts_misses_nothing():
    assert not rules(gap(start=2))
    assert not rules(gap(filters=[rpc_pb2.WatchCreateRequest.NOPUT]))


def test_a_change_between_two_watches_is_missed_unless_it_was_delivered():
    for is_delivered in (True, False):
        play = Play()
        watch = play.watch("a", "jobs/*")
        play.put("b", "jobs/x")
        if is_delivered:
            play.event(watch, "jobs/x")
        play.watch("a", "jobs/*")
        assert bool(unseen(play)) != is_delivered


@pytest.mark.parametrize("how", ["killed", "failed", "restarted"])
def test_an_actor_that_has_given_up_has_missed_nothing(how):
    play = gap()
    play.add(Start, "a") if how == "restarted" else play.end("a", how)
    assert not unseen(play)


def test_a_write_that_is_repeated_after_it_was_applied_is_a_mistake():
    play = Play()
    play.put_if("a", "n", "n", "1", fault="applied", error=errors.TIMEOUT())
    play.get("a", "n")
    play.put_if("a", "n", "n", "2")
    assert rules(play) == ["applied-twice"]


@pytest.mark.parametrize(("compared", "succeeded"), [("n", False), ("owner", True)])
def test_another_transaction_is_no_repetition(compared, succeeded):
    play = Play()
    play.put_if("a", "n", "n", "1", fault="applied", error=errors.TIMEOUT())
    play.get("a", "n")
    play.put_if("a", compared, "n", "2", succeeded=succeeded)
    assert not rules(play)


def test_a_job_that_is_queued_again_under_a_new_id_is_a_repetition():
    play = Play()
    play.put("a", "jobs/1700000001", "job", fault="applied", error=errors.TIMEOUT())
    play.put("a", "jobs/1700000002", "job")
    assert rules(play) == ["applied-twice"]


@pytest.mark.parametrize("is_guarded", [True, False])
def test_overwriting_an_unread_update_loses_it(is_guarded):
    play = Play()
    play.get("a", "n")
    play.put("b", "n")
    play.put_if("a", "n" if is_guarded else "other", "n")
    assert rules(play) == ["lost-update"] * (not is_guarded)


@pytest.mark.parametrize("is_fenced", [True, False])
def test_a_write_after_the_end_of_the_lease_needs_a_fence(is_fenced):
    play = Play()
    play.expire("a", 7, "lock")
    play.put_if("a", "lock" if is_fenced else "n", "n")
    assert rules(play) == ["unfenced-write"] * (not is_fenced)


@pytest.mark.parametrize(
    ("value", "is_complete", "fails"), [(b"1", True, True), (b"1", False, False), (b"2", True, False)]
)
def test_a_mistake_fails_only_if_all_references_differ(value, is_complete, fails):
    play = Play()
    play.get("a", "n")
    play.put("b", "n")
    play.put("a", "n")
    (mistake,) = find_mistakes(play.history)
    data = data_of({b"n": value, b"time": b"12:00"})
    assert judge_data(mistake, data, [data_of({b"n": b"2"})], is_complete=is_complete).is_warning != fails


def test_a_history_that_grows_is_not_read_again():
    play = Play("a")
    reader = MistakeReader(play.history)
    play.get("a", "k")
    play.put("b", "k")
    play.watch("a", "k")
    assert [bool(each.unseen) for each in reader.find()] == [True]
    read = len(play.history.records)
    play.history.records[:] = [None] * read
    play.get("a", "k")
    assert [bool(each.unseen) for each in reader.find()] == [False]
    assert reader.find(since=read) == []


def calls_of_the_rules(size):
    play = Play("a")
    for number in range(size):
        play.get("a", f"jobs/{number:03}/*")
        play.put("b", f"jobs/{number:03}/x")
        play.put("a", f"jobs/{number:03}/x", lease=7)
        play.watch("a", f"jobs/{number:03}/*")
        play.watch("a", "jobs/*")
    watched = [f"jobs/{number:03}/*" for number in range(size)]
    play.hold("a", *watched, **{f"jobs/{number:03}/x": 7 for number in range(size)})
    steady_states = steady_states_of(play.history)
    play.strike("a", "outage")
    calls = 0

    def count(*_):
        nonlocal calls
        calls += 1

    sys.setprofile(count)
    try:
        Judge(play.history, Reference(steady_states), Waits(1, 1, 1, 1)).review(play.now, is_idle=True)
        endless_retries(play.history, play.now)
    finally:
        sys.setprofile(None)
    return calls


def test_ten_times_as_many_keys_and_calls_are_about_ten_times_as_much_work():
    assert calls_of_the_rules(300) < 11 * calls_of_the_rules(30)
