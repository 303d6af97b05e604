"""Network faults between members: partitions, delays, and slow, reset or half-open connections.

During a partition, data is held back and delivered when the partition ends, as TCP does after a brief network
outage.  New connections are accepted, but no data passes.  :class:`Reset` breaks connections instead.
"""

import random
from collections.abc import Callable, Iterable

import attrs
import trio

from rusd.base.words import counted
from rusd.testing.network.links import Rule, Way

from .base import FaultKind, Plan, Stage, Trait, missed_unless, repeat_for
from .processes import named

Shape = Callable[[tuple[int, ...]], set[Way]]
"""A function that returns the links to cut for one kind of partition.

Its argument lists the members in random order, with the fault's target first.
"""


def both(pairs: Iterable[Way]) -> set[Way]:
    """Return each link and its opposite direction."""
    return {way for sender, receiver in pairs for way in ((sender, receiver), (receiver, sender))}


def isolate(order: tuple[int, ...]) -> set[Way]:
    """The first member is cut off from all others."""
    return both((order[0], other) for other in order[1:])


def halves(order: tuple[int, ...]) -> set[Way]:
    """The cluster is split into two parts.  The first member is in the smaller one."""
    middle = len(order) // 2
    return both((here, there) for here in order[:middle] for there in order[middle:])


def bridge(order: tuple[int, ...]) -> set[Way]:
    """The cluster is split into two parts that can both reach the first member, but not each other."""
    rest = order[1:]
    middle = len(rest) // 2
    return both((here, there) for here in rest[:middle] for there in rest[middle:])


def ring(order: tuple[int, ...]) -> set[Way]:
    """Each member can reach only its two neighbours in a ring.

    With five members, every member can reach a majority, but no two reach the same majority.
    """
    size = len(order)
    return both(
        (order[here], order[there])
        for here in range(size)
        for there in range(here)
        if (here - there) % size not in (1, size - 1)
    )


def deaf(order: tuple[int, ...]) -> set[Way]:
    """The first member can send, but not receive."""
    return {(other, order[0]) for other in order[1:]}


def mute(order: tuple[int, ...]) -> set[Way]:
    """The first member can receive, but not send."""
    return {(order[0], other) for other in order[1:]}


def one_way(order: tuple[int, ...]) -> set[Way]:
    """A single link is cut in one direction."""
    return {(order[0], order[1])}


def shatter(order: tuple[int, ...]) -> set[Way]:
    """No member can reach any other."""
    return {(here, there) for here in order for there in order if here != there}


SHAPES: dict[str, Shape] = {
    shape.__name__.replace("_", "-"): shape
    for shape in (isolate, halves, bridge, ring, deaf, mute, one_way, shatter)
}


def shapes_for(nodes: int) -> list[str]:
    """Return the shapes that cut at least one link in a cluster of this size."""
    return [name for name, shape in SHAPES.items() if nodes > 1 and shape(tuple(range(nodes)))]


def _order(rng: random.Random, nodes: int) -> tuple[int, ...]:
    return tuple(rng.sample(range(nodes), nodes))


async def _rule(stage: Stage, ways: set[Way], rule: Rule, seconds: float) -> None:
    stage.cluster.network.add(ways, rule)
    try:
        await trio.sleep(seconds)
    finally:
        stage.cluster.network.remove(ways, rule)


@attrs.frozen
class Partition:
    """Cuts the network in one of the ``SHAPES``."""

    name: str = "partition"
    summary: str = f"the network is cut: {', '.join(SHAPES)}"
    nodes: int = 2
    alone: bool = False
    flags: tuple[str, ...] = ()
    traits = Trait.CONTROLS_LINKS

    def plan(self, rng: random.Random, nodes: int, at: float, seconds: float) -> Plan:
        order, leader = _order(rng, nodes), rng.random() < 0.5
        return Plan(at, seconds, self.name, order, leader, shape=rng.choice(shapes_for(nodes)))

    async def play(self, stage: Stage, plan: Plan) -> str:
        order = stage.aim(plan)
        await _rule(stage, SHAPES[plan.shape](order), Rule(hold=True), plan.seconds)
        return f"{plan.shape} around {named(order[:1])}"


@attrs.frozen
class Delay:
    """Delays all data to and from a member, or between all members."""

    name: str = "delay"
    summary: str = "data to and from one member, or between all members, takes 20 ms to 1 s longer"
    nodes: int = 2
    alone: bool = False
    flags: tuple[str, ...] = ()
    traits = Trait.CONTROLS_LINKS

    def plan(self, rng: random.Random, nodes: int, at: float, seconds: float) -> Plan:
        shape = rng.choice(("isolate", "shatter", "mute"))
        amount = rng.choice((0.02, 0.1, 0.3, 1.0))
        return Plan(at, seconds, self.name, _order(rng, nodes), rng.random() < 0.5, shape, amount)

    async def play(self, stage: Stage, plan: Plan) -> str:
        order = stage.aim(plan)
        await _rule(stage, SHAPES[plan.shape](order), Rule(delay=plan.amount), plan.seconds)
        return f"{plan.amount} s of delay, {plan.shape} around {named(order[:1])}"


@attrs.frozen
class Rate:
    """Limits the network bandwidth of one member, or of all members."""

    name: str = "rate"
    summary: str = "the bandwidth of one member, or of all members, is limited to between 1 and 50 kB/s"
    nodes: int = 2
    alone: bool = False
    flags: tuple[str, ...] = ()
    traits = Trait.CONTROLS_LINKS

    def plan(self, rng: random.Random, nodes: int, at: float, seconds: float) -> Plan:
        shape = rng.choice(("isolate", "shatter", "mute"))
        amount = rng.choice((1_000.0, 10_000.0, 50_000.0))
        return Plan(at, seconds, self.name, _order(rng, nodes), rng.random() < 0.5, shape, amount)

    async def play(self, stage: Stage, plan: Plan) -> str:
        order = stage.aim(plan)
        await _rule(stage, SHAPES[plan.shape](order), Rule(rate=plan.amount), plan.seconds)
        return f"{plan.amount:.0f} bytes/s, {plan.shape} around {named(order[:1])}"


@attrs.frozen
class Reset:
    """Repeatedly resets connections."""

    name: str = "reset"
    summary: str = "the connections of one member, or of all members, are repeatedly reset"
    nodes: int = 2
    alone: bool = False
    flags: tuple[str, ...] = ()
    traits = Trait.CONTROLS_LINKS

    def plan(self, rng: random.Random, nodes: int, at: float, seconds: float) -> Plan:
        shape, pause = rng.choice(("isolate", "shatter")), rng.choice((0.1, 0.5, 2.0))
        return Plan(at, seconds, self.name, _order(rng, nodes), rng.random() < 0.5, shape, pause)

    async def play(self, stage: Stage, plan: Plan) -> str:
        order = stage.aim(plan)

        async def reset() -> int:
            return stage.cluster.proxy.reset(SHAPES[plan.shape](order))

        broken = await repeat_for(plan.seconds, plan.amount, reset)
        return missed_unless(broken, f"{counted(broken, 'reset')}, {plan.shape} around {named(order[:1])}")


@attrs.frozen
class HalfOpen:
    """Closes one end of each connection without notifying the other end."""

    name: str = "half-open"
    summary: str = "one end of a connection disappears, and the other end finds out only later"
    nodes: int = 2
    alone: bool = False
    flags: tuple[str, ...] = ()
    traits = Trait.CONTROLS_LINKS

    def plan(self, rng: random.Random, nodes: int, at: float, seconds: float) -> Plan:
        shape = rng.choice(("isolate", "mute", "deaf", "shatter"))
        return Plan(at, seconds, self.name, _order(rng, nodes), rng.random() < 0.5, shape)

    async def play(self, stage: Stage, plan: Plan) -> str:
        order = stage.aim(plan)
        proxy = stage.cluster.proxy
        broken = proxy.half_open(SHAPES[plan.shape](order))
        try:
            await trio.sleep(plan.seconds)
        finally:
            noticed = len(broken) - proxy.drop(broken)
        return missed_unless(
            len(broken),
            f"{counted(len(broken), 'half-open connection')}, {plan.shape} around {named(order[:1])};"
            f" the other end noticed {noticed} of them",
        )


FAULTS: tuple[FaultKind, ...] = (Partition(), Delay(), Rate(), Reset(), HalfOpen())
