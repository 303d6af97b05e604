"""Merges a slow stream's unsent revisions into fewer responses.  Watches are correct without this module.

A watcher that keeps up gets each revision in its own response.  But many programs do some work per response,
so in a burst they would fall further and further behind.  etcd queues 128 responses for a stream, and batches
the events that follow.  rusd starts batching at the same point.

The events come from the stream's pending publications, not from the history.  So batching never puts a
watcher at risk of being cancelled by a compaction.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

from rusd.store.watch.encoding import Event, Message
from rusd.store.watch.publication import Delivery, ProgressMark, Publication
from rusd.store.watch.watcher import Watcher, WatcherState

if TYPE_CHECKING:
    from rusd.base.sizes import Sizes
    from rusd.store.watch.history import History
    from rusd.store.watch.responder import Responder
    from rusd.store.watch.stream import WatchStream

_DELIVERIES_PER_STEP: Final = 8
"""How many deliveries can be collected or joined for the cost of one step.

``Sizes.catch_up_steps`` is the number of steps allowed per slice.
"""


def overdue_publications(
    stream: WatchStream, pending: Sequence[Publication | ProgressMark], sizes: Sizes, *, has_stalled: bool
) -> list[Publication]:
    """Return the oldest pending publications to merge into a batch, or none if the stream is keeping up.

    A stream is behind if more than ``queued_responses`` responses are waiting, with two exceptions.  The
    largest revision doesn't count, because one write may match any number of watchers.  And the first
    response of each revision counts only if ``has_stalled`` is true, because the server applies many writes
    in one step.

    A batch ends at a progress response, which must not overtake events or be overtaken by them.  It also ends
    at a large revision, because that is encoded in slices.
    """
    publications: list[Publication] = []
    total = largest = 0
    for item in pending:
        if isinstance(item, ProgressMark) or item.records or len(publications) == sizes.batch_revisions:
            break
        if total >= sizes.batch_deliveries and len(publications) > 1:
            break
        publications.append(item)
        count = len(item.deliveries[stream])
        total += count
        largest = max(largest, count)
    waiting = total - largest - (0 if has_stalled else len(publications) - 1)
    return publications if waiting > sizes.queued_responses else []


class Batch:
    """One stream's events from several publications, grouped by watcher.

    The publications stay pending until the whole batch is sent, so it counts against the hub's memory limit.
    """

    __slots__ = ("_last_revision", "_unsent", "publications", "steps")

    def __init__(self, stream: WatchStream, publications: list[Publication]) -> None:
        self.publications = publications
        self._last_revision = publications[-1].revision
        by_watcher: dict[Watcher, list[Sequence[Event]]] = {}
        collected = 0
        for publication in publications:
            revision, deliveries = publication.revision, publication.deliveries[stream]
            collected += len(deliveries)
            for watcher, events in deliveries:
                if watcher.next > revision:  # the watcher already has this revision
                    continue
                revisions = by_watcher.get(watcher)
                if revisions is None:
                    by_watcher[watcher] = [events]
                else:
                    revisions.append(events)
        self._unsent = list(by_watcher.items())
        self._unsent.reverse()  # the next watcher is at the end
        self.steps = collected // _DELIVERIES_PER_STEP
        """The cost of the work done since the caller last reset this counter, in steps."""

    @property
    def is_sent(self) -> bool:
        """Whether all events have been taken."""
        return not self._unsent

    def take(
        self,
        messages: list[Message],
        budget: int,
        responder: Responder,
        history: History,
        header: Callable[[int], bytes],
    ) -> Delivery | None:
        """Append at least one response to ``messages``, up to a total of about ``budget`` bytes.

        If a watcher's next revision is too large to encode in one step, stop and return that delivery.  The
        caller must send it before calling this method again.
        """
        unsent, spent = self._unsent, 0
        while unsent and (spent < budget or not messages):
            watcher, revisions = unsent[-1]
            # A watcher may have been cancelled, or have read these revisions from the history by now.
            if watcher.state is not WatcherState.LIVE or watcher.next > self._last_revision:
                unsent.pop()
                continue
            fields: list[bytes] = []
            taken = size = 0
            for events in revisions:
                if len(events) > 1 and responder.is_large(watcher, events):
                    break
                for event in events:
                    field = event.field(history, watcher.prev_kv)
                    fields.append(field)
                    size += len(field)
                taken += 1
                if size >= budget:
                    break
            if not taken:
                too_large = revisions.pop(0)
                if not revisions:
                    unsent.pop()
                return watcher, too_large
            revision = revisions[taken - 1][0].record.mod_revision
            messages += responder.encoded(watcher, header(revision), fields)
            watcher.next = revision + 1
            spent += size
            self.steps += len(fields) // _DELIVERIES_PER_STEP
            del revisions[:taken]
            if not revisions:
                unsent.pop()
        return None
