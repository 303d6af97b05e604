"""Waiting for a change that no message announces, such as the expiry of a lease."""

import time

import trio


def eventually(condition, what, seconds=110.0):
    """Poll until ``condition()`` is true, and return its result.  Raises AssertionError after ``seconds``.

    The default is below the limit for a test that hangs, so that the failure says ``what`` it has waited for.
    """
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        assert time.monotonic() < deadline, f"not within {seconds} s: {what}"
        time.sleep(0.02)
    return result


async def until(condition, *, every=0.001):
    """Let other tasks run until ``condition()`` is true, and return its result.

    ``every`` is the time between two polls.  With 0, no time passes, which matters on a mock clock.
    There is no deadline, because a mock clock would jump to it: the test's limit for hangs ends the wait.
    """
    while not (result := condition()):
        await trio.sleep(every)
    return result
