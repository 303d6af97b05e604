"""Long jobs share the event loop."""

import trio
import trio.testing

from rusd.base.sizes import SIZES
from rusd.base.steps import Steps, TimeBudget
from rusd.base.tasks.long_work import LongWork


async def test_jobs_take_turns_and_each_gets_its_result() -> None:
    work = LongWork()
    log: list[str] = []

    def job(name: str, budget: TimeBudget) -> Steps[str]:
        for _ in range(3):
            assert budget.left == SIZES.turn_records
            log.append(name)
            yield
        return name.upper()

    results: list[str] = []

    async def run(name: str) -> None:
        budget = TimeBudget(0)
        results.append(await work.run(job(name, budget), budget))

    async with trio.open_nursery() as nursery:
        for name in "abc":
            nursery.start_soon(run, name)
    assert sorted(results) == ["A", "B", "C"]
    for start in (0, 3, 6):
        assert sorted(log[start : start + 3]) == ["a", "b", "c"]


async def test_other_tasks_run_between_two_slices() -> None:
    work = LongWork()
    passes = slices = 0

    def job() -> Steps[None]:
        nonlocal slices
        for _ in range(20):
            slices += 1
            yield

    async def count() -> None:
        nonlocal passes
        while True:
            passes += 1
            assert slices <= passes + 1
            await trio.lowlevel.checkpoint()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(count)
        async with trio.open_nursery() as jobs:
            for _ in range(5):
                jobs.start_soon(work.run, job(), TimeBudget(0))
        nursery.cancel_scope.cancel()
    assert slices == 100


async def test_a_cancelled_job_is_closed_and_the_others_continue() -> None:
    work = LongWork()
    closed = trio.Event()

    def endless() -> Steps[None]:
        try:
            while True:
                yield
        finally:
            closed.set()

    def short() -> Steps[int]:
        yield
        return 7

    async with trio.open_nursery() as nursery:
        nursery.start_soon(work.run, endless(), TimeBudget(0))
        await trio.lowlevel.checkpoint()
        assert await work.run(short(), TimeBudget(0)) == 7
        nursery.cancel_scope.cancel()
    assert closed.is_set()
    assert await work.run(short(), TimeBudget(0)) == 7


async def test_discarded_collections_are_freed_in_slices() -> None:
    slices = 0

    def after_slice() -> None:
        nonlocal slices
        slices += 1

    work = LongWork(after_slice)
    size = 200 * SIZES.page
    collections = [list(range(size)), dict.fromkeys(range(size)), set(range(size))]
    async with trio.open_nursery() as nursery:
        nursery.start_soon(work.clean_up)
        for collection in collections:
            work.discard(collection)
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    assert not any(collections)
    assert slices > 10
