"""Limits how many large responses a connection sends at a time, because each buffers one part.

A proxy carries the calls of many clients on one connection.  If one client stops reading, its responses would
keep all slots.  So a response loses its slot if its own stream is stalled while the connection could send.
On a slow link, the responses keep their slots, because starting more of them would only take memory.
"""

from typing import Final

import trio

from rusd.base.tasks.signal import Signal
from rusd.environment import Clock
from rusd.rpc.grpc.budget import Budget
from rusd.rpc.grpc.deadlines import Deadlines
from rusd.rpc.grpc.server_call import ServerCall
from rusd.rpc.http2 import Sender

_PATIENCE_SECONDS: Final = 1.0
"""Stalled responses lose their slots if a call is waiting, and no response has begun for this long."""

_REPEATED_PATIENCE_SECONDS: Final = 0.1
"""The same if the previous responses stalled too, because a client can stop with a thousand open calls."""


class ResponseSlots:
    """One connection's ``count`` slots, which calls get in FIFO order.

    No response loses its slot while all connections together use half of the ``budget``, because the budget
    would soon close a connection for all of its clients.
    """

    def __init__(self, count: int, budget: Budget, clock: Clock, deadlines: Deadlines) -> None:
        self._count, self._budget, self._clock, self._deadlines = count, budget, clock, deadlines
        self._holders: set[int] = set()  # stream ids
        self._queue = trio.Lock()
        self._changed = Signal()
        self._patience = _PATIENCE_SECONDS
        self._waiting_since = 0.0

    async def acquire(self, call: ServerCall) -> None:
        """Wait until ``call`` has a slot."""
        async with self._queue:
            while len(self._holders) >= self._count:
                due = self._waiting_since + self._patience
                if self._clock.monotonic() >= due:
                    self._drop_stalled(call.connection.sender)
                    continue
                timer = self._deadlines.add(due, self._changed.set)
                try:
                    await self._changed.wait()
                finally:
                    self._deadlines.cancel(timer)
            self._holders.add(call.stream_id)
            self._waiting_since = self._clock.monotonic()
        if not self._queue.locked():  # no further call is waiting
            self._patience = _PATIENCE_SECONDS

    def _drop_stalled(self, sender: Sender) -> None:
        if not self._budget.exceeds(self._budget.limit // 2):
            self._holders = {holder for holder in self._holders if not sender.is_stalled(holder)}
        self._patience = _REPEATED_PATIENCE_SECONDS if len(self._holders) < self._count else _PATIENCE_SECONDS
        self._waiting_since = self._clock.monotonic()

    def release(self, call: ServerCall) -> None:
        """Free the slot of ``call``, unless it has lost it."""
        self._holders.discard(call.stream_id)
        self._changed.set()
