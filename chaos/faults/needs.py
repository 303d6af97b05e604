"""What each fault requires from the operating system and the server."""

from __future__ import annotations

from collections.abc import Collection

from ..disks import syscalls
from ..members.cluster import Equipment
from ..members.server import Server, is_rusd
from ..network import sender

_OF_DISKS = frozenset({"slow-disk", "full-disk", "bad-disk", "power-loss"})
_OF_LINKS = frozenset({"partition", "delay", "rate", "reset", "half-open"})
_INSIDE_RUSD = frozenset({"clock", "crash-point"})


def obstacles(names: Collection[str], server: Server, *, tls: bool = False) -> dict[str, str]:
    """Return the faults among ``names`` that can't work here, each with the reason."""
    found: dict[str, str] = {}
    if (wanted := _OF_DISKS.intersection(names)) and not syscalls.available():
        found |= dict.fromkeys(wanted, "it needs Linux 5.5 or later, with seccomp user notification")
    if (wanted := _INSIDE_RUSD.intersection(names)) and not is_rusd(server):
        found |= dict.fromkeys(wanted, f"it works only inside rusd, and the server is {server.name}")
    if tls and (wanted := _OF_LINKS.intersection(names)) and not sender.knows_owners():
        found |= dict.fromkeys(wanted, "with --tls, this system can't identify which member sent what")
    return dict(sorted(found.items()))


def equipment_for(names: Collection[str], server: Server) -> Equipment:
    """Return the instrumentation that the members need for the named faults, ignoring unsupported ones."""
    possible = set(names) - set(obstacles(names, server))
    return Equipment(
        caches=bool(possible & {"power-loss", "crash-point"}) and syscalls.available(),
        clocks="clock" in possible,
        crash_points="crash-point" in possible,
    )
