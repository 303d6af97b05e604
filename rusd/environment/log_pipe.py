"""Writes log lines to a pipe, socket or terminal, whose reader may stop reading at any time."""

import contextlib
import os
import select
import threading
from collections import deque


class LogPipe:
    """Writes to ``descriptor`` without blocking.

    A line is written immediately if there is room, so that a crash doesn't lose it.  Otherwise it is queued
    for a background thread.  Once ``max_bytes`` are queued, further lines are dropped.
    """

    def __init__(self, descriptor: int, max_bytes: int = 1 << 20) -> None:
        self._descriptor = descriptor
        self._room = max_bytes
        self._waiting: deque[bytes] = deque()  # the thread runs as long as this is not empty
        self._emptied = threading.Condition()
        self._dropped = 0

    def write(self, line: bytes) -> None:
        """Write, queue or drop ``line``.  Raises :class:`OSError`."""
        with self._emptied:
            if not self._waiting:
                line = _write_what_fits(self._descriptor, line)
                if not line:
                    return
            if self._room > 0 and (self._waiting or self._start_thread()):
                self._waiting.append(line)
                self._room -= len(line)
            else:
                self._dropped += 1

    def take_dropped(self) -> int:
        """Return the number of dropped lines and reset it.  Return 0 while the reader is still behind."""
        with self._emptied:
            if self._waiting:
                return 0
            dropped, self._dropped = self._dropped, 0
            return dropped

    def flush(self, seconds: float) -> None:
        """Wait up to ``seconds`` for the queue to empty."""
        with self._emptied:
            self._emptied.wait_for(lambda: not self._waiting, seconds)

    def _start_thread(self) -> bool:
        own = os.dup(self._descriptor)  # the original descriptor could be closed and reused
        try:
            threading.Thread(target=self._write_waiting, args=(own,), name="log pipe", daemon=True).start()
        except RuntimeError:  # no thread can be started now
            os.close(own)
            return False
        return True

    def _write_waiting(self, descriptor: int) -> None:
        while True:
            with self._emptied:
                line = self._waiting[0]
            with contextlib.suppress(OSError):  # the reader closed its end
                while line and _has_room(descriptor, timeout_ms=None):
                    with contextlib.suppress(BlockingIOError):
                        line = line[os.write(descriptor, line) :]
            with self._emptied:
                self._room += len(self._waiting.popleft())
                if not self._waiting:
                    os.close(descriptor)
                    self._emptied.notify_all()
                    return


def _write_what_fits(descriptor: int, data: bytes) -> bytes:
    """Write as much of ``data`` as possible without blocking, and return the rest.

    The descriptor must stay in blocking mode, because other processes share that flag.  On Linux, a pipe or
    terminal can be reopened with separate flags.  Elsewhere, this relies on polling before each write.
    """
    with contextlib.ExitStack() as stack, contextlib.suppress(BlockingIOError):
        with contextlib.suppress(OSError):
            descriptor = os.open(f"/proc/self/fd/{descriptor}", os.O_WRONLY | os.O_NONBLOCK | os.O_NOCTTY)
            stack.callback(os.close, descriptor)
        while data and _has_room(descriptor, timeout_ms=0):
            data = data[os.write(descriptor, data[: select.PIPE_BUF]) :]
    return data


def _has_room(descriptor: int, *, timeout_ms: int | None) -> bool:
    poll = select.poll()
    poll.register(descriptor, select.POLLOUT)
    return bool(poll.poll(timeout_ms))
