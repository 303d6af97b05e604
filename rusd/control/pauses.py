"""The calls that reach a paused member.  It reads and records them, but serves them only when it resumes."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator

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
        self.is_active = False
        self._member = member
        self._timeline = timeline
        self._count_connections = count_connections
        self._max_calls = max_calls
        self._max_bytes = max_bytes
        self._calls: dict[Entry, Callable[[], None]] = {}
        self._bytes = 0
        self._connections_before: Counter[str] = Counter()

    def has_room(self) -> bool:
        """Return whether the member is paused, and can take another call."""
        return self.is_active and len(self._calls) < self._max_calls and self._bytes < self._max_bytes

    def begin(self) -> None:
        """Make new calls wait."""
        if not self.is_active:
            self.is_active, self._connections_before = True, self._count_connections()

    def add(self, entry: Entry, resume: Callable[[], None]) -> None:
        """Keep a call until the pause ends, and then call ``resume``, which must not raise."""
        entry.is_paused = entry.was_paused = entry.is_hindered = True
        self._calls[entry] = resume
        self._bytes += entry.size

    def end(self, *, is_killed: bool = False) -> None:
        """Resume the calls in the order of their arrival, or drop them if the member is killed."""
        calls, self._calls, self._bytes, self.is_active = self._calls, {}, 0, False
        for entry, resume in calls.items():
            entry.is_paused = entry.is_hindered = False
            if is_killed:
                self._timeline.finish(entry)
            elif not entry.is_done:
                self._timeline.add(entry)
                resume()

    def describe(self, watches: Iterable[Entry]) -> Iterator[str]:
        """Yield a line for each waiting client.  Its calls or ``watches`` may be older than the pause."""
        from rusd.control.describing import describe_request

        if not self.is_active:
            return
        where = f"{self._member or 'the server'}, which is paused"
        unfinished = [each for each in self._timeline if not (each.is_done or each.gave_up)]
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
        for client in sorted(connected.keys() - {each.client for each in self._calls}):
            yield f"{_name(client)} has tried to connect to {where}"


def _name(client: str) -> str:
    return show(client.encode()) if client else "a client"
