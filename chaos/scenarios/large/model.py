"""The keys that the cluster must have at each revision.

The keys come in blocks, and each write changes a whole block.  So a revision takes a few numbers to describe,
however many keys it has.
"""

from collections.abc import Iterable, Sequence
from itertools import chain
from typing import NamedTuple

from etcdpb import kv_pb2

BLOCKS = 22
BLOCK_KEYS = 1000
VALUE_BYTES = 300
FIRST, END = b"large/", b"large0"
"""The range that contains all blocks."""


class Block(NamedTuple):
    """The fields that the keys of a block have in common."""

    create_revision: int
    mod_revision: int
    version: int
    lease: int


Key = tuple[bytes, bytes, int, int, int, int]
"""A key, its value, and the fields of its :class:`Block`."""


def prefix_of(block: int) -> bytes:
    """Return the prefix of a block's keys."""
    return b"%s%02d/" % (FIRST, block)


def contents(block: int, revision: int) -> list[tuple[bytes, bytes]]:
    """Return the keys and values that a block gets if it is written at ``revision``."""
    prefix = prefix_of(block)
    keys = [b"%s%04d" % (prefix, number) for number in range(BLOCK_KEYS)]
    return [(key, (b"%s at %d" % (key, revision)).ljust(VALUE_BYTES, b".")) for key in keys]


def as_keys(kvs: Iterable[kv_pb2.KeyValue]) -> list[Key]:
    """Convert the keys in a response."""
    return [(kv.key, kv.value, kv.create_revision, kv.mod_revision, kv.version, kv.lease) for kv in kvs]


class Model:
    """The blocks at each revision.

    There is only one writer, which repeats each write until it is acknowledged.  So the model can add a
    revision before the write is sent, and readers may already see it.
    """

    def __init__(self) -> None:
        self.revision = 1
        """The revision of the latest write, which may be in flight."""
        self.acknowledged = 1
        self._states: dict[int, dict[int, Block]] = {1: {}}
        self._built: dict[tuple[int, Block], list[Key]] = {}

    @property
    def blocks(self) -> dict[int, Block]:
        """The blocks at the latest revision, by number."""
        return self._states[self.revision]

    def put(self, block: int, lease: int) -> None:
        """Add a revision that writes all keys of a block."""
        revision, old = self.revision + 1, self.blocks.get(block)
        created, version = (revision, 1) if old is None else (old.create_revision, old.version + 1)
        self._add(self.blocks | {block: Block(created, revision, version, lease)})

    def delete(self, block: int) -> None:
        """Add a revision that deletes a block."""
        self._add({number: one for number, one in self.blocks.items() if number != block})

    def keep(self) -> None:
        """Add a revision that changes no block."""
        self._add(self.blocks)

    def keys(self, revision: int) -> list[Key]:
        """Return all keys at ``revision``, in order."""
        # Building all keys takes 60 ms, which would delay the other scenarios.  Few blocks change at a time.
        self._built = {
            (number, block): self._built.get((number, block))
            or [(key, value, *block) for key, value in contents(number, block.mod_revision)]
            for number, block in sorted(self._states[revision].items())
        }
        return list(chain.from_iterable(self._built.values()))

    def _add(self, blocks: dict[int, Block]) -> None:
        self.revision += 1
        self._states[self.revision] = blocks


def describe_difference(found: Sequence[Key], expected: Sequence[Key]) -> tuple[str, str]:
    """Describe two lists of keys by their first difference.  The texts are equal only if the lists are."""
    if found == expected:
        return "", ""
    pairs = enumerate(zip(found, expected, strict=False))
    position = next((at for at, (one, other) in pairs if one != other), min(len(found), len(expected)))
    texts = [_describe(keys, position) for keys in (found, expected)]
    return texts[0] + " with another value" * (texts[0] == texts[1]), texts[1]


def _describe(keys: Sequence[Key], position: int) -> str:
    if position == len(keys):
        return f"{len(keys)} keys"
    key, _, created, modified, version, lease = keys[position]
    return (
        f"{len(keys)} keys; number {position + 1} is {key.decode(errors='replace')} (version {version},"
        f" created at {created}, changed at {modified}, lease {lease:x})"
    )
