"""Check that all members have the same data, by comparing their hashes."""

from collections import defaultdict

from ..history import Hash, History
from .verdict import Violation


def check(history: History) -> list[Violation]:
    """Compare the hashes of all members that were compacted at the same revision."""
    return [
        Violation(
            "hash",
            f"the hashes at revision {revision} (compacted at {compacted}) differ: "
            + ", ".join(f"{one.hash:08x} on n{one.member}" for one in hashes),
            max(one.at for one in hashes),
        )
        for (revision, compacted), hashes in sorted(_groups(history).items())
        if len({one.hash for one in hashes}) > 1
    ]


def are_comparable(history: History) -> bool:
    """Return whether :func:`check` can compare all hashes of each revision with each other."""
    groups = _groups(history)
    return len(groups) == len({revision for revision, _ in groups})


def _groups(history: History) -> dict[tuple[int, int], list[Hash]]:
    groups: defaultdict[tuple[int, int], list[Hash]] = defaultdict(list)
    for one in history.of(Hash):
        groups[one.revision, one.compacted].append(one)
    return groups
