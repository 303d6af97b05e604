"""Tasks that are cancelled together end a few at a time."""

import trio
import trio.testing

from rusd.base.tasks.paced_cancellation import Pacer, Sleeper


async def test_only_a_few_tasks_end_per_iteration_even_if_they_are_woken_meanwhile() -> None:
    pacer = Pacer(max_at_once=3)
    for _ in range(2):  # the pacer has its full capacity again afterwards
        sleepers = [Sleeper(pacer) for _ in range(10)]
        async with trio.open_nursery() as nursery:
            for sleeper in sleepers:
                nursery.start_soon(sleeper.sleep)
            await trio.testing.wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()
            for sleeper in sleepers:
                sleeper.wake()
            assert trio.lowlevel.current_statistics().tasks_runnable == 3
            while nursery.child_tasks:
                await trio.lowlevel.cancel_shielded_checkpoint()
                assert trio.lowlevel.current_statistics().tasks_runnable <= 3


async def test_a_sleeper_can_be_woken_again_and_again() -> None:
    sleeper = Sleeper(Pacer())
    for _ in range(2):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(sleeper.sleep)
            await trio.testing.wait_all_tasks_blocked()
            sleeper.wake()


async def test_only_a_few_tasks_wake_per_iteration_even_if_they_are_cancelled_meanwhile() -> None:
    pacer = Pacer(max_at_once=3)
    sleepers = [Sleeper(pacer) for _ in range(10)]
    async with trio.open_nursery() as nursery:
        for sleeper in sleepers:
            nursery.start_soon(sleeper.sleep)
        await trio.testing.wait_all_tasks_blocked()
        for sleeper in sleepers:
            sleeper.wake()
        nursery.cancel_scope.cancel()
        assert trio.lowlevel.current_statistics().tasks_runnable == 3
