"""Leases: they survive leader changes as long as they are renewed, and their keys end with them."""

from collections.abc import Sequence
from functools import partial

import trio

from ..checkers.lease import overdue_after
from ..faults.clock import WALL
from ..model import KeepAlive, Lock, Range, Revoke, Unlock, prefix_end
from .base import scenario
from .limits import NotReached
from .scene import Scene

TTL = 3
RENEW_SECONDS = 0.4
MANY = 24
"""A number of leases that is larger than the 16 that a leader revokes in one batch."""


@scenario("a paused leader wakes up with overdue leases")
async def paused_leader(scene: Scene) -> None:
    """An old leader must not end leases that the new one has renewed."""
    old = scene.members[0]
    leases = await _renewed_leases(scene, MANY)
    revoked = await scene.grant(old, 60, "leased/revoked")
    scene.pause(old)
    renewed = await _outlive(scene, leases)
    # rusd also guarantees that it confirms its leadership before renewing a lease.  etcd does not.
    if scene.is_rusd and await scene.do(scene.members[1], Revoke(revoked)):
        await scene.read(*scene.members[1:])
        scene.soon(scene.do, old, KeepAlive(revoked))
        await trio.sleep(RENEW_SECONDS)
    scene.resume(old)
    await _still_renewed(scene, renewed)


@scenario("a leader's disk hangs while leases are renewed", needs=["slow-disk"])
async def hung_leader(scene: Scene) -> None:
    """A leader that is stuck in a sync must not end leases that the new one has renewed."""
    old = scene.members[0]
    leases = await _renewed_leases(scene, 4)
    scene.hang_disk(old)
    scene.soon(scene.do, old, scene.put())
    renewed = await _outlive(scene, leases)
    scene.free_disk(old)
    await _still_renewed(scene, renewed)


async def _renewed_leases(scene: Scene, count: int) -> list[int]:
    """Grant ``count`` leases with one key each, keep renewing them through the followers, and return them."""
    leader, *followers = scene.members
    leases: list[int] = []
    for follower in followers:
        scene.soon(_keep_alive, scene, follower, leases)
    for number in range(count):
        leases.append(await scene.grant(leader, TTL, f"leased/{number}"))  # noqa: PERF401 - renewed meanwhile
    return leases


async def _keep_alive(scene: Scene, member: int, leases: Sequence[int]) -> None:
    while True:
        for lease in leases:
            if await scene.do(member, KeepAlive(lease), timeout=1.0) is None:
                break
        await trio.sleep(RENEW_SECONDS)


async def _outlive(scene: Scene, leases: Sequence[int]) -> int:
    """Wait until there is a new leader and the old leader's lease timers have expired.

    Returns the number of leases that are still alive.
    """
    new = await scene.leader(*scene.members[1:])
    await trio.sleep(TTL)
    left = sum([(await scene.insist(new, partial(KeepAlive, lease))).ttl > 0 for lease in leases])
    scene.require(left, "the leases expired during the election")
    return left


async def _still_renewed(scene: Scene, count: int) -> None:
    await scene.write(scene.members[0])
    await trio.sleep(1.0)  # twice the interval at which a leader looks for expired leases
    scene.reached(count, "lease")


@scenario("leases are renewed across leader changes")
async def changing_leaders(scene: Scene) -> None:
    """A new leader must give each lease its full TTL, and then expire it, deleting exactly its keys."""
    first, second, third = scene.members
    lease = await scene.grant(first, TTL, "leased/kept", "leased/freed", "leased/moved")
    renewing = scene.soon(_keep_alive, scene, third, [lease])
    await scene.insist(first, lambda: scene.put(key="leased/freed"))
    await scene.grant(first, 60, "leased/moved")
    # Each leader takes over after any expiry time that it might remember has passed.
    await scene.elect(second)
    await trio.sleep(TTL + 1)
    await scene.elect(first)
    await trio.sleep(1.0)
    renewing.cancel()
    renewed = await scene.insist(third, lambda: KeepAlive(lease))
    await scene.elect(third)
    scene.require(renewed.ttl, "the lease expired too soon")
    await _expires(scene, third, "leased/kept", renewed.ttl)
    await scene.do(second, KeepAlive(lease))
    scene.reached(3, "leader")


@scenario("a member restarts while a lease is active", members=1)
async def restarted_lease(scene: Scene) -> None:
    """A lease must survive a restart and then expire with its keys.  A revoked one must stay revoked."""
    (member,) = scene.members
    revoked = await scene.grant(member, 60, "leased/revoked")
    await scene.grant(member, TTL, "leased/kept", "leased/too")
    await scene.do(member, Revoke(revoked))
    await scene.kill(member)
    scene.start(member)
    await scene.read(member)
    await scene.do(member, KeepAlive(revoked))
    await scene.do(member, scene.put(key="leased/late", lease=revoked))
    await _expires(scene, member, "leased/kept", TTL)
    scene.reached()


@scenario("the wall clock jumps while a lease is active", members=1, needs=["clock"])
async def wall_clock(scene: Scene) -> None:
    """Leases must be timed with a monotonic clock."""
    await scene.grant(scene.members[0], 30, "leased/kept")
    scene.require(
        await scene.play("clock", scene.members, 1.5, shape=WALL, amount=3600.0), "the clock did not jump"
    )
    scene.reached()


async def _expires(scene: Scene, member: int, key: str, ttl: int) -> None:
    """Read ``key`` until it is gone, or long enough for the lease checker to report it as overdue.

    The checker can't do that after a renewal with an unknown outcome, so a key that remains also raises
    :class:`NotReached`, to keep the scenario from passing.
    """
    with scene.within("the lease did not expire", overdue_after(ttl) + 2):
        while (answer := await scene.do(member, Range(key))) is None or answer.results[0]:
            await trio.sleep(RENEW_SECONDS / 2)


@scenario("a client loses its lease while it waits for a lock", members=1)
async def lock_without_lease(scene: Scene) -> None:
    """Only a client whose key still exists may be told that it has the lock."""
    (member,) = scene.members
    holder, *waiters = [await scene.grant(member, 60) for _ in range(3)]
    locked = await scene.do(member, Lock("lock", holder))
    if locked is None:
        raise NotReached("the first client did not get the lock")
    async with trio.open_nursery() as nursery:
        for count, waiter in enumerate(waiters, 2):
            nursery.start_soon(scene.do, member, Lock("lock", waiter))
            await queued(scene, member, count)
        revoked = await scene.do(member, Revoke(waiters[0]))
        await trio.sleep(RENEW_SECONDS)  # the last client must keep waiting during this time
        await scene.do(member, Unlock(locked.key))
    scene.require(revoked, "the lease was not revoked")
    scene.reached()


async def queued(scene: Scene, member: int, count: int, name: str = "lock") -> None:
    """Wait until ``count`` clients hold or are waiting for the lock ``name``."""
    with scene.within("a client did not join the lock's queue", 5.0):
        while True:
            answer = await scene.insist(member, lambda: Range(f"{name}/", prefix_end(f"{name}/")))
            if isinstance(keys := answer.results[0], tuple) and len(keys) >= count:
                return


SCENARIOS = (paused_leader, hung_leader, changing_leaders, restarted_lease, wall_clock, lock_without_lease)
