"""Recognise a member that a fault has made slow, although it still responds.

A rise in latency alone proves nothing, because a busy machine causes one too.  But such a machine also delays
the other members and the tool.  So a member must be much slower than it was before the fault, and also much
slower than those are at the same time.
"""

from collections import defaultdict
from contextlib import suppress
from enum import Enum
from statistics import fmean, median, median_high
from typing import NamedTuple

import attrs
import trio

from ..clients.client import CallError
from ..model import Range
from .outages import ASK_SECONDS
from .remote import Remote

FACTOR = 5
"""A slow member takes at least this many times as long as a busy machine could explain."""
RISE_FACTOR = 3
"""It also takes this many times as long as before the fault, when the machine may have been busier."""
MIN_RISE_SECONDS = 0.02
MIN_PERIOD_SECONDS = 1.0
WAITS_PER_WRITE = 4
"""A write waits for a CPU about this many times as often as a read that involves only one member."""
SAMPLE_SECONDS = 0.07
"""The pause between samples.  It is not a round number, so that it can't fall in step with a throttle."""
_PARTS = 3


class Probe(Enum):
    """The kind of request that a sample has timed."""

    READ = "reads"
    """A serializable read, which involves only one member.  A slow leader delays only its own."""
    WRITE = "writes"
    """A write, which also shows a slow disk and slow links between the members."""


class Period(NamedTuple):
    """A part of the run, in seconds since its start."""

    begun: float
    ended: float


@attrs.frozen
class Slowdown:
    """A clear rise in the latency of the member at the address index ``position``.  Times are in seconds."""

    position: int
    probe: Probe
    before: float
    during: float
    is_ambiguous: bool = False
    """Whether a busy disk would look the same, because there were no unaffected writes to compare with."""

    def describe(self, name: str) -> str:
        """Describe the rise.  ``name`` is the member's name."""
        return (
            f"{name} was slow: its {self.probe.value} took {self.during * 1000:.0f} ms instead"
            f" of {self.before * 1000:.1f} ms"
        )


class _Samples:
    """Durations, each with the time at which it began."""

    def __init__(self) -> None:
        self._samples: list[tuple[float, float]] = []

    def add(self, begun: float, seconds: float) -> None:
        self._samples.append((begun, seconds))

    def forget_before(self, time: float) -> None:
        self._samples = [one for one in self._samples if one[0] >= time]

    def at_least(self, period: Period) -> float:
        """Return a low estimate of the typical duration, or 0 if there are too few samples."""
        return median(self._means(period, 0.0))

    def at_most(self, period: Period) -> float:
        """Return a high estimate of the typical duration, or infinity if there are too few samples."""
        return median(self._means(period, float("inf")))

    def _means(self, period: Period, unknown: float) -> list[float]:
        """Return the mean of each third of ``period``.

        A mean shows a throttled member, which answers most requests at once and a few very late.  The median
        of the means ignores a single hiccup.
        """
        parts: list[list[float]] = [[] for _ in range(_PARTS)]
        for begun, seconds in self._samples:
            if 0 <= (share := (begun - period.begun) / (period.ended - period.begun)) < 1:
                parts[int(share * _PARTS)].append(seconds)
        return [fmean(part) if part else unknown for part in parts]


class Latencies:
    """The recent latencies of ``size`` members with their own addresses, and the tool's own delays."""

    def __init__(self, size: int) -> None:
        self._positions = range(size)
        self._requests: defaultdict[tuple[int, Probe], _Samples] = defaultdict(_Samples)
        self._own_delays = _Samples()

    def note(self, position: int, probe: Probe, sent: float, seconds: float) -> None:
        """Record a request that was answered, or timed out, after ``seconds``."""
        if position in self._positions:
            self._requests[position, probe].add(sent, seconds)

    def note_own_delay(self, at: float, seconds: float) -> None:
        """Record how late one of the tool's timers fired."""
        self._own_delays.add(at, seconds)

    def forget_before(self, time: float) -> None:
        """Drop the samples from before ``time``."""
        for samples in (*self._requests.values(), self._own_delays):
            samples.forget_before(time)

    async def observe(self, remote: Remote) -> None:
        """Time reads at each member, until cancelled."""
        async with trio.open_nursery() as nursery:
            for position in self._positions:
                nursery.start_soon(self._time_reads, remote, position, name=f"latency of n{position + 1}")

    async def _time_reads(self, remote: Remote, position: int) -> None:
        now = remote.recorder.now
        async with remote.client(position) as client:
            while True:
                sent = now()
                with suppress(CallError):
                    await client.send(Range("health", serializable=True), ASK_SECONDS)
                answered = now()
                self.note(position, Probe.READ, sent, answered - sent)
                await trio.sleep(SAMPLE_SECONDS)
                self.note_own_delay(answered, now() - answered - SAMPLE_SECONDS)

    def find_slowdown(self, before: Period, during: Period, bottleneck: int | None = None) -> Slowdown | None:
        """Return the member that was clearly slow ``during`` a fault, if there is one.

        ``bottleneck`` is the fault's target if all writes have to wait for it, as they do for the leader.
        """
        if during.ended - during.begun < MIN_PERIOD_SECONDS:
            return None
        for probe in Probe:
            for position in self._positions:
                samples = self._requests[position, probe]
                usual, latency = samples.at_most(before), samples.at_least(during)
                delays_all = probe is Probe.WRITE and position == bottleneck
                noise = self._noise(position, probe, during, delays_all=delays_all)
                if latency >= max(usual + MIN_RISE_SECONDS, RISE_FACTOR * usual, FACTOR * noise):
                    return Slowdown(position, probe, usual, latency, is_ambiguous=delays_all)
        return None

    def _noise(self, position: int, probe: Probe, period: Period, *, delays_all: bool) -> float:
        """Return how much of a member's latency in ``period`` a busy machine could explain."""

        def elsewhere(kind: Probe) -> float:
            others = [self._requests[one, kind].at_most(period) for one in self._positions if one != position]
            return max(median_high(others or [0.0]), self._own_delays.at_most(period))

        if delays_all:  # the fault itself delays the others' writes
            return WAITS_PER_WRITE * elsewhere(Probe.READ)
        return elsewhere(probe)

    def has_ended(self, slowdown: Slowdown, period: Period) -> bool:
        """Return whether the member's latency in ``period`` had lost at least two thirds of its rise."""
        latency = self._requests[slowdown.position, slowdown.probe].at_most(period)
        return latency - slowdown.before < (slowdown.during - slowdown.before) / 3
