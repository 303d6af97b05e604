"""A watcher that is up to date gets a large revision, whatever is compacted in the meantime."""

import attrs
import pytest

from rusd.base.sizes import SIZES

SMALL = attrs.evolve(SIZES, many_events=2, catch_up_steps=6, leaving_at_once=1)
KEYS = [b"k%02d" % number for number in range(20)]


def write_all(world, value, at_pause=lambda: None):
    return world.write([(key, value, 0) for key in KEYS], at_pause)


def summary(responses):
    """Return each response's watch id, revision and number of events.  None may cancel a watch."""
    assert not any(response.canceled for response in responses)
    return [(each.watch_id, each.header.revision, len(each.events)) for each in responses if each.events]


@pytest.mark.parametrize("pulls", range(9))
def test_a_compaction_at_any_moment_cancels_no_watcher(make_world, pulls):
    world = make_world(SMALL)
    write_all(world, b"v")
    client = world.client()
    client.watch(b"k", b"l")
    client.watch(b"k1", b"k2")
    client.watch(b"k00")
    world.put(b"k00")
    write_all(world, None)
    responses = [response for _ in range(pulls) for response in client.pull()]
    world.compact(world.put(b"k10"))
    assert not world.store.compactions
    assert sorted(summary(responses + client.drain())) == [
        *[(0, 3, 1), (0, 4, 20), (0, 5, 1)],
        *[(1, 4, 10), (1, 5, 1)],
        *[(2, 3, 1), (2, 4, 1)],
    ]
    world.hub.check()
    assert world.hub.pending_count == 0


def test_a_watch_that_is_created_during_the_write_survives_too(make_world):
    world = make_world(SMALL)
    client = world.client()
    write_all(world, b"v", lambda: client.stream.watchers or client.watch(b"k1", b"k2"))
    world.compact(world.put(b"other"))
    assert summary(client.drain()) == [(0, 2, 10)]


def test_large_previous_values_do_not_expose_a_watcher_to_a_compaction(make_world):
    world = make_world(attrs.evolve(SIZES, catch_up_steps=30))
    write_all(world, bytes(1000))
    client = world.client()
    client.watch(b"k", b"l", prev_kv=True)
    write_all(world, None, at_pause=None)
    assert summary(client.pull()) == []
    world.compact(world.put(b"other"))
    assert summary(client.drain()) == [(0, 3, 20)]


def test_small_revisions_do_not_displace_a_large_one(make_world):
    world = make_world(attrs.evolve(SMALL, large_revisions_bytes=100))
    client = world.client()
    client.watch(b"k", b"l")
    write_all(world, b"v")
    client.pull()
    for _ in range(5):
        world.put(b"k", bytes(50))
        world.hub.check()
    world.compact(3)
    events = [event for response in client.drain() for event in response.events]
    assert [event.kv.mod_revision for event in events] == [2] * 20 + [3, 4, 5, 6, 7]


def test_a_stalled_stream_holds_a_limited_number_of_large_revisions(make_world):
    freed = []
    sizes = attrs.evolve(SMALL, catch_up_steps=3, large_revisions_bytes=5000, buffered_revisions=0)
    world = make_world(sizes, discard=freed.append)
    client = world.client()
    client.watch(b"k", b"l")
    for _ in range(10):
        write_all(world, b"v")
        world.hub.check()
    assert world.hub.pending_count == 0
    assert {each[0].mod_revision for each in freed if each} == set(range(2, 12))
    assert sum(count for _, _, count in summary(client.drain())) == 200


def test_a_watch_that_is_cancelled_in_the_middle_gets_no_events(make_world):
    world = make_world(SMALL)
    client = world.client()
    client.watch(b"k", b"l")
    client.watch(b"k", b"l")
    write_all(world, b"v")
    assert summary(client.pull() + client.pull()) == []
    client.stream.cancel(0)
    cancellation, *rest = client.drain()
    assert cancellation.canceled
    assert summary(rest) == [(1, 2, 20)]
    assert client.stream.unfinished_bytes == 0


def test_the_revisions_behind_a_large_one_get_more_room(make_world):
    world = make_world(SMALL, max_bytes=50)
    client = world.client()
    client.watch(b"k", b"l")
    write_all(world, b"v")
    for _ in range(5):
        world.compact(world.put(b"k", bytes(50)))
    assert [count for _, _, count in summary(client.drain())] == [20, 1, 1, 1, 1, 1]


def test_many_watchers_of_one_stream_get_their_responses_one_at_a_time(make_world):
    world = make_world(SMALL)
    client = world.client()
    for _ in range(30):
        client.watch(b"k", b"l")
    write_all(world, b"v")
    responses = []
    while client.stream.has_output:
        responses += client.pull()
        assert client.stream.unfinished_bytes < 2000
    assert sorted(summary(responses)) == [(number, 2, 20) for number in range(30)]


def test_a_closed_stream_leaves_its_large_revisions_to_be_freed_in_steps(make_world):
    freed = []
    world = make_world(SMALL, discard=freed.extend)
    client = world.client()
    client.watch(b"k", b"l")
    for _ in range(3):
        write_all(world, b"v")
    client.stream.close()
    assert len(freed) == 3 * len(KEYS)


def test_a_short_copy_is_not_queued_to_be_freed(make_world):
    freed = []
    write_all(make_world(discard=freed.append), b"v")
    assert not freed
