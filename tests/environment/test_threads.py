"""The thread that writes the log."""

import threading
from contextlib import aclosing

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from rusd.environment.threads import StandbyThread


async def test_the_error_of_a_late_call_is_raised_by_finish():
    may_go_on = threading.Event()

    def fail_late():
        may_go_on.wait(60)
        raise KeyError

    async with aclosing(StandbyThread("test")) as thread:
        assert not thread.call(fail_late, 0)
        may_go_on.set()
        with pytest.raises(KeyError):
            await thread.finish()


async def test_a_task_that_waits_in_advance_gets_only_the_late_call():
    finished = trio.Event()

    async def finish():
        await thread.finish()
        finished.set()

    async with aclosing(StandbyThread("test")) as thread, trio.open_nursery() as nursery:
        nursery.start_soon(finish)
        await wait_all_tasks_blocked()
        assert thread.call(lambda: None, 60)
        await wait_all_tasks_blocked()
        assert not finished.is_set()
        assert not thread.call(lambda: None, 0)


async def test_a_cancelled_task_still_gets_the_error_of_the_last_call():
    thread = StandbyThread("last")
    thread.call({}.popitem, 0)
    with trio.move_on_after(0), pytest.raises(KeyError):
        await thread.aclose()
    assert "last" not in [thread.name for thread in threading.enumerate()]
