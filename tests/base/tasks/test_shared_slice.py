"""Short jobs share one time slice per event loop iteration."""

from collections import Counter

import pytest
import trio

from rusd.base.tasks.shared_slice import SharedSlice
from tests.support.iterations import counted_iterations


async def test_jobs_run_in_order_a_few_per_iteration_and_fail_only_their_own_task():
    shared, asked, ran = SharedSlice(100), [], {}

    async def submit(number):
        fails = len(asked) == 25  # by position, because Trio starts the tasks in any order

        def job(_left):
            ran[number] = len(iterations.steps)
            return 10 // (not fails)

        asked.append(number)
        if fails:
            with pytest.raises(ZeroDivisionError):
                await shared.run(job)
        else:
            await shared.run(job)
        if len(ran) > 30:
            nursery.cancel_scope.cancel()

    with counted_iterations() as iterations:
        async with trio.open_nursery() as nursery:
            for number in range(51):
                nursery.start_soon(submit, number)
    assert list(ran) == asked
    assert sorted(Counter(ran.values()).values()) == [10, 10, 10, 10, 11]


async def test_a_task_with_urgent_jobs_finishes_before_most_others_begin():
    shared, unfinished, counts = SharedSlice(100), set(), []

    async def work(number):
        def job(_left):
            unfinished.add(number)
            counts.append(len(unfinished))
            return 100

        for step in range(5):
            await shared.run(job, is_urgent=step > 0)
        unfinished.remove(number)

    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            for number in range(50):
                nursery.start_soon(work, number)
    assert len(counts) == 250
    assert max(counts) <= 4


async def test_a_job_does_not_wait_for_all_jobs_of_another_queue():
    shared, ran = SharedSlice(100, queues=3), []

    async def submit(queue):
        await shared.run(lambda left: ran.append(queue) or left, queue=queue)

    async with trio.open_nursery() as nursery:
        for _ in range(50):
            nursery.start_soon(submit, 2)
        while len(ran) < 5:
            await trio.lowlevel.checkpoint()
        before = len(ran)
        await submit(0)
    assert len(ran) == 51
    assert ran.index(0) <= before + 3
