"""Scenarios for ``rusd chaos``, which each bring about a situation in which one promise is hard to keep.

The requests go into the history, and the checkers judge that.  Only for what they don't look at, such as
users and alarms, does a scenario say what it expects.

``SCENARIOS`` contains all of them by name.  ``docs/chaos/scenarios.md`` explains how to write one.
"""

from ..model import Answer, Compare, Delete, KeepAlive, KeyValue, Lock, Put, Range, Revoke, Txn, Unlock
from . import disks, leases, logs, membership, promises, reads, snapshots, state, votes, watches
from .base import NotReached, Scenario, scenario
from .scene import Scene
from .wires import Wires, between

SCENARIOS: dict[str, Scenario] = {
    one.name: one
    for topic in (votes, logs, reads, leases, state, disks, snapshots, membership, promises, watches)
    for one in topic.SCENARIOS
}
"""The built-in scenarios, as a dict from the name to the :class:`Scenario`."""

__all__ = [
    "SCENARIOS",
    "Answer",
    "Compare",
    "Delete",
    "KeepAlive",
    "KeyValue",
    "Lock",
    "NotReached",
    "Put",
    "Range",
    "Revoke",
    "Scenario",
    "Scene",
    "Txn",
    "Unlock",
    "Wires",
    "between",
    "scenario",
]
