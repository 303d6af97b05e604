"""All faults by name."""

from . import clients, clock, crash, crash_point, disk, impostor, network, processes, replace, storage, upkeep
from .base import FaultKind, Trait, traits_of

FAULTS: dict[str, FaultKind] = {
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


def names_with(traits: Trait) -> frozenset[str]:
    """Return the names of the faults that have any of these ``traits``."""
    return frozenset(name for name, fault in FAULTS.items() if traits_of(fault) & traits)
