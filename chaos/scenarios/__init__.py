"""Scenarios for ``rusd chaos``.  Each sets up a situation in which one guarantee is hard to keep.

A scenario's requests are recorded in the history, which the checkers verify.  A scenario needs its own
assertions only for state that they don't cover, such as users and alarms.

``SCENARIOS`` contains all scenarios by name.  ``docs/chaos/scenarios.md`` explains how to write one.
"""

from ..model import Answer, Compare, Delete, KeepAlive, KeyValue, Lock, Put, Range, Revoke, Txn, Unlock
from . import disks, large, leases, logs, membership, promises, quota, reads, snapshots, state, votes, watches
from .base import Scenario, scenario
from .limits import NotReached
from .scene import Scene
from .wires import Wires, between

_TOPICS = (votes, logs, reads, leases, state, disks, snapshots, membership, promises, watches, quota, large)

SCENARIOS: dict[str, Scenario] = {one.name: one for topic in _TOPICS for one in topic.SCENARIOS}
"""The built-in scenarios, as a dict that maps each name to its :class:`Scenario`."""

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
