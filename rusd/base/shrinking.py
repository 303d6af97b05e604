"""Minimizes a failing sequence of steps with delta debugging.

The algorithm removes smaller and smaller pieces as long as the same property still fails.  See Zeller and
Hildebrandt, *Simplifying and Isolating Failure-Inducing Input*, 2002.
"""

from collections.abc import Callable, Sequence


def shrink[T](steps: Sequence[T], fails: Callable[[Sequence[T]], bool], *, budget: int = 400) -> list[T]:
    """Return the shortest failing subsequence of ``steps`` that is found within ``budget`` attempts.

    ``fails`` returns whether a sequence still fails.  It must return True for the full sequence.
    """
    kept = list(steps)
    pieces = 2
    while len(kept) > 1 and budget > 0:
        size = -(-len(kept) // pieces)
        for start in range(0, len(kept), size):
            without = kept[:start] + kept[start + size :]
            budget -= 1
            if fails(without):
                kept = without
                pieces = max(pieces - 1, 2)
                break
            if budget <= 0:
                return kept
        else:
            if size == 1:
                return kept
            pieces = min(2 * pieces, len(kept))
    return kept if not kept or not fails([]) else []
