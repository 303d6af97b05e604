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
from rusd.explore.rules.steady_states import Activity, SteadyState, have_own_steady_states, steady_states_of
from rusd.explore.runs.judge import Judge, Reference, Waits
from tests.explore.histories import HistoryBuilder, failures, keys, steady_state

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
def test_giving_up_is_not_a_programming_error(lines):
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
def test_a_failed_actor_is_judged_by_the_faults_that_hit_it(faulted, bug, expected):
    builder = HistoryBuilder()
    if faulted:
        builder.inject(faulted, "lost")
    failure = judge_end(builder.history, builder.end("a", "failed", summary="exit status 1", bug=bug))
    assert (failure and (failure.kind, failure.is_warning)) == expected


def test_an_actor_may_give_up_because_another_one_did():
    builder = HistoryBuilder()
    builder.inject("b", "lost")
    builder.end("b", "failed")
    assert judge_end(builder.history, builder.end("a", "failed")) is None


# -- hangs


@pytest.mark.parametrize(
    ("wanted", "temporary", "kind"),
    [([], [], "waits-for-peer"), ([keys("k")], [], "hang"), ([], [b"k"], "hang")],
)
def test_waiting_for_a_peer_fails_only_if_the_peer_left_a_blocking_key(wanted, temporary, kind):
    builder = HistoryBuilder()
    builder.put("b", "k")
    builder.end("b", "killed")
    builder.add(Wait, "a", polled=[keys("k")], wanted=wanted, found=[b"k"])
    failure = judge_hang(builder.history, 12, temporary)
    assert (failure.kind, failure.is_warning) == (kind, kind != "hang")


@pytest.mark.parametrize(
    ("awaited", "headline"),
    [
        (["lock"], "a waits forever for a change to its own key lock, and b has given up"),
        (["lock", "result"], "a waits forever for b, which has given up"),
    ],
)
def test_the_peer_is_not_blamed_if_an_actor_waits_only_for_its_own_key(awaited, headline):
    builder = HistoryBuilder()
    builder.put("a", "lock")
    builder.end("b", "killed")
    builder.add(Wait, "a", awaited=[*map(keys, awaited)], found=[b"lock"])
    assert judge_hang(builder.history, 12).headline == headline


def test_waiting_for_a_peer_that_succeeded_is_a_hang():
    builder = HistoryBuilder()
    builder.end("b")
    builder.add(Wait, "a", awaited=[keys("k")])
    assert judge_hang(builder.history, 12).headline == "a waits forever"


# -- retries


def compacted_watches(builder, starts):
    for start in starts:
        builder.event(builder.watch("a", "k", start), compacted=99)


def test_retrying_a_compacted_revision_is_an_endless_retry_while_it_continues():
    builder = HistoryBuilder()
    compacted_watches(builder, [2] * 20)
    (unconfirmed,) = endless_retries(builder.history, builder.now)
    assert unconfirmed.failure.headline == "a asks for the compacted revision 2, again and again"
    assert unconfirmed.is_fast
    assert not endless_retries(builder.history, builder.now + 2)


def test_changing_revisions_and_transient_errors_are_not_an_endless_retry():
    builder = HistoryBuilder()
    compacted_watches(builder, range(2, 30))
    for _ in range(30):
        builder.call("a", "KV/Put", rpc_pb2.PutRequest(key=b"k"), error=errors.TIMEOUT())
        builder.call("a", "KV/Compact", rpc_pb2.CompactionRequest(revision=2), error=errors.COMPACTED())
    assert not endless_retries(builder.history, builder.now)


def test_an_expired_login_is_not_an_endless_retry_if_the_call_succeeds_in_between():
    builder = HistoryBuilder()
    for number in range(9):
        builder.call("a", "KV/Put", rpc_pb2.PutRequest(key=b"k"), error=errors.INVALID_TOKEN())
        assert bool(endless_retries(builder.history, builder.now)) == (number == 8)
        if number < 6:
            builder.put("a", "k")


def test_another_lease_does_not_hide_the_renewals_of_a_lost_one():
    builder = HistoryBuilder(pace=1)
    for _ in range(3):
        builder.renew("a", 7, ttl=0)
        builder.renew("a", 8)
    assert endless_retries(builder.history, builder.now)[0].failure.brief.startswith(
        "renews a lease that is gone"
    )


def test_a_retry_counts_only_up_to_its_last_repetition():
    builder = HistoryBuilder(pace=10)
    judge = Judge(builder.history, Reference(), Waits(usual=45, fast=12, warning=12, gap=45))
    for _ in range(3):
        builder.renew("a", 7, ttl=0)
    assert judge.review(builder.now + 29, is_idle=False)
    assert not judge.review(builder.now + 32, is_idle=False)
    assert judge.failure is None


def test_writes_with_a_lost_lease_are_excused_until_its_next_renewal():
    builder = HistoryBuilder()
    builder.grant("a", 7, ttl=60)
    for _ in range(30):
        builder.call("a", "KV/Put", rpc_pb2.PutRequest(key=b"k", lease=7), error=errors.LEASE_NOT_FOUND())
    assert endless_retries(builder.history, builder.now)[0].since > 30
    builder.renew("a", 7, ttl=0)
    assert endless_retries(builder.history, builder.now)[0].since == builder.now


@pytest.mark.parametrize(("pause", "warns"), [(0.002, True), (0.025, False)])
def test_only_calls_without_a_pause_get_the_no_backoff_warning(pause, warns):
    builder = HistoryBuilder(pace=pause)
    for _ in range(50):
        builder.call(
            "a", "KV/Put", rpc_pb2.PutRequest(key=b"k"), error=errors.NO_LEADER(), obstacle=Obstacle.OUTAGE
        )
    assert [each.brief for each in missing_backoff(builder.history)] == ["500 calls per second"] * warns


# -- recovery


def missing_activities(builder, **steady_states):
    found = missing_steady_states(builder.history, steady_states)
    return [(each.brief, each.is_warning) for each in failures(found)]


WATCHER = steady_state(watch="jobs/*")
LEADER = steady_state(keep="leader")
STANDBY = steady_state(watch="leader")


def test_the_steady_state_is_what_a_running_service_holds_at_the_end():
    builder = HistoryBuilder("ab")
    builder.hold("a", "old")
    builder.hold("a", "routes/*", **{"nodes/694d9a1b2c3d4e5f": 7})
    builder.end("b")
    assert {name: str(each) for name, each in steady_states_of(builder.history).items()} == {
        "a": "watches routes/*, and keeps nodes/ID with a lease"
    }


@pytest.mark.parametrize(
    ("fault", "expected"),
    [("compact", ("does not watch jobs/* again", False)), ("lost", ("does not start watching jobs/*", True))],
)
def test_a_watch_must_be_reopened_after_a_fault_that_ended_it(fault, expected):
    builder = HistoryBuilder("a")
    assert not missing_activities(builder, a=WATCHER)
    builder.inject("a", fault)
    builder.get("a", "jobs/*")
    assert missing_activities(builder, a=WATCHER) == [expected]
    builder.hold("a", "jobs/*")
    assert not missing_activities(builder, a=WATCHER)


@pytest.mark.parametrize(("pace", "reads"), [(0.6, 3), (30, 1)])
def test_polling_is_a_recovery(pace, reads):
    builder = HistoryBuilder("a", pace)
    builder.inject("a", "break-watch")
    for _ in range(reads):
        builder.get("a", "jobs/*")
    assert not missing_activities(builder, a=WATCHER)


def test_a_key_that_is_gone_needs_no_watch():
    builder = HistoryBuilder("a")
    builder.inject("a", "break-watch")
    assert missing_activities(builder, a=STANDBY)
    builder.add(Incident, "b", "ends", changes=builder.change("b", "leader", is_deletion=True))
    assert not missing_activities(builder, a=STANDBY)


def test_a_similar_key_deleted_by_an_earlier_fault_does_not_excuse_a_missing_watch():
    builder, waiter = HistoryBuilder("a"), steady_state(watch="queue/694d9a1b2c3d4e5f")
    builder.expire("a", 7, "queue/694d9a1b2c3d4e60")
    builder.inject("a", "compact")
    assert not missing_activities(builder, a=waiter)
    builder.history.window = len(builder.history.records)
    builder.inject("a", "compact")
    assert missing_activities(builder, a=waiter) == [("does not watch queue/ID again", False)]


@pytest.mark.parametrize(("fault", "waits"), [("token", 1), ("bad-member", 1), ("outage", 0)])
def test_after_a_fault_that_targets_renewals_the_run_waits_for_the_first_one(fault, waits):
    builder = HistoryBuilder("a")
    builder.grant("a", 7)
    builder.hold("a", leader=7)
    builder.inject("a", fault, hits_idle_service=True)
    builder.get("a", "k")
    assert len(list(missing_steady_states(builder.history, {"a": LEADER}))) == waits
    builder.renew("a", 7)
    assert not list(missing_steady_states(builder.history, {"a": LEADER}))


def test_a_key_with_a_lease_that_is_never_renewed_may_expire_although_another_lease_is_renewed():
    builder = HistoryBuilder("a")
    builder.grant("a", 7)
    builder.grant("a", 8)
    builder.renew("a", 8)
    builder.hold("a", leader=7, node=8)
    steady_states = steady_states_of(builder.history)
    builder.hold("a")
    builder.inject("a", "expire")
    builder.add(Incident, "a", "", "expire", builder.change("a", "leader", is_deletion=True, lease=7), [7, 8])
    builder.add(Incident, "a", "", "", builder.change("a", "node", is_deletion=True, lease=8))
    assert missing_activities(builder, a=steady_states["a"]) == [
        ("does not write node again", False),
        ("does not write leader again or renew its lease", True),
    ]


@pytest.mark.parametrize("stem", ["nodes/host:", "worker_"])
def test_a_key_with_another_number_in_each_run_is_one_bug_and_is_named_as_in_the_trace(stem):
    builder = HistoryBuilder("a")
    builder.grant("a", 7)
    builder.put("a", f"{stem}45153", lease=7)
    builder.inject("a", "expire")
    builder.expire("a", 7, f"{stem}45153")
    (first,), (second,) = (
        failures(missing_steady_states(builder.history, {"a": steady_state(keep=key)}))
        for key in (f"{stem}41909", f"{stem}37915")
    )
    assert first.signature == second.signature
    assert first.brief == f"does not write {stem}45153 again"


@pytest.mark.parametrize(
    ("verb", "brief", "location"),
    [
        ("watch", "does not watch inbox/host:1001 again", "a watches inbox/host:41909"),
        ("read", "does not read inbox/host:2002 again", "a reads inbox/host:41909"),
        ("write", "does not write inbox/host:3003 again", "a writes inbox/host:41909"),
    ],
)
def test_every_missing_activity_is_named_as_in_the_trace(verb, brief, location):
    builder = HistoryBuilder("a")
    builder.watch("a", "inbox/host:1001")
    builder.get("a", "inbox/host:2002")
    builder.put("a", "inbox/host:3003")
    builder.inject("a", "break-watch")
    usual = SteadyState((Activity(verb, keys("inbox/host:41909")),))
    (failure,) = failures(missing_steady_states(builder.history, {"a": usual}))
    assert (failure.brief, failure.location) == (brief, location)


def test_a_key_that_was_never_written_is_named_as_in_its_failed_put():
    builder = HistoryBuilder("a")
    builder.grant("a", 7)
    request = rpc_pb2.PutRequest(key=b"nodes/host:45153", lease=7)
    builder.call("a", "KV/Put", request, error=errors.TIMEOUT(), fault="lost")
    builder.get("a", "nodes/host:50000")
    usual = steady_state(keep="nodes/host:41909", renews=True)
    (failure,) = failures(missing_steady_states(builder.history, {"a": usual}))
    assert failure.brief == "does not write nodes/host:45153"


def test_another_keys_long_lease_does_not_postpone_the_verdict():
    builder = HistoryBuilder("a")
    builder.grant("a", 7)
    builder.grant("a", 8, ttl=3600)
    builder.inject("a", "expire")
    builder.add(Incident, "a", "", "expire", builder.change("a", "leader", is_deletion=True, lease=7), [7, 8])
    assert missing_activities(builder, a=LEADER) == [("does not write leader again", False)]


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
def test_two_services_must_not_both_keep_doing_the_leaders_work(writers, change, fails):
    work = frozenset([b"work"])
    steady_states = {
        "a": steady_state(watch="second" * ("each other" in change), keep="first", writes=work),
        "b": steady_state(
            watch="first", keep="second", writes=work if change == "b writes anyway" else frozenset()
        ),
    }
    builder = HistoryBuilder("ab", pace=1)
    builder.inject("b", "break-watch")
    builder.hold("a", **{} if change == "a has no lease" else {"first": 7})
    builder.hold("b", second=8)
    for name in writers:
        if name == "-":  # a lock is released
            delete = builder.change("b", "lock", is_deletion=True)
            builder.call("b", "KV/DeleteRange", rpc_pb2.DeleteRangeRequest(key=b"lock"), changes=delete)
        elif change == "they compare":
            builder.put_if(name, "work", "work")
        else:
            builder.put(name, "work")
    suspected = failures(two_leaders(builder.history, steady_states, builder.now))
    found = [each.headline for each in suspected if not each.is_warning]
    assert found == ["a and b keep taking turns writing work, which only the leader should write"] * fails


@pytest.mark.parametrize(
    ("ttl", "has_renewed", "wait"), [(120, False, 60), (3600, True, 0), (3600, False, None)]
)
def test_a_run_does_not_wait_long_for_a_former_leader_to_notice(ttl, has_renewed, wait):
    steady_states = {
        "a": steady_state(keep="first", writes=frozenset([b"work"])),
        "b": steady_state(watch="first"),
    }
    builder = HistoryBuilder("ab")
    builder.grant("a", 7, ttl)
    builder.expire("a", 7, "first")
    if has_renewed:
        builder.renew("a", 7, ttl=0)
    for name in "abab":
        builder.put(name, "work")
    *_, concern = two_leaders(builder.history, steady_states, builder.now)
    if wait is None:
        assert isinstance(concern, Unprovable) and "give it a shorter lease" in concern.reason
    else:
        assert round(concern.since) == wait


@pytest.mark.parametrize(
    ("long_key", "short_key", "owner", "is_provable"),
    [("log", "first", "a", True), ("first", "status", "a", False), ("log", "status", "b", False)],
)
def test_an_unrelated_long_lease_does_not_excuse_a_former_leader(long_key, short_key, owner, is_provable):
    steady_states = {
        "a": steady_state(keep="first", writes=frozenset([b"work"])),
        "b": steady_state(watch="first"),
    }
    builder = HistoryBuilder("ab")
    builder.grant("a", 7, ttl=3600)
    builder.grant(owner, 8, ttl=5)
    builder.renew(owner, 8)
    builder.expire("a", 7, long_key)
    builder.expire(owner, 8, short_key)
    for name in "abab":
        builder.put(name, "work")
    *_, concern = two_leaders(builder.history, steady_states, builder.now)
    assert isinstance(concern, Unprovable) != is_provable
    assert concern.since < 3


def leader_without_lease(ttl=10, renews=True):
    builder = HistoryBuilder("ab")
    builder.grant("a", 7, ttl)
    builder.put("a", "leader", lease=7)
    if renews:
        builder.renew("a", 7)
    builder.hold("b", "leader")
    builder.expire("a", 7, "leader")
    return builder


def test_a_leased_key_must_be_restored_unless_a_standby_takes_over():
    builder = leader_without_lease()
    assert missing_activities(builder, a=LEADER, b=STANDBY) == [("does not write leader again", False)]
    builder.put("b", "leader", lease=8)
    builder.hold("b", leader=8)
    assert not missing_activities(builder, a=LEADER, b=STANDBY)
    assert not have_own_steady_states(builder.history, {"a": LEADER, "b": STANDBY})


@pytest.mark.parametrize("renews", [True, False])
def test_a_key_that_is_meant_to_expire_need_not_be_written_after_a_restart(renews):
    builder = HistoryBuilder("a")
    builder.inject("a", "crash")
    assert len(missing_activities(builder, a=steady_state(keep="events/1", renews=renews))) == renews


@pytest.mark.parametrize(
    ("leased", "renews", "kept"),
    [
        ({"member": 7, "log": 8}, False, (b"member",)),
        ({"member": 7, "log": 8}, True, (b"member", b"log")),
        ({"log": 8}, False, (b"log",)),
    ],
)
def test_a_long_unrenewed_lease_is_not_part_of_the_steady_state_if_there_is_a_short_one(leased, renews, kept):
    builder = HistoryBuilder("a")
    builder.grant("a", 7, ttl=15)
    builder.grant("a", 8, ttl=3600)
    builder.renew("a", 8 if renews else 7)
    builder.hold("a", **leased)
    assert steady_states_of(builder.history)["a"].keys == kept


def test_the_deadline_for_a_lost_lease_counts_from_when_the_service_can_notice_it():
    builder = leader_without_lease(ttl=60)
    unconfirmed, *_ = missing_steady_states(builder.history, {"a": LEADER})
    assert unconfirmed.since == builder.now + 30
    builder.renew("a", 7, ttl=0)
    unconfirmed, *_ = missing_steady_states(builder.history, {"a": LEADER})
    assert unconfirmed.since == builder.now
    unconfirmed, *_ = missing_steady_states(leader_without_lease(ttl=3600).history, {"a": LEADER})
    assert isinstance(unconfirmed, Unprovable) and "shorter lease" in unconfirmed.reason


def test_a_run_waits_for_the_next_renewal_until_the_lease_expires():
    builder = HistoryBuilder("a")
    builder.grant("a", 7)
    builder.renew("a", 7)
    builder.hold("a", leader=7)
    builder.inject("a", "break-renewals")
    (unconfirmed,) = missing_steady_states(builder.history, {"a": LEADER})
    assert unconfirmed.until > builder.now + 10
    builder.renew("a", 7)
    assert not list(missing_steady_states(builder.history, {"a": LEADER}))


def test_a_service_that_keeps_exiting_has_not_recovered():
    builder = HistoryBuilder("a")
    builder.inject("a", "crash")
    builder.add(Incident, "a", "its former lease expires", leases=[7])
    for number in range(3):
        assert not list(keeps_exiting(builder.history, builder.now)), number
        builder.end("a", "failed", summary="exit status 1", is_restarted=True)
        builder.add(Incident, "a", "its former lease expires", leases=[8 + number])
    assert next(keeps_exiting(builder.history, builder.now)).failure.brief == "keeps exiting: exit status 1"
    assert not list(keeps_exiting(builder.history, builder.now + 5))


@pytest.mark.parametrize("recovers", [True, False])
def test_the_judge_waits_for_a_recovery_and_no_longer(recovers):
    builder = HistoryBuilder("a")
    judge = Judge(builder.history, Reference({"a": WATCHER}), Waits(usual=45, fast=12, warning=12, gap=45))
    builder.inject("a", "break-watch")
    assert not judge.review(builder.now, is_idle=False)
    assert judge.review(builder.now + 44, is_idle=True)
    if recovers:
        builder.hold("a", "jobs/*")
    assert not judge.review(builder.now + 46, is_idle=True)
    assert (judge.failure is None, round(judge.longest_wait)) == (recovers, 46)


# -- mistakes


def rules(builder):
    return [mistake.rule for mistake in find_mistakes(builder.history)]


def unseen(builder):
    return [unconfirmed.failure.brief for unconfirmed in missed_events(find_mistakes(builder.history))]


def gap(**watch):
    builder = HistoryBuilder()
    builder.get("a", "jobs/*")
    builder.put("b", "jobs/x")
    builder.put("b", "other")
    builder.watch("a", "jobs/*", **watch)
    return builder


def test_a_change_between_a_read_and_a_watch_is_missed_until_the_key_is_read_again():
    builder = gap()
    assert unseen(builder) == ["misses a change to jobs/x between what it last saw and its watch"]
    builder.watch("a", "jobs/*")
    assert unseen(builder)
    builder.get("a", "jobs/x")
    assert (rules(builder), unseen(builder)) == (["missed-events"], [])


def test_a_watch_misses_nothing_if_it_starts_right_after_the_read_or_filters_out_puts():
    assert not rules(gap(start=2))
    assert not rules(gap(filters=[rpc_pb2.WatchCreateRequest.NOPUT]))


def test_a_change_between_two_watches_is_missed_unless_it_was_delivered():
    for is_delivered in (True, False):
        builder = HistoryBuilder()
        watch = builder.watch("a", "jobs/*")
        builder.put("b", "jobs/x")
        if is_delivered:
            builder.event(watch, "jobs/x")
        builder.watch("a", "jobs/*")
        assert bool(unseen(builder)) != is_delivered


@pytest.mark.parametrize("how", ["killed", "failed", "restarted"])
def test_an_actor_that_gave_up_is_not_blamed_for_missed_events(how):
    builder = gap()
    builder.add(Start, "a") if how == "restarted" else builder.end("a", how)
    assert not unseen(builder)


def test_a_write_that_is_repeated_after_it_was_applied_is_a_mistake():
    builder = HistoryBuilder()
    builder.put_if("a", "n", "n", "1", fault="applied", error=errors.TIMEOUT())
    builder.get("a", "n")
    builder.put_if("a", "n", "n", "2")
    assert rules(builder) == ["applied-twice"]


@pytest.mark.parametrize(("compared", "succeeded"), [("n", False), ("owner", True)])
def test_a_different_transaction_is_not_a_repeated_write(compared, succeeded):
    builder = HistoryBuilder()
    builder.put_if("a", "n", "n", "1", fault="applied", error=errors.TIMEOUT())
    builder.get("a", "n")
    builder.put_if("a", compared, "n", "2", succeeded=succeeded)
    assert not rules(builder)


def test_a_job_that_is_requeued_under_a_new_id_is_a_repeated_write():
    builder = HistoryBuilder()
    builder.put("a", "jobs/1700000001", "job", fault="applied", error=errors.TIMEOUT())
    builder.put("a", "jobs/1700000002", "job")
    assert rules(builder) == ["applied-twice"]


@pytest.mark.parametrize("is_guarded", [True, False])
def test_overwriting_an_unread_update_loses_it(is_guarded):
    builder = HistoryBuilder()
    builder.get("a", "n")
    builder.put("b", "n")
    builder.put_if("a", "n" if is_guarded else "other", "n")
    assert rules(builder) == ["lost-update"] * (not is_guarded)


@pytest.mark.parametrize("is_fenced", [True, False])
def test_a_write_after_the_lease_expires_needs_fencing(is_fenced):
    builder = HistoryBuilder()
    builder.expire("a", 7, "lock")
    builder.put_if("a", "lock" if is_fenced else "n", "n")
    assert rules(builder) == ["unfenced-write"] * (not is_fenced)


@pytest.mark.parametrize(
    ("value", "is_complete", "fails"), [(b"1", True, True), (b"1", False, False), (b"2", True, False)]
)
def test_a_mistake_fails_only_if_all_references_differ(value, is_complete, fails):
    builder = HistoryBuilder()
    builder.get("a", "n")
    builder.put("b", "n")
    builder.put("a", "n")
    (mistake,) = find_mistakes(builder.history)
    data = data_of({b"n": value, b"time": b"12:00"})
    assert judge_data(mistake, data, [data_of({b"n": b"2"})], is_complete=is_complete).is_warning != fails


def test_a_growing_history_is_read_incrementally():
    builder = HistoryBuilder("a")
    reader = MistakeReader(builder.history)
    builder.get("a", "k")
    builder.put("b", "k")
    builder.watch("a", "k")
    assert [bool(each.unseen) for each in reader.find()] == [True]
    read = len(builder.history.records)
    builder.history.records[:] = [None] * read
    builder.get("a", "k")
    assert [bool(each.unseen) for each in reader.find()] == [False]
    assert reader.find(since=read) == []


def count_function_calls(size):
    builder = HistoryBuilder("a")
    for number in range(size):
        builder.get("a", f"jobs/{number:03}/*")
        builder.put("b", f"jobs/{number:03}/x")
        builder.put("a", f"jobs/{number:03}/x", lease=7)
        builder.watch("a", f"jobs/{number:03}/*")
        builder.watch("a", "jobs/*")
    watched = [f"jobs/{number:03}/*" for number in range(size)]
    builder.hold("a", *watched, **{f"jobs/{number:03}/x": 7 for number in range(size)})
    steady_states = steady_states_of(builder.history)
    builder.inject("a", "outage")
    calls = 0

    def count(*_):
        nonlocal calls
        calls += 1

    sys.setprofile(count)
    try:
        Judge(builder.history, Reference(steady_states), Waits(1, 1, 1, 1)).review(builder.now, is_idle=True)
        endless_retries(builder.history, builder.now)
    finally:
        sys.setprofile(None)
    return calls


def test_ten_times_as_many_keys_and_calls_are_about_ten_times_as_much_work():
    assert count_function_calls(300) < 11 * count_function_calls(30)
