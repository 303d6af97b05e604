"""Disks: nothing is acknowledged before it is durable, and a member can restart from what is on disk."""

from collections.abc import Callable

import trio

from ..faults.base import effect_of
from ..faults.crash_point import SNAPSHOT
from ..faults.storage import SURVIVALS
from ..history import Effect
from ..model import Delete, Txn
from .base import scenario
from .scene import KEYS, Scene

POWER = ["power-loss"]


@scenario("the power fails just after a response", needs=POWER)
async def power_failure(scene: Scene) -> None:
    """An acknowledged write must survive if all members lose power at once."""
    for survival in (0.0, scene.rng.choice(SURVIVALS[1:])):
        leader = await scene.leader()
        writers = [scene.soon(scene.keep_writing, member) for member in scene.members]
        await scene.write(leader, scene.rng.randint(2, 10), size=scene.rng.choice((0, 2000)))
        await scene.insist(leader, lambda: Txn(success=(scene.put(key=KEYS[0]), Delete(KEYS[1]))))
        scene.lose_power(*scene.members, survival=survival)
        for writer in writers:
            writer.cancel()
        scene.start(*scene.members)
        await scene.write(leader)
        scene.reached()


@scenario("the only member loses power during a sync", members=1, needs=POWER)
async def lone_member(scene: Scene) -> None:
    """The only member of a cluster must still sync a write before it acknowledges it."""
    (member,) = scene.members
    for survival in (0.0, 0.5):
        await scene.write(member, scene.rng.randint(1, 5))
        scene.hang_disk(member)
        await scene.ask(member, [scene.put(3000) for _ in range(3)])
        hit = scene.syncs_hit(member)
        scene.lose_power(member, survival=survival)
        scene.start(member)
        await scene.write(member)
        scene.require(hit, f"n{member} did not sync")
        scene.reached()


@scenario("a follower loses power during a sync", needs=POWER)
async def unsynced_follower(scene: Scene) -> None:
    """A follower must not acknowledge entries before it has synced them."""
    leader, follower, _ = scene.members
    await _majority_without_sync(scene, follower, leader, scene.hang_disk)


@scenario("a leader loses power during a sync", needs=POWER)
async def unsynced_leader(scene: Scene) -> None:
    """A leader must not count its own copy of an entry before it has synced it."""
    leader, follower, _ = scene.members
    await _majority_without_sync(scene, leader, follower, scene.hang_disk)


@scenario("a sync fails, and then the power fails", needs=POWER)
async def failed_sync(scene: Scene) -> None:
    """A member must not treat a failed sync as successful."""
    leader, follower, _ = scene.members
    await _majority_without_sync(scene, follower, leader, scene.break_disk)


async def _majority_without_sync(
    scene: Scene, victim: int, partner: int, harm: Callable[[int], None]
) -> None:
    """Check that no acknowledged write is lost when a member of the quorum can't sync.

    The third member is isolated, and ``harm`` breaks ``victim``'s disk.  After some writes, ``victim`` loses
    power and ``partner`` is killed, so the cluster has to continue with ``victim`` and the third member.
    """
    (spare,) = scene.others(victim, partner)
    scene.network.isolate(spare)
    harm(victim)
    async with trio.open_nursery() as nursery:
        for member in (partner, victim):
            nursery.start_soon(scene.ask, member, [scene.put(), scene.put()], 0.6)
    hit = scene.syncs_hit(victim)
    scene.lose_power(victim)
    await scene.kill(partner)
    scene.network.heal()
    scene.start(victim)
    await scene.write(spare, 2)
    scene.require(hit, f"n{victim} did not sync")
    scene.reached()


@scenario("a member starts from a damaged file", needs=["bit-flip"])
async def damaged_file(scene: Scene) -> None:
    """A member must detect a corrupted file, and never serve corrupted data."""
    leader, victim, _ = scene.members
    # The files then consist mostly of values, where only a checksum can reveal corruption.
    await scene.write(leader, 30, size=6000)
    await scene.read(victim)
    for has_snapshot in (False, True, True):
        if has_snapshot:
            await scene.defragment(victim)
            await scene.write(leader, 5, size=6000)
        detail = await scene.play("bit-flip", [victim], 0.0, amount=scene.rng.randrange(1_000_000))
        scene.require(effect_of(detail) is Effect.HAPPENED, f"n{victim} had no file to damage")
        await scene.read(victim)
        scene.reached()


@scenario("a member dies in the middle of a snapshot", members=1, needs=["crash-point"])
async def interrupted_snapshot(scene: Scene) -> None:
    """A member must be able to restart from its files after any step of taking a snapshot."""
    await scene.write(scene.members[0], 10)
    with scene.within("the member did not reach a crash point"):
        while not scene.hits:
            amount = scene.rng.randrange(1_000_000)
            detail = await scene.play("crash-point", scene.members, 4.0, shape=SNAPSHOT, amount=amount)
            scene.reached(detail.count("died at"))


SCENARIOS = (
    power_failure,
    lone_member,
    unsynced_follower,
    unsynced_leader,
    failed_sync,
    damaged_file,
    interrupted_snapshot,
)
