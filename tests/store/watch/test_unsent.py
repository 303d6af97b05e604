"""What the hub keeps for a client that doesn't read: how many responses, and how much memory."""

import gc
import tracemalloc

import attrs
import pytest

from rusd.base.sizes import SIZES
from tests.store.watch.conftest import World
from tests.store.watch.responses import mod_revisions

KEPT = 10
SMALL = attrs.evolve(
    SIZES, unsent_bytes=3000, large_revisions_bytes=6000, many_events=2, buffered_revisions=KEPT
)
VALUE = bytes(2000)


def paused(world, key=b"k", range_end=b"", watchers=1, **options):
    client = world.client()
    for _ in range(watchers):
        client.watch(key, range_end, **options)
    client.drain()
    return client


def outcome(world, client):
    """Compact everything.  Then return the revisions of the first watcher, and whether it was cancelled."""
    world.hub.check()
    compacted = world.put(b"unwatched")
    world.compact(compacted)
    responses = [response for response in client.drain() if response.watch_id == 0]
    world.hub.check()
    return sorted(set(mod_revisions(responses))), responses[-1].canceled


@pytest.mark.parametrize("count", [1, KEPT, KEPT + 1, 50])
@pytest.mark.parametrize("kind", ["put", "large revision"])
def test_a_stream_keeps_as_many_responses_as_etcd_above_the_limits(count, kind):
    world = World(SMALL)
    client = paused(world, b"k", b"l")
    changes = [(b"k%d" % number, VALUE, 0) for number in range(1 if kind == "put" else 3)]
    written = [world.write(changes, lambda: None) for _ in range(count)]
    fits = count <= KEPT
    assert outcome(world, client) == (written if fits else written[:KEPT], not fits)
    assert world.hub.pending_count == 0


def test_the_default_is_at_least_etcds_128_responses():
    world = World(attrs.evolve(SIZES, unsent_bytes=1))
    client = paused(world)
    written = [world.put(b"k") for _ in range(128)]
    assert outcome(world, client) == (written, False)


def test_the_responses_of_all_watchers_on_a_stream_count():
    world = World(SMALL)
    client = paused(world, watchers=4)
    written = [world.put(b"k", VALUE) for _ in range(20)]
    assert outcome(world, client) == (written[:3], True)


def test_a_client_that_stays_a_few_responses_behind_never_loses_one():
    world = World(SMALL)
    client = paused(world)
    written, responses = [world.put(b"k", VALUE) for _ in range(KEPT)], []
    for _ in range(50):
        responses += client.pull(1)
        written.append(world.put(b"k", VALUE))
        world.compact(written[-1])
        world.hub.check()
    assert mod_revisions(responses + client.drain()) == written


def test_another_streams_backlog_does_not_cost_a_stream_its_responses():
    world = World(SMALL)
    quiet, _busy = paused(world, b"quiet"), paused(world, b"busy")
    written = [world.put(b"quiet") for _ in range(3)]
    for _ in range(50):
        world.put(b"busy", VALUE)
    assert outcome(world, quiet) == (written, False)


def test_the_first_responses_are_kept_even_if_later_ones_exceed_another_limit():
    world = World(SMALL)
    client, other = paused(world), paused(world, b"other", b"others")
    written = [world.put(b"k") for _ in range(3)]
    world.write([(b"other %d" % number, b"", 0) for number in range(3)], lambda: None)
    written += [world.put(b"k", VALUE) for _ in range(20)]  # behind a large revision
    other.drain()
    for _ in range(3):
        world.put(b"other", VALUE)
    assert outcome(world, client) == (written[:KEPT], True)


@pytest.mark.parametrize(("reserve_bytes", "is_full"), [(40_000, False), (30_000, True)])
def test_when_the_reserve_is_full_the_stream_that_holds_the_most_drops_its_events(reserve_bytes, is_full):
    world = World(attrs.evolve(SMALL, reserve_bytes=reserve_bytes))
    light, heavy = paused(world, b"a"), paused(world, b"b")
    few, many = [world.put(b"a") for _ in range(3)], [world.put(b"b", VALUE) for _ in range(KEPT)]
    assert outcome(world, light) == (few, False)
    assert outcome(world, heavy) == (([], True) if is_full else (many, False))


def test_a_watcher_survives_a_compaction_that_removes_none_of_its_dropped_events():
    world = World(SMALL)
    client = paused(world, b"quiet")
    client.watch(b"busy")
    kept = world.put(b"quiet")
    for _ in range(30):
        world.compact(world.put(b"busy", VALUE))
    dropped = world.put(b"quiet")
    assert mod_revisions(each for each in client.drain() if each.watch_id == 0) == [kept, dropped]


def test_streams_that_have_read_a_revision_take_no_room_in_the_reserve():
    world = World(attrs.evolve(SMALL, reserve_bytes=KEPT * 3500))
    client, readers = paused(world), [paused(world) for _ in range(5)]
    written = []
    for _ in range(KEPT):
        written.append(world.put(b"k", VALUE))
        for reader in readers:
            reader.drain()
    assert outcome(world, client) == (written, False)


@pytest.mark.parametrize(
    "limit", [{"reserve_bytes": 1}, {"unsent_bytes": 3000}, {"unsent_bytes": 25 * len(VALUE)}]
)
def test_as_in_etcd_only_the_revisions_after_the_kept_ones_come_in_one_large_response(limit):
    world = World(attrs.evolve(SMALL, batch_bytes=500, **limit))
    client = paused(world)
    client.room = 1 << 20
    for _ in range(30):
        world.put(b"k", VALUE)
    assert [len(response.events) for response in client.drain()] == [1] * KEPT + [20]


def test_a_batch_that_is_dropped_halfway_repeats_and_skips_nothing():
    world = World(attrs.evolve(SMALL, queued_responses=1, buffered_revisions=4))
    client = paused(world, watchers=2)
    written = [world.put(b"k") for _ in range(6)]
    responses = client.pull(50)
    written += [world.put(b"k", VALUE) for _ in range(3)]
    world.hub.check()
    responses += client.drain()
    for watch_id in (0, 1):
        assert mod_revisions(each for each in responses if each.watch_id == watch_id) == written


def delete_large_values(world):
    world.put(b"k", bytes(50_000))
    world.delete(b"k")


def put_large_values(world):
    world.put(b"k", bytes(20_000))


def put_long_keys(world):
    world.put(b"k%d" % world.store.current_revision + bytes(10_000), b"")
    world.delete(b"k%d" % (world.store.current_revision - 1) + bytes(10_000))


def change_many_small_keys(world):
    world.write([(b"k%d" % number, b"", 0) for number in range(40)])


@pytest.mark.parametrize(
    ("write", "filters"),
    [(delete_large_values, [0]), (put_large_values, []), (put_long_keys, []), (change_many_small_keys, [])],
)
def test_a_paused_stream_holds_no_more_memory_than_the_limit(write, filters):
    """Another client reads the same events, so they are encoded, with their previous values."""
    limit = 300_000
    world = World(attrs.evolve(SIZES, unsent_bytes=limit, buffered_revisions=0, excerpts_bytes=0))
    reader, _paused = (paused(world, b"k", b"l", prev_kv=True, filters=filters) for _ in range(2))
    tracemalloc.start()
    try:
        most = 0
        for _ in range(60):
            write(world)
            reader.drain()
            world.compact(world.store.current_revision)
            most = max(most, tracemalloc.get_traced_memory()[0])
        for stream in list(world.hub.streams):
            stream.close()
        gc.collect()
        assert most - tracemalloc.get_traced_memory()[0] < 1.1 * limit
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("at_pause", [None, lambda: None], ids=["at once", "in steps"])
def test_changes_that_no_watcher_matches_do_not_count_against_the_limit(make_world, at_pause):
    world = make_world(max_bytes=10_000)
    client = world.client()
    client.watch(b"k")
    revisions = [world.write([(b"k", b"", 0), (b"other", bytes(10_000), 0)], at_pause) for _ in range(3)]
    world.compact(revisions[-1])
    assert [event.kv.mod_revision for response in client.drain() for event in response.events] == revisions
