"""Waits for a client's calls, so that tests don't have to sleep.

A call counts once it has succeeded (:attr:`SeenCall.has_succeeded`).  If a failed attempt counted, a test
that waits for the retry would pass for a program that never retries.  For the same reason, a wait
that is repeated after a fault doesn't count the calls before that fault.
"""

from collections.abc import Callable, Collection
from operator import attrgetter

from rusd.base.values import frozen
from rusd.base.words import counted
from rusd.control.arguments import check_flag
from rusd.control.calls import FORGOTTEN, CallLog, InconclusiveError, SeenCall
from rusd.control.entries import Entry
from rusd.control.hints import FORGOTTEN_CALLS, Hints
from rusd.control.holds import check_wait, describe_activity
from rusd.control.methods import WATCH
from rusd.control.selection import Selection
from rusd.control.timeline import Timeline
lazy from rusd.control.describing import as_lines

_SETTLE_SECONDS = 1.0
"""How long a call that counts on arrival gets to complete.  Without a leader, it can take much longer."""

_SHOWN_CALLS = 5


@frozen
class Repetition:
    """A wait that repeats an earlier one after ``fault``.  Older calls count only if in ``kept``."""

    fault: Entry
    kept: Collection[int]


class _Arrivals:
    """Sorts the calls in ``log`` that match ``selection`` by their outcome.

    Calls that were served up to the number ``since`` are too old, unless their number is in ``kept``.  With
    ``on_arrival``, every call counts, whatever its outcome.
    """

    def __init__(
        self, log: CallLog, selection: Selection, since: int, kept: Collection[int], *, on_arrival: bool
    ) -> None:
        self._log = log
        self._selection = selection
        self._since = since
        self._kept = kept
        self._on_arrival = on_arrival
        self._checked_until = 0
        # By number, because a call that was cleared during a pause is listed again.
        self.counted: dict[int, SeenCall] = {}
        self.pending: dict[int, SeenCall] = {}
        self.failed: set[int] = set()

    def update(self) -> int:
        """Sort the new and the pending calls, and return how many count."""
        new, self._checked_until = self._log.after(self._checked_until), self._log.total
        self.pending |= {call.number: call for call in new if self._is_selected(call)}
        decided = [
            call for call in self.pending.values() if self._on_arrival or call.has_succeeded is not None
        ]
        for call in sorted(decided, key=attrgetter("number" if self._on_arrival else "served_number")):
            del self.pending[call.number]
            if self._on_arrival or call.has_succeeded:
                self.counted[call.number] = call
            else:
                self.failed.add(call.number)
        return len(self.counted)

    def _is_selected(self, call: SeenCall) -> bool:
        may_be_served_now = not self._on_arrival and not call.served_number and call.has_succeeded is None
        is_old = max(call.number, call.served_number) <= self._since and call.number not in self._kept
        if is_old and not may_be_served_now:
            return False
        # On a watch stream, only a request for a new watch counts.
        return self._selection.matches(call) and (call != WATCH or bool(call.access.reads))

    def may_match_unread(self, entry: Entry) -> bool:
        """Return whether ``entry`` failed before its request was read, and may have been a selected call."""
        is_unread = entry.lacks_request and entry.id not in self.counted
        return (
            is_unread
            and entry.call in self._selection.methods
            and self._selection.client in (None, entry.client)
        )


async def wait_for_call(
    log: CallLog,
    timeline: Timeline,
    hints: Hints,
    selection: Selection,
    blind_spot: Callable[[], str],
    *,
    count: int,
    timeout: float,
    unserved: bool = False,
    repetition: Repetition | None = None,
) -> SeenCall:
    """Wait until ``count`` matching calls have succeeded, and return the last one.

    With ``unserved``, every call counts when it arrives.  ``blind_spot`` returns why calls can't arrive now.

    Raises :class:`TimeoutError` only if the program has certainly made too few such calls, because tests use
    that error to check for a forbidden call.  Otherwise raises :class:`InconclusiveError`.
    """
    check_wait(timeout, count)
    check_flag("unserved", unserved)
    since, kept = (repetition.fault.number, repetition.kept) if repetition else (timeline.test_began, ())
    arrivals = _Arrivals(log, selection, since, kept, on_arrival=unserved)
    needed, unseen = selection.skip + count, blind_spot()
    if await timeline.wait_until(lambda: arrivals.update() >= needed, timeout):
        calls = list(arrivals.counted.values())[selection.skip : needed]
        if unserved:
            await _wait_until_settled(timeline, calls)
        return calls[-1]

    found = max(0, len(arrivals.counted) - selection.skip)
    too_few = f"only {found} of {count} calls" if found else "no call"
    unread = (entry.id for entry in timeline if arrivals.may_match_unread(entry) and entry.id > since)
    within = f"within {timeout:g} s"
    if repetition:
        within += (
            f" (this wait repeats an earlier one, so it counts open watches and only the calls after "
            f"[{repetition.fault.text}]; remove it if the program need not call again)"
        )
    if others := {
        each for each in (*arrivals.failed, *arrivals.pending, *unread) if each > timeline.test_began
    }:
        shown = [entry for entry in timeline if entry.kind == "call" and entry.id in others][-_SHOWN_CALLS:]
        raise InconclusiveError(
            f"{too_few} succeeded for {selection} {within}, and {counted(len(others), 'call')} "
            "failed or had no response yet. The program may not have recovered. Only if the test means "
            "to wait for such a call, pass unserved=True. To check that there is no retry, also raise the "
            "count by one. The latest ones:\n" + "\n".join(as_lines(shown))
        )
    if selection.may_match_forgotten(log) and not hints.is_ignored(FORGOTTEN_CALLS):
        raise InconclusiveError(f"cannot tell whether there were enough calls of {selection}: {FORGOTTEN}")
    if unseen := unseen or blind_spot():
        raise InconclusiveError(
            f"{too_few} matched {selection} {within}, but calls {unseen} can't be seen. To check "
            f"that a client makes no call, first let it reach a server{describe_activity(timeline)}"
        )
    raise TimeoutError(f"{too_few} matched {selection} {within}{describe_activity(timeline)}")


async def _wait_until_settled(timeline: Timeline, calls: list[SeenCall]) -> None:
    """Wait briefly for the calls that nothing holds up, because the test will check their effects next."""
    numbers = {call.number for call in calls}
    running = [entry for entry in timeline if not entry.is_settled and entry.id in numbers]
    await timeline.wait_until(
        lambda: all(entry.is_settled or entry.is_hindered for entry in running), _SETTLE_SECONDS
    )
