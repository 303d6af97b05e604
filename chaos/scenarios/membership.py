"""Membership changes: there are never two majorities."""

import trio

from .base import scenario
from .reads import READS
from .scene import Scene

AT_ONCE = ["--strict-reconfig-check=false"]
"""Without this flag, a cluster rejects membership changes until its members have been connected for 5 s."""


@scenario("a leader reaches only a learner", patient=[0], flags=AT_ONCE)
async def learner_majority(scene: Scene) -> None:
    """A learner must not count towards a majority."""
    old, *others = scene.members
    learner = await scene.add_learner(old)
    revision = await scene.write(old)
    with scene.within("the learner did not catch up"):
        while (status := await scene.status(learner)) is None or status.revision < revision:
            await trio.sleep(0.1)
    scene.network.isolate(old)
    asked = await scene.ask(old, [scene.put(), scene.put()])
    scene.require(asked and await scene.leads(old), f"n{old} stepped down before it received the writes")
    await scene.write(await scene.leader(*others), 2)
    await scene.ask(old, READS)  # unless the learner has told it of the new term by now
    scene.reached()


@scenario("a cut-off leader is told to remove the others", patient=[0], flags=AT_ONCE)
async def lonely_removals(scene: Scene) -> None:
    """A membership change must wait for the previous one, and be undone if its entry is overwritten."""
    old, *others = scene.members
    scene.network.isolate(old)
    for other in others:
        await scene.remove(other, through=old, timeout=0.4)
    await scene.ask(old, [scene.put()])
    scene.require(await scene.leads(old), f"n{old} stepped down before it was asked")
    await scene.write(await scene.leader(*others), 2)
    scene.network.heal()
    await scene.read(old)
    await scene.elect(old)
    await scene.write(old)
    await scene.read(*others)
    scene.reached()


@scenario("the leader is replaced during writes", flags=AT_ONCE)
async def replaced_leader(scene: Scene) -> None:
    """A removed leader must step down without losing a write, and its successor must get all data."""
    old, *others = scene.members
    for member in scene.members:
        scene.soon(scene.keep_writing, member)
    await scene.grant(old, 60, "leased/kept")
    with scene.within(f"n{old} was not replaced", seconds=30):
        await scene.play("replace", scene.members, 0.0, shape=scene.rng.choice(("voter", "learner")))
    await scene.elect(old)
    await scene.write(others[0])
    scene.reached()


SCENARIOS = (learner_majority, lonely_removals, replaced_leader)
