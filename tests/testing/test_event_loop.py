"""Running Trio in its own thread."""

import signal
import sys
import threading

import pytest
import trio

from rusd.testing.event_loop import EventLoop


def test_ctrl_c_ends_a_wait_although_another_thread_gets_the_signal() -> None:
    caller = threading.get_ident()
    ended = []

    async def take_the_signal() -> None:
        with trio.move_on_after(30):
            while sys._current_frames()[caller].f_code.co_name != "wait":
                await trio.lowlevel.checkpoint()
            signal.pthread_kill(threading.get_ident(), signal.SIGINT)
            await trio.sleep_forever()
        ended.append(True)

    loop = EventLoop()
    loop.start()
    try:
        with pytest.raises(KeyboardInterrupt):
            loop.run(take_the_signal)
        assert not ended
    finally:
        loop.stop()
