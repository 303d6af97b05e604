"""The fakes that ``rusd.testing`` offers for ``rusd.serve``."""

import trio
from trio.testing import wait_all_tasks_blocked

from rusd.testing import ApplyGate


async def test_a_gate_that_was_closed_twice_lets_its_entry_through() -> None:
    gate = ApplyGate()
    gate.close()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(gate.before_apply, 1, 1)
        await gate.waiting.wait()
        gate.close()
        gate.open()
        await wait_all_tasks_blocked()
        still_waiting = nursery.child_tasks
        nursery.cancel_scope.cancel()
    assert not still_waiting
