"""Kill a member in the middle of maintenance work.

A compaction, a defragmentation and a snapshot write their data in several steps.  The data
must be correct after each of them.  A kill at a random time rarely hits the moment between
two steps, so this fault targets that moment.
"""

import random
from collections.abc import Awaitable, Callable

import attrs
import trio

from ..clients.client import Client
from ..model import Compact, Delete, Put
from .base import FaultKind, Plan, Stage, missed_unless
from .upkeep import defragment, fetch_snapshot

UP_SECONDS = 1.5
"""The time between a restart and the next crash."""
WATCH_SECONDS = 1.0
"""How long to wait for a watcher to receive a deletion before giving up on compacting at its revision."""
KEY = "crash"


@attrs.frozen
class Crash:
    """Kills a member shortly after it starts maintenance work."""

    name: str = "crash"
    summary: str = "a member is repeatedly killed in the middle of a compaction, defragmentation or snapshot"
    nodes: int = 1
    alone: bool = False
    flags: tuple[str, ...] = ()

    def plan(self, rng: random.Random, nodes: int, at: float, seconds: float) -> Plan:
        shape, max_delay = rng.choice(tuple(_MAINTENANCE)), rng.choice((0.003, 0.03, 0.3))
        return Plan(at, seconds, self.name, (rng.randrange(nodes),), rng.random() < 0.4, shape, max_delay)

    async def play(self, stage: Stage, plan: Plan) -> str:
        rng = random.Random(f"crash {plan.at}")
        kills: list[int] = []  # the end of the fault may cancel an attempt after its kill
        with trio.move_on_after(plan.seconds):
            while True:
                await self._once(stage, plan, rng, kills)
                await trio.sleep(UP_SECONDS)
        text = f"kills during {plan.shape}: {len(kills)}, each up to {plan.amount} s after it started"
        return missed_unless(len(kills), text)

    async def _once(self, stage: Stage, plan: Plan, rng: random.Random, kills: list[int]) -> None:
        (member,) = stage.aim(plan)
        moment = rng.uniform(0, plan.amount)
        async with stage.client(member) as client, trio.open_nursery() as nursery:
            work = await _MAINTENANCE[plan.shape](stage, client)
            if work is None:
                return
            nursery.start_soon(work)
            await trio.sleep(moment)
            if stage.cluster.members[member].running:
                kills.append(member)
            try:
                await stage.cluster.kill(member)
            finally:
                stage.cluster.launch(member)
            nursery.cancel_scope.cancel()


Work = Callable[[], Awaitable[object]]


async def _compaction(stage: Stage, client: Client) -> Work | None:
    """Delete a key, and compact at the deletion's revision.

    This leaves no key with the latest revision, so the server must recover that revision some other way after
    a restart.
    """
    async with stage.session("crash", client.member) as session:
        await session.do(Put(KEY, session.unique()))
        deleted = await session.do(Delete(KEY))
    if deleted is None:
        return None
    revision = deleted.revision
    with trio.move_on_after(WATCH_SECONDS):
        while stage.seen_revision() < revision:
            await trio.sleep(0.001)
    if not stage.compacted < revision <= stage.seen_revision():
        return None
    stage.compacted = revision

    async def compact() -> None:
        async with stage.session("crash", client.member) as session:
            await session.do(Compact(revision))

    return compact


async def _defragmentation(_stage: Stage, client: Client) -> Work:
    return lambda: defragment(client)


async def _snapshot(_stage: Stage, client: Client) -> Work:
    return lambda: fetch_snapshot(client)


_MAINTENANCE: dict[str, Callable[[Stage, Client], Awaitable[Work | None]]] = {
    "compact": _compaction,
    "defrag": _defragmentation,
    "snapshot": _snapshot,
}


FAULTS: tuple[FaultKind, ...] = (Crash(),)
