"""All parts of the suite, in the order in which they run."""

from __future__ import annotations

from benchmarks import access_control, calls, cluster, growth, member_down, memory, new_cluster, tls, watches
from benchmarks.bench import Part

PARTS: tuple[Part, ...] = (
    *memory.PARTS,
    *calls.PARTS,
    *access_control.PARTS,
    *tls.PARTS,
    *watches.PARTS,
    *growth.PARTS,
    *new_cluster.PARTS,
    *cluster.PARTS,
    *member_down.PARTS,
)
