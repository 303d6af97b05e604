"""Watches of a compacted revision that changed a key twice, and so lost an event."""

import pytest

from rusd.base.sizes import Sizes
from rusd.store.watch import WatchHub
from tests.store.watch.conftest import through_snapshot

KEYS = [b"m%04d" % number for number in range(1200)]
TWICE = b"m0600"


def replace_keys(world) -> int:
    """Delete all keys, and put one of them again.  Return that revision."""
    world.write([(key, b"old", 0) for key in KEYS])
    return world.write([*[(key, None, 0) for key in KEYS], (TWICE, b"new", 0)])


def restart(world) -> None:
    world.store = through_snapshot(world.store)
    world.hub = WatchHub(world.store)


def outcome(watch_id: int, responses) -> int | str:
    """Return the number of events of a watch, or why it ended."""
    own = [response for response in responses if response.watch_id == watch_id]
    if own[-1].canceled:
        return f"compacted at {own[-1].compact_revision}"
    return sum(len(response.events) for response in own)


@pytest.mark.parametrize(
    ("key", "range_end", "events", "events_after_restart"),
    [
        (b"a", b"", 0, 0),
        (b"z", b"\0", 0, 0),
        (b"a", TWICE, 600, 600),
        (b"m0601", b"n", 599, "compacted at 4"),
        (TWICE, b"", "compacted at 4", "compacted at 4"),
        (b"", b"\0", "compacted at 4", "compacted at 4"),
    ],
)
def test_only_a_watch_that_may_have_lost_an_event_is_cancelled(
    world, key, range_end, events, events_after_restart
) -> None:
    world.compact(replace_keys(world))
    for expected in (events, events_after_restart):
        client = world.client()
        watch_id = client.watch(key, range_end, 3)
        assert outcome(watch_id, client.drain()) == expected
        restart(world)


@pytest.mark.parametrize("pulls", [0, 1, 3, 7])
def test_a_compaction_spares_the_other_watchers_that_are_reading_the_revision(make_world, pulls) -> None:
    world = make_world(Sizes(catch_up_steps=100))
    revision = replace_keys(world)
    client = world.client()
    watches = [client.watch(b"m", TWICE, revision), client.watch(b"m", b"n", revision)]
    responses = [response for _ in range(pulls) for response in client.pull()]
    watches += [client.watch(b"m0601", b"n", revision), client.watch(b"m0601", b"n", revision - 1)]
    world.compact(revision)
    responses += client.drain()
    assert [outcome(watch, responses) for watch in watches] == [600, "compacted at 4", 599, "compacted at 3"]
    world.hub.check()


def test_the_next_compaction_is_whole_again(world) -> None:
    world.compact(replace_keys(world))
    world.compact(world.put(TWICE))
    client = world.client()
    assert outcome(client.watch(TWICE, b"", 4), client.drain()) == 1
