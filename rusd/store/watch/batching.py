"""Merges a slow stream's unsent revisions into fewer responses.  Watches are correct without this module.

A watcher that keeps up gets each revision in its own response.  But many programs do some work per response,
so in a burst they would fall further and further behind.  etcd queues 128 responses for a stream, and batches
the events that follow.  rusd starts batching at the same point.  One revision never counts as falling behind,
however many watchers it has.

The events come from the stream's pending publications, not from the history.  So batching never puts a
watcher at risk of being cancelled by a compaction.
"""

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final  # noqa: TID251

from rusd.store.watch.history import Record
from rusd.store.watch.publication import Delivery, Publication
from rusd.store.watch.watcher import Watcher

if TYPE_CHECKING:
    from rusd.base.sizes import Sizes
    from rusd.store.watch.stream import WatchStream

_MERGED_PER_STEP: Final = 8
"""How many deliveries can be merged for the cost of one step."""


def overdue_publications(
    stream: WatchStream, pending: Iterable[object], sizes: Sizes, *, has_stalled: bool
) -> list[Publication]:
    """Return the oldest pending publications to merge into a batch, or none if the stream is keeping up.

    A stream is behind if more than ``queued_responses`` responses are waiting, with two exceptions.  The
    largest revision doesn't count, because one write may match any number of watchers.  And the first
    response of each revision counts only if ``has_stalled`` is true, because the server applies many writes
    in one step.

    A batch ends at a progress response, which must not overtake events or be overtaken by them.  It also ends
    at a large revision, because its watchers have yet to find their changes.  And it doesn't begin with a
    revision that fills a response by itself, because merging would only slow the stream down.
    """
    publications: list[Publication] = []
    total = largest = 0
    for item in pending:
        if not isinstance(item, Publication) or item.blocks or len(publications) == sizes.batch_revisions:
            break
        if total >= sizes.batch_deliveries and len(publications) > 1:
            break
        if not publications and item.size >= sizes.pull_bytes:
            break
        publications.append(item)
        count = len(item.deliveries[stream])
        total += count
        largest = max(largest, count)
    waiting = total - largest - (0 if has_stalled else len(publications) - 1)
    return publications if waiting > sizes.queued_responses else []


def merge(stream: WatchStream, publications: list[Publication]) -> tuple[list[Delivery], int]:
    """Return one delivery for each of the stream's watchers in ``publications``, and the cost in steps."""
    merged: list[Delivery] = []
    by_watcher: dict[Watcher, list[Record]] = {}
    count = 0
    for publication in publications:
        revision, deliveries = publication.revision, publication.deliveries[stream]
        count += len(deliveries)
        for watcher, changes, follows in deliveries:
            earlier = by_watcher.get(watcher)
            if earlier is not None and earlier[-1].mod_revision == follows:  # merging must not hide a gap
                earlier += changes
            elif watcher.next <= revision:  # otherwise the watcher already has this revision
                by_watcher[watcher] = list(changes)
                merged.append((watcher, by_watcher[watcher], follows))
    return merged, count // _MERGED_PER_STEP
