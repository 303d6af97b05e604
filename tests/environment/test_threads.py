"""The thread that writes the log."""

from __future__ import annotations

import threading
from contextlib import aclosing

import pytest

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
