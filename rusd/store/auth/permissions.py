"""The keys that a user may read or write, as sorted intervals.

A range of keys is a pair ``(key, range_end)`` as in etcd's API.  ``range_end`` is exclusive.  ``b""`` means
the single key, and ``b"\\0"`` means all keys from ``key`` on.
"""

from bisect import bisect_right
from collections.abc import Iterable
from typing import Final

from etcdpb import auth_pb2
from rusd.store.auth.empty_ranges import PermissionTree

Range = tuple[bytes, bytes]

OPEN_END: Final = b"\0"

READ: Final = auth_pb2.Permission.READ
WRITE: Final = auth_pb2.Permission.WRITE
READWRITE: Final = auth_pb2.Permission.READWRITE

_bisect_right: Final = bisect_right  # saves the compiled build one dict lookup per request


class KeyRanges:
    """A union of key ranges.  Lookups use binary search.

    Ranges that overlap or touch are merged, so a request is allowed if one interval contains all of it.  For
    example, permissions for ``[a, c)`` and ``[c, f)`` together allow a request for ``[b, d)``.
    """

    __slots__ = ("_ends", "_intervals", "_starts", "_tree")

    def __init__(self, ranges: Iterable[Range]) -> None:
        self._starts: list[bytes] = []
        self._ends: list[bytes] = []  # exclusive; b"" is after all keys
        self._intervals = [(key, _exclusive_end(key, range_end)) for key, range_end in ranges]
        self._tree: PermissionTree | None = None  # built on the first lookup of an empty range
        for start, end in sorted(self._intervals):
            if self._ends and (not self._ends[-1] or start <= self._ends[-1]):
                if self._ends[-1] and (not end or end > self._ends[-1]):
                    self._ends[-1] = end
            else:
                self._starts.append(start)
                self._ends.append(end)

    def contains(self, key: bytes, range_end: bytes = b"") -> bool:
        """Return whether the set covers every key in a range.

        For an empty range, the result matches etcd's (see :mod:`rusd.store.auth.empty_ranges`).
        """
        if range_end and is_empty_range(key, range_end):
            if self._tree is None:
                self._tree = PermissionTree(self._intervals)
            return self._tree.permits(key, range_end)
        position = _bisect_right(self._starts, key) - 1
        if position < 0:
            return False
        end = self._ends[position]
        if not end:
            return True
        if not range_end:
            return key < end
        return range_end != OPEN_END and range_end <= end

    def equals(self, other: KeyRanges) -> bool:
        """Return whether both were made from the same ranges in the same order, and so answer alike."""
        return self._intervals == other._intervals


class Rights:
    """The combined permissions of a set of roles.

    ``made_at`` is the auth revision at which they were computed.
    """

    __slots__ = ("is_root", "made_at", "readable", "writable")

    def __init__(self, granted: list[auth_pb2.Permission], made_at: int, *, is_root: bool = False) -> None:
        self.is_root = is_root
        self.made_at = made_at
        self.readable = KeyRanges([(p.key, p.range_end) for p in granted if p.permType in (READ, READWRITE)])
        self.writable = KeyRanges([(p.key, p.range_end) for p in granted if p.permType in (WRITE, READWRITE)])


def is_empty_range(key: bytes, range_end: bytes) -> bool:
    """Return whether a range is empty because its end is not after its start key."""
    return bool(range_end) and range_end != OPEN_END and range_end <= key


def is_valid_range(key: bytes, range_end: bytes) -> bool:
    """Return whether a permission can be granted on this range, which must not be empty."""
    return bool(key) and not is_empty_range(key, range_end)


def _exclusive_end(key: bytes, range_end: bytes) -> bytes:
    if not range_end:
        return key + b"\0"
    return b"" if range_end == OPEN_END else range_end
