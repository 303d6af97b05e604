"""The wait before a fault, with a cluster that responds slowly."""

from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import trio

from chaos.external.fault_runner import FaultRunner
from chaos.external.preconditions import Observation
from chaos.history import Recorder


async def problems_before_a_fault(*, write_seconds: float, is_read: bool) -> list[str]:
    """One member comes back at second 30, and another goes down at 70.  The wait may take 60 s."""
    recorder, problems = Recorder(trio.current_time), []

    async def poll(*_) -> Observation:
        return Observation({1: "a", 2: "b", 3: "c"}, 3, answered={1, 2} if recorder.now() > 70 else {1, 2, 3})

    async def write(*_) -> int:
        await trio.sleep(write_seconds)
        return 5

    health = Mock(members=Mock(hides_members=False, is_direct=False, voters_at_start=3, voters={}), poll=poll)
    health.status.find_cuts = AsyncMock(return_value=[])
    health.outages.has_one_ended = lambda since: since < 30
    marks = SimpleNamespace(write=write, read_all=AsyncMock(return_value=is_read), error="no response")
    settings = SimpleNamespace(faults=[Mock(needs=())], duration=0, hold=1, recovery=60)
    progress = Mock(fault=Mock(side_effect=AssertionError("the fault has begun")))
    fault_runner = FaultRunner(
        settings, Mock(recorder=recorder), health, marks, progress, on_problem=problems.append
    )
    assert not await fault_runner.play()
    return problems


async def test_a_poll_from_before_a_slow_write_does_not_permit_a_fault(autojump_clock) -> None:
    (problem,) = await problems_before_a_fault(write_seconds=61, is_read=True)
    assert problem.startswith("the members did not stop going down and coming back up within 60 s")


async def test_a_second_write_is_followed_by_another_poll(autojump_clock) -> None:
    (problem,) = await problems_before_a_fault(write_seconds=40, is_read=True)
    assert problem.startswith("member c did not answer")


async def test_a_read_without_a_response_is_not_a_refusal(autojump_clock) -> None:
    (problem,) = await problems_before_a_fault(write_seconds=0, is_read=False)
    assert problem.startswith("no read of all keys succeeded (no response)")
