"""What the tool sees of the cluster, and of itself."""

from __future__ import annotations

import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from chaos.history import Fault, Recorder
from chaos.runs.observe import watch_self


async def test_a_tool_that_stood_still_says_so(mock_clock: MockClock) -> None:
    recorder = Recorder(trio.current_time)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch_self, recorder)
        for seconds in (0.75, 0.25, 40.25, 0.25, 1.0, 1.0):
            await wait_all_tasks_blocked()
            mock_clock.jump(seconds)
        await wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    assert recorder.history.of(Fault) == [
        Fault("stall", 1.0, 41.25, "the tool itself stood still for 40.0 s"),
        Fault("stall", 41.5, 43.5, "the tool itself stood still for 1.5 s"),
    ]
