"""Passes events on to listeners in batches that a web page can keep up with."""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

import attrs
import trio

from rusd.teaching.events.past import Past
from rusd.teaching.events.recorder import Event

MAX_CHANGES = 100
"""Once a batch has this many member or log changes, further changes are merged."""
MAX_MESSAGES = 200
MAX_CALLS = 60
"""The maximum numbers of messages and calls per batch.  Any more are omitted."""
MAX_BATCHES = 40
"""A listener that falls this many batches behind is reset to the current state."""


class Batch:
    """The events from one short interval.

    There are never more than about 400, however busy the cluster is: changes to the same member are merged to
    its latest state, and other events are left out and counted in :attr:`skipped`.
    """

    def __init__(self, left_out: set[int] | None = None) -> None:
        self._events: list[Event] = []
        self._counts = {"member": 0, "log": 0, "send": 0, "call": 0}
        self._members: dict[int, Event] = {}  # merged changes
        self._logs: dict[int, Event] = {}
        self.left_out = left_out or set()
        """The ids of omitted messages.  Later events about these messages are omitted too."""
        self.skipped = 0

    def add(self, event: Event) -> None:
        """Add an event, or merge it with earlier ones."""
        match event["kind"]:
            case "member" | "log" as kind:
                self._counts[kind] += 1
                if self._counts[kind] > MAX_CHANGES:
                    self._merge(event)
                    return
            case "send":
                self._counts["send"] += 1
                if self._counts["send"] > MAX_MESSAGES:
                    self.left_out.add(event["id"])
                    self.skipped += 1
                    return
            case "arrive" | "drop" if event["id"] in self.left_out:
                self.left_out.discard(event["id"])
                return
            case "call":
                self._counts["call"] += 1
                if self._counts["call"] > MAX_CALLS:
                    self.skipped += 1
                    return
        self._events.append(event)

    def _merge(self, event: Event) -> None:
        merged = self._members if event["kind"] == "member" else self._logs
        before = merged.get(event["member"])
        if before is None:
            merged[event["member"]] = dict(event)
        elif event["kind"] == "member":
            before.update(event)
        else:
            position = event["from"] - before["from"]
            if 0 <= position <= len(before["entries"]) and "base" not in event:
                before["entries"] = before["entries"][:position] + event["entries"]
                before["at"] = event["at"]
            else:
                merged[event["member"]] = dict(event)

    def events(self) -> list[Event]:
        """Return the events in chronological order."""
        if not self._members and not self._logs:
            return self._events
        merged = [*self._events, *self._logs.values(), *self._members.values()]
        merged.sort(key=_time)
        return merged


def _time(event: Event) -> float:
    at: float = event["at"]
    return at


@attrs.frozen(eq=False)
class Listener:
    """A subscription to a feed.  It receives each batch as a JSON-serializable message."""

    send: trio.MemorySendChannel[dict[str, Any]]
    receive: trio.MemoryReceiveChannel[dict[str, Any]]
    past: list[dict[str, Any]] = attrs.Factory(list)
    """Earlier messages, to be handled before those from ``receive``."""


class Feed:
    """Collects events, and gives them to all listeners.

    ``present`` returns the first message for a new listener: its ``events`` are the current state.
    ``on_listening`` is called with True before the first listener is added, and with False after the last one
    leaves.  Without listeners, events are dropped, unless there is a ``past`` to keep them.
    """

    def __init__(
        self,
        present: Callable[[], dict[str, Any]],
        on_listening: Callable[[bool], None] = lambda _: None,
        past: Past | None = None,
    ) -> None:
        self._past = past
        self._present = present
        self._on_listening = on_listening
        self._listeners: set[Listener] = set()
        self._batch = Batch()
        self._fields: dict[str, Any] = {}  # of the latest flush

    def add(self, event: Event) -> None:
        """Add an event to the current batch."""
        if self._listeners or self._past is not None:
            self._batch.add(event)

    def listen(self, *, from_start: bool = False) -> Listener:
        """Add a listener.  Call :meth:`leave` when done.

        The listener's first message is the current state, or the oldest known state if ``from_start`` is
        true.
        """
        if not self._listeners:
            self._on_listening(True)
        self.flush(self._fields)  # only to the others, because these events are older than the current state
        listener = Listener(*trio.open_memory_channel[dict[str, Any]](MAX_BATCHES))
        if from_start and self._past is not None and (parts := self._past.replay()):
            first = {"events": parts[0], "skipped": 0, "reset": True, "partial": self._past.is_partial}
            listener.past.append(self._present() | first)
            listener.past.extend({"events": part, "skipped": 0} | self._fields for part in parts[1:])
        else:
            self._reset(listener)
        self._listeners.add(listener)
        return listener

    def leave(self, listener: Listener) -> None:
        """Remove a listener."""
        self._listeners.discard(listener)
        if not self._listeners:
            self._on_listening(False)
            if self._past is None:
                self._batch = Batch()

    def flush(self, fields: dict[str, Any], *, always: bool = False) -> None:
        """Send the current batch along with ``fields``.  An empty batch is sent only if ``always`` is set."""
        self._fields = fields
        batch, self._batch = self._batch, Batch(self._batch.left_out)
        events = batch.events()
        if not events and not batch.skipped and not always:
            return
        if self._past is not None:
            self._past.add(events)
        message = {"events": events, "skipped": batch.skipped} | fields
        for listener in self._listeners:
            self._send(listener, message)

    def restart(self) -> None:
        """Forget the past, and start all listeners again from the current state."""
        self.flush(self._fields)
        if self._past is not None:
            self._past.clear()
        for listener in self._listeners:
            self._send(listener, self._present() | {"skipped": 0, "reset": True})

    def _send(self, listener: Listener, message: dict[str, Any]) -> None:
        try:
            listener.send.send_nowait(message)
        except trio.WouldBlock:
            with suppress(trio.WouldBlock):
                while True:  # the listener is too slow, so discard its backlog
                    listener.receive.receive_nowait()
            self._reset(listener)

    def _reset(self, listener: Listener) -> None:
        self._batch.left_out.clear()  # the current state includes these messages, so report their arrival
        listener.send.send_nowait(self._present() | {"skipped": 0, "reset": True, "partial": True})
