"""The faults that hit the cluster.  ``FAULTS`` contains all faults by name."""

from . import clients, clock, crash, crash_point, disk, impostor, network, processes, replace, storage, upkeep
from .base import Fault, Plan, Stage
from .needs import equipment_for, obstacles

FAULTS: dict[str, Fault] = {
    one.name: one
    for one in (
        *processes.FAULTS,
        *network.FAULTS,
        *disk.FAULTS,
        *upkeep.FAULTS,
        *crash.FAULTS,
        *crash_point.FAULTS,
        *storage.FAULTS,
        *clock.FAULTS,
        *replace.FAULTS,
        *impostor.FAULTS,
        *clients.FAULTS,
    )
}

TLS_FAULTS = frozenset(one.name for one in impostor.FAULTS)
"""Faults that are possible only with TLS."""
APPLICATION_FAULTS = frozenset(one.name for one in clients.FAULTS)
"""Faults that are possible only with an application."""

__all__ = [
    "APPLICATION_FAULTS",
    "FAULTS",
    "TLS_FAULTS",
    "Fault",
    "Plan",
    "Stage",
    "equipment_for",
    "obstacles",
]
