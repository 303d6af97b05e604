"""All parts of the suite, in the order in which they run."""

from benchmarks import (
    access_control,
    backup,
    calls,
    cluster,
    gateway,
    go_tests,
    growth,
    kit,
    kubernetes,
    member_down,
    memory,
    restarts,
    slow_disk,
    slow_links,
    start,
    tls,
    watches,
)
from benchmarks.bench import Part

PARTS: tuple[Part, ...] = (
    *start.PARTS,
    *memory.PARTS,
    *calls.PARTS,
    *gateway.PARTS,
    *slow_disk.PARTS,
    *kit.PARTS,
    *go_tests.PARTS,
    *kubernetes.PARTS,
    *access_control.PARTS,
    *tls.PARTS,
    *watches.PARTS,
    *growth.PARTS,
    *restarts.PARTS,
    *backup.PARTS,
    *cluster.PARTS,
    *slow_links.PARTS,
    *member_down.PARTS,
)

GROUPS: dict[str, tuple[Part, ...]] = {"gateway": gateway.PARTS}
"""Names that select several parts at once."""
