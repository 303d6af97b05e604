"""The limit on the memory of all watchers: which stream is refused, and which is evicted."""

import weakref

from rusd.store.watch.budget import Share, WatchBudget, watcher_bytes


class Streams:
    """A budget of 100 bytes.  The first letter of a stream's name identifies its client."""

    def __init__(self, **held: int) -> None:
        self.budget = WatchBudget(100)
        self.evicted: list[str] = []
        self.shares = {name: Share(name[0], lambda name=name: self.evicted.append(name)) for name in held}
        for name, share in self.shares.items():
            self.budget.report(share, held[name])

    def ask(self, name: str, more: int) -> bool:
        return self.budget.make_room(self.shares[name], more)


def test_the_heaviest_stream_is_refused_until_there_is_room_again() -> None:
    streams = Streams(a=80, b=10)
    assert streams.ask("a", 10)
    assert not streams.ask("a", 11)
    assert not streams.ask("a", 11)
    streams.budget.report(streams.shares["b"], 0)
    assert streams.ask("a", 11)
    assert streams.evicted == []


def test_a_client_with_many_small_streams_makes_room_for_one_with_a_larger_stream() -> None:
    streams = Streams(a1=20, a2=25, a3=20, b=30)
    assert streams.ask("b", 10)
    assert (streams.evicted, streams.budget.total) == (["a2"], 70)


def test_a_huge_watcher_evicts_no_smaller_ones() -> None:
    streams = Streams(a=30, b=0)
    assert not streams.ask("b", 80)
    assert streams.evicted == []


def test_both_ends_of_a_range_count() -> None:
    assert watcher_bytes(bytes(1000), bytes(200)) == watcher_bytes(b"", b"") + 1200


def test_a_stream_that_has_ended_is_forgotten() -> None:
    budget, share = WatchBudget(), Share("a", lambda: None)
    callback = weakref.ref(share.evict)
    budget.report(share, 10)
    budget.report(share, 0)
    del share
    assert callback() is None


def test_zero_means_no_limit() -> None:
    assert WatchBudget(0).make_room(Share("a", lambda: None), 1 << 40)


def test_the_default_has_room_for_half_a_million_kubernetes_watchers() -> None:
    prefix = b"/registry/configmaps/" + b"n" * 63
    assert WatchBudget().make_room(Share("a", lambda: None), 500_000 * watcher_bytes(prefix, prefix))
