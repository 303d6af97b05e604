"""A stream that falls behind gets several revisions in one response."""

import attrs
import pytest

from rusd.base.sizes import SIZES
from tests.store.watch.responses import mod_revisions


def watching(world, watchers, **options):
    client = world.client()
    for _ in range(watchers):
        client.watch(b"k", **options)
    client.drain()
    return client


def revisions_by_watch(responses):
    ids = {response.watch_id for response in responses}
    return {each: mod_revisions(r for r in responses if r.watch_id == each) for each in ids}


def test_many_watchers_of_one_stream_get_a_burst_in_one_response_each(world):
    client = watching(world, 100)
    written = [world.put(b"k") for _ in range(10)]
    responses = client.drain()
    assert len(responses) == 100
    assert revisions_by_watch(responses) == dict.fromkeys(range(100), written)
    assert {response.header.revision for response in responses} == {written[-1]}
    assert world.hub.pending_count == 0


def test_one_revision_is_not_a_backlog_however_many_watchers_it_has(world):
    client = watching(world, 1000)
    client.watch(b"other")
    client.watch(b"", b"\0")
    client.drain()
    for key in (b"other", b"k", b"other"):
        world.put(key)
    assert {len(response.events) for response in client.drain(1000)} == {1}


def test_a_lone_watcher_gets_a_burst_one_by_one_unless_its_client_has_stalled(world):
    client = watching(world, 1)
    for has_stalled, responses in ((False, 300), (True, 1), (False, 300)):
        written = [world.put(b"k") for _ in range(300)]
        client.stream.has_stalled |= has_stalled
        heard = client.drain()
        assert (len(heard), mod_revisions(heard)) == (responses, written)


def test_a_compaction_cancels_no_watcher_whose_events_are_batched(world):
    client = watching(world, 100, prev_kv=True)
    written = [world.put(b"k") for _ in range(10)]
    responses = client.pull(1)
    world.compact(written[-1])
    responses += client.drain(1)
    assert not any(response.canceled for response in responses)
    assert revisions_by_watch(responses) == dict.fromkeys(range(100), written)


def test_a_progress_response_keeps_its_place_between_two_batches(world):
    client = watching(world, 100)
    before = [world.put(b"k") for _ in range(5)]
    client.stream.request_progress()
    after = [world.put(b"k") for _ in range(500)]
    responses = client.drain(4096)
    (place,) = [number for number, response in enumerate(responses) if not response.events]
    assert responses[place].header.revision == before[-1]
    assert revisions_by_watch(responses[:place]) == dict.fromkeys(range(100), before)
    assert revisions_by_watch(responses[place + 1 :]) == dict.fromkeys(range(100), after)


def test_a_batched_response_ends_at_the_budget(world):
    client = watching(world, 100)
    for _ in range(10):
        world.put(b"k", bytes(10_000))
    assert {len(response.events) for response in client.drain(45_000)} == {5}


@pytest.mark.parametrize(("value_bytes", "is_merged"), [(60_000, True), (70_000, False)])
def test_revisions_that_each_fill_a_response_are_not_merged(world, value_bytes, is_merged):
    client = watching(world, 100)
    for _ in range(3):
        world.put(b"k", bytes(value_bytes))
    assert len(client.pull(SIZES.pull_bytes)[0].events) == 1 + is_merged
    assert bool(client.stream.history_steps) == is_merged


@pytest.mark.parametrize(
    ("value_bytes", "watchers", "cost"), [(1000, 100, 0), (2000, 31, 31), (2000, 33, 32), (20_480, 2, 20)]
)
def test_a_write_is_charged_for_sending_a_large_value_to_a_few_watchers(world, value_bytes, watchers, cost):
    watching(world, watchers)
    record, _ = world.store.put(b"k", bytes(value_bytes), 0)
    assert world.hub.publish(record.mod_revision, [record]) == cost


def test_a_write_is_not_charged_for_a_watcher_that_has_stopped_reading(world):
    watching(world, 1)
    costs = []
    for _ in range(200):
        record, _ = world.store.put(b"k", bytes(200_000), 0)
        costs.append(world.hub.publish(record.mod_revision, [record]))
    assert (costs[0], costs[-1]) == (97, 0)


def test_a_cancelled_watcher_gets_no_more_of_a_batch(world):
    client = watching(world, 100)
    for _ in range(10):
        world.put(b"k")
    client.pull(1000)
    client.stream.cancel(99)
    assert [bool(response.canceled) for response in client.drain() if response.watch_id == 99] == [True]


def test_large_previous_values_in_a_batch_are_encoded_in_slices(make_world):
    world = make_world(attrs.evolve(SIZES, catch_up_steps=1, queued_responses=1))
    world.write([(b"a", bytes(100), 0), (b"b", bytes(100), 0)])
    client = world.client()
    for _ in range(3):
        client.watch(b"", b"\0", prev_kv=True)
    client.drain()
    first, both, last = world.put(b"c"), world.write([(b"a", None, 0), (b"b", None, 0)]), world.put(b"c")
    assert revisions_by_watch(client.drain()) == {each: [first, both, both, last] for each in range(3)}
    world.hub.check()


def test_nothing_is_batched_while_a_test_counts_the_responses(world):
    client = watching(world, 100)
    for _ in range(10):
        world.put(b"k")
    assert len(client.stream.pull(1 << 20, may_batch=False)) == 1000
