"""The sizes of a server's pools follow from its memory."""

import attrs
import pytest

from rusd.base.memory import plan_memory
from rusd.base.sizes import SIZES

MIB, GIB = 1 << 20, 1 << 30


@pytest.mark.parametrize(
    ("usable_mib", "limit_mib"),
    [(256, 64), (512, 64), (1024, 128), (2048, 256), (3072, 768), (3584, 1024), (12288, 3072), (65536, 4096)],
)
def test_the_clients_limit_follows_the_memory(usable_mib, limit_mib):
    assert plan_memory(usable_mib * MIB).buffered_bytes == limit_mib * MIB


@pytest.mark.parametrize("usable", [0, 3584 * MIB, 4 * GIB, 64 * GIB])
def test_only_the_clients_limit_grows_on_a_large_machine(usable):
    assert attrs.evolve(plan_memory(usable), buffered_bytes=GIB, large_write_bytes=GIB) == SIZES


def test_no_size_falls_or_jumps_as_the_memory_grows():
    before = attrs.asdict(plan_memory(1))
    for usable in range(256 * MIB, 17 * GIB, 16 * MIB):
        sizes = attrs.asdict(plan_memory(usable))
        assert all(0 <= sizes[name] - before[name] <= 16 * MIB for name in sizes), usable
        before = sizes


@pytest.mark.parametrize("usable", [512 * MIB, 4 * GIB])
@pytest.mark.parametrize("given", [1, 16 * MIB, 8 * GIB])
def test_a_given_limit_wins_and_has_room_for_the_backlog(usable, given):
    sizes = plan_memory(usable, given)
    assert sizes.buffered_bytes == given
    assert sizes.backlog_bytes <= given // 4
    assert sizes.reserve_bytes == plan_memory(usable).reserve_bytes
