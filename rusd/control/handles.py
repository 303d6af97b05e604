"""Numeric ids for faults and checkpoints, which stand in for objects in the control API."""

from collections import OrderedDict

from rusd.control.arguments import check_seconds
from rusd.control.calls import SeenCall
from rusd.control.data import Checkpoint, Data
from rusd.control.faults import Faults
from rusd.control.holds import EventHold, Hold, end_hold
from rusd.control.outages import Power


class Handles:
    """Maps ids to the holds, delays, failures, outages and checkpoints of one server, cluster or proxy.

    ``power`` is required for "down" outages.  Methods raise :class:`ValueError` for invalid arguments.
    """

    def __init__(self, faults: Faults, data: Data, power: Power | None, max_checkpoints: int) -> None:
        self._faults = faults
        self._data = data
        self._power = power
        self._max_checkpoints = max_checkpoints
        self._checkpoints: OrderedDict[int, Checkpoint] = OrderedDict()
        self._last_checkpoint = 0
        self._last_hold = 0
        self._last_delay = 0
        self._last_failure = 0
        self._last_outage = 0

    @property
    def has_power(self) -> bool:
        """Whether the server can be killed and restarted."""
        return self._power is not None

    def add_hold(self, hold: Hold | EventHold) -> int:
        """Register a new hold, and return its id."""
        self._last_hold = hold.id
        return hold.id

    async def wait(self, hold: int, timeout: float, count: int) -> SeenCall | None:
        """Wait until a hold has caught ``count`` calls or events."""
        if hold not in self._faults.holds:
            raise ValueError(self._no_such_hold(hold))
        return await self._faults.holds[hold].wait(timeout, count)

    async def release(self, hold: int, timeout: float) -> None:
        """Release a hold, and wait for its calls.  Does nothing if it was already released."""
        check_seconds("timeout", timeout)
        if (held := self._faults.holds.get(hold)) is not None:
            await end_hold(held, timeout)
        elif not 0 < hold <= self._last_hold:
            raise ValueError(self._no_such_hold(hold))

    def _no_such_hold(self, hold: int) -> str:
        known = ", ".join(map(str, self._faults.holds)) or "none"
        return f"there is no hold {hold}; the active holds from /hold and /hold-events are: {known}"

    def add_delay(self, delay: int) -> int:
        """Register the id of a new delay, and return it."""
        self._last_delay = delay
        return delay

    async def end_delay(self, delay: int) -> None:
        """End a delay.  Does nothing if it has already ended."""
        if delay == 0:
            await self._faults.end_delays()
            return
        if not 0 < delay <= self._last_delay:
            raise ValueError(f"there is no delay {delay}; pass the id that /delay returned")
        await self._faults.end_delay(delay)

    def add_failure(self, failure: int) -> int:
        """Register the id of a new failure, and return it."""
        self._last_failure = failure
        return failure

    async def end_failure(self, failure: int) -> None:
        """End a failure.  Does nothing if it has already ended."""
        if not 0 < failure <= self._last_failure:
            raise ValueError(f"there is no failure {failure}; pass the id from /fail or /drop-answer")
        await self._faults.end_failure(failure)

    async def outage(self, kind: str, client: str | None) -> int:
        """Begin an outage, and return its id."""
        outage = await self._faults.cause_outage(kind, client, self._power, self._data.local_state)
        self._last_outage = max(self._last_outage, outage.id)
        return outage.id

    async def end_outage(self, outage: int) -> None:
        """End an outage.  Does nothing if it has already ended."""
        if outage in self._faults.outages:
            await self._faults.end_outage(self._faults.outages[outage])
        elif not 0 < outage <= self._last_outage:
            raise ValueError(f"there is no outage {outage}; pass the id that /outage returned")

    def add_checkpoint(self, checkpoint: Checkpoint) -> int:
        """Store a checkpoint, and return its id.  This may evict the least recently used one."""
        self._last_checkpoint += 1
        self._checkpoints[self._last_checkpoint] = checkpoint
        if len(self._checkpoints) > self._max_checkpoints:
            self._checkpoints.popitem(last=False)
        return self._last_checkpoint

    def checkpoint(self, number: int) -> Checkpoint:
        """Return the checkpoint with this id."""
        if number not in self._checkpoints:
            raise ValueError(
                f"there is no checkpoint {number}; pass the id that /checkpoint returned (only the "
                f"{self._max_checkpoints} most recently used checkpoints are kept)"
            )
        self._checkpoints.move_to_end(number)
        return self._checkpoints[number]
