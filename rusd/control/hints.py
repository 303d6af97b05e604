"""Hints warn that a buggy program could also pass the test, although the test may well be right.

A hint never fails a test, because a correct program can cause it too.  pytest shows it in its summary, and
the Go package logs it.
"""

from collections import OrderedDict
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager

from rusd.control.renewals import renewal_streams
from rusd.control.streams import OpenStreams
from rusd.control.timeline import Timeline

NO_WATCH = "no-watch"
MISSED_NOTHING = "missed-nothing"
RENEWED_LEASE = "renewed-lease"
FORGOTTEN_CALLS = "forgotten-calls"
ETCD_BUG = "etcd-bug"

TEXTS: Mapping[str, str] = {
    MISSED_NOTHING: "The history was compacted, but the watch had not missed any events. Change two keys "
    'during hold_events(), and then call break_watches("required revision has been compacted").',
    RENEWED_LEASE: "advance() expired a lease that its client had renewed. To expire only some leases, call "
    "expire_leases(). To check that renewals have stopped, wait for a short TTL to run out.",
    ETCD_BUG: "etcd 3.7.5 has a bug here that rusd does not have. It could {effects}.",
}
"""The text of each hint, keyed by name."""

_NAMES = (*TEXTS, NO_WATCH, FORGOTTEN_CALLS)
"""What a test can ignore.  The last two are failures otherwise."""


def check_name(name: object) -> None:
    """Raise :class:`ValueError` unless ``name`` is a known hint."""
    if not isinstance(name, str) or name not in _NAMES:
        raise ValueError(f"there is no hint {name!r}; choose from: {', '.join(_NAMES)}")


class Hints:
    """Collects the hints for one test, by observing a server's or cluster's ``timeline`` and ``streams``.

    Some clients open a new stream for each lease renewal.  The last ``max_leases`` such leases are tracked.
    """

    def __init__(self, timeline: Timeline, streams: OpenStreams, max_leases: int = 10_000) -> None:
        self._timeline = timeline
        self._streams = streams
        self._max_leases = max_leases
        self._given: set[str] = set()
        self.ignored: set[str] = set()
        """The names that this test ignores.  The next test gets a new set."""
        self.test_number = 0
        """How many tests have ended.  Each helper calls :meth:`take` between two tests."""
        self._mutes = 0
        self._etcd_bugs: set[str] = set()
        self._refusals_at_compaction: int | None = None
        self._single_renewals: OrderedDict[int, Callable[[], bool]] = OrderedDict()

    def ignore(self, name: str) -> None:
        """Suppress the hint ``name`` until the next :meth:`take`."""
        check_name(name)
        self.ignored.add(name)
        self._timeline.must_be_complete = FORGOTTEN_CALLS not in self.ignored

    def is_ignored(self, name: str) -> bool:
        """Return whether the test has suppressed the hint ``name``."""
        return name in self.ignored

    def take(self) -> dict[str, str]:
        """Return the collected hints as a mapping of name to text, and reset for the next test."""
        if self._refusals_at_compaction == self._timeline.compacted_refusals:
            self._given.add(MISSED_NOTHING)
        names = self._given - self.ignored
        self._given, self.ignored, self._refusals_at_compaction = set(), set(), None
        self.test_number += 1
        self._timeline.must_be_complete = True
        effects, self._etcd_bugs = ". It could also ".join(sorted(self._etcd_bugs)), set()
        return {name: text.format(effects=effects) for name, text in TEXTS.items() if name in names}

    @property
    def is_muted(self) -> bool:
        """Whether the faults come from the explorer or the timeline page, and not from the test."""
        return self._mutes > 0

    @contextmanager
    def muted(self) -> Iterator[None]:
        """Exempt the faults inside this block from hints, and from the check that they hit something."""
        self._mutes += 1
        try:
            yield
        finally:
            self._mutes -= 1

    # -- what the test does

    def give(self, name: str) -> None:
        """Record the hint ``name``, unless hints are muted."""
        if not self.is_muted:
            self._given.add(name)

    def compacting(self) -> None:
        """Record that the test is compacting the history.

        If a watch is open, the test gets a hint unless a client later receives a compaction error.
        """
        has_watch = any(stream.watches for stream in self._streams.of_watches())
        if has_watch and not self.is_muted and self._refusals_at_compaction is None:
            self._refusals_at_compaction = self._timeline.compacted_refusals

    def advancing(self, ending: Collection[int]) -> None:
        """Give a hint if advancing the clock expires a lease that its client is still renewing.

        ``ending`` holds the ids of the expiring leases.  The expiry is assumed to be intentional if the test
        cut the client off.  If a client opens a new stream for each renewal, the server can't tell whether it
        has stopped renewing.  Its lease causes a hint only if several leases expire, because the test may
        then have meant to expire a different one.
        """
        singles, self._single_renewals = self._single_renewals, OrderedDict()
        renewed = {lease for lease in ending if len(ending) > 1 and lease in singles and not singles[lease]()}
        for stream in renewal_streams(self._streams):
            if not stream.is_hindered:
                renewed |= stream.leases.keys() & ending
        if renewed:
            self.give(RENEWED_LEASE)

    # -- what clients do

    def avoided_etcd_bug(self, effect: str) -> None:
        """Record a request that could have the wrong ``effect`` on etcd."""
        if not self.is_muted:
            self._given.add(ETCD_BUG)
            self._etcd_bugs.add(effect)

    def renewed_once(self, lease: int, is_hindered: Callable[[], bool]) -> None:
        """Record a renewal from a client that opens a new stream for each renewal.

        The client is assumed to keep renewing the lease until the test next advances the clock.
        """
        self._single_renewals[lease] = is_hindered
        if len(self._single_renewals) > self._max_leases:
            self._single_renewals.popitem(last=False)
