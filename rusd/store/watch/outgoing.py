"""Sends a stream's deliveries for one or more publications, over as many time slices as they need.

The changes come from the publications, not from the history.  So a compaction doesn't cancel the watchers,
and doesn't wait for them.
"""

from collections.abc import Sequence

from rusd.store.watch.encoding import Message, message_size
from rusd.store.watch.index import Block
from rusd.store.watch.publication import Delivery, Publication
from rusd.store.watch.responder import Responder, UnfinishedResponse


class Outgoing:
    """The ``deliveries`` of ``publications`` that a stream has begun to send.

    The stream keeps the publications until all deliveries are sent, so they count against the hub's limits.
    """

    __slots__ = ("_response", "_unread", "_unsent", "publications", "revision")

    def __init__(self, publications: list[Publication], deliveries: Sequence[Delivery]) -> None:
        self.publications = publications
        self.revision = publications[-1].revision
        self._unsent = list(reversed(deliveries))  # the next one is last
        self._response: UnfinishedResponse | None = None  # for that delivery
        self._unread: list[Block] = []  # where that response has yet to look for changes; the next is last

    @property
    def is_sent(self) -> bool:
        """Whether all events have been taken."""
        return not self._unsent

    @property
    def held(self) -> int:
        """The size of the unfinished response, in bytes."""
        return 0 if self._response is None else self._response.size

    def take(
        self, responder: Responder, messages: list[Message], budget: int, max_steps: int
    ) -> tuple[int, int]:
        """Append about ``budget`` bytes of responses to ``messages``.  Return their size and the steps."""
        unsent, spent, steps = self._unsent, 0, 0
        is_shared = self.publications[0].count > 1
        while unsent and spent < budget and steps < max_steps:
            watcher, changes, follows = unsent[-1]
            if not watcher.needs(self.revision):
                self._response = None
                unsent.pop()
            elif len(changes) == 1:
                message = responder.single(watcher, changes[0], follows, is_shared)
                messages.append(message)
                spent += message_size(message)
                unsent.pop()
            else:
                response = self._response or self._begin(responder, unsent[-1])
                steps += self._fill(response, max_steps - steps, budget)
                if self._is_complete(response, budget):
                    self._finish(response, responder, messages)
                    spent += response.size
        return spent, steps

    def _begin(self, responder: Responder, delivery: Delivery) -> UnfinishedResponse:
        watcher, changes, follows = delivery
        self._response = responder.begin(watcher, follows, self.revision)
        self._response.feed(changes)
        first = self.publications[0]
        self._unread = [] if changes else list(reversed(first.blocks[first.spans.get(watcher, slice(None))]))
        return self._response

    def _fill(self, response: UnfinishedResponse, max_steps: int, budget: int) -> int:
        if response.waiting_revision:
            return response.encode(max_steps, budget)
        changes, steps = self._unread.pop().select(response.watcher)
        response.feed(changes)
        return steps

    def _is_complete(self, response: UnfinishedResponse, budget: int) -> bool:
        """Return whether ``response`` has all changes of its delivery, or is full between two revisions."""
        if response.waiting_revision:
            return response.waiting_revision > response.last and response.is_full(budget)
        return not self._unread

    def _finish(self, response: UnfinishedResponse, responder: Responder, messages: list[Message]) -> None:
        revision = response.last or self.revision
        messages += responder.finish(response, revision + 1, revision)
        self._response = None
        self._unsent.pop()
        if response.waiting_revision:
            self._unsent.append((response.watcher, response.left_over(), revision))
