"""Snapshots: they contain the whole state, and are durable before they replace the log."""

import trio

from ..faults.crash_point import ABSENCE_SECONDS
from ..model import Delete, Revoke
from .base import scenario
from .scene import KEYS, Scene

SHORT_LOG = ["--snapshot-count=20", "--snapshot-catchup-entries=5"]


@scenario("a watched member catches up from a snapshot", flags=SHORT_LOG)
async def received_snapshot(scene: Scene) -> None:
    """A snapshot must include keys and leases.

    Watchers on the member that receives it must still get the events that the member missed.
    """
    leader, _, lagging = scene.members
    ended = await scene.grant(leader, 60, "leased/ended")
    scene.watch(lagging, await scene.write(leader) + 1)
    await scene.read(lagging)
    scene.network.isolate(lagging)
    await scene.do(leader, Revoke(ended))
    lease = await _grant_and_move_a_key(scene, leader)
    await _send_snapshot(scene, leader, lagging)
    await scene.do(lagging, scene.put(key="leased/late", lease=ended))
    await scene.do(lagging, scene.put(key="leased/new", lease=lease))
    await scene.do(lagging, Revoke(lease))
    scene.reached()


@scenario("the power fails after a snapshot arrives", flags=SHORT_LOG, needs=["power-loss"])
async def unsynced_snapshot(scene: Scene) -> None:
    """A member must sync a snapshot and its directory entry before it drops its log."""
    leader, _, lagging = scene.members
    scene.network.isolate(lagging)
    await scene.write(leader, 10)
    revision = (await scene.insist(leader, lambda: Delete(KEYS[1]))).revision
    await scene.compact(leader, revision)
    await _send_snapshot(scene, leader, lagging)
    await scene.look_back(lagging, 2, revision - 1, revision, revision + 10)
    scene.lose_power(lagging)
    scene.start(lagging)
    await scene.write(lagging)
    scene.reached()


@scenario("the power fails after a compaction and a defrag", members=1, needs=["power-loss"])
async def compacted_restart(scene: Scene) -> None:
    """A restart must preserve the current revision, the compaction revision and the leases.

    This must hold even if the last change was a delete.
    """
    (member,) = scene.members
    lease = await _grant_and_move_a_key(scene, member)
    await scene.write(member, scene.rng.randint(8, 20))
    revision = (await scene.insist(member, lambda: Delete(scene.rng.choice(KEYS)))).revision
    await scene.compact(member, revision)
    await scene.defragment(member)
    scene.lose_power(member)
    scene.start(member)
    await scene.read(member)
    await scene.look_back(member, 2, revision - 1, revision)
    for start in (2, revision):
        scene.watch(member, start)
    await scene.write(member)
    await scene.do(member, Revoke(lease))
    scene.reached()


@scenario("a member restarts from a snapshot and its log", members=1, flags=SHORT_LOG[:1])
async def replayed_log(scene: Scene) -> None:
    """After a restart, a member must replay exactly the entries that follow its snapshot.

    This must hold even if the snapshot was taken while clients were writing.
    """
    (member,) = scene.members
    for _ in range(2):
        lease, logged = await _grant_and_move_a_key(scene, member), scene.log(member)
        writers = [scene.soon(scene.keep_writing, member) for _ in range(3)]
        with scene.within("the member took no snapshot"):
            while not logged("saved snapshot"):
                await scene.write(member, 5, size=2000)
        await scene.write(member, scene.rng.randint(1, 8))
        await scene.kill(member)
        for writer in writers:
            writer.cancel()
        scene.start(member)
        scene.watch(member, await scene.write(member) - 15)
        await scene.do(member, Revoke(lease))
        scene.reached()


async def _grant_and_move_a_key(scene: Scene, member: int) -> int:
    """Grant a lease with two keys, detach one of them, and return the lease's id."""
    lease = await scene.grant(member, 60, "leased/kept", "leased/freed")
    await scene.insist(member, lambda: scene.put(key="leased/freed"))
    return lease


async def _send_snapshot(scene: Scene, leader: int, lagging: int) -> None:
    """Write until ``leader`` has dropped the entries that ``lagging`` needs, and heal the network."""
    await trio.sleep(ABSENCE_SECONDS)
    await scene.write(leader, 60)
    logged = scene.log(lagging)
    scene.network.heal()
    await scene.read(lagging)
    await scene.until(lambda: logged("applied snapshot"), f"n{lagging} got no snapshot", seconds=2)


SCENARIOS = (received_snapshot, unsynced_snapshot, compacted_restart, replayed_log)
