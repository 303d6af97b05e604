"""Reads: a linearizable read sees every write that was acknowledged before it was sent."""

from functools import partial

import attrs
import trio

from ..model import Compare, Delete, Range, Request, Txn
from .base import scenario
from .logs import LARGE_BYTES
from .scene import ASK_SECONDS, EVERY_KEY, KEYS, POLL_SECONDS, Scene
from .votes import MESSAGE_SECONDS, commit_secretly
from .wires import between

READS: tuple[Request, ...] = (
    EVERY_KEY,
    Range(KEYS[0]),
    Txn(success=(EVERY_KEY,)),
    Txn((Compare(KEYS[0], "version", ">", 0),), (Range(KEYS[0]),), (Range(KEYS[1]),)),
)
"""Different forms of read, because each can take its own code path in the server."""


@scenario("a deposed leader is asked to read", patient=[0])
async def deposed_leader(scene: Scene) -> None:
    """A leader must ask a majority before it answers a read."""
    old, *others = scene.members
    scene.network.isolate(old)
    await scene.write(await scene.leader(*others), len(KEYS))
    # The last two change nothing according to the old leader's keys, so it might answer them alone.
    idle = (Delete(KEYS[-1]), Txn((Compare(KEYS[-2], "version", ">", 0),), (scene.put(),), (EVERY_KEY,)))
    sent = await scene.ask(old, [*READS, *idle])
    await scene.ask(old, [attrs.evolve(EVERY_KEY, serializable=True)])
    scene.require(await scene.leads(old), f"n{old} stepped down before it was asked")
    await _heal_during_reads(scene, old)
    scene.reached(sent, "read")


async def _heal_during_reads(scene: Scene, member: int) -> None:
    """Heal the network while reads are pending at ``member``, so that it hears from its peers mid-read."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(scene.ask, member, READS, 2.0)
        await trio.sleep(MESSAGE_SECONDS)
        scene.network.heal()


@scenario("old heartbeat responses reach a deposed leader", patient=[0], readers=False)
async def late_answers(scene: Scene) -> None:
    """A read may be confirmed only by heartbeats that were sent after it arrived."""
    old, *others = scene.members
    responses = [(other, old) for other in others]
    scene.network.hold(*responses)
    await trio.sleep(2 * MESSAGE_SECONDS)
    scene.network.cut(*[(old, other) for other in others])
    cut_at = trio.current_time()
    await scene.write(await scene.leader(*others))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(scene.ask, old, READS[:1], 1.0)
        await trio.sleep(MESSAGE_SECONDS)
        dripped = scene.network.drip(*responses, before=cut_at)  # later data would reveal the new leader
    scene.require(await scene.leads(old), f"n{old} stepped down before it got the responses")
    scene.require(dripped, "no response was in flight")
    scene.reached()


@scenario("a new leader is asked to read immediately")
async def new_leader(scene: Scene) -> None:
    """A new leader must find out what is committed before it answers a read."""
    old, new, lagging = scene.members
    network, logged = scene.network, scene.log(new)
    network.cut((old, lagging))
    revision = await commit_secretly(scene, old, new)
    await scene.kill(old)
    # `lagging` confirms that `new` is the leader one round trip before it can accept entries from it.
    network.delay(0.15, *between([new], [lagging]))
    await scene.until(lambda: logged("became leader"), f"n{new} did not become the leader")
    asked: list[int] = []

    async def ask() -> None:
        asked.append(await scene.ask(new, READS, 2.0))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(ask)
        await trio.sleep(POLL_SECONDS)
        status = await scene.status(new)
    scene.require(status and status.revision < revision, f"n{new} had caught up before it was asked")
    scene.require(asked[0], f"no read could be sent to n{new}")
    scene.reached(asked[0], "read")


@scenario("a lagging follower is asked to read and watch", patient=[2])
async def lagging_follower(scene: Scene) -> None:
    """A lagging follower must ask the leader before it answers a read.

    It must also accept a watch that starts at a revision that it has not reached yet.
    """
    leader, _, lagging = scene.members
    for _ in range(2):
        scene.network.hold((leader, lagging))
        revision = await scene.write(leader, len(KEYS))
        scene.watch(lagging, revision - 1, impatient=True, bookmarks=True)
        sent = await scene.ask(lagging, READS, 0.3)
        await _heal_during_reads(scene, lagging)
        scene.reached(sent, "read")


@scenario("a follower is asked to read while it catches up", patient=[2], readers=False)
async def catching_up(scene: Scene) -> None:
    """A follower that reconnects to its leader must catch up before it answers a read."""
    leader, _, lagging = scene.members
    scene.network.isolate(lagging)
    # The missed entries need several messages, so the response to a read can arrive between them.
    for number in range(2):
        await scene.insist(leader, partial(scene.put, LARGE_BYTES, key=f"large/{number}"))
    revision = await scene.write(leader, 2)
    scene.network.heal()
    scene.network.throttle(3 * LARGE_BYTES, (leader, lagging))
    asked = 0
    with scene.within(f"n{lagging} did not catch up"):
        async with trio.open_nursery() as nursery:
            while (status := await scene.status(lagging)) is None or status.revision < revision:
                nursery.start_soon(scene.do, lagging, EVERY_KEY)
                asked += 1
                await trio.sleep(ASK_SECONDS)
    scene.reached(asked, "read")


@scenario("a follower with a hung disk is asked to read", patient=[2], needs=["slow-disk"], readers=False)
async def unapplied_read(scene: Scene) -> None:
    """A member must apply all entries up to the read index before it answers a read.

    It must not reuse the read index of an earlier read.
    """
    leader, _, slow = scene.members
    for has_earlier_read in (False, True):
        await scene.read(slow)
        async with trio.open_nursery() as nursery:
            if has_earlier_read:
                scene.network.hold((leader, slow))
                nursery.start_soon(scene.ask, slow, READS[:1], 2.0)
                await trio.sleep(MESSAGE_SECONDS / 2)
            scene.hang_disk(slow)
            await scene.write(leader, 2)
            nursery.start_soon(scene.ask, slow, READS, 2.0)
            await trio.sleep(MESSAGE_SECONDS / 2)
            scene.network.heal()
            await trio.sleep(2 * MESSAGE_SECONDS)
            hit = scene.syncs_hit(slow)
            scene.free_disk(slow)
        scene.require(hit, f"n{slow} did not sync")
        scene.reached()


SCENARIOS = (deposed_leader, late_answers, new_leader, lagging_follower, catching_up, unapplied_read)
