"""Faults that change a stopped member's files: power cuts and corruption."""

import random

import attrs
import trio

from rusd.base.words import counted

from ..clients.client import CallError
from ..disks.damage import LOG, SNAPSHOT, SNAPSHOT_END, Damage, damage
from ..disks.power import PowerCutLoss
from ..history import Effect
from ..model import Range
from .base import Description, FaultKind, Plan, Stage, Trait, impossible
from .processes import named, some
from .replace import Replace

SURVIVALS = (0.0, 0.0, 0.5, 0.9)
"""The possible probabilities of an unsynced change surviving a power cut."""
LAST_SYNC_SECONDS = 0.2
"""A power cut waits this long for each member to begin a sync, which it then interrupts."""
FREQUENT_SNAPSHOTS = "--snapshot-count=200"
START_SECONDS = 30.0
RETRY_SECONDS = 0.2
UP_SECONDS = 0.5


@attrs.frozen
class PowerLoss:
    """Cuts power to the chosen members simultaneously, and restarts them later."""

    name: str = "power-loss"
    summary: str = "one, several or all members are killed, and their unsynced data is dropped or torn"
    nodes: int = 1
    alone: bool = False
    flags: tuple[str, ...] = ()
    traits = Trait.INTERCEPTS_SYNCS | Trait.DROPS_UNSYNCED_DATA

    def plan(self, rng: random.Random, nodes: int, at: float, seconds: float) -> Plan:
        members = tuple(range(nodes)) if rng.random() < 0.4 else some(rng, nodes)
        return Plan(at, seconds, self.name, members, rng.random() < 0.5, amount=rng.choice(SURVIVALS))

    async def play(self, stage: Stage, plan: Plan) -> str:
        cluster, members = stage.cluster, stage.aim(plan)
        for member in members:
            cache = cluster.members[member].cache
            if cache is None or cache.obstacle:
                return impossible("" if cache is None else cache.obstacle)
        end = trio.current_time() + plan.seconds
        interceptors = [stage.interceptors[member] for member in members]
        try:
            for interceptor in interceptors:
                interceptor.is_stuck = True
            with trio.move_on_after(LAST_SYNC_SECONDS):
                for interceptor in interceptors:
                    await interceptor.got_stuck.wait()
        finally:
            loss = cluster.cut_power(members, random.Random(f"power {plan}"), plan.amount)
            try:
                await trio.sleep_until(end)
            finally:
                for member in members:
                    cluster.launch(member)
        return f"{named(members)} lost power, and with it {described(loss)}"


def described(loss: PowerCutLoss) -> str:
    """Describe the data lost in a power cut, for a report."""
    counts = {"unsynced sector": loss.sectors, "unsynced file name": loss.names}
    return " and ".join(counted(count, noun) for noun, count in counts.items() if count) or "no data"


@attrs.frozen
class BitFlip:
    """Repeatedly stops a member, corrupts one of its files, and restarts it.

    If the member refuses to run, the original file is restored.  But if it modified that file first, it may
    have voted or acknowledged entries, which it must not forget, so it is replaced with a new member.  If the
    cluster is too small for that, only the corruption itself is undone.
    """

    name: str = "bit-flip"
    summary: str = "a stopped member's log or snapshot gets a flipped bit, or a snapshot is truncated"
    nodes: int = 1
    alone: bool = True
    flags: tuple[str, ...] = (FREQUENT_SNAPSHOTS,)

    def plan(self, rng: random.Random, nodes: int, at: float, seconds: float) -> Plan:
        members, leader = (rng.randrange(nodes),), rng.random() < 0.3
        return Plan(at, seconds, self.name, members, leader, amount=rng.randrange(1_000_000))

    async def play(self, stage: Stage, plan: Plan) -> str:
        (index,), rng = stage.aim(plan), random.Random(plan.amount)
        end = trio.current_time() + plan.seconds
        events: list[str] = []
        while event := await self._once(stage, plan, index, rng):
            events.append(event)
            if trio.current_time() + UP_SECONDS >= end:
                break
            await trio.sleep(UP_SECONDS)
        else:
            events.append("killed and restarted, because it had no log to damage yet")
            return Description(f"n{index}: {'; '.join(events)}", Effect.IN_PART)
        return f"n{index}: {'; '.join(events)}"

    async def _once(self, stage: Stage, plan: Plan, index: int, rng: random.Random) -> str:
        cluster = stage.cluster
        shape = rng.choice((LOG, LOG, SNAPSHOT, SNAPSHOT, SNAPSHOT_END))
        try:
            with cluster.changing_files(index):
                done = damage(cluster.members[index].data_dir, shape, random.Random(rng.random()))
            if done is None:
                return ""
            cluster.launch(index)
            cluster.allow_exit(index)
            outcome = await self._outcome(stage, plan, index, done)
        finally:
            cluster.launch(index)
        return f"{done.text}, and it {outcome}"

    async def _outcome(self, stage: Stage, plan: Plan, index: int, done: Damage) -> str:
        cluster = stage.cluster
        with trio.move_on_after(START_SECONDS) as waiting:
            async with stage.client(index) as client:
                while cluster.members[index].running:
                    try:
                        await client.send(Range("ready"), timeout=1.0)
                    except CallError:
                        await trio.sleep(RETRY_SECONDS)
                    else:
                        return "recovered"
        if waiting.cancelled_caught:
            return f"neither answered nor exited within {START_SECONDS:g} s"
        replace = Replace()
        with cluster.changing_files(index):
            if done.is_unchanged() or cluster.size < replace.nodes:
                if done.repair():
                    return "refused to run until the file was fixed"
                return "exited after removing the damaged part, so there was nothing to fix"
        members = (index, *stage.others([index]))
        await replace.play(stage, Plan(plan.at, 0.0, replace.name, members, shape="voter"))
        return "exited after changing the file, so it was replaced"


FAULTS: tuple[FaultKind, ...] = (PowerLoss(), BitFlip())
