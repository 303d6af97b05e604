"""Tells a write loop from a timer, by the timing of a controller's writes.  Sans-IO.

Example: a controller puts the current time into its status whenever it reconciles.  Each write causes a watch
event, which causes the next write.  A correct controller with a heartbeat makes the same writes, but on a
timer.  The fault ``lag.echo`` delays the events for these writes, and then the two look different::

    events     ........E........E........E........E
    loop       W........W........W........W........W
    heartbeat  W......W......W......W......W......W

An *echo* is a write that closely follows a delayed event.  A heartbeat makes one only by chance.
"""

import itertools
import math
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence

import attrs

from rusd.explore.envtest.history import LOOP_WRITES, KubeStep, Writer
from rusd.explore.envtest.signature import Verb

_LAST_ITERATIONS, _MIN_ECHOES = 6, 4
"""A loop needs four echoes among its last six iterations.  A heartbeat can have a few by chance."""

_MAX_ECHO_DELAY = 1 / 8
"""The largest ``delay`` of an echo.  If an object is written every 1.6 s, that is 0.2 s after the event."""

_MAX_SLOW_ECHO_DELAY = 1 / 3
"""The limit for a controller that reacts slowly.  It applies only if the writes speed up after the lag.

A loop whose passes take 0.2 s needs it, because its delay exceeds ``_MAX_ECHO_DELAY`` after a lag of 1.1 s.
"""

_FAST_WRITES, _FAST_SECONDS = 4, 2.0
"""Without a lag, a loop makes at least four writes in two seconds.

The rate must be well above one write per lag, or a steady timer would seem to speed up.
"""
_REACTION_SECONDS = 0.1
"""A refused request this soon after an event is a reaction to that event."""
_MAX_STRAY_IDLE_WRITES = 1
"""The number of idle writes that an object may get before all similar writes to it count as repeats."""


@attrs.frozen
class _Iteration:
    """A write without progress.  An event arrived between the previous attempt to write and this one."""

    write: KubeStep
    delay: float
    """The time since the event, as a fraction of the time since the previous attempt."""


def write_loops(phase: Iterable[KubeStep]) -> Iterator[list[KubeStep]]:
    """Yield the echoes of each object that the controller writes in a loop during ``phase``."""
    # After a TOUCH, the events come from another client's writes, so a reaction to them is not a loop.
    steps = list(itertools.takewhile(lambda step: step.verb is not Verb.TOUCH, phase))
    writes = [step for step in steps if step.is_write]
    for iterations in _iterations_by_object(steps, _without_progress(writes)):
        last = iterations[-_LAST_ITERATIONS:]
        limit = _MAX_SLOW_ECHO_DELAY if _speeds_up_after(last, writes) else _MAX_ECHO_DELAY
        echoes = [it.write for it in last if it.write.writer is Writer.CONTROLLER and it.delay < limit]
        if len(echoes) >= _MIN_ECHOES:
            yield echoes


def _without_progress(writes: Sequence[KubeStep]) -> set[KubeStep]:
    """Return the writes that only repeat earlier work.

    A write that changes only a timestamp is *idle*.  After two idle writes to a status, for example, all
    writes to that status count.  A counter is never idle, so its writes count only from ``LOOP_WRITES`` on.
    """
    alike = defaultdict(list)
    for write in writes:
        alike[write.key, write.signature].append(write)
    repeated = {write for write in writes if write.is_idle}
    for group in alike.values():
        if sum(write.is_idle for write in group) > _MAX_STRAY_IDLE_WRITES or len(group) >= LOOP_WRITES:
            repeated.update(group)
    return repeated


def _iterations_by_object(steps: Iterable[KubeStep], repeated: set[KubeStep]) -> Iterable[list[_Iteration]]:
    """Return each object's iterations since the last write that made progress."""
    event_at: dict[str, float] = {}  # by resource: when the caches last got a delayed event
    attempt_at: dict[str, float] = {}  # by key: when the last write was applied or refused
    iterations: defaultdict[str, list[_Iteration]] = defaultdict(list)
    for step in steps:
        if step.verb is Verb.DELETE and step.writer is Writer.UNKNOWN:
            break  # the test cleans up, which a busy loop makes hard to recognize
        since_event = step.time - event_at.get(step.resource, -math.inf)
        if step.verb is Verb.DELIVER:
            event_at[step.resource] = step.time
        elif step.verb is Verb.REFUSE and since_event >= _REACTION_SECONDS:
            # A heartbeat from a stale cache is refused, but still shows that a timer runs.  A refusal right
            # after an event doesn't: two controllers reacted to the event, and this one lost.
            attempt_at[step.key] = step.time
        elif step.is_write:
            since_attempt = step.time - attempt_at.get(step.key, step.time)  # 0 for the first attempt
            attempt_at[step.key] = step.time
            if step not in repeated:
                iterations.clear()  # this is progress, which the other objects' writes may have led to
            elif since_event < since_attempt:
                iterations[step.key].append(_Iteration(step, since_event / since_attempt))
    return iterations.values()


def _speeds_up_after(iterations: Sequence[_Iteration], writes: Sequence[KubeStep]) -> bool:
    """Return whether the object was written once for each delayed event, and faster when the lag had ended.

    Example: one write every 1.6 s during the lag, and then one every 0.4 s.  No timer does that.
    """
    first, last = iterations[0].write, iterations[-1].write
    times = [write.time for write in writes if write.key == first.key and write.time >= first.time]
    during = [time for time in times if time <= last.time]
    soon_after = [time for time in times if 0 < time - last.time < _FAST_SECONDS]
    return len(during) == len(iterations) and len(soon_after) >= _FAST_WRITES
