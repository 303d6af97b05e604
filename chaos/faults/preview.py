"""Format a fault schedule for ``--show-schedule``."""

from collections.abc import Mapping

from rusd.base.words import listed

from .base import Plan

_TEXTS = {
    "kill": "{all}",
    "restart": "{first}",
    "pause": "{all}",
    "stutter": "{first}, for {amount:g} s each time",
    "partition": "{shape} around {first}",
    "delay": "{amount:g} s, {shape} around {first}",
    "rate": "{amount:g} bytes/s, {shape} around {first}",
    "reset": "every {amount:g} s, {shape} around {first}",
    "half-open": "{shape} around {first}",
    "slow-disk": "{first}, each sync takes {amount:g} s longer",
    "full-disk": "{first}",
    "bad-disk": "{first}",
    "power-loss": "{all}, {amount:.0%} of the unsynced changes survive",
    "bit-flip": "{first}",
    "clock wall": "{first}, the wall clock is off by {amount:+g} s",
    "clock jump": "{first}, the clocks jump ahead by {amount:g} s",
    "clock rate": "{first}, the clocks run at {amount:.0%} of normal speed",
    "crash-point": "at the crash points of a {shape}",
    "quota": "through {first}",
    "replace": "{first}, by a new {shape}",
    "leader": "moves every {amount:g} s",
    "compact": "keeps the last {amount:g} revisions",
    "snapshot": "from {first}",
    "defrag": "one member after the other",
    "crash": "{first}, up to {amount:g} s into each {shape}",
    "progress": "on all watch streams",
    "impostor": "{first}, with an invalid certificate ({shape})",
    "clients cut": "no data between the application and {all}",
    "clients slow": "{amount:g} s of delay between the application and {all}",
    "clients reset": "resets of the connections to {all}",
}
"""Templates that describe a plan, keyed by fault name, or by fault name and shape."""


def preview(plans: Mapping[int, Plan], nodes: int) -> list[str]:
    """Return one line for each plan.  ``plans`` is keyed by fault number."""
    return [
        f"{f'{number}:':4}at {plan.at:5.1f} s for {plan.seconds:.1f} s  {plan.fault:12} {_text(plan, nodes)}"
        for number, plan in plans.items()
    ]


def _text(plan: Plan, nodes: int) -> str:
    names = [f"n{member}" for member in plan.members]
    if plan.leader:
        names = ["the leader", *([f"{len(names) - 1} more"] if len(names) > 1 else [])]
    return (_TEXTS.get(f"{plan.fault} {plan.shape}") or _TEXTS[plan.fault]).format(
        all="all members" if len(plan.members) == nodes > 1 else listed(names),
        first=listed(names[:1]),
        shape=plan.shape,
        amount=plan.amount,
    )
