"""Watchers share their encoded events, and get the same responses as a lone watcher."""

import gc
import itertools
import tracemalloc
from collections.abc import Callable
from types import SimpleNamespace

import pytest

from rusd.base.sizes import Sizes
from rusd.store.watch.excerpts import Excerpts
from tests.store.watch.conftest import Response, World


@pytest.fixture
def encoded(monkeypatch: pytest.MonkeyPatch) -> list[object]:
    """The arguments of each miss in the cache."""
    calls: list[object] = []
    encode = Excerpts.encode
    monkeypatch.setattr(Excerpts, "encode", lambda *given: calls.append(given[1:]) or encode(*given))
    return calls


def answers(world: World, key: bytes, range_end: bytes, start: int, **options: object) -> list[Response]:
    """Return the responses after "created" for a watch on a new stream."""
    client = world.client(max_response_bytes=200)
    client.watch(key, range_end, start, **options)
    responses = client.drain()[1:]
    client.stream.close()
    world.hub.check()
    return responses


def revisions(responses: list[Response]) -> list[list[int]]:
    return [[event.kv.mod_revision for event in response.events] for response in responses]


def mixed_history(world: World) -> World:
    for number in range(12):
        world.put(b"a", b"%d" % number)
        world.write([(b"ab", b"x" * number, 0), (b"a", None, 0), (b"b", b"", 0)])
    return world


@pytest.mark.parametrize("streams", [1, 4, 20])
@pytest.mark.parametrize("at_once", [False, True])
@pytest.mark.parametrize("range_end", [b"", b"b", b"\0"])
def test_the_history_is_encoded_once_for_all_watchers(
    world: World, encoded: list[object], streams: int, at_once: bool, range_end: bytes
) -> None:
    written = [world.put(b"a") for _ in range(50)]
    clients = [world.client() for _ in range(streams)]
    responses = []
    for number in range(20):
        clients[number % streams].watch(b"a", range_end, written[number], watch_id=number + 1)
        if not at_once:
            responses += clients[number % streams].drain()
    responses += [response for client in clients for response in client.drain()]
    for number in range(20):
        own = [each for each in responses if each.watch_id == number + 1]
        assert revisions(own) == [[], written[number:]]
    assert len(encoded) == len(written)
    assert world.hub.events_sent == sum(range(31, 51))


def test_streams_that_take_turns_share_more_than_the_cache_holds(make_world: Callable, encoded: list) -> None:
    world = make_world(Sizes(catch_up_steps=20, excerpts_bytes=20_000))
    written = [world.put(b"a") for _ in range(200)]
    clients = [world.client() for _ in range(10)]
    for client in clients:
        client.watch(b"a", b"", 1)
    responses = []
    while any(client.stream.has_output for client in clients):
        responses += [response for client in clients for response in client.pull() if response.events]
    assert revisions(responses) == [written] * 10
    assert len(encoded) < 4 * len(written)


@pytest.mark.parametrize(("limit", "misses"), [(100_000, 200), (39_000, 300), (3000, 2000)])
def test_watchers_of_one_stream_get_a_large_revision_on_both_sides_of_the_limit(
    make_world: Callable, encoded: list, limit: int, misses: int
) -> None:
    world = make_world(Sizes(catch_up_steps=20, many_events=5, excerpts_bytes=limit))
    client = world.client()
    for _ in range(10):
        client.watch(b"k", b"l")
    world.write([(b"k%03d" % number, b"v", 0) for number in range(200)], at_pause=lambda: None)
    responses = []
    while len(responses) < 10:
        responses += [response for response in client.pull() if response.events]
        assert client.stream.history_steps >= 10, "copying a response takes time too"
    assert revisions(responses) == [[2] * 200] * 10
    assert len(encoded) <= misses
    assert not client.stream.unfinished_bytes


@pytest.mark.parametrize("limit", [1000, 1 << 20])
def test_streams_share_the_memory_of_a_large_event(make_world: Callable, limit: int) -> None:
    world = make_world(Sizes(excerpts_bytes=limit))
    clients = [world.client() for _ in range(3)]
    for number, client in enumerate(clients):
        client.watch(b"k", watch_id=number)
        client.drain()
    world.put(b"k", bytes(100_000))
    messages = [client.stream.pull(1)[0] for client in clients]
    assert len({id(event) for _, event in messages}) == 1
    world.hub.check()


def test_streams_share_the_pieces_of_a_large_transaction_only_if_they_are_equal(world: World) -> None:
    clients = [world.client() for _ in range(3)]
    for client, prefix in zip(clients, b"aab", strict=True):
        client.watch(bytes([prefix]), bytes([prefix + 1]))
        client.drain()
    world.write([(key, bytes(50_000), 0) for key in (b"a1", b"a2", b"b1", b"b2")])
    first, second, other = (client.stream.pull(1 << 20)[0][1] for client in clients)
    assert first is second
    assert b"b1" in other
    world.hub.check()


def test_the_events_of_a_lone_live_watcher_are_not_cached(world: World) -> None:
    client = world.client()
    client.watch(b"k")
    written = [world.put(b"k") for _ in range(3)]
    assert revisions(client.drain()[1:]) == [[each] for each in written]
    assert world.hub.excerpts.held == 0


@pytest.mark.parametrize("is_live", [False, True])
def test_a_large_revision_is_encoded_once_for_all_streams(
    make_world: Callable, encoded: list, is_live: bool
) -> None:
    world = make_world(Sizes(catch_up_steps=20, many_events=5, long_publication=5))
    clients = [world.client() for _ in range(10)]
    changes = [(b"k%03d" % number, b"v", 0) for number in range(200)]
    if not is_live:
        world.write(changes)
    for client in clients:
        client.watch(b"k", b"l", 2)
    if is_live:
        world.write(changes, at_pause=lambda: None)
    responses = []
    while any(client.stream.has_output for client in clients):
        responses += [response for client in clients for response in client.pull() if response.events]
    assert revisions(responses) == [[2] * 200] * 10
    assert len(encoded) == 200


def test_a_programs_own_history_may_return_a_new_record_each_time(world: World) -> None:
    """``History`` and ``Record`` are exported protocols.  Such a record need not be hashable."""
    expected = answers(mixed_history(World()), b"a", b"b", 3)
    names = ("key", "create_revision", "mod_revision", "sub", "tombstone", "event_field")
    stored = mixed_history(world).store.changes_since
    world.store.changes_since = lambda *given: tuple(
        SimpleNamespace(**{name: getattr(record, name) for name in names}) for record in stored(*given)
    )
    assert [answers(world, b"a", b"b", 3) for _ in range(3)] == [expected] * 3


@pytest.mark.parametrize("steps", [2, 7, 1000])
def test_responses_do_not_depend_on_what_others_have_read(make_world: Callable, steps: int) -> None:
    shared = mixed_history(make_world(Sizes(batch_revisions=5, catch_up_steps=steps)))
    lone = mixed_history(make_world(Sizes(batch_revisions=5, catch_up_steps=1, excerpts_bytes=0)))
    for start, range_end, filters, prev_kv, fragment in itertools.product(
        [9, 2, 3, 25], [b"", b"b", b"\0"], [[], [0], [1]], [False, True], [False, True]
    ):
        options = {"filters": filters, "prev_kv": prev_kv, "fragment": fragment}
        expected = answers(lone, b"a", range_end, start, **options)
        assert answers(shared, b"a", range_end, start, **options) == expected


def test_a_later_watcher_also_gets_the_later_changes(world: World, encoded: list[object]) -> None:
    written = []
    for _ in range(3):
        written.append(world.put(b"a"))
        assert revisions(answers(world, b"a", b"", 1)) == [written]
    assert len(encoded) == 3


def test_compacted_events_are_not_sent_from_an_excerpt(world: World) -> None:
    first, second, _ = (world.put(b"a") for _ in range(3))
    assert answers(world, b"a", b"", first, prev_kv=True)[0].events[1].HasField("prev_kv")
    world.compact(second)
    assert world.hub.excerpts.held == 0
    (refusal,) = answers(world, b"a", b"", first, prev_kv=True)
    assert (refusal.canceled, refusal.compact_revision, len(refusal.events)) == (True, second, 0)
    (response,) = answers(world, b"a", b"", second, prev_kv=True)
    assert [event.HasField("prev_kv") for event in response.events] == [False, True]


def test_another_store_gets_no_events_of_the_old_one(world: World) -> None:
    other = World()
    world.put(b"a", b"old")
    other.put(b"a", b"new")
    assert answers(world, b"a", b"", 1)[0].events[0].kv.value == b"old"
    world.hub.history_replaced(other.store)
    assert answers(world, b"a", b"", 1)[0].events[0].kv.value == b"new"


@pytest.mark.parametrize(("changes", "value_bytes"), [(0, 0), (300, 1), (30, 2000), (3, 100_000)])
def test_the_memory_of_excerpts_is_bounded(make_world: Callable, changes: int, value_bytes: int) -> None:
    limit = 200_000
    world = make_world(Sizes(excerpts_bytes=limit))
    world.put(b"other")
    written = [world.put(b"a", bytes(value_bytes)) for _ in range(changes)]
    tracemalloc.start()
    try:
        for number in range(20 if changes else 400):
            responses = answers(world, b"a", b"b%d" % number, 1)
            assert list(itertools.chain(*revisions(responses))) == written
        gc.collect()  # so that only the excerpts are freed between the two readings
        held, _ = tracemalloc.get_traced_memory()
        world.hub.excerpts.clear()
        assert held - tracemalloc.get_traced_memory()[0] <= limit
    finally:
        tracemalloc.stop()


def test_copied_events_do_not_pile_up_before_a_large_revision(make_world: Callable) -> None:
    world = make_world(Sizes(catch_up_steps=20))
    written = [world.put(b"a", bytes(1000)) for _ in range(8)]
    world.write([(b"other %d" % number, b"", 0) for number in range(50)])
    client = world.client()
    for _ in range(100):
        client.watch(b"a", b"", 1)
    pulls = []
    while client.stream.has_output:
        pulls.append([response for response in client.pull() if response.events])
    assert revisions(list(itertools.chain(*pulls))) == [written] * 100
    assert max(map(len, pulls)) < 10
