"""Implements ``wait_for_call``, which blocks a test until its clients have made certain calls."""

from __future__ import annotations

from rusd.control.calls import CallLog, SeenCall
from rusd.control.hints import FORGOTTEN_CALLS, TEXTS, Hints
from rusd.control.holds import check_wait, describe_activity
from rusd.control.methods import WATCH
from rusd.control.selection import Selection
from rusd.control.timeline import Timeline

SETTLE_SECONDS = 1.0
"""The maximum time to wait for a call to complete after it arrives.

The wait is limited because a call can take much longer when there is no leader.
"""


class _Arrivals:
    """Collects the calls in ``log`` that match ``selection``.

    Calls with a sequence number up to ``since`` are ignored.  The scan is incremental, so each call is
    checked only once.
    """

    def __init__(self, log: CallLog, selection: Selection, since: int) -> None:
        self._since = since
        self._log = log
        self._selection = selection
        self._checked_until = 0
        self._to_skip = selection.skip
        self.without_watch: list[SeenCall] = []
        """Watch requests whose watch has not been created."""
        self.counted: list[SeenCall] = []

    def reach(self, count: int) -> bool:
        """Return whether ``count`` calls have arrived.  A watch request counts once the watch exists."""
        new, self._checked_until = self._log.after(self._checked_until), self._log.total
        new = [call for call in new if call.number > self._since]
        candidates, self.without_watch = [*self.without_watch, *filter(self._selection.matches, new)], []
        for call in candidates:
            if call == WATCH and not call.has_watch:
                if call.access.reads:  # a create request, not a cancel or progress request
                    self.without_watch.append(call)
            elif self._to_skip:
                self._to_skip -= 1
            else:
                self.counted.append(call)
        return len(self.counted) >= count


async def wait_for_call(
    log: CallLog, timeline: Timeline, hints: Hints, selection: Selection, *, count: int, timeout: float
) -> SeenCall:
    """Wait until ``count`` matching calls have arrived, and return the last one.

    Raises :class:`TimeoutError` after ``timeout`` seconds.
    """
    check_wait(timeout, count)
    arrivals = _Arrivals(log, selection, timeline.test_began)
    if has_forgotten := selection.may_match_forgotten(log, timeline.test_began):
        hints.give(FORGOTTEN_CALLS)
    if not await timeline.wait_until(lambda: arrivals.reach(count), timeout):
        arrived = f"only {len(arrivals.counted)} of {count} calls" if arrivals.counted else "no call"
        unfinished = " (a watch was requested, but not created)" if arrivals.without_watch else ""
        raise TimeoutError(
            f"{arrived} matched {selection} within {timeout:g} s{unfinished}{describe_activity(timeline)}"
            + (f"\n{TEXTS[FORGOTTEN_CALLS]}" if has_forgotten else "")
        )
    # The test will check the calls' effects next, so wait for them to complete.
    calls = {id(call) for call in arrivals.counted[:count]}
    running = [entry for entry in timeline if not entry.is_settled and id(entry.call) in calls]
    await timeline.wait_until(
        lambda: all(entry.is_settled or entry.is_hindered for entry in running), SETTLE_SECONDS
    )
    return arrivals.counted[count - 1]
