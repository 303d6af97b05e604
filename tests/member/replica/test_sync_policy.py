"""Whether the event loop waits for a sync, depending on how fast the disk has been."""

from rusd.member.replica import SyncPolicy
from rusd.member.replica.writer import FAST_SYNC_SECONDS, SLOW_SYNCS

FAST, SLOW = FAST_SYNC_SECONDS / 2, FAST_SYNC_SECONDS * 2


def inline(policy: SyncPolicy, now: float = 0.0) -> bool:
    return policy.inline(now, disk_is_shared=False)


def observe(policy: SyncPolicy, seconds: float, now: float = 0.0) -> None:
    policy.observe(now, seconds, disk_is_shared=False)


def test_a_new_policy_trusts_the_disk() -> None:
    assert inline(SyncPolicy())


def test_slow_syncs_between_fast_ones_are_forgiven() -> None:
    policy = SyncPolicy()
    for seconds in ([SLOW] * (SLOW_SYNCS - 1) + [FAST]) * 3:
        observe(policy, seconds)
        assert inline(policy)


def test_a_slow_disk_is_not_waited_for_until_it_is_fast_again() -> None:
    policy = SyncPolicy()
    for _ in range(SLOW_SYNCS):
        observe(policy, SLOW)
    assert not inline(policy)
    observe(policy, FAST)
    assert inline(policy)


def test_a_disk_with_other_work_is_left_to_the_thread() -> None:
    policy = SyncPolicy()
    assert not policy.inline(0.0, disk_is_shared=True)
    assert policy.inline(0.0, disk_is_shared=False)


def test_syncs_on_a_shared_disk_are_ignored() -> None:
    policy = SyncPolicy()
    for _ in range(SLOW_SYNCS):
        policy.observe(0.0, SLOW, disk_is_shared=True)
    assert inline(policy)


def test_the_wait_can_be_switched_off() -> None:
    assert not inline(SyncPolicy(allow_inline=False))
