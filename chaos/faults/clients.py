"""Faults between the application and the cluster.  This tool's own clients are not affected."""

import random

import attrs
import trio

from rusd.base.words import counted
from rusd.testing.network.links import Rule
from rusd.testing.network.proxy import APPLICATION

from .base import FaultKind, Plan, Stage, Trait, missed_unless, repeat_for
from .network import both
from .processes import named, some

RESET_SECONDS = 0.5


@attrs.frozen
class Clients:
    """Cuts, delays or resets the application's connections to some members."""

    name: str = "clients"
    summary: str = (
        "your program's connections to some members are cut, slow, or reset; needs --command or"
        " --serve-clients"
    )
    nodes: int = 1
    alone: bool = False
    flags: tuple[str, ...] = ()
    traits = Trait.NEEDS_APPLICATION

    def plan(self, rng: random.Random, nodes: int, at: float, seconds: float) -> Plan:
        members, shape = some(rng, nodes), rng.choice(("cut", "slow", "reset"))
        return Plan(at, seconds, self.name, members, rng.random() < 0.4, shape, rng.choice((0.05, 0.3, 1.0)))

    async def play(self, stage: Stage, plan: Plan) -> str:
        members = stage.aim(plan)
        ways = both((APPLICATION, member) for member in members)
        if plan.shape == "reset":

            async def reset() -> int:
                return stage.cluster.proxy.reset(ways)

            broken = await repeat_for(plan.seconds, RESET_SECONDS, reset)
            return missed_unless(broken, f"{counted(broken, 'reset')} of connections to {named(members)}")
        rule = Rule(hold=True) if plan.shape == "cut" else Rule(delay=plan.amount)
        stage.cluster.network.add(ways, rule)
        try:
            await trio.sleep(plan.seconds)
        finally:
            stage.cluster.network.remove(ways, rule)
        what = "no data" if plan.shape == "cut" else f"{plan.amount} s of delay"
        return f"{what} between the application and {named(members)}"


FAULTS: tuple[FaultKind, ...] = (Clients(),)
