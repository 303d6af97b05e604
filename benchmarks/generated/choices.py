"""The choices that make up a load, its name, and a set of loads that covers every pair of choices."""

import random
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import combinations

import attrs

from benchmarks.servers import BenchmarkError

OPTIONS = {
    "many-keys": "20,000 keys instead of 2,000",
    "long-history": "20,000 later changes instead of 200",
    "large-values": "values of 2,000 bytes instead of 50",
    "large-txns": "100 puts in each transaction instead of 5",
    "many-clients": "200 clients instead of one",
    "one-stream": "the clients share one connection, and one stream for their watches or leases",
    "one-range": "the clients use the same keys, instead of each its own folder",
    "json": "the JSON gateway instead of gRPC",
    "old-revision": "read or watch from the revision before the later changes",
    "tls": "the clients use TLS",
    "access-control": "the clients send a token",
    "three-members": "the clients call a follower in a cluster of three",
    "crowd": "1,000 clients connect at once, instead of 200 one by one",
    "pause": "the member is paused while the clients send their first requests",
    "restart": "right after a restart; watches resume from the old revision",
}
"""What a load can choose besides its call.  Each option is on or off."""

_NEED_MANY = frozenset({"one-stream", "crowd"})

_SLOW = frozenset({"three-members", "crowd", "access-control", "pause"})
"""The options that take the longest to set up."""


@attrs.frozen
class Load:
    """A kind of call, with the options that are on."""

    call: str
    options: frozenset[str]

    @classmethod
    def parse(cls, name: str) -> Load:
        """Return the load with this name.  Raises :class:`BenchmarkError` for an unknown option."""
        call, *options = name.split("+")
        if unknown := [option for option in options if option not in OPTIONS]:
            raise BenchmarkError(f"unknown option {unknown[0]!r}; the options are {', '.join(OPTIONS)}")
        return cls(call, frozenset(options))

    def __str__(self) -> str:
        return "+".join([self.call, *(option for option in OPTIONS if option in self.options)])

    def __contains__(self, option: str) -> bool:
        assert option in OPTIONS
        return option in self.options

    def pairs(self) -> set[tuple[str, str]]:
        """Return the pairs of choices that this load covers."""
        choices = [self.call, *(option if option in self.options else f"no {option}" for option in OPTIONS)]
        return set(combinations(choices, 2))

    def is_possible(self, unsupported: Iterable[str] = ()) -> bool:
        """Return whether the options make sense together, and none of them is ``unsupported``."""
        # HTTP/1.1 has one call at a time on each connection.
        conflicts = (("one-stream", "json"), ("one-stream", "crowd"), ("old-revision", "restart"))
        if any(self.options.issuperset(pair) for pair in conflicts) or not self.options.isdisjoint(
            unsupported
        ):
            return False
        return "many-clients" in self or self.options.isdisjoint(_NEED_MANY)


def cover(unsupported: Mapping[str, Sequence[str]], seed: int) -> list[Load]:
    """Choose a few loads for each call in ``unsupported``, so that they cover every possible pair.

    ``seed`` decides between equally good loads, so another seed tries other combinations of three choices.
    """
    chance, chosen = random.Random(seed), []
    covered: set[tuple[str, str]] = set()

    def worth(load: Load) -> tuple[int, int, int, float]:
        """Prefer the pairs with the call, because the loads of other calls can't cover them."""
        new_pairs = load.pairs() - covered
        with_call = sum(first == load.call for first, _ in new_pairs)
        return with_call, len(new_pairs), -len(load.options & _SLOW), chance.random()

    for call, excluded in unsupported.items():
        simplest = list(_neighbours(Load(call, frozenset()), excluded))  # they have every possible pair
        while (best := max(simplest, key=worth)).pairs() - covered:
            for _ in range(len(OPTIONS) // 2):
                best = max(_neighbours(best, excluded), key=worth)
            chosen.append(best)
            covered |= best.pairs()
    return chosen


def _neighbours(load: Load, unsupported: Sequence[str]) -> Iterator[Load]:
    """Yield the possible loads that differ from ``load`` in at most two options, besides ``many-clients``."""
    for size in range(3):
        for changed in combinations(OPTIONS, size):
            options = load.options.symmetric_difference(changed)
            other = Load(load.call, options | {"many-clients"} if options & _NEED_MANY else options)
            if other.is_possible(unsupported):
                yield other
