"""The ``busy-loop`` rule: a fault must not leave a service repeating a call as fast as etcd can respond.

Example: a service rereads its keys after every watch response.  Once a compaction ends the watch, nothing
blocks that loop.  The service's data stays fresh, but it now uses a whole core and puts load on etcd.
"""

import math
from collections.abc import Hashable, Iterator, Mapping, Sequence
from itertools import pairwise

from rusd.base.words import first_few
from rusd.control.calls import KeyRange
from rusd.explore.history import Call, History
from rusd.explore.rules.failure import Claim, Concern, Failure, Pending, UnconfirmedFailure
from rusd.explore.rules.retries import FAST_REPEATS
from rusd.explore.rules.steady_states import SteadyState
from rusd.explore.schedules.keys import describe, label
from rusd.explore.schedules.names import Label
from rusd.explore.waits import BUSY_INTERVAL_SECONDS, BUSY_SECONDS, LINGER_SECONDS, PAUSE_SECONDS

_FEW_ROUNDS = 3
"""The number of identical calls that may indicate the start of a loop."""

_MANY_ROUNDS = 200
"""The number of iterations after which a loop counts as fast, so that a shorter wait confirms it."""

_LONGEST_ROUND = 50
"""A loop with more calls than this per iteration may go undetected."""

_MAX_INTERRUPTED_TIMES = 3
"""The run stops waiting for an interrupted loop after this many times ``FAST_REPEATS`` iterations.

A loop that is interrupted by a stall of the machine needs more than ``FAST_REPEATS`` iterations to show.
Without a limit, a service that reads in bursts would keep the run waiting.
"""

_ROUNDS_PER_INTERRUPTION = 3
"""An interrupted loop has at least this many iterations for each pause, unlike an ordinary poller."""


def busy_loops(
    history: History, name: str, steady_states: Mapping[str, SteadyState], now: float, *, calls_again: bool
) -> Iterator[Concern]:
    """Yield a concern if a service has been repeating a call nonstop since the last fault.

    ``name`` is the service's name.  ``calls_again`` means that its next call has already arrived, again
    without a pause.
    """
    if not history.faults:
        return
    calls = [call for call in history.calls_of(name) if call.at >= history.faults[-1].at]
    if not calls or is_always_busy(name, label(calls[-1].call), steady_states):
        return
    loop, last = _calls_without_pause(calls), calls[-1]
    rounds = sum(_signature(call) == _signature(last) for call in loop)
    if rounds >= FAST_REPEATS:
        is_ongoing = calls_again or now - last.at <= LINGER_SECONDS
        if is_ongoing and not _makes_progress(loop):
            yield UnconfirmedFailure(
                _failure(loop, rounds), loop[0].at, is_fast=rounds >= _MANY_ROUNDS, last=last.at
            )
    elif calls_again and len(calls) < FAST_REPEATS * _LONGEST_ROUND and not _is_polling(calls):
        yield Pending(math.inf)  # it may be the beginning of a loop
    elif _was_interrupted(calls):
        yield Pending(last.at + BUSY_SECONDS)


def _is_polling(calls: Sequence[Call]) -> bool:
    """Return whether the calls come in bursts between pauses, and the next call fits into such a burst.

    Example: a service renews its lease, tries to create a key right afterwards, and then sleeps.
    """
    starts = [index for index, call in enumerate(calls) if BUSY_INTERVAL_SECONDS <= call.pause < math.inf]
    bursts = [later - earlier for earlier, later in pairwise(starts)][-_FEW_ROUNDS:]
    return len(bursts) == _FEW_ROUNDS and len(calls) - starts[-1] < max(bursts)


def _was_interrupted(calls: Sequence[Call]) -> bool:
    """Return whether the calls look like the start of a busy loop that was briefly interrupted.

    Example: on an overloaded machine, a service gets no CPU time for a second.
    """
    repeated = _signature(calls[-1])
    rounds = [index for index, call in enumerate(calls) if _signature(call) == repeated]
    if not _FEW_ROUNDS <= len(rounds) < _MAX_INTERRUPTED_TIMES * FAST_REPEATS:
        return False
    later = calls[rounds[0] + 1 :]
    return sum(call.pause >= PAUSE_SECONDS for call in later) <= len(rounds) / _ROUNDS_PER_INTERRUPTION


def is_always_busy(name: str, call: Label, steady_states: Mapping[str, SteadyState]) -> bool:
    """Return whether a service repeats ``call`` rapidly even when there is no fault.

    A service that holds a leased key may swap roles with another, so it is also excused if any other service
    does this.  Example: a former leader now polls as rapidly as its standby did.
    """
    own = steady_states.get(name, SteadyState())
    alike = steady_states.values() if own.keys else [own]
    return any(call in each.busy_calls for each in alike)


def _calls_without_pause(calls: Sequence[Call]) -> Sequence[Call]:
    """Return the longest suffix of ``calls`` in which the last call repeats with almost no pause.

    A few pauses are allowed, because a busy machine interrupts any program.
    """
    first, rounds, paused = len(calls), 0, 0.0
    for index in reversed(range(len(calls))):
        if paused > len(calls) * PAUSE_SECONDS:
            break
        if _signature(calls[index]) == _signature(calls[-1]):
            rounds += 1
            if rounds > 1 and paused < rounds * PAUSE_SECONDS:
                first = index
        paused += calls[index].pause
    return calls[first:]


def _makes_progress(loop: Sequence[Call]) -> bool:
    """Return whether later iterations use new keys.  Example: a worker drains a long queue."""
    half = len(loop) // 2
    return not set(map(_signature, loop[half:])) <= set(map(_signature, loop[:half]))


def _signature(record: Call) -> Hashable:
    call = record.call
    return str(call), call.access.reads, call.access.writes


def _failure(loop: Sequence[Call], rounds: int) -> Failure:
    name, calls = loop[-1].actor, sorted({describe(each.call) for each in loop[-FAST_REPEATS:]})
    brief = f"repeats {' and '.join(first_few(calls, 2))} with hardly any pause"
    detail = f"It did so {rounds} times in {loop[-1].at - loop[0].at:.1f} s, but not without the fault."
    claim = Claim("pause", KeyRange(b""), call=label(loop[-1].call))
    return Failure.of("busy-loop", name, brief, detail, claims=(claim,))
