"""The copy-on-write contents of in-memory files."""

import random
import tracemalloc
from copy import deepcopy

from rusd.environment.blocks import Blocks
from rusd.environment.memory import MemoryDisk


def test_blocks_and_their_copies_behave_like_independent_byte_arrays() -> None:
    rng = random.Random(1)
    pairs = [(Blocks(block_bytes=4), bytearray())]
    for _ in range(3000):
        blocks, expected = rng.choice(pairs)
        at, data = rng.randrange(20), rng.randbytes(rng.randrange(10))
        match rng.choice(["write", "resize", "copy"]):
            case "write":
                blocks.write(at, data)
                expected[:] = expected.ljust(at, b"\0")
                expected[at : at + len(data)] = data
            case "resize":
                blocks.resize(at)
                expected[:] = expected.ljust(at, b"\0")[:at]
            case _:
                pairs = [*pairs[-3:], (blocks.copy(), expected.copy())]
        for blocks, expected in pairs:
            assert (blocks.size, blocks.read(0, 100)) == (len(expected), expected)
            assert blocks.read(at, len(data)) == expected[at : at + len(data)]


def test_copying_a_disk_and_appending_to_it_does_not_copy_the_files() -> None:
    disk, size = MemoryDisk(can_crash=False), 8_000_000
    disk.open("/log", create=True).truncate(size)
    tracemalloc.start()
    try:
        disk.copy().open("/log").write_at(size, b"more")
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < size / 4


def test_a_disk_can_be_deep_copied() -> None:
    disk = MemoryDisk()
    disk.make_directory("/data")
    file = disk.open("/data/log", create=True)
    file.write_at(0, b"before")
    copied = deepcopy(disk)
    file.write_at(0, b"after!")
    assert copied.open("/data/log").read_at(0, 100) == b"before"
