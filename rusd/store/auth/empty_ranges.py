"""Reproduces etcd's permission check for an empty range, whose end is not after its start key.

etcd looks such a range up like any other, in a red-black tree of the user's permissions.  It is permitted if
the search finds a permission for its key.  But the search skips everything below a permission that lies
between the end and the key.  For example, with permissions for ``[a, b)``, ``[c, d)`` and ``[e, f)``, the
range from ``e`` to ``d`` is permitted, and the one from ``e`` to ``c`` is not.

So the result depends on the shape of the tree, and this module builds a tree of the same shape.
"""

from collections.abc import Iterable

_LEFT, _RIGHT = 0, 1


class _Node:
    """The interval from ``start`` to ``end`` (exclusive).  An ``end`` of ``b""`` means unbounded."""

    __slots__ = ("children", "end", "is_red", "start")

    def __init__(self, start: bytes, end: bytes) -> None:
        self.start = start
        self.end = end
        self.is_red = True
        self.children: list[_Node | None] = [None, None]

    def side_for(self, other: _Node) -> int:
        """Return which side of this node ``other`` belongs on."""
        is_before = (other.start, not other.end, other.end) < (self.start, not self.end, self.end)
        return _LEFT if is_before else _RIGHT


class PermissionTree:
    """A red-black tree of permitted key ranges, built by inserting ``intervals`` in the given order."""

    def __init__(self, intervals: Iterable[tuple[bytes, bytes]]) -> None:
        self._root: _Node | None = None
        for start, end in intervals:
            self._root = _insert(self._root, _Node(start, end))
            self._root.is_red = False

    def permits(self, key: bytes, range_end: bytes) -> bool:
        """Return whether etcd's search for an empty range finds an interval that contains ``key``."""
        waiting = [self._root]
        while waiting:
            node = waiting.pop()
            if node is None:
                continue
            if key < node.start:
                waiting.append(node.children[_LEFT])
            elif not node.end or key < node.end:
                return True
            elif node.start < range_end:
                waiting += node.children
        return False


def _insert(top: _Node | None, new: _Node) -> _Node:
    """Insert ``new`` into the subtree rooted at ``top``, and return the subtree's new root."""
    if top is None:
        return new
    side = top.side_for(new)
    child = top.children[side] = _insert(top.children[side], new)
    outer, inner = child.children[side], child.children[1 - side]
    if not (child.is_red and (_is_red(outer) or _is_red(inner))):
        return top
    # Two red nodes in a row.  The cases follow Cormen et al., "Introduction to Algorithms", 13.3.
    top.is_red = True
    sibling = top.children[1 - side]
    if sibling is not None and sibling.is_red:
        child.is_red = sibling.is_red = False
        return top
    if _is_red(inner):
        top.children[side] = _lift(child, 1 - side)
    top = _lift(top, side)
    top.is_red = False
    return top


def _lift(top: _Node, side: int) -> _Node:
    """Rotate the child on the given ``side`` up to replace ``top``, and return that child."""
    child = top.children[side]
    assert child is not None
    top.children[side], child.children[1 - side] = child.children[1 - side], top
    return child


def _is_red(node: _Node | None) -> bool:
    return node is not None and node.is_red
