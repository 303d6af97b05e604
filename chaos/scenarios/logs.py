"""Replication: all members apply the same entries, and apply each only once."""

import itertools

import trio

from .base import scenario
from .scene import POLL_SECONDS, Scene
from .votes import MESSAGE_SECONDS
from .wires import between

LARGE_BYTES = 700_000
"""A value size so large that only one entry fits in a Raft message, in both rusd and etcd."""
STEP_SECONDS = 0.06


@scenario("an old leader returns with writes of its own", patient=[0])
async def diverged_log(scene: Scene) -> None:
    """A follower must replace entries that were never committed, and never apply or acknowledge them."""
    old, *others = scene.members
    scene.network.isolate(old)
    # These calls are still pending when other entries are committed at their indexes.
    scene.soon(scene.ask, old, [scene.put() for _ in range(12)], 10.0)
    second = await scene.leader(*others)
    await scene.write(second, scene.rng.randint(1, 3))
    # After another election, the leader's first guess is in the middle of the old leader's entries.
    (third,) = scene.others(old, second)
    await scene.elect(third)
    await scene.write(third, scene.rng.randint(1, 3))
    scene.require(await scene.leads(old), f"n{old} stepped down too early")
    scene.network.heal()
    await scene.read(old)
    scene.reached()
    # The entries must be gone from its disk too.
    await scene.kill(old)
    scene.start(old)
    await scene.read(old)


@scenario("an entry from an old term reaches a majority")
async def figure_8(scene: Scene) -> None:
    """A leader must not commit an entry from an old term by counting replicas (Raft paper, figure 8)."""
    old, one, other = scene.members
    network = scene.network
    network.isolate(old)
    scene.soon(scene.ask, old, [scene.put(LARGE_BYTES, key=f"large/{number}") for number in range(4)], 2.0)
    rival = await _elect_without_replicating(scene, one, other)
    (voter,) = scene.others(old, rival)
    # The old leader wins again.  It replicates its first entries, but not the first one of its new term.
    before, logged = network.passed((old, voter)), scene.log(old)
    network.heal(*between([old], [voter]))
    network.throttle(4 * LARGE_BYTES, (old, voter))
    copied = lambda: network.passed((old, voter)) - before > 2.2 * LARGE_BYTES  # noqa: E731
    await scene.until(copied, f"n{old} did not replicate its entries")
    network.cut((old, voter))
    scene.require(logged("became leader"), f"n{old} did not win again")
    await trio.sleep(2 * MESSAGE_SECONDS)
    network.isolate(old)
    network.heal(*between([rival], [voter]))
    winner = await scene.leader(rival, voter)
    scene.require(winner == rival, f"n{voter} received all of n{old}'s entries")
    await scene.write(rival, 2)
    scene.reached()


async def _elect_without_replicating(scene: Scene, one: int, other: int) -> int:
    """Relay messages between two members step by step until one is elected, and return the winner.

    Their link is cut before the winner can replicate an entry.
    """
    logs = {member: scene.log(member) for member in (one, other)}
    scene.network.hold(*between([one], [other]))
    with scene.within(f"neither n{one} nor n{other} became the leader"):
        for way in itertools.cycle(between([one], [other])):
            await trio.sleep(STEP_SECONDS)
            if leaders := [member for member, logged in logs.items() if logged("became leader")]:
                break
            while scene.network.drip(way):
                await trio.sleep(POLL_SECONDS / 4)
    scene.network.cut(*between([one], [other]))
    return leaders[0]


@scenario("a leader dies before it answers forwarded writes")
async def forwarded_writes(scene: Scene) -> None:
    """A follower must not resend a write that may have been executed."""
    leader, follower, other = scene.members
    revision = await scene.write(leader)
    scene.network.cut((leader, follower))
    scene.soon(scene.ask, follower, [scene.put() for _ in range(4)], 8.0)
    with scene.within(f"n{leader} did not commit n{follower}'s writes"):
        while (status := await scene.status(leader)) is None or status.revision == revision:
            await trio.sleep(STEP_SECONDS)
    await scene.kill(leader)
    await scene.leader(follower, other)
    await scene.write(follower, 3)
    scene.reached(status.revision - revision, "write")


SCENARIOS = (diverged_log, figure_8, forwarded_writes)
