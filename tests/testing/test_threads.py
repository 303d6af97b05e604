"""The threads that test servers use."""

import threading

import pytest

from rusd.testing.threads import EndingThreads


async def test_a_calls_thread_has_exited_when_the_call_returns() -> None:
    before = threading.enumerate()
    thread = await EndingThreads().run(threading.current_thread)
    assert thread not in before
    assert not thread.is_alive()


async def test_an_error_is_raised_to_the_caller() -> None:
    with pytest.raises(ZeroDivisionError):
        await EndingThreads().run(divmod, 1, 0)
