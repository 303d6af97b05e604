"""Handles a stream's requests in batches, so that a slow handler doesn't limit their rate."""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from rusd.base.tasks.signal import Signal
from rusd.base.tasks.together import with_background
from rusd.rpc.grpc import Requests


class RequestBatches[T]:
    """Reads ``requests`` ahead while a batch is handled.  At most ``limit`` of them wait for the next one.

    Only ``extract(request)`` is kept, because a client can pad each request up to the size limit.
    """

    def __init__(self, requests: Requests, limit: int, extract: Callable[[Any], T]) -> None:
        self._extract = extract
        self._requests = requests
        self._limit = limit
        self._waiting: list[T] = []
        self._end: Exception | None = None
        self._has_more = Signal()
        self._has_room = Signal()

    async def serve(self, first: T, handle: Callable[[list[T]], Awaitable[None]]) -> None:
        """Pass ``first`` and all later requests to ``handle``, in order.

        Then raise the error that ended the requests, such as :class:`~rusd.rpc.grpc.EndOfRequests`.
        """
        try:
            await with_background(partial(self._read, first), partial(self._handle_all, handle))
        finally:
            self._end = None  # its traceback refers to this object, which would be a cycle

    async def _read(self, first: T) -> None:
        # The handler is woken only now, so that its first batch includes the requests that have arrived.
        self._waiting.append(first)
        self._has_more.set()
        try:
            while True:
                request = await self._requests.receive_rest(self._take)
                while not self._take(request):
                    await self._has_room.wait()
        except Exception as error:
            self._end = error
            self._has_more.set()

    def _take(self, request: Any) -> bool:
        if len(self._waiting) >= self._limit:
            return False
        self._waiting.append(self._extract(request))
        self._has_more.set()
        return True

    async def _handle_all(self, handle: Callable[[list[T]], Awaitable[None]]) -> None:
        while self._waiting or self._end is None:
            if self._waiting:
                batch, self._waiting = self._waiting, []
                self._has_room.set()
                await handle(batch)
            else:
                await self._has_more.wait()
        raise self._end
