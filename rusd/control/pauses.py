"""The calls that reach a paused member.  It reads and records them, but serves them only when it resumes."""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterable, Iterator

import trio

from rusd.control.calls import show
from rusd.control.timeline import Entry, Timeline

_SHOWN_CALLS = 3


class PausedCalls:
    """The calls that wait at ``member``.  ``count_connections`` returns how many each client has opened.

    With ``max_calls`` calls or ``max_bytes`` of requests, the member must leave the rest in its sockets.
    """

    def __init__(
        self,
        member: str,
        timeline: Timeline,
        count_connections: Callable[[], Counter[str]],
        *,
        max_calls: int = 5000,
        max_bytes: int = 32 << 20,
    ) -> None:
        self._is_paused = False
        self._draining = trio.CancelScope()
        self._member = member
        self._timeline = timeline
        self._count_connections = count_connections
        self._max_calls = max_calls
        self._max_bytes = max_bytes
        self._queue: deque[tuple[Entry | None, Callable[[], None]]] = deque()
        self._bytes = 0
        self._connections_before: Counter[str] = Counter()

    @property
    def is_active(self) -> bool:
        """Whether a new call must wait, for the end of the pause or for the calls that are ahead of it."""
        return self._is_paused or bool(self._queue)

    def has_room(self) -> bool:
        """Return whether the member is paused, and can take another call."""
        return self._is_paused and len(self._queue) < self._max_calls and self._bytes < self._max_bytes

    def begin(self) -> None:
        """Make new calls wait."""
        if not self._is_paused:
            self._is_paused, self._connections_before = True, self._count_connections()
            self._draining.cancel()

    def add(self, entry: Entry, resume: Callable[[], None]) -> None:
        """Keep a call until the pause ends, and then call ``resume``, which must not raise."""
        entry.is_paused = entry.was_paused = entry.is_hindered = self._is_paused
        self._queue.append((entry, resume))
        self._bytes += entry.size

    def defer(self, action: Callable[[], None]) -> None:
        """Run ``action`` after the pause, or now if there is none."""
        if self.is_active:
            self._queue.append((None, action))
        else:
            action()

    def end(self, nursery: trio.Nursery) -> None:
        """Start a task that resumes the calls in the order of their arrival."""
        if self._is_paused:
            self._is_paused, self._draining = False, trio.CancelScope()
            for entry in self._entries():
                entry.is_paused = entry.is_hindered = False
            nursery.start_soon(self._drain, self._draining, name="resume paused calls")

    async def wait_resumed(self) -> None:
        """Wait until the calls from the pause have been resumed, so that a later fault can't hit them."""
        while not self._is_paused and self._queue and _is_from_pause(self._queue[0][0]):
            await trio.lowlevel.checkpoint()
        await _let_tasks_run()

    def drop(self) -> None:
        """End the pause and its calls, because the member is killed."""
        for entry in self._entries():
            entry.is_paused = False
            self._timeline.finish(entry)
        self._queue.clear()
        self._is_paused, self._bytes = False, 0

    def _entries(self) -> list[Entry]:
        return [entry for entry, _ in self._queue if entry is not None]

    async def _drain(self, scope: trio.CancelScope) -> None:
        with scope:
            await _let_tasks_run()  # a write would be lost on a peer's connection that has timed out
            while self._queue and not scope.cancel_called:
                entry, resume = self._queue.popleft()
                if entry is not None:
                    self._bytes -= entry.size
                    if entry.was_paused and not entry.is_done:
                        self._timeline.add(entry)
                resume()
                # A put must not overtake a watch request.  Newer calls don't wait, so that the queue ends.
                if entry is not None and entry.was_paused:
                    await _let_tasks_run()

    def describe(self, watches: Iterable[Entry]) -> Iterator[str]:
        """Yield a line for each waiting client.  Its calls or ``watches`` may be older than the pause."""
        from rusd.control.describing import describe_request

        if not self._is_paused:
            return
        where = f"{self._member or 'the server'}, which is paused"
        calls_in_order = dict.fromkeys((*self._timeline, *self._entries()))  # the timeline forgets old calls
        unfinished = [each for each in calls_in_order if not (each.is_done or each.gave_up)]
        by_client: defaultdict[str, list[Entry]] = defaultdict(list)
        for entry in (*unfinished, *watches):
            if entry.kind == "call" and entry.member == self._member:
                by_client[entry.client].append(entry)
        for client, entries in by_client.items():
            calls = [describe_request(each) for each in entries[:_SHOWN_CALLS]]
            if len(entries) > _SHOWN_CALLS:
                calls.append(f"{len(entries) - _SHOWN_CALLS} more")
            yield f"{_name(client)} is waiting for {where}: {'; '.join(calls)}"
        # With TLS or gRPC, a new connection carries no call until the server has responded.
        connected = self._count_connections() - self._connections_before
        for client in sorted(connected.keys() - {each.client for each in self._entries()}):
            yield f"{_name(client)} has tried to connect to {where}"


async def _let_tasks_run() -> None:
    """Yield for long enough that a message can pass through a few tasks."""
    for _ in range(8):
        await trio.lowlevel.checkpoint()


def _is_from_pause(entry: Entry | None) -> bool:
    return entry is None or entry.was_paused


def _name(client: str) -> str:
    return show(client.encode()) if client else "a client"
