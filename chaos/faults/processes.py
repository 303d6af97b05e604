"""Faults that kill, restart or pause the members' processes."""

import random
from collections.abc import Sequence

import attrs
import trio

from .base import FaultKind, Plan, Stage, Trait


def some(rng: random.Random, nodes: int) -> tuple[int, ...]:
    """Return random members: usually one, sometimes a larger minority, rarely a majority or all."""
    minority = max(1, (nodes - 1) // 2)
    count = rng.choices(
        (1, minority, nodes // 2 + 1, nodes),
        (6, 2, 1, 1),
    )[0]
    return tuple(rng.sample(range(nodes), count))


def named(members: Sequence[int]) -> str:
    """Return the names of ``members`` for a report."""
    return ", ".join(f"n{member}" for member in members)


@attrs.frozen
class Kill:
    """Kills members and starts them again later."""

    name: str = "kill"
    summary: str = "one, several or all members are killed with SIGKILL, and restarted later"
    nodes: int = 1
    alone: bool = False
    flags: tuple[str, ...] = ()

    def plan(self, rng: random.Random, nodes: int, at: float, seconds: float) -> Plan:
        return Plan(at, seconds, self.name, some(rng, nodes), leader=rng.random() < 0.4)

    async def play(self, stage: Stage, plan: Plan) -> str:
        members = stage.aim(plan)
        try:
            for member in members:
                await stage.cluster.kill(member)
            await trio.sleep(plan.seconds)
        finally:
            for member in members:
                stage.cluster.launch(member)
        return f"kill -9 {named(members)}"


@attrs.frozen
class Restart:
    """Stops a member with SIGTERM and restarts it immediately."""

    name: str = "restart"
    summary: str = "a member is stopped with SIGTERM, and restarted immediately"
    nodes: int = 1
    alone: bool = False
    flags: tuple[str, ...] = ()

    def plan(self, rng: random.Random, nodes: int, at: float, seconds: float) -> Plan:
        return Plan(at, seconds, self.name, (rng.randrange(nodes),), leader=rng.random() < 0.4)

    async def play(self, stage: Stage, plan: Plan) -> str:
        members = stage.aim(plan)
        try:
            await stage.cluster.terminate(members[0])
        finally:
            stage.cluster.launch(members[0])
        await trio.sleep(plan.seconds)
        return f"restarted {named(members)}"


@attrs.frozen
class Pause:
    """Pauses members for a few seconds."""

    name: str = "pause"
    summary: str = "one, several or all members are paused for a few seconds"
    nodes: int = 1
    alone: bool = False
    flags: tuple[str, ...] = ()
    traits = Trait.STALLS_MEMBER

    def plan(self, rng: random.Random, nodes: int, at: float, seconds: float) -> Plan:
        return Plan(at, seconds, self.name, some(rng, nodes), leader=rng.random() < 0.5)

    async def play(self, stage: Stage, plan: Plan) -> str:
        members = stage.aim(plan)
        try:
            for member in members:
                stage.cluster.pause(member)
            await trio.sleep(plan.seconds)
        finally:
            for member in members:
                stage.cluster.resume(member)
        return f"paused {named(members)}"


@attrs.frozen
class Stutter:
    """Repeatedly pauses a member for a short time."""

    name: str = "stutter"
    summary: str = "a member is repeatedly paused, for up to half a second each time"
    nodes: int = 1
    alone: bool = False
    flags: tuple[str, ...] = ()

    def plan(self, rng: random.Random, nodes: int, at: float, seconds: float) -> Plan:
        stop = rng.choice((0.05, 0.15, 0.5))
        return Plan(at, seconds, self.name, (rng.randrange(nodes),), rng.random() < 0.5, amount=stop)

    async def play(self, stage: Stage, plan: Plan) -> str:
        members = stage.aim(plan)
        try:
            with trio.move_on_after(plan.seconds):
                while True:
                    stage.cluster.pause(members[0])
                    await trio.sleep(plan.amount)
                    stage.cluster.resume(members[0])
                    await trio.sleep(plan.amount)
        finally:
            stage.cluster.resume(members[0])
        return f"paused {named(members)} repeatedly, for {plan.amount} s each time"


FAULTS: tuple[FaultKind, ...] = (Kill(), Restart(), Pause(), Stutter())
