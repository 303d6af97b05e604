"""Determine which request caused which change when there are several candidates.

This is a bipartite matching of changes to requests.  It uses Kuhn's algorithm: each change takes either a
free request, or a request whose current change can be rematched.
"""

from collections.abc import Hashable, Mapping, Sequence


def match[C: Hashable](causes: Mapping[int, Sequence[C]]) -> dict[int, C]:
    """Assign a cause to as many steps as possible.  Each cause is used at most once.

    ``causes`` maps each step to its possible causes.  The result maps steps to causes.
    """
    step_of: dict[C, int] = {}
    for step in sorted(causes):
        _augment(step, causes, step_of)
    return {step: cause for cause, step in step_of.items()}


def _augment[C: Hashable](step: int, causes: Mapping[int, Sequence[C]], step_of: dict[C, int]) -> bool:
    """Find a cause for ``step`` along an augmenting path.  Return whether there is one.

    The search is breadth-first and not recursive, because paths can be long.
    """
    reached: dict[C, tuple[C | None, int]] = {}  # cause -> (previous cause on the path, step that needs it)
    front: list[tuple[C | None, int]] = [(None, step)]
    while front:
        before, wanting = front.pop(0)
        for cause in causes[wanting]:
            if cause in reached:
                continue
            reached[cause] = (before, wanting)
            holder = step_of.get(cause)
            if holder is None:
                _shift(cause, reached, step_of)
                return True
            front.append((cause, holder))
    return False


def _shift[C: Hashable](free: C, reached: Mapping[C, tuple[C | None, int]], step_of: dict[C, int]) -> None:
    """Reassign the causes along the augmenting path that ends at ``free``."""
    cause: C | None = free
    while cause is not None:
        cause_before, wanting = reached[cause]
        step_of[cause] = wanting
        cause = cause_before
