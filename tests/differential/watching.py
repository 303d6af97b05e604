"""Create, follow and cancel the watchers of a differential run on both servers, and compare them.

Servers send events from background work.  If a run didn't wait for that work, its result would depend on
timing: a watcher that is still reading history when that history is compacted may or may not be cancelled.
:meth:`Watching.settle` and :meth:`Watching.catch_up` do the waiting.
"""

import contextlib
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from etcdpb import rpc_pb2
from tests.differential.pair import DifferenceError, ServerPair, Side
from tests.differential.steps import FROM_KEY
from tests.differential.watchers import Log, RecordedStream, Watcher, summary
from tests.support.client import Answer

SETTLE_SECONDS = 60.0
PROGRESS_RETRY_SECONDS = 0.3
PROGRESS_RETRIES = 50
FENCE_KEY = b"\xfe only fences watch this"


class Watching:
    """All watchers of a run."""

    def __init__(self, pair: ServerPair) -> None:
        self._pair = pair
        self._watchers: list[Watcher] = []
        self._oracle_read = 0
        self._catching_up: set[int] = set()

    # -- steps ----------------------------------------------------------------

    def create(self, stream: int, request: rpc_pb2.WatchCreateRequest) -> None:
        """Create a watcher on both servers and compare the first responses."""
        view = self._pair.view
        if 0 < request.start_revision <= view.compacted:
            self._pair.finish_removal()
        reference, actual = (side.streams[stream].create_logged(request) for side in self._pair.sides)
        self._pair.compare("Watch, created", request, _answer(reference.created), _answer(actual.created))
        if reference.created.canceled or actual.created.canceled:
            return
        first = request.start_revision or view.revision + 1
        watcher = Watcher(stream, request, reference, actual, first, view.compacted)
        if not watcher.overtaken:
            watcher.expected = [event for event in self._oracle_events() if watcher.wants(event)]
            if request.start_revision <= view.revision:
                self._catching_up.add(stream)
        self._watchers.append(watcher)

    def cancel(self, stream: int, watch_id: int) -> None:
        """Cancel a watcher.  Servers don't respond if no watcher has the id."""
        self.settle()
        streams = [side.streams[stream] for side in self._pair.sides]
        known = all(one.is_open(watch_id) for one in streams)
        stray_counts = [len(one.stray) for one in streams]
        for one in streams:
            one.cancel(watch_id)
        for watcher in self._watchers:
            if watcher.stream != stream or watcher.watch_id != watch_id or watcher.released:
                continue
            watcher.released = True
            if known and not watcher.ended:
                self._wait_for_end(watcher, "a cancelled response")
            elif watcher.overtaken:
                # A compaction already cancelled it, and the server reports that a second time.
                for one, count in zip(streams, stray_counts, strict=True):
                    one.wait(partial(_longer, one.stray, count), "a second end")

    def progress(self, stream: int) -> None:
        """Ask both servers for the progress of a stream, which they may leave unanswered."""
        self.settle()
        # A watcher that a compaction cancelled blocks the response until it is released.
        mine = [watcher for watcher in self._watchers if watcher.stream == stream]
        still_open = [watcher for watcher in mine if not watcher.ended]
        blocked = any(watcher.overtaken and not watcher.released for watcher in mine)
        revision = self._pair.view.revision
        reached = all(watcher.request.start_revision <= revision for watcher in still_open)
        if still_open and reached and not blocked:
            self._pair.both("Watch, progress", None, lambda side: _ask_progress(side.streams[stream]))
        else:
            in_vain = "Watch, progress in vain"
            self._pair.both(in_vain, None, lambda side: _ask_progress_once(side.streams[stream]))

    # -- waiting --------------------------------------------------------------

    def settle(self) -> None:
        """Wait until every watcher has received every event up to the current revision."""
        for watcher in self._watchers:
            if watcher.overtaken and not watcher.ended:
                self._wait_for_end(watcher, "the end of a watcher that starts in the compacted past")
        news = self._oracle_events()[self._oracle_read :]
        self._oracle_read += len(news)
        for watcher in self._watchers:
            if watcher.ended:
                continue
            known = watcher.expected[-1].kv.mod_revision if watcher.expected else 0
            watcher.expected += [e for e in news if e.kv.mod_revision > known and watcher.wants(e)]
            for side, log in self._logs(watcher):
                self._wait(side, watcher, log, partial(log.holds, len(watcher.expected)), "events")

    def catch_up(self) -> None:
        """Wait until the watchers that read history have caught up, so that a compaction can't cancel them.

        A watcher that finds no event gives no sign when it has caught up.  But servers handle such watchers
        together or in order.  So this creates one more on each of their streams, which is certain to get an
        event.  When that event arrives, the others have caught up too.
        """
        view = self._pair.view
        if view.revision <= max(view.compacted, 1):
            return
        everything = rpc_pb2.WatchCreateRequest(key=FROM_KEY, range_end=FROM_KEY)
        everything.start_revision = view.revision
        numbers = sorted(self._catching_up)
        self._catching_up.clear()
        streams = [side.streams[number] for side in self._pair.sides for number in numbers]
        for stream, log in [(stream, stream.create_logged(everything)) for stream in streams]:
            stream.wait(partial(log.holds, 1), "an event from history", SETTLE_SECONDS)
            stream.cancel(log.created.watch_id)
            stream.wait(partial(log.has_ended), "the end of a watcher")

    def _oracle_events(self) -> Sequence[Any]:
        """Return all events so far, once both oracles have reached the current revision."""
        revision = self._pair.view.revision
        for side in self._pair.sides:
            try:
                side.oracle_stream.wait(
                    partial(side.oracle.is_at, revision), f"revision {revision} at the oracle", SETTLE_SECONDS
                )
            except TimeoutError as error:
                reached = side.oracle.last_revision
                raise DifferenceError(f"{side.name}: {error}; it is at {reached}") from error
        return self._pair.reference.oracle.events

    def _wait_for_end(self, watcher: Watcher, what: str) -> None:
        for side, log in self._logs(watcher):
            self._wait(side, watcher, log, log.has_ended, what)
        watcher.ended = True
        reference, actual = (_answer(log.ending) for _, log in self._logs(watcher))
        self._pair.compare("Watch, ended", watcher.request, reference, actual)

    def _wait(self, side: Side, watcher: Watcher, log: Log, condition: Callable[[], bool], what: str) -> None:
        try:
            side.streams[watcher.stream].wait(condition, what, SETTLE_SECONDS)
        except TimeoutError as error:
            raise DifferenceError(
                f"{side.name}, {watcher.describe()}: {error}\n{_expected_and_got(watcher, log)}"
            ) from error

    # -- comparing ------------------------------------------------------------

    def check(self) -> None:
        """Compare the whole log of each watcher with the other server's and with the oracle."""
        self.settle()
        reference, actual = (side.oracle for side in self._pair.sides)
        self._pair.compare("Watch, events of the oracle", None, _events(reference), _events(actual))
        for watcher in self._watchers:
            for side, log in self._logs(watcher):
                faults = list(log.faults)
                if [summary(event) for event in log.events] != _expected(watcher):
                    faults.append(_expected_and_got(watcher, log))
                if faults:
                    raise DifferenceError(f"{side.name}, {watcher.describe()}: " + "; ".join(faults))
            what = f"Watch, events of {watcher.describe()}"
            pair = _events(watcher.reference), _events(watcher.actual)
            self._pair.compare(what, watcher.request, *pair)
        for number, stream in enumerate(self._pair.reference.streams):
            other = self._pair.actual.streams[number]
            for one in (stream, other):
                _ask_progress_once(one)
            if stream.stray != other.stray:
                raise DifferenceError(f"responses for no watcher: {stream.stray} and {other.stray}")

    def _logs(self, watcher: Watcher) -> list[tuple[Side, Log]]:
        return list(zip(self._pair.sides, (watcher.reference, watcher.actual), strict=True))


def _expected(watcher: Watcher) -> list[tuple[str, bytes, int]]:
    """Return the events that both servers must have sent to a watcher."""
    return [summary(event) for event in watcher.expected]


def _expected_and_got(watcher: Watcher, log: Log) -> str:
    return f"expected {_expected(watcher)}\ngot      {[summary(event) for event in log.events]}"


def _ask_progress(stream: RecordedStream) -> Answer:
    """Request progress until the server responds.

    A server doesn't respond before its watchers are synced, which is shortly after their last old event.
    """
    count = len(stream.progress_responses)
    for _ in range(PROGRESS_RETRIES):
        stream.progress()
        with contextlib.suppress(TimeoutError):
            stream.wait(
                partial(_longer, stream.progress_responses, count), "progress", PROGRESS_RETRY_SECONDS
            )
            return _answer(stream.progress_responses[-1])
    return Answer("silence", "")


def _ask_progress_once(stream: RecordedStream) -> Answer:
    """Request progress once.  Then create and cancel a watcher, whose responses follow any progress."""
    count = len(stream.progress_responses)
    stream.progress()
    fence = stream.create_logged(rpc_pb2.WatchCreateRequest(key=FENCE_KEY))
    stream.cancel(fence.created.watch_id)
    stream.wait(fence.has_ended, "the end of the fence")
    answers = stream.progress_responses[count:]
    return _answer(answers[-1]) if answers else Answer("silence", "")


def _longer(values: Sequence[object], count: int) -> bool:
    return len(values) > count


def _answer(message: object) -> Answer:
    return Answer("OK", "", message)


def _events(log: Log) -> Answer:
    return _answer(rpc_pb2.WatchResponse(events=log.events))
