"""Watchers that resume share one index of the history, whose cost has no jump."""

import gc
import random
import tracemalloc

import pytest

from rusd.base.sizes import Sizes
from tests.store.watch.conftest import World
from tests.store.watch.responses import mod_revisions

SIZES = Sizes(catch_up_steps=64, excerpts_bytes=0)
BLOCK = 256
"""The number of changes in a block, with these sizes."""
TENANTS = 50


def put_for_tenants(world, count):
    return [world.put(b"%02d/%d" % (number % TENANTS, number)) for number in range(count)]


def resume(world, tenant, start):
    """Return the revisions that a tenant's watcher gets, and their cost in steps."""
    client = world.client()
    client.watch(b"%02d/" % tenant, b"%02d0" % tenant, start)
    responses, steps = [], 0
    while client.stream.has_output:
        responses += client.pull()
        steps += client.stream.history_steps
    client.stream.close()
    return mod_revisions(responses), steps


def cost_of_a_quiet_watcher(world):
    """Return the steps for reading the whole history, once its blocks are sorted."""
    return min(resume(world, 99, max(2, world.store.compact_revision))[1] for _ in range(4))


@pytest.mark.parametrize("blocks", [4, 40, pytest.param(700, marks=pytest.mark.full)])
def test_a_further_watcher_costs_one_step_per_block_however_long_the_history_is(blocks):
    world = World(SIZES)
    for _ in range(blocks):
        world.write([(b"busy/%d" % number, b"", 0) for number in range(BLOCK)])
    assert blocks <= cost_of_a_quiet_watcher(world) <= blocks + 10


@pytest.mark.parametrize("stride", [1, 7, 8, 9, 100, BLOCK + 3])
@pytest.mark.parametrize("order", ["ascending", "descending", "random"])
def test_the_blocks_stay_long_wherever_watchers_start(order, stride):
    world = World(SIZES)
    written = put_for_tenants(world, 4 * BLOCK)
    starts = written[::stride]
    starts.sort(reverse=order == "descending")
    if order == "random":
        random.Random(stride).shuffle(starts)
    for start in starts:
        tenant = start % TENANTS
        assert resume(world, tenant, start)[0] == [each for each in written[tenant::TENANTS] if each >= start]
    world.hub.check()
    assert cost_of_a_quiet_watcher(world) < 25


@pytest.mark.parametrize("stride", [1, 8, 9, 50])
def test_the_blocks_stay_long_if_watchers_resume_while_the_history_grows(stride):
    world = World(SIZES)
    for _ in range(4 * BLOCK // stride):
        put_for_tenants(world, stride)
        resume(world, 99, 2)
    world.hub.check()
    assert cost_of_a_quiet_watcher(world) < 25


def test_watchers_of_a_large_revision_skip_each_others_changes():
    world = World(Sizes(catch_up_steps=64, many_events=5))
    client = world.client()
    for tenant in range(TENANTS):
        client.watch(b"%02d/" % tenant, b"%02d0" % tenant)
    world.write([(b"%02d/%d" % (number // 100, number), b"", 0) for number in range(5000)], lambda: None)
    responses, steps = [], 0
    while client.stream.has_output:
        responses += client.pull()
        steps += client.stream.history_steps
    assert [len(response.events) for response in responses[TENANTS:]] == [100] * TENANTS
    assert steps < 3 * 5000


def test_the_cost_of_a_large_revision_is_proportional_to_its_watchers():
    """Above ``unsent_deliveries``, even a watcher of two keys has to search the blocks."""

    def steps_for(watchers):
        world = World(Sizes(catch_up_steps=8, unsent_deliveries=10))
        client = world.client()
        for number in range(watchers):
            client.watch(b"%04d/" % number, b"%04d0" % number)
        world.write(
            [(b"%04d/%d" % divmod(number, 2), b"", 0) for number in range(2 * watchers)], lambda: None
        )
        steps = 0
        while client.stream.has_output:
            client.pull()
            steps += client.stream.history_steps
        assert world.hub.events_sent == 2 * watchers
        return steps

    assert steps_for(800) < 4.2 * steps_for(200)


def test_a_compaction_drops_only_the_blocks_that_it_touches():
    freed = []
    world = World(SIZES, discard=freed.extend)
    written = put_for_tenants(world, 10 * BLOCK)
    cost_of_a_quiet_watcher(world)
    compacted = written[3 * BLOCK + 5]
    world.compact(compacted)
    assert len(freed) == 2 * 4 * BLOCK  # their changes and their keys
    assert resume(world, 99, compacted)[1] < 10 + 7 + 2 * BLOCK // 16
    assert resume(world, 7, compacted)[0] == [each for each in written[7::TENANTS] if each >= compacted]


def test_the_index_takes_about_24_bytes_per_change():
    world = World(Sizes(excerpts_bytes=0))
    count = len(put_for_tenants(world, 12_000))
    tracemalloc.start()
    try:
        cost_of_a_quiet_watcher(world)
        gc.collect()
        assert 16 * count < tracemalloc.get_traced_memory()[0] < 28 * count
    finally:
        tracemalloc.stop()
