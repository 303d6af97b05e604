"""Check that all members have the same data, by comparing their hashes."""

from __future__ import annotations

from collections import defaultdict

from ..history import Hash, History
from .verdict import Violation


def check(history: History) -> list[Violation]:
    """Compare the hashes of all members that were compacted at the same revision."""
    groups: defaultdict[tuple[int, int], list[Hash]] = defaultdict(list)
    for one in history.of(Hash):
        groups[one.revision, one.compacted].append(one)
    return [
        Violation(
            "hash",
            f"the hashes at revision {revision} (compacted at {compacted}) differ: "
            + ", ".join(f"{one.hash:08x} on n{one.member}" for one in hashes),
            max(one.at for one in hashes),
        )
        for (revision, compacted), hashes in sorted(groups.items())
        if len({one.hash for one in hashes}) > 1
    ]
