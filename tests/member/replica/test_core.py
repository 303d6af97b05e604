"""A replica's core: which callers get which result, and when."""

import contextlib
from collections.abc import Callable
from typing import Any

import attrs
import pytest

from etcdpb import rpc_pb2
from rusd.member.replica import (
    ConnectionLostError,
    LeaderChangedError,
    LeaderFailedError,
    LeaderlessError,
    NoLeaderError,
    RequestTimeoutError,
    StoppedError,
    SupersededError,
    TooManyRequestsError,
    forwarding,
)
from rusd.member.replica.applier import ENTRY_COST
from rusd.member.replica.core import MAX_UNAPPLIED_ENTRIES
from rusd.raft import Configuration, Entry, Message, MessageType, ReplicationLimits, Role, Snapshot
from rusd.store.mvcc import CompactedError
from rusd.store.state import RequestKind, proposal, replacement

Make = Callable[..., Any]

MEMBER = 7


def test_a_caller_is_answered_when_its_entry_is_applied_and_not_before(make: Make) -> None:
    replica = make().lead()
    caller = replica.put(b"k")
    ready = replica.core.ready()
    assert ready.must_sync
    assert replica.core.ready() is None or not replica.core.has_work
    assert caller.outcome is None  # written perhaps, but not durable
    replica.core.persisted(ready)
    replica.persist()
    assert caller.outcome is None  # durable and committed, but not applied
    replica.core.apply(10)
    assert caller.outcome == (b"k", None)


def test_callers_are_answered_in_log_order(make: Make) -> None:
    replica = make().lead()
    callers = [replica.put(b"%d" % number) for number in range(10)]
    replica.persist()
    assert replica.core.apply(4 * ENTRY_COST)
    assert [caller.outcome is not None for caller in callers] == [True] * 4 + [False] * 6
    assert replica.core.unapplied == 6
    replica.run()
    assert replica.machine.applied == [b"%d" % number for number in range(10)]


def test_large_entries_use_up_a_time_slice_sooner(make: Make) -> None:
    replica = make().lead()
    for _ in range(5):
        replica.put(bytes(100 << 10))
    replica.persist()
    assert replica.core.apply(150)
    assert replica.core.unapplied == 3


def test_a_refusal_by_the_state_machine_is_reported_and_later_entries_still_apply(make: Make) -> None:
    replica = make().lead()
    refused, fine = replica.put(b"refuse"), replica.put(b"k")
    replica.run()
    assert isinstance(refused.error, CompactedError)
    assert fine.outcome == (b"k", None)


def test_a_bug_in_the_state_machine_propagates(make: Make) -> None:
    replica = make().lead()
    earlier = replica.put(b"k")
    replica.put(b"bug")
    with pytest.raises(KeyError):
        replica.run()
    assert earlier.outcome == (b"k", None)


def test_each_callback_of_a_batch_can_identify_its_entry(make):
    replica, told, appended = make().lead(), [], []
    core = replica.core
    for key in (b"a", b"b", b"slow", b"c", b"d"):
        request = rpc_pb2.PutRequest(key=key)
        core.propose(RequestKind.PUT, request, lambda *_: told.append(core.answering_index), replica.now)
        appended.append(replica.node.last_index)
    replica.run()
    assert told == appended


def test_a_caller_that_may_read_the_state_is_answered_before_the_next_entry(make, monkeypatch):
    replica, events = make().lead(), []
    monkeypatch.setattr(replica.machine, "apply", lambda kind, *_: events.append("apply") or kind.name)
    put, alarm = (RequestKind.PUT, rpc_pb2.PutRequest(key=b"k")), (RequestKind.ALARM, rpc_pb2.AlarmRequest())
    for kind, request in (put, alarm, put, put):
        replica.core.propose(kind, request, lambda result, _: events.append(result), replica.now)
    replica.run()
    assert events == ["apply", "apply", "PUT", "ALARM", "apply", "apply", "PUT", "PUT"]


def test_entries_of_another_boot_are_applied_and_complete_no_call(make: Make) -> None:
    """A restarted process counts from 1 again, but its log still has the previous incarnation's numbers."""
    first = make(boot=1).lead()
    for number in range(5):
        first.put(b"old %d" % number)
    first.run()
    log = first.node.log.slice(1, first.node.last_index)

    second = make(boot=2, entries=log)
    second.node.campaign()
    second.persist()
    callers = [second.put(b"new %d" % number) for number in range(5)]
    second.run()
    assert second.machine.applied == [b"%s %d" % (w, n) for w in (b"old", b"new") for n in range(5)]
    assert [caller.outcome for caller in callers] == [(b"new %d" % number, None) for number in range(5)]


def test_entries_of_another_member_complete_no_call(make: Make, entry: Any) -> None:
    replica = make().lead()
    caller = replica.put(b"mine")
    for member, boot in ((99, 1), (7, 99)):  # the same number, from another member and from another boot
        foreign = proposal.encode(RequestKind.PUT, member, boot, 1, rpc_pb2.PutRequest(key=b"theirs"))
        replica.node.propose(foreign)
    replica.run()
    assert caller.outcome == (b"mine", None)
    assert replica.machine.applied == [b"mine", b"theirs", b"theirs"]


def test_a_leaders_decision_from_an_earlier_term_is_dropped(make: Make) -> None:
    replica = make().lead()
    term = replica.node.term
    current, late = replica.put(b"current", term=term), replica.put(b"late", term=term - 1)
    replica.run()
    assert current.outcome == (b"current", None)
    assert isinstance(late.error, SupersededError)
    assert replica.machine.applied == [b"current"]


def test_a_superseded_entry_is_dropped_on_replay_too(make: Make) -> None:
    first = make(boot=1).lead()
    first.put(b"late", term=first.node.term + 5)
    first.put(b"k")
    first.run()
    second = make(boot=2, entries=first.node.log.slice(1, first.node.last_index)).lead()
    assert second.machine.applied == [b"k"]


def test_configuration_entries_reach_the_machine_with_their_payload(make: Make) -> None:
    assert make().lead().machine.configurations == [b"member 7"]


# -- reads ---------------------------------------------------------------------------------------


def test_a_read_does_not_wait_if_everything_is_applied(make: Make) -> None:
    replica = make().lead()
    assert replica.read() is None
    replica.put(b"k")
    replica.run()
    assert replica.read() is None


def test_a_read_waits_for_what_was_committed_before_it(make: Make) -> None:
    replica = make().lead()
    replica.core.applying_is_delayed = True
    replica.put(b"a")
    replica.persist()
    caller = replica.read()
    assert caller is not None
    replica.persist()
    replica.core.apply(0)
    assert caller.outcome is None
    replica.core.apply(10)
    assert caller.outcome == (None, None)


def test_a_read_does_not_wait_for_what_is_committed_after_it(make: Make) -> None:
    replica = make().lead()
    replica.core.applying_is_delayed = True
    for number in range(3):
        replica.put(b"%d" % number)
    replica.persist()
    caller = replica.read()
    replica.persist()
    for number in range(3):
        replica.put(b"later %d" % number)
    replica.persist()
    replica.core.apply(3 * ENTRY_COST)
    assert caller.outcome == (None, None)
    assert replica.core.unapplied == 3


def test_a_read_before_the_first_entry_of_the_term_waits_for_it(make: Make) -> None:
    replica = make()
    replica.node.campaign()
    while replica.node.leader_id == 0:
        ready = replica.core.ready()
        if ready.must_sync:
            replica.core.persisted(ready)
    caller = replica.read()
    assert caller is not None
    replica.run()
    assert caller.outcome == (None, None)


def test_proposals_wait_for_a_leader_in_order(make: Make) -> None:
    replica = make()
    callers = [replica.put(b"%d" % number) for number in range(3)]
    replica.run()
    assert [caller.outcome for caller in callers] == [None, None, None]
    replica.lead()
    assert [caller.outcome for caller in callers] == [(b"0", None), (b"1", None), (b"2", None)]
    assert replica.machine.applied == [b"0", b"1", b"2"]


def test_a_leaders_own_decision_does_not_wait_for_another_leader(make: Make) -> None:
    with pytest.raises(NoLeaderError):
        make().put(b"k", term=1)


def test_a_proposal_that_times_out_waiting_for_a_leader_is_never_applied(make: Make) -> None:
    replica = make(voters=(7, 8, 9))
    replica.node.campaign()
    replica.persist()
    caller = replica.put(b"k")
    replica.tick(7.1)
    assert isinstance(caller.error, LeaderlessError)
    alone = make()
    late = alone.put(b"late")
    alone.tick(7.1)
    assert isinstance(late.error, LeaderlessError)
    assert alone.lead().machine.applied == []


@pytest.mark.full
def test_the_proposals_waiting_for_a_leader_are_limited(make: Make) -> None:
    replica = make()
    for _ in range(forwarding.MAX_HELD_PROPOSALS):
        replica.put(b"k")
    with pytest.raises(TooManyRequestsError):
        replica.put(b"one too many")
    replica.core.fail_all(StoppedError())
    replica.put(b"room again")


def test_a_read_that_waits_for_a_leader_fails_when_one_is_elected(make: Make) -> None:
    replica = make()
    caller = replica.read()
    assert caller is not None
    replica.lead()
    assert isinstance(caller.error, LeaderChangedError)
    assert replica.read() is None


def test_a_timeout_of_a_call_from_before_the_election_is_blamed_on_the_former_leader(
    make: Make,
) -> None:
    replica = make(voters=(7, 8, 9))
    replica.tick(0.1)
    early = replica.put(b"early")
    replica.tick(0.1)
    replica.node.campaign()
    replica.persist()
    for vote in (MessageType.PRE_VOTE_RESPONSE, MessageType.VOTE_RESPONSE):
        term = replica.node.term + (vote is MessageType.PRE_VOTE_RESPONSE)
        replica.node.step(Message(type=vote, from_=8, to=MEMBER, term=term))
        replica.persist()
    assert replica.node.role is Role.LEADER
    replica.tick(0.1)
    late = replica.put(b"late")
    replica.tick(3.0)
    replica.core.timeout_causes.unreachable(8, replica.now)
    lonely = replica.put(b"lonely")
    replica.core.timeout_causes.unreachable(9, replica.now)
    replica.tick(7.0)
    assert [type(caller.error) for caller in (early, late, lonely)] == [
        LeaderFailedError,
        ConnectionLostError,
        ConnectionLostError,
    ]
    # The election was at 100.2 s.  The former leader may have failed up to two election timeouts earlier.
    errors = [type(replica.core.timeout_causes.error(since)) for since in (98.1, 98.3)]
    assert errors == [ConnectionLostError, LeaderFailedError]


# -- bounds ------------------------------------------------------------------------------------------


def test_a_caller_that_waits_too_long_times_out_and_its_write_may_still_happen(make: Make) -> None:
    replica = make().lead()
    old = replica.put(b"old")
    replica.tick(4.0)
    young = replica.put(b"young")
    replica.tick(2.9)
    assert (old.outcome, young.outcome) == (None, None)
    replica.tick(0.2)
    assert isinstance(old.error, RequestTimeoutError)
    assert young.outcome is None
    replica.run()
    assert replica.machine.applied == [b"old", b"young"]
    assert young.outcome == (b"young", None)


def test_a_write_whose_caller_gives_up_is_applied_from_its_entry(make: Make) -> None:
    replica, results = make().lead(), []
    request = rpc_pb2.PutRequest(key=b"k")
    number = replica.core.propose(RequestKind.PUT, request, lambda *told: results.append(told), replica.now)
    replica.core.give_up(number)
    replica.run()
    replica.core.give_up(number)
    assert results == [(b"k", None)]


def test_a_write_that_waits_for_a_leader_ends_when_its_caller_gives_up(make: Make) -> None:
    replica, errors = make(), []
    replica.put(b"before")
    request = rpc_pb2.PutRequest(key=b"given up")
    number = replica.core.propose(
        RequestKind.PUT, request, lambda _, error: errors.append(error), replica.now
    )
    replica.put(b"after")
    replica.core.give_up(number)
    assert [type(error) for error in errors] == [LeaderlessError]
    assert replica.lead().machine.applied == [b"before", b"after"]


@pytest.mark.parametrize("has_asked", [False, True])
def test_dropping_a_read_keeps_the_others_of_its_request(make: Make, has_asked: bool) -> None:
    replica = make().lead()
    replica.core.applying_is_delayed = True
    replica.put(b"k")
    replica.persist()
    dropped, kept, number = replica.read(), replica.read(), replica.core.reads.next_number
    if has_asked:
        replica.persist()
    replica.core.reads.drop(number, dropped)
    replica.run()
    assert (dropped.outcome, kept.outcome) == (None, (None, None))


def test_a_read_that_waits_too_long_times_out(make: Make) -> None:
    replica = make().lead()
    replica.core.applying_is_delayed = True
    replica.put(b"k")
    replica.persist()
    confirmed = replica.read()
    replica.persist()
    replica.tick(0.1)
    unconfirmed = replica.read()
    replica.tick(0.1)
    replica.tick(6.9)
    assert isinstance(confirmed.error, RequestTimeoutError)
    assert unconfirmed.outcome is None
    replica.tick(0.2)
    assert isinstance(unconfirmed.error, RequestTimeoutError)
    replica.run()  # neither callback is called again
    last = replica.read()
    assert last is None


def test_reads_that_are_answered_leave_nothing_behind(make: Make) -> None:
    replica = make().lead()
    for _ in range(50):
        replica.put(b"k")
        replica.persist()
        replica.read()
        replica.tick(0.1)
        replica.run()
    replica.tick(0.1)
    assert replica.core.pending_calls == 0


def test_proposals_are_refused_if_too_many_committed_entries_are_unapplied(make: Make) -> None:
    replica = make().lead()
    for _ in range(MAX_UNAPPLIED_ENTRIES):
        replica.put(b"k")
    replica.persist()
    replica.put(b"k")
    replica.persist()
    with pytest.raises(TooManyRequestsError):
        replica.put(b"k")
    replica.run()
    replica.put(b"k")


def test_proposals_are_refused_if_too_much_is_uncommitted(make: Make) -> None:
    replica = make().lead()
    replica.node.options = attrs.evolve(
        replica.node.options, limits=ReplicationLimits(uncommitted_bytes=1000)
    )
    replica.put(bytes(600))
    with pytest.raises(TooManyRequestsError):
        replica.put(bytes(600))
    replica.run()
    replica.put(b"k")


def test_all_callers_fail_when_the_server_stops(make: Make) -> None:
    replica = make().lead()
    replica.core.applying_is_delayed = True
    replica.put(b"a")
    replica.persist()
    confirmed = replica.read()
    replica.persist()
    waiting = [replica.put(b"b"), replica.read(), confirmed]
    replica.core.fail_all(StoppedError())
    assert all(isinstance(caller.error, StoppedError) for caller in waiting)
    replica.run()  # and entries that are applied later complete no call


def test_a_core_with_nothing_to_apply_has_no_work(make: Make) -> None:
    replica = make().lead()
    assert not replica.core.has_work
    assert replica.core.ready() is None


# -- entries that are applied in steps --------------------------------------------------------


def test_an_entry_that_is_applied_in_steps_holds_back_those_behind_it(make: Make) -> None:
    replica = make().lead()
    small, large, behind = replica.put(b"a"), replica.put(b"slow"), replica.put(b"b")
    replica.persist()
    before = replica.core.applied_index
    assert replica.core.apply(100)
    assert small.outcome == (b"a", None)
    for _ in range(3):
        assert (large.outcome, behind.outcome) == (None, None)
        assert replica.core.applied_index == before + 1
        assert replica.core.unapplied == 2
        assert replica.core.has_work
        assert not replica.core.between_entries
        replica.core.check()
        replica.core.apply(1)
    assert large.outcome == (b"slow", None)
    assert replica.core.between_entries
    assert behind.outcome == (b"b", None)


def test_no_entry_begins_while_a_task_waits_for_the_state_between_entries(make: Make) -> None:
    replica = make().lead()
    first, second = replica.put(b"slow"), replica.put(b"slow")
    replica.persist()
    replica.core.apply(100)
    with replica.core.pausing_between_entries():
        for _ in range(20):
            assert replica.core.apply(100)
        assert first.outcome is not None
        assert replica.core.between_entries
    while replica.core.apply(100):
        pass
    assert second.outcome is not None


def test_a_refusal_in_a_later_step_is_reported(make: Make) -> None:
    replica = make().lead()
    refused, fine = replica.put(b"slow refuse"), replica.put(b"k")
    replica.run()
    assert isinstance(refused.error, CompactedError)
    assert fine.outcome == (b"k", None)


def test_a_sole_leader_reads_at_once_whatever_is_committed_and_not_answered(make: Make) -> None:
    replica = make().lead()
    replica.put(b"slow")
    replica.persist()
    assert replica.read() is None
    replica.core.apply(100)
    assert replica.read() is None


def test_a_sole_leader_does_not_read_before_it_has_applied_what_it_found_in_its_log(make: Make) -> None:
    replica = make()
    replica.node.campaign()
    replica.persist()
    assert replica.core.applied_index < replica.node.commit_index
    caller = replica.read()
    replica.persist()
    assert caller.outcome is None
    replica.run()
    assert caller.outcome == (None, None)


def test_with_several_voters_a_read_waits_for_the_entry_in_progress(make: Make) -> None:
    replica = make().lead()
    replica.core.applying_is_delayed = True  # as with several voters: reads use the commit index
    replica.put(b"slow")
    replica.persist()
    replica.core.apply(100)
    caller = replica.read()
    replica.persist()
    replica.core.apply(1)
    assert caller.outcome is None
    replica.run()
    assert caller.outcome == (None, None)


def test_the_caller_of_an_entry_in_progress_fails_on_timeout_or_stop(make: Make) -> None:
    replica = make().lead()
    late, stopped = replica.put(b"slow"), replica.put(b"slow")
    replica.persist()
    replica.core.apply(100)
    replica.tick(8.0)
    assert isinstance(late.error, RequestTimeoutError)
    replica.tick(8.0)
    replica.core.fail_all(StoppedError())
    replica.run()
    assert replica.machine.applied == [b"slow", b"slow"]
    assert isinstance(stopped.error, RequestTimeoutError)
    last = replica.put(b"slow")
    replica.persist()
    replica.core.apply(100)
    replica.core.fail_all(StoppedError())
    assert isinstance(last.error, StoppedError)
    replica.run()


@pytest.mark.parametrize("key", [b"k", b"slow", b"refuse", b"slow refuse"])
def test_a_second_callback_gets_the_result_although_the_proposal_has_timed_out(make, key):
    replica, errors, late = make().lead(), [], []
    request = proposal.prepare(RequestKind.PUT, rpc_pb2.PutRequest(key=key))
    replica.core.propose(RequestKind.PUT, request, lambda _, error: errors.append(error), replica.now)
    replica.core.also_call(request, lambda result, error: late.append(result or type(error)))
    replica.core.also_call(rpc_pb2.PutRequest(key=key), lambda *_: late.append("of another request"))
    replica.tick(8.0)
    replica.run()
    assert [type(error) for error in errors] == [RequestTimeoutError]
    assert late == [CompactedError if b"refuse" in key else key]


@pytest.mark.parametrize("role", ["r", "slow"])
@pytest.mark.parametrize("is_awaited", [False, True])
def test_no_time_slice_ends_between_the_two_entries_that_replace_a_permission(make, role, is_awaited):
    replica = make().lead()
    grant = replacement.marked(rpc_pb2.AuthRoleGrantPermissionRequest(name=role))
    replica.core.propose(RequestKind.ROLE_GRANT_PERMISSION, grant, lambda *_: None, replica.now)
    replica.put(b"k")
    replica.persist()
    replica.core.apply(1)
    with replica.core.pausing_between_entries() if is_awaited else contextlib.nullcontext():
        while not replica.core.between_entries:
            replica.core.apply(1)
    assert replica.machine.applied == [role.encode() + b"-", role.encode() + b"+"]


def test_a_snapshot_replaces_the_entry_in_progress_and_those_behind_it(make):
    replica = make().lead()
    core, slow = replica.core, replica.put(b"slow")
    replica.put(b"behind")
    request = rpc_pb2.AuthRoleGrantPermissionRequest()
    grant = proposal.encode(RequestKind.ROLE_GRANT_PERMISSION, 8, 1, 1, request)
    replica.node.propose(replacement.first_half(grant))  # it waits for its second half
    replica.persist()
    core.apply(100)
    snapshot = Snapshot(50, 9, Configuration(frozenset({MEMBER, 8})))
    replica.node.step(
        Message(type=MessageType.INSTALL_SNAPSHOT, from_=8, to=MEMBER, term=9, snapshot=snapshot)
    )
    replica.persist()
    core.installed()
    assert type(slow.error) is RequestTimeoutError
    assert (core.applied_index, core.unapplied, core.is_removed) == (50, 0, False)
    after = [Entry(9, 51, data=proposal.encode(RequestKind.PUT, 8, 1, 2, rpc_pb2.PutRequest(key=b"after")))]
    append = {"index": 50, "log_term": 9, "entries": after, "commit": 51}
    replica.node.step(Message(type=MessageType.APPEND_ENTRIES, from_=8, to=MEMBER, term=9, **append))
    replica.run()
    assert replica.machine.applied == [b"after"]


def test_no_entry_overtakes_a_configuration_change_that_takes_several_steps(make):
    replica = make()
    replica.machine.apply_configuration = lambda _data: (None for _ in range(3))
    caller = replica.put(b"k")
    replica.lead()
    assert caller.outcome == (b"k", None)
    assert replica.core.applied_configurations == 1
