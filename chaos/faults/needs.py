"""What each fault requires from the operating system and the server."""

from collections.abc import Collection

from rusd.testing.network import sender
from rusd.testing.process import Program

from ..disks import syscalls
from ..members.cluster import Equipment
from ..members.server import is_rusd
from .base import Trait
from .registry import names_with

_INSIDE_RUSD = Trait.SKEWS_CLOCKS | Trait.USES_CRASH_POINTS


def obstacles(names: Collection[str], server: Program, *, tls: bool = False) -> dict[str, str]:
    """Return the faults among ``names`` that can't work here, each with the reason."""
    found: dict[str, str] = {}
    if (wanted := _having(Trait.INTERCEPTS_SYNCS, names)) and not syscalls.available():
        found |= dict.fromkeys(wanted, "it needs Linux 5.5 or later, with seccomp user notification")
    if (wanted := _having(_INSIDE_RUSD, names)) and not is_rusd(server):
        found |= dict.fromkeys(wanted, f"it works only inside rusd, and the server is {server.name}")
    if tls and (wanted := _having(Trait.CONTROLS_LINKS, names)) and not sender.knows_owners():
        found |= dict.fromkeys(wanted, "with --tls, this system can't identify which member sent what")
    return dict(sorted(found.items()))


def equipment_for(names: Collection[str], server: Program) -> Equipment:
    """Return the instrumentation that the members need for the named faults, ignoring unsupported ones."""
    possible = set(names) - set(obstacles(names, server))
    return Equipment(
        caches=bool(_having(Trait.DROPS_UNSYNCED_DATA, possible)) and syscalls.available(),
        clocks=bool(_having(Trait.SKEWS_CLOCKS, possible)),
        crash_points=bool(_having(Trait.USES_CRASH_POINTS, possible)),
    )


def intercepts_syncs(names: Collection[str]) -> bool:
    """Return whether one of the named faults needs a sync interceptor and this system supports that."""
    return bool(_having(Trait.INTERCEPTS_SYNCS, names)) and syscalls.available()


def _having(traits: Trait, names: Collection[str]) -> frozenset[str]:
    return names_with(traits).intersection(names)
