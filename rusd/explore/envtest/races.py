"""Delays a controller's write until just before the test updates the same object.

The test then gets 409 Conflict, unless it waited for that write.  Only real writes are used; none is
fabricated.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import attrs
import trio


@attrs.frozen
class _SlowWrite:
    may_land: trio.Event = attrs.Factory(trio.Event)
    has_landed: trio.Event = attrs.Factory(trio.Event)


class Races:
    """Tracks the controller's writes that are being held until a competing write to the same key arrives."""

    def __init__(self) -> None:
        self._slow: dict[str, _SlowWrite] = {}

    @asynccontextmanager
    async def just_before_rival(
        self, key: str, test_resumed: trio.Event, seconds: float
    ) -> AsyncIterator[None]:
        """Wait for a competing write to ``key``, and hold that write back until the ``with`` block ends.

        If none arrives within ``seconds`` after the test resumes, enter the block anyway.
        """
        slow = self._slow[key] = _SlowWrite()

        async def give_up() -> None:
            await test_resumed.wait()
            await trio.sleep(seconds)
            slow.may_land.set()

        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(give_up)
                await slow.may_land.wait()
                nursery.cancel_scope.cancel()
            yield
        finally:
            del self._slow[key]
            slow.has_landed.set()

    async def let_land_first(self, key: str) -> None:
        """Release any held write to ``key``, and wait until it has been applied."""
        while slow := self._slow.get(key):
            slow.may_land.set()
            await slow.has_landed.wait()
