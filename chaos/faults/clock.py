"""Clock skew on one member.  It must affect nothing except how long leases last."""

import random

import attrs
import trio

from ..history import Skew
from .base import FaultKind, Plan, Stage, Trait, impossible, missed

WALL, JUMP, RATE = "wall", "jump", "rate"
_AMOUNTS = {
    WALL: (-86400.0, -60.0, 3.0, 60.0, 86400.0),
    JUMP: (0.5, 2.0, 30.0),
    RATE: (0.25, 0.5, 0.9, 1.1, 2.0, 4.0),
}


@attrs.frozen
class Clock:
    """Makes a member's clocks jump, or run fast or slow."""

    name: str = "clock"
    summary: str = "a rusd member's clocks jump, or run fast or slow"
    nodes: int = 1
    alone: bool = False
    flags: tuple[str, ...] = ()
    traits = Trait.SKEWS_CLOCKS

    def plan(self, rng: random.Random, nodes: int, at: float, seconds: float) -> Plan:
        (shape,) = rng.choices((WALL, JUMP, RATE), (3, 1, 2))
        members, leader = (rng.randrange(nodes),), rng.random() < 0.7
        return Plan(at, seconds, self.name, members, leader, shape, rng.choice(_AMOUNTS[shape]))

    async def play(self, stage: Stage, plan: Plan) -> str:
        (member,) = stage.aim(plan)
        clocks = stage.cluster.members[member].clocks
        if clocks is None:
            return impossible()
        rate = plan.amount if plan.shape == RATE else 1.0
        jump = plan.amount if plan.shape == JUMP else 0.0
        begun = stage.recorder.now()
        clocks.skew(plan.seconds, rate=rate, jump=jump, wall_jump=plan.amount * (plan.shape == WALL))
        stage.recorder.add(Skew(member, begun, stage.recorder.now() + plan.seconds, rate, jump))
        await trio.sleep(plan.seconds)  # the member ends the fault by itself
        if not clocks.has_obeyed:
            return missed(f"n{member} did not read its clocks")
        if plan.shape == WALL:
            return f"n{member}'s wall clock was off by {plan.amount:+g} s"
        if plan.shape == JUMP:
            return f"n{member}'s clocks jumped ahead by {jump:g} s"
        return f"n{member}'s clocks ran at {rate:.0%} of normal speed"


FAULTS: tuple[FaultKind, ...] = (Clock(),)
