"""Reads the history for watchers that are behind.

A stream's watchers take turns, and each turn builds one response.  The catch-up has its own cursor for that,
so a watcher's position moves only when the response is sent.  Watchers of different ranges skip each other's
changes (:mod:`rusd.store.watch.index`).

The work is done in slices, so that the server can do other work in between.  Each slice reads a limited
number of changes and returns a limited number of bytes.  It first checks whether a compaction has deleted
changes that the watcher still needs.

A response has up to 1000 revisions.  etcd does not limit its size, so a client that accepts only 4 MiB fails
on a large backlog.  That client must fail with rusd too, or its tests would be misleading.  So a response
ends early only if the stream runs out of buffer space, or if etcd would not have batched its revisions
(``Watcher.buffered``): those that it queues for a slow client, and those that arrive here in a snapshot.

All events from a revision go in the same response, unless the client asked for fragments.  A revision can
have a million changes, so a slice may end in the middle of one.

When a watcher reaches the current revision, it becomes live before any other task runs.
"""

from collections.abc import Callable
from itertools import islice
from typing import TYPE_CHECKING, Final  # noqa: TID251

from rusd.store.watch.encoding import Message, control_response
from rusd.store.watch.index import Position
from rusd.store.watch.responder import Responder, UnfinishedResponse
from rusd.store.watch.watcher import Watcher, WatcherState

if TYPE_CHECKING:
    from rusd.store.watch.hub import WatchHub

TURN_STEPS: Final = 8
"""The fixed cost of a watcher's turn, in addition to the cost of its events."""


class CatchUp:
    """Replays the history for a stream's lagging watchers.

    ``responder`` turns changes into messages.  ``header(revision)`` returns the encoded header field.
    """

    __slots__ = ("_cursors", "_header", "_hub", "_responder", "_response", "steps")

    def __init__(self, hub: WatchHub, responder: Responder, header: Callable[[int], bytes]) -> None:
        self.steps = 0
        """The amount of work done by the last call to :meth:`step`."""
        self._hub = hub
        self._responder = responder
        self._header = header
        self._cursors: dict[Watcher, Position] = {}  # where to read next; it is the first watcher's turn
        self._response: UnfinishedResponse | None = None  # for that watcher

    def __len__(self) -> int:
        return len(self._cursors)

    @property
    def held(self) -> int:
        """The size of the unfinished response, in bytes."""
        return 0 if self._response is None else self._response.size

    def add(self, watcher: Watcher, revision: int) -> None:
        """Add a watcher that has no unsent events before ``revision``."""
        watcher.state = WatcherState.CATCHING_UP
        self._cursors[watcher] = revision, 0

    def remove(self, watcher: Watcher) -> None:
        """Remove ``watcher`` and drop its unfinished response."""
        if self._response is not None and self._response.watcher is watcher:
            self._response = None
        del self._cursors[watcher]

    def step(self, messages: list[Message], budget: int, room: int) -> bool:
        """Read one slice of the history, and append about ``budget`` bytes of responses to ``messages``.

        Even if there are none, there may be more to read.  A large response ends early once it has ``room``
        bytes.  Watchers that have caught up or are overtaken are removed.  Returns whether any was overtaken.
        """
        hub, current = self._hub, self._hub.current_revision
        self.steps, has_overtaken = 0, False
        for watcher in list(islice(self._cursors, hub.sizes.leaving_at_once)):
            if self._end_if_overtaken(watcher, messages):
                has_overtaken = True
                continue
            response = self._response = self._response or self._responder.begin(watcher, 0, current)
            end = self._fill(response, max(hub.sizes.batch_bytes, 0 if watcher.buffered else room))
            if not end:
                break
            messages += self._responder.finish(response, end, current)
            budget -= response.size
            self.steps += TURN_STEPS
            watcher.buffered = max(0, watcher.buffered - response.revisions)
            self.remove(watcher)
            if end > current:
                hub.go_live(watcher)
            else:
                self.add(watcher, end)
            if self.steps >= hub.sizes.catch_up_steps or budget <= 0:
                break
        return has_overtaken

    def _end_if_overtaken(self, watcher: Watcher, messages: list[Message]) -> bool:
        """Tell the client if a compaction has removed changes that ``watcher`` needs.  Return True if so."""
        history, needed = self._hub.history, self._cursors[watcher][0]
        if needed >= history.first_whole_revision:
            return False
        first = history.first_whole_revision_of(watcher.key, watcher.range_end)
        if needed >= first:
            return False
        self.remove(watcher)
        watcher.state = WatcherState.OVERTAKEN
        # As in etcd, the header's revision is 0 and there is no reason.
        messages.append(control_response(self._header(0), watcher.id, canceled=True, compact_revision=first))
        return True

    def _fill(self, response: UnfinishedResponse, max_bytes: int) -> int:
        """Add events to ``response``.  Return the revision before which it ends, or 0 if it is incomplete."""
        hub, watcher, limit = self._hub, response.watcher, self._hub.sizes.catch_up_steps
        while True:
            end = response.waiting_revision or self._cursors[watcher][0]
            if end > hub.current_revision or (end > response.last and response.is_full(max_bytes)):
                return end
            if self.steps >= limit:
                return 0
            if response.waiting_revision:
                self.steps += response.encode(limit - self.steps, max_bytes)
            else:
                found, self._cursors[watcher], steps = hub.index.find(
                    watcher, hub.history, self._cursors[watcher]
                )
                response.feed(found)
                self.steps += steps

    def check(self) -> None:
        """Check the invariants.  Raises :class:`AssertionError`."""
        for watcher, cursor in self._cursors.items():
            assert watcher.state is WatcherState.CATCHING_UP, "a watcher has two sources"
            assert cursor[0] >= watcher.next, "the catch-up would repeat events"
        if self._response is not None:
            assert self._response.watcher is next(iter(self._cursors)), "a response without its watcher"
