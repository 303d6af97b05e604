"""Implements ``wait_for_call``, which blocks a test until its clients have made certain calls."""

from __future__ import annotations

import enum
import os
from collections.abc import Collection
from operator import attrgetter

from rusd.control.arguments import check_flag
from rusd.control.calls import CallLog, SeenCall
from rusd.control.hints import FORGOTTEN_CALLS, TEXTS, UNSERVED_CALL, Hints
from rusd.control.holds import check_wait, describe_activity
from rusd.control.methods import WATCH
from rusd.control.pauses import PausedCalls
from rusd.control.selection import Selection
from rusd.control.timeline import Timeline

SETTLE_SECONDS = 1.0
"""The maximum time to wait for a call to complete after it arrives.

The wait is limited because a call can take much longer when there is no leader.
"""


class Counting(enum.Enum):
    """The calls that a wait counts.  Each value is a setting of ``RUSD_WAIT_FOR_CALL``.

    No single rule suits all tests: one resumes a member while its call waits, and another awaits the retry.
    Both look the same to the server until the client's deadline.
    """

    DEFAULT = ""
    """Served calls at once, and the others when the time is up or no member can serve, as in 0.11.0."""
    ARRIVED = "arrived"
    """Every call at once, in the order of arrival, as in 0.10.0."""
    SERVED = "served"
    """Only calls that were served or hit by a fault, as in 0.9.0."""

    @classmethod
    def from_environment(cls) -> Counting:
        """Return the rule that ``RUSD_WAIT_FOR_CALL`` selects.  Raises :class:`ValueError`."""
        value = os.environ.get("RUSD_WAIT_FOR_CALL", "")
        try:
            return cls(value)
        except ValueError:
            raise ValueError(
                f"RUSD_WAIT_FOR_CALL must be 'arrived', 'served' or empty, not {value!r}"
            ) from None


class _Arrivals:
    """Collects the calls in ``log`` that match ``selection``, and finds the first ``count`` of them.

    Calls with a sequence number up to ``since`` are ignored, unless they are served later.  The scan is
    incremental, so a call is checked again only while it is pending.
    """

    def __init__(self, log: CallLog, selection: Selection, since: int, count: int) -> None:
        self._since = since
        self._log = log
        self._selection = selection
        self._checked_until = 0
        self._needed = selection.skip + count
        self._served: list[SeenCall] = []
        self._refused: list[SeenCall] = []
        self.pending: dict[int, SeenCall] = {}
        """The other calls and the requests without a watch.  The key is their number, because a call that
        was cleared during a pause is listed again.
        """

    def update(self) -> None:
        """Sort the new and the pending calls.  A watch request counts once the watch exists."""
        new, self._checked_until = self._log.after(self._checked_until), self._log.total
        self.pending |= {call.number: call for call in new if self._is_selected(call)}
        ready = [
            call
            for call in self.pending.values()
            if (call.has_watch if call == WATCH else call.served_number or call.is_refused)
        ]
        for call in sorted(ready, key=attrgetter("served_number")):
            (self._served if call.served_number else self._refused).append(self.pending.pop(call.number))

    def _is_selected(self, call: SeenCall) -> bool:
        if 0 < call.served_number <= self._since or not self._selection.matches(call):
            return False
        return call != WATCH or bool(call.access.reads)  # a create request, not a cancel or progress request

    @property
    def unserved(self) -> list[SeenCall]:
        """The calls that wait at a paused member, were lost there, or were refused by the server itself."""
        calls = (*self._refused, *self.pending.values())
        return [call for call in calls if call != WATCH and call.number > self._since]

    def is_enough(self, others: Collection[SeenCall] = ()) -> bool:
        """Return whether the served calls and the ``others`` reach the count."""
        return len(self._served) + len(others) >= self._needed

    def counted(self, others: Collection[SeenCall] = ()) -> list[SeenCall]:
        """Return the first calls to be served, or with ``others``, the first to arrive."""
        calls = sorted((*self._served, *others), key=attrgetter("number")) if others else self._served
        return calls[self._selection.skip : self._needed]


class _ImmediateArrivals(_Arrivals):
    """Treats each call as served when it arrives, for :attr:`Counting.ARRIVED`."""

    def update(self) -> None:
        """Count each new call, served or not.  A watch request still counts only when its watch exists."""
        new, self._checked_until = self._log.after(self._checked_until), self._log.total
        since = max(self._since, self._log.last_cleared)  # a call that is listed again has not arrived again
        self.pending |= {call.number: call for call in new if call.number > since and self._is_selected(call)}
        ready = [number for number, call in self.pending.items() if call != WATCH or call.has_watch]
        self._served += map(self.pending.pop, ready)


async def wait_for_call(
    log: CallLog,
    timeline: Timeline,
    hints: Hints,
    selection: Selection,
    *,
    count: int,
    timeout: float,
    unserved: bool = False,
    pauses: Collection[PausedCalls] = (),
    counting: Counting = Counting.DEFAULT,
) -> SeenCall:
    """Wait until the members have served ``count`` matching calls, and return the last one.

    Calls that wait in ``pauses`` count too if no member is left to serve a retry.  All unserved calls count
    after ``timeout`` seconds, or at once if ``unserved`` is true.  If there are still too few calls, this
    raises :class:`TimeoutError`.

    ``counting`` selects another rule for the waits without ``unserved``.
    """
    check_wait(timeout, count)
    check_flag("unserved", unserved)
    kind = _ImmediateArrivals if counting is Counting.ARRIVED and not unserved else _Arrivals
    arrivals = kind(log, selection, timeline.test_began, count)
    is_served_only = counting is Counting.SERVED and not unserved
    if has_forgotten := selection.may_match_forgotten(log, timeline.test_began):
        hints.give(FORGOTTEN_CALLS)

    def also_counted() -> list[SeenCall]:
        if unserved:
            return arrivals.unserved
        can_serve = any(each.is_running and not each.is_paused for each in pauses)
        if is_served_only or can_serve or arrivals.is_enough() or not arrivals.is_enough(arrivals.unserved):
            return []
        waiting = {entry.id for each in pauses for entry in each.entries if not entry.is_done}
        return [call for call in arrivals.unserved if call.number in waiting]

    def is_reached() -> bool:
        arrivals.update()
        return arrivals.is_enough(also_counted())

    is_in_time = await timeline.wait_until(is_reached, timeout)
    counted = arrivals.counted(also_counted() if is_in_time or is_served_only else arrivals.unserved)
    if len(counted) < count:
        arrived = f"only {len(counted)} of {count} calls" if counted else "no call"
        has_request = WATCH in arrivals.pending.values()
        unfinished = " (a watch was requested, but not created)" if has_request else ""
        if is_served_only and (left_out := len(arrivals.unserved)):
            unfinished += f" (RUSD_WAIT_FOR_CALL=served leaves out {left_out} that no member has served)"
        raise TimeoutError(
            f"{arrived} matched {selection} within {timeout:g} s{unfinished}{describe_activity(timeline)}"
            + (f"\n{TEXTS[FORGOTTEN_CALLS]}" if has_forgotten else "")
        )
    if not is_in_time:
        hints.give(UNSERVED_CALL)
    # The test will check the calls' effects next, so wait for them to complete.
    calls = {id(call) for call in counted}
    running = [entry for entry in timeline if not entry.is_settled and id(entry.call) in calls]
    await timeline.wait_until(
        lambda: all(entry.is_settled or entry.is_hindered for entry in running), SETTLE_SECONDS
    )
    return counted[-1]
