"""Decide how far a segment file is filled with zeros ahead of the log's end.

A sync is much faster if it doesn't have to make the file longer.  So rusd writes zeros before the
space is needed, in small steps between the batches.  The longer the log, the further ahead it goes.
A new log takes 1 MiB instead of 64 MiB, because many small test servers may share one disk.

Each step is short, because the responses to the last batch wait for it.  No zeros are written after a batch
that is larger than a step, so a series of such batches uses up the zero-filled space.  That is intended,
because the disk is busy then, and filling the space first would double its work.
"""

from typing import Final

_MIB: Final = 1 << 20

FILL_STEP_BYTES: Final = 256 * 1024
NEXT_SEGMENT_FILL_BYTES: Final = _MIB

_GOALS_BYTES: Final = (_MIB, 4 * _MIB, 16 * _MIB, 32 * _MIB, 48 * _MIB)
_MAX_AHEAD_BYTES: Final = 8 * _MIB


def fill_goal(tail: int, segment_bytes: int) -> int:
    """Return how long, in bytes, the segment file should be when its batches end at ``tail``."""
    wanted = tail + min(tail, _MAX_AHEAD_BYTES) + FILL_STEP_BYTES
    for goal in _GOALS_BYTES:
        if wanted <= goal < segment_bytes:
            return goal
    return segment_bytes


def wants_next_segment(tail: int, segment_bytes: int) -> bool:
    """Return whether this segment is three-quarters full, so that it is time to prepare the next one."""
    return tail >= segment_bytes // 4 * 3
