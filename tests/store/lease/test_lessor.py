"""The leader's timers."""

import math
import tracemalloc
from typing import Any

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from rusd.base.sizes import SIZES, Sizes
from rusd.store.lease import LeaseExpiredError, LeaseNotFoundError, LeaseStore, Lessor, NotPrimaryError
from rusd.store.lease.lessor import EXPIRED_LIMIT, RETRY_INTERVAL_S
from tests.store.pauses import longest_step, run_in_steps


class Member:
    """A lease store with its lessor, driven as the apply loop drives them."""

    def __init__(self, *, sizes: Sizes = SIZES, **options: Any) -> None:
        self.leases = LeaseStore(sizes)
        self.lessor = Lessor(self.leases, **options)

    def grant(self, lease_id: int, ttl: int, now: float) -> None:
        self.leases.grant(lease_id, ttl)
        self.lessor.on_granted(lease_id, now)
        self.lessor.check()

    def revoke(self, lease_id: int) -> None:
        self.leases.revoke(lease_id)
        self.lessor.on_revoked(lease_id)
        self.lessor.check()

    def checkpoint(self, lease_id: int, remaining: int, now: float) -> None:
        self.leases.checkpoint(lease_id, remaining)
        self.lessor.on_checkpointed(lease_id, now)
        self.lessor.check()


@pytest.fixture
def leader() -> Member:
    member = Member()
    member.lessor.promote(0.0, 1.0)
    return member


def test_leases_with_the_same_deadline_expire_in_the_order_of_their_grants(leader: Member) -> None:
    for lease_id in (2, 3, 1):
        leader.grant(lease_id, 10, 100.0)
    assert leader.lessor.expired(111.0) == [2, 3, 1]


def test_a_lease_expires_at_its_ttl_and_not_before(leader: Member) -> None:
    leader.grant(1, 10, 100.0)
    assert leader.lessor.next_deadline() == 110.0
    assert leader.lessor.expired(109.999) == []
    assert leader.lessor.expired(110.0) == [1]


def test_expired_leases_are_returned_in_order_of_expiry(leader: Member) -> None:
    for lease_id, ttl in ((1, 30), (2, 10), (3, 20), (4, 10)):
        leader.grant(lease_id, ttl, 0.0)
    assert leader.lessor.expired(50.0) == [2, 4, 3, 1]


def test_one_call_returns_a_limited_number_of_leases(leader: Member) -> None:
    for lease_id in range(1, EXPIRED_LIMIT + 11):
        leader.grant(lease_id, 10, 0.0)
    first = leader.lessor.expired(10.0)
    assert len(first) == EXPIRED_LIMIT
    assert leader.lessor.next_deadline() == 10.0  # there is more, at once
    assert len(leader.lessor.expired(10.0)) == 10
    assert leader.lessor.expired(10.0) == []


def test_a_lost_revocation_is_proposed_again(leader: Member) -> None:
    leader.grant(1, 10, 0.0)
    assert leader.lessor.expired(10.0) == [1]
    assert leader.lessor.next_deadline() == 10.0 + RETRY_INTERVAL_S
    assert leader.lessor.expired(12.9) == []
    assert leader.lessor.expired(13.0) == [1]
    leader.revoke(1)
    assert leader.lessor.next_deadline() is None
    assert leader.lessor.expired(100.0) == []


def test_renewing_gives_the_full_ttl_again(leader: Member) -> None:
    leader.grant(1, 10, 0.0)
    assert leader.lessor.renew(1, 9.0) == 10
    assert leader.lessor.next_deadline() == 19.0
    assert leader.lessor.expired(18.0) == []
    assert leader.lessor.expired(19.0) == [1]


def test_renewing_an_unknown_lease_gives_zero(leader: Member) -> None:
    assert leader.lessor.renew(5, 0.0) == 0
    assert leader.lessor.renew(0, 0.0) == 0


def test_an_expired_lease_is_not_renewed_and_the_caller_waits_for_its_revocation(leader: Member) -> None:
    leader.grant(1, 10, 0.0)
    with pytest.raises(LeaseExpiredError, match=r"^lease 1: expired"):
        leader.lessor.renew(1, 10.0)
    told: list[bool] = []
    leader.lessor.when_revoked(1, told.append)
    leader.lessor.when_revoked(1, told.append)
    assert told == []
    leader.revoke(1)
    assert told == [True, True]
    assert leader.lessor.renew(1, 11.0) == 0
    leader.lessor.when_revoked(1, told.append)
    assert told == [True] * 3


def test_a_caller_waiting_for_a_revocation_is_told_when_leadership_is_lost(leader: Member) -> None:
    leader.grant(1, 10, 0.0)
    told: list[bool] = []
    leader.lessor.when_revoked(1, told.append)
    leader.lessor.demote()
    assert told == [False]
    leader.lessor.when_revoked(1, told.append)
    assert told == [False, False]
    leader.revoke(1)


def test_the_remaining_time_is_in_whole_seconds_and_may_be_zero_or_less(leader: Member) -> None:
    leader.grant(1, 10, 0.0)
    assert leader.lessor.remaining(1, 0.0) == 10
    assert leader.lessor.remaining(1, 0.1) == 9
    assert leader.lessor.remaining(1, 9.5) == 0
    assert leader.lessor.remaining(1, 10.5) == 0
    assert leader.lessor.remaining(1, 12.5) == -2
    with pytest.raises(LeaseNotFoundError, match=r"^lease 2: not found$"):
        leader.lessor.remaining(2, 0.0)


def test_a_lease_has_its_whole_ttl_while_the_clock_stands_still(leader: Member) -> None:
    now = 32720.2
    assert now + 60 - now < 60  # because floats are less exact from 2**15 on
    leader.grant(1, 60, now)
    assert leader.lessor.remaining(1, now) == 60


def test_a_follower_keeps_leases_forever() -> None:
    member = Member()
    member.grant(1, 10, 0.0)
    assert member.lessor.next_deadline() is None
    assert member.lessor.expired(1e9) == []
    assert member.lessor.by_expiry() == run_in_steps(member.lessor.by_expiry_steps) == [1]
    assert member.lessor.overdue(1e9) == []
    for ask in (member.lessor.renew, member.lessor.remaining):
        with pytest.raises(NotPrimaryError, match=r"^lease 1: not a primary lessor$"):
            ask(1, 0.0)


def test_a_new_leader_gives_every_lease_its_ttl_and_an_election_timeout() -> None:
    member = Member()
    member.grant(1, 10, 0.0)
    member.grant(2, 60, 0.0)
    member.lessor.promote(1000.0, 1.5)
    assert member.lessor.expired(1011.4) == []
    assert member.lessor.expired(1011.5) == [1]
    assert member.lessor.remaining(2, 1000.0) == 61


def test_a_new_leader_gives_a_checkpointed_lease_what_is_left_of_it() -> None:
    member = Member()
    member.grant(1, 6000, 0.0)
    member.checkpoint(1, 700, 0.0)
    member.lessor.promote(0.0, 1.0)
    assert member.lessor.remaining(1, 0.0) == 701
    assert member.lessor.has_checkpoint(1)
    assert not member.lessor.has_checkpoint(2)
    for remaining in (1, 0):
        member.checkpoint(1, remaining, 0.0)
        assert member.lessor.has_checkpoint(1) is bool(remaining)


def test_promoting_a_leader_again_shortens_no_lease(leader: Member) -> None:
    leader.grant(1, 600, 0.0)
    leader.checkpoint(1, 100, 0.0)
    leader.lessor.promote(10.0, 1.0)
    assert leader.lessor.remaining(1, 0.0) == 600
    leader.lessor.promote(595.0, 1.0)
    assert leader.lessor.remaining(1, 595.0) == 101
    leader.lessor.check()


def test_a_demoted_leader_lets_nothing_expire(leader: Member) -> None:
    leader.grant(1, 10, 0.0)
    assert leader.lessor.primary
    leader.lessor.demote()
    leader.lessor.check()
    assert not leader.lessor.primary
    assert leader.lessor.expired(100.0) == []
    leader.lessor.promote(100.0, 1.0)
    assert leader.lessor.next_deadline() == 111.0


def test_an_id_granted_again_has_the_new_time_only(leader: Member) -> None:
    leader.grant(1, 100, 0.0)
    leader.revoke(1)
    leader.grant(1, 10, 50.0)
    assert leader.lessor.expired(60.0) == [1]
    leader.revoke(1)
    leader.grant(1, 100, 60.0)
    assert leader.lessor.expired(159.0) == []
    assert leader.lessor.expired(160.0) == [1]


def test_leases_are_listed_by_the_time_they_have_left(leader: Member) -> None:
    for lease_id, ttl in ((1, 30), (2, 10), (3, 20)):
        leader.grant(lease_id, ttl, 0.0)
    leader.lessor.renew(2, 9.0)
    leader.lessor.renew(3, 15.0)
    assert leader.lessor.by_expiry() == run_in_steps(leader.lessor.by_expiry_steps) == [2, 1, 3]


def test_a_new_leader_does_not_spread_up_to_a_thousand_leases() -> None:
    member = Member()
    for lease_id in range(1, 1000):
        member.leases.grant(lease_id, 10)
    member.lessor.promote(0.0, 1.0)
    assert {member.lessor.remaining(lease_id, 0.0) for lease_id in range(1, 1000)} == {11}


def test_a_new_leader_spreads_the_expiry_of_many_leases_over_time() -> None:
    member = Member()
    count = 4000
    for lease_id in range(1, count + 1):
        member.leases.grant(lease_id, 10)
    member.leases.grant(count + 1, 3600)
    member.lessor.promote(0.0, 1.0)
    member.lessor.check()
    last = 0.0
    per_second: dict[int, int] = {}
    while (deadline := member.lessor.next_deadline()) is not None and deadline < 100:
        assert deadline >= last >= 0.0
        last = deadline
        for lease_id in member.lessor.expired(deadline):
            per_second[int(deadline)] = per_second.get(int(deadline), 0) + 1
            member.leases.revoke(lease_id)
            member.lessor.on_revoked(lease_id)
    assert sum(per_second.values()) == count
    assert min(per_second) == 11  # none early
    assert max(per_second.values()) <= SIZES.spread_per_second + 1
    assert last <= 11 + count / SIZES.spread_per_second + 1
    assert member.lessor.remaining(count + 1, 0.0) == 3601


def test_leases_that_expire_far_apart_are_not_delayed() -> None:
    member = Member()
    for lease_id in range(1, 1501):
        member.leases.grant(lease_id, 10 * lease_id)
    member.lessor.promote(0.0, 1.0)
    assert [member.lessor.remaining(lease_id, 0.0) for lease_id in range(1, 1501)] == [
        10 * lease_id + 1 for lease_id in range(1, 1501)
    ]


# -- checkpoints ----------------------------------------------------------------------------


def test_checkpoints_are_off_unless_asked_for(leader: Member) -> None:
    leader.grant(1, 3600, 0.0)
    assert leader.lessor.next_deadline() == 3600.0
    assert leader.lessor.due_checkpoints(3000.0) == []


def test_a_long_lease_is_checkpointed_every_five_minutes_until_little_is_left() -> None:
    member = Member(checkpoints=True)
    member.lessor.promote(0.0, 1.0)
    member.grant(1, 1000, 0.0)
    member.grant(2, 300, 0.0)  # not longer than the interval
    member.revoke(2)
    recorded = []
    now = 0.0
    while (deadline := member.lessor.next_deadline()) is not None and deadline < 1000.0:
        now = deadline
        for lease_id, left in member.lessor.due_checkpoints(now + 0.25):
            recorded.append((now, lease_id, left))
            member.checkpoint(lease_id, left, now)
    assert recorded == [(300.0, 1, 700), (600.0, 1, 400), (900.0, 1, 100)]


def test_the_rounding_of_floats_adds_no_second_to_a_checkpoint() -> None:
    member = Member(checkpoints=True)
    member.lessor.promote(0.0, 1.0)
    member.grant(1, 1000, 24.4)
    assert member.lessor.due_checkpoints(24.4 + 300) == [(1, 700)]


def test_a_lease_with_all_its_time_needs_no_checkpoint() -> None:
    member = Member(checkpoints=True)
    member.lessor.promote(0.0, 1.0)
    member.grant(1, 1000, 0.0)
    member.lessor.renew(1, 300.0)
    assert member.lessor.due_checkpoints(300.0) == []


def test_checkpoints_are_limited_in_number_and_the_rest_follows() -> None:
    member = Member(checkpoints=True)
    member.lessor.promote(0.0, 1.0)
    for lease_id in range(1, 8):
        member.grant(lease_id, 1000, 0.0)
    member.revoke(3)
    assert [lease_id for lease_id, _ in member.lessor.due_checkpoints(301.0, limit=4)] == [1, 2, 4, 5]
    assert [lease_id for lease_id, _ in member.lessor.due_checkpoints(301.0, limit=4)] == [6, 7]


# -- against a model ---------------------------------------------------------------------------


IDS = st.integers(min_value=1, max_value=5)


class LessorMachine(RuleBasedStateMachine):
    """Compares the lessor with a dictionary of expiry times that is searched linearly."""

    def __init__(self) -> None:
        super().__init__()
        self.member = Member()
        self.now = 0.0
        self.expiry: dict[int, float] = {}
        self.given_out: dict[int, float] = {}

    @property
    def lessor(self) -> Lessor:
        return self.member.lessor

    @rule(lease_id=IDS, ttl=st.integers(min_value=2, max_value=20))
    def grant(self, lease_id: int, ttl: int) -> None:
        if not self.member.leases.exists(lease_id):
            self.member.grant(lease_id, ttl, self.now)
            self.expiry[lease_id] = self.now + ttl
            self.given_out.pop(lease_id, None)

    @rule(lease_id=IDS)
    def revoke(self, lease_id: int) -> None:
        if self.member.leases.exists(lease_id):
            self.member.revoke(lease_id)
            del self.expiry[lease_id]

    @rule(lease_id=IDS)
    def renew(self, lease_id: int) -> None:
        if not self.lessor.primary:
            with pytest.raises(NotPrimaryError):
                self.lessor.renew(lease_id, self.now)
        elif lease_id not in self.expiry:
            assert self.lessor.renew(lease_id, self.now) == 0
        elif self.expiry[lease_id] <= self.now:
            with pytest.raises(LeaseExpiredError):
                self.lessor.renew(lease_id, self.now)
        else:
            ttl = self.member.leases.ttl(lease_id)
            assert self.lessor.renew(lease_id, self.now) == ttl
            self.expiry[lease_id] = self.now + ttl

    @rule(seconds=st.floats(min_value=0.125, max_value=8, width=16))
    def time_passes(self, seconds: float) -> None:
        self.now += seconds

    @rule(extend=st.sampled_from([0.5, 1.0]))
    def promote(self, extend: float) -> None:
        was_primary = self.lessor.primary
        self.lessor.promote(self.now, extend)
        self.given_out.clear()
        for lease_id in self.expiry:
            full = self.now + self.member.leases.ttl(lease_id) + extend
            self.expiry[lease_id] = max(full, self.expiry[lease_id]) if was_primary else full

    @rule()
    def demote(self) -> None:
        self.lessor.demote()

    @precondition(lambda self: self.lessor.primary)
    @rule(limit=st.integers(min_value=1, max_value=3))
    def expire(self, limit: int) -> None:
        due = self.due()
        found = self.lessor.expired(self.now, limit)
        assert len(found) == min(limit, len(due))
        assert set(found) <= set(due)
        latest = max((self.due_at(lease_id) for lease_id in found), default=-math.inf)
        assert all(self.due_at(lease_id) >= latest for lease_id in set(due) - set(found))
        self.given_out.update(dict.fromkeys(found, self.now))

    def due_at(self, lease_id: int) -> float:
        if lease_id in self.given_out:
            return self.given_out[lease_id] + RETRY_INTERVAL_S
        return self.expiry[lease_id]

    def due(self) -> list[int]:
        return [lease_id for lease_id in self.expiry if self.due_at(lease_id) <= self.now]

    @invariant()
    def it_agrees_with_the_model(self) -> None:
        self.lessor.check()
        if not self.lessor.primary:
            assert self.lessor.next_deadline() is None
            return
        deadlines = [self.due_at(lease_id) for lease_id in self.expiry]
        assert self.lessor.next_deadline() == min(deadlines, default=None)
        for lease_id, expiry in self.expiry.items():
            assert self.lessor.remaining(lease_id, self.now) == int(expiry - self.now)


TestLessorMachine = LessorMachine.TestCase


def test_reserved_leases_are_left_out_until_they_are_released(leader: Member) -> None:
    for lease_id, ttl in ((1, 20), (2, 10), (3, 50)):
        leader.grant(lease_id, ttl, 0.0)
    reserved = leader.lessor.reserve_overdue(30.0)
    assert reserved == [2, 1]
    assert [leader.lessor.is_reserved(lease_id) for lease_id in (1, 2, 3, 4)] == [True, True, False, False]
    assert leader.lessor.expired(30.0 + 2 * RETRY_INTERVAL_S) == []
    leader.revoke(2)
    leader.lessor.release(reserved)
    leader.lessor.check()
    assert not leader.lessor.is_reserved(1)
    assert leader.lessor.expired(40.0) == [1]


def test_revoked_leases_leave_nothing_behind_a_lease_that_expires_earlier() -> None:
    member = Member(checkpoints=True)
    member.lessor.promote(0.0, 1.0)
    member.grant(1, 1000, 0.0)
    tracemalloc.start()
    try:
        for _ in range(10_000):
            member.leases.grant(2, 2000)
            member.lessor.on_granted(2, 1.0)
            member.leases.revoke(2)
            member.lessor.on_revoked(2)
        kept = tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert kept < 1_000_000
    assert member.lessor.due_checkpoints(400.0) == [(1, 600)]
    assert member.lessor.expired(3000.0) == [1]


# -- a new leader with many leases ---------------------------------------------------------


def with_many_leases(count=5000):
    member = Member()
    for lease_id in range(1, count + 1):
        member.leases.grant(lease_id, 5 + lease_id % 3)
    return member


def finish_promotion(lessor):
    steps = 0
    while lessor.is_promoting:
        lessor.continue_promotion()
        steps += 1
    lessor.check()
    return steps


def test_a_promotion_in_steps_ends_like_one_without():
    at_once, in_steps = with_many_leases().lessor, with_many_leases().lessor
    at_once.promote(0.0, 1.0)
    in_steps.promote(0.0, 1.0, in_steps=True)
    assert finish_promotion(in_steps) > 10
    for second in range(20):
        assert in_steps.expired(second, 10_000) == at_once.expired(second, 10_000)


def test_leases_are_served_while_their_timers_are_being_started():
    member = with_many_leases()
    lessor, settled = member.lessor, []
    lessor.promote(0.0, 1.0, in_steps=True)
    assert lessor.remaining(3, 2.0) == 4
    assert lessor.remaining(3, 100.0) == 1  # it can't have expired without a timer
    assert lessor.renew(3, 100.0) == 5
    assert lessor.renew(99_999, 100.0) == 0
    assert len(lessor.by_expiry()) == len(run_in_steps(lessor.by_expiry_steps)) == 5000
    with pytest.raises(LeaseNotFoundError):
        lessor.remaining(99_999, 100.0)
    lessor.when_revoked(4, settled.append)
    assert not settled
    member.revoke(4)
    member.grant(4, 500, 100.0)
    assert settled == [True]
    finish_promotion(lessor)
    assert (lessor.remaining(3, 100.0), lessor.remaining(4, 100.0)) == (5, 500)


def test_a_member_that_loses_the_leadership_during_the_promotion_keeps_no_timer():
    lessor = with_many_leases().lessor
    lessor.promote(0.0, 1.0, in_steps=True)
    lessor.demote()
    lessor.continue_promotion()
    assert not lessor.is_promoting
    lessor.check()


def test_a_lease_expires_behind_thousands_that_were_renewed():
    lessor = with_many_leases().lessor
    lessor.promote(0.0, 1.0)
    last = lessor.by_expiry()[-1]
    for lease_id in set(range(1, 5001)) - {last}:
        lessor.renew(lease_id, 5.0)
        lessor.renew(lease_id, 9.0)
        lessor.renew(lease_id, 13.0)
    calls, found = 0, []
    while lessor.next_deadline() <= 17.0:
        found += lessor.expired(17.0)
        calls += 1
    assert found == [last]
    assert calls > 2  # no call looks at all of them


SMALL = Sizes(page=2, turn_records=1, sort_run=4, sample_every=2, spread_from_leases=6, spread_per_second=2)


def follower(*ttls: int, sizes: Sizes = SMALL, **options: Any) -> Member:
    """Return a member whose leases have these TTLs, and the ids 1, 2 and so on."""
    member = Member(sizes=sizes, **options)
    for lease_id, ttl in enumerate(ttls, start=1):
        member.leases.grant(lease_id, ttl)
    return member


def expiries(member: Member) -> list[float]:
    """Let all leases expire, and return when they did."""
    times = []
    while (now := member.lessor.next_deadline()) is not None:
        for lease_id in member.lessor.expired(now):
            times.append(now)
            member.revoke(lease_id)
    return times


@pytest.mark.parametrize(
    ("ttls", "expected"),
    [
        ([10] * 5, [10] * 5),
        ([10] * 6, [10, 10, 11.5, 12, 12.5, 13]),
        ([10] * 7, [10, 10, 11.5, 12, 12.5, 13, 13.5]),
        ([20, 20, 20, 10, 10, 11], [10, 10, 11.5, 20, 20, 21.5]),
        ([10, 12, 12, 12, 30, 40], [10, 12, 12, 13.5, 30, 40]),
        ([10, 10, 10, 10, 12, 13], [10, 10, 11.5, 12, 12.5, 13]),
    ],
)
def test_a_new_leader_delays_only_the_leases_that_exceed_the_rate(
    ttls: list[int], expected: list[float]
) -> None:
    member = follower(*ttls)
    member.lessor.promote(-1.0, 1.0)
    assert expiries(member) == expected


@pytest.mark.parametrize("count", [4, 8])
def test_leases_may_be_revoked_renewed_or_granted_again_at_any_step_of_a_promotion(count: int) -> None:
    for steps in range(3 * count):
        member = follower(*range(10, 10 * count + 1, 10))
        lessor = member.lessor
        lessor.promote(0.0, 1.0, in_steps=True)
        for _ in range(steps):
            lessor.continue_promotion()
        member.revoke(count)
        member.revoke(1)
        member.grant(1, 7, 5.0)
        assert lessor.renew(2, 5.0) == 20
        finish_promotion(lessor)
        assert expiries(member) == [12, 25, *range(31, 10 * count, 10)]


def test_each_step_of_a_promotion_handles_only_a_few_leases() -> None:
    lessor = follower(*[10] * 40, sizes=Sizes(turn_records=2)).lessor
    lessor.promote(0.0, 1.0, in_steps=True)
    assert 45 <= finish_promotion(lessor) <= 55


def test_overdue_leases_include_those_whose_timers_were_not_started_yet() -> None:
    lessor = follower(10, 20, 30).lessor
    lessor.promote(0.0, 1.0, in_steps=True)
    assert lessor.overdue(21.0) == [1, 2]
    assert not lessor.is_promoting


def test_a_renewal_after_a_short_checkpoint_or_a_long_extension_gives_exactly_the_ttl() -> None:
    member = follower(10, 100)
    member.checkpoint(2, 5, 0.0)
    member.lessor.promote(0.0, 50.0)
    assert (member.lessor.renew(1, 1.0), member.lessor.renew(2, 1.0)) == (10, 100)
    assert expiries(member) == [11, 101]


def test_a_lease_whose_revocation_was_proposed_cannot_be_renewed(leader: Member) -> None:
    leader.grant(1, 10, 0.0)
    assert leader.lessor.expired(10.0) == [1]
    assert not leader.lessor.is_reserved(1)
    with pytest.raises(LeaseExpiredError):
        leader.lessor.renew(1, 11.0)


def test_a_new_term_tells_the_callers_that_wait_for_a_revocation(leader: Member) -> None:
    leader.grant(1, 10, 0.0)
    told: list[bool] = []
    leader.lessor.when_revoked(1, told.append)
    leader.lessor.promote(5.0, 1.0)
    assert told == [False]
    assert expiries(leader) == [16]


def test_many_leases_are_listed_by_expiry_in_short_steps() -> None:
    lessor = follower(*range(1000, 0, -10)).lessor
    lessor.promote(0.0, 1.0)
    assert run_in_steps(lessor.by_expiry_steps) == list(range(100, 0, -1))
    _, records = longest_step(lessor.by_expiry_steps)
    assert records < 20


@pytest.mark.parametrize("count", [3, 4])
def test_the_owner_frees_large_collections(count: int) -> None:
    discarded: list[Any] = []
    sizes = Sizes(large_records=3)
    lessor = follower(*[1000] * count, sizes=sizes, checkpoints=True, discard=discarded.append).lessor
    for action, collections in (
        (lambda: lessor.promote(0.0, 1.0), 1),
        (lambda: lessor.promote(0.0, 1.0), 4),
        (lambda: run_in_steps(lessor.by_expiry_steps), 1),
        (lessor.demote, 3),
    ):
        action()
        assert list(map(len, discarded)) == ([count] * collections if count > 3 else [])
        discarded.clear()
        lessor.check()


def test_grants_renewals_and_revocations_are_counted(leader: Member) -> None:
    lessor = leader.lessor
    for lease_id, ttl in ((1, 1), (2, 60), (3, 2**23 + 1)):
        leader.grant(lease_id, ttl, 0.0)
        lessor.renew(lease_id, 0.0)
    leader.revoke(1)
    leader.revoke(2)
    assert (lessor.renewed, lessor.revoked, lessor.expirations) == (3, 2, 0)
    assert lessor.granted.counts == [1, *[0] * 5, 1, *[0] * 17, 1]


def test_a_new_leader_checkpoints_only_the_leases_that_outlast_the_interval() -> None:
    member = follower(300, 301, 1000, 1000, sizes=SIZES, checkpoints=True)
    member.checkpoint(3, 200, 0.0)
    member.lessor.promote(10.0, 0.0)
    member.lessor.renew(1, 20.0)
    assert member.lessor.due_checkpoints(309.0) == []
    assert member.lessor.due_checkpoints(310.0) == [(2, 1), (4, 700)]
    assert member.lessor.due_checkpoints(310.0) == []


def test_a_checkpoint_postpones_the_next_one_and_an_expired_lease_gets_none() -> None:
    member = follower(1000, 400, sizes=SIZES, checkpoints=True)
    member.lessor.promote(0.0, 0.0)
    member.checkpoint(1, 0, 200.0)
    member.checkpoint(9, 0, 200.0)
    assert member.lessor.due_checkpoints(400.0) == []
    assert member.lessor.due_checkpoints(500.0) == [(1, 500)]
    member.lessor.demote()
    assert member.lessor.next_deadline() is None


def test_a_lessor_makes_no_checkpoints_by_default() -> None:
    lessor = follower(1000).lessor
    lessor.promote(0.0, 0.0)
    assert lessor.next_deadline() == 1000
