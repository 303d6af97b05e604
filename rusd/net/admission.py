"""Slows down hosts that begin many TLS handshakes and don't finish them.

The first message of a handshake costs a client nothing, because it can send the same bytes again and again.
The answer costs the server half a millisecond or more.  So a single host could keep a processor busy, and the
requests of other clients would wait for it (``tests/floods/test_handshakes.py``).

Each host therefore has a window of unfinished handshakes.  A client that finishes passes its place on.  A
host whose window is full is not shut out, because it may be a proxy with good clients too.  Its further
handshakes begin one by one, each after a delay.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

import trio

from rusd.grpc.deadlines import Deadlines

WINDOW: Final = 64
"""Unfinished handshakes that a host may have before its next ones are delayed."""

MAX_WAITING: Final = 2000
"""Connections of all hosts that may wait for their handshake to begin."""

DELAY_SECONDS: Final = 0.05
"""The time between two handshakes of a host whose window is full."""


class _Host:
    """A host with unfinished handshakes.  Its queue is empty unless its window is full."""

    def __init__(self) -> None:
        self.handshakes = 0
        self.queue: dict[trio.lowlevel.Task, None] = {}  # oldest first
        self.has_timer = False


class Admission:
    """Decides when the handshake of a new connection may begin.

    The newest connection of a host goes first, because the oldest ones may have given up already.  If more
    than ``max_waiting`` connections of all hosts wait, the oldest is cancelled.
    """

    def __init__(
        self,
        deadlines: Deadlines,
        now: Callable[[], float],
        max_waiting: int = MAX_WAITING,
        window: int = WINDOW,
    ) -> None:
        self._deadlines = deadlines
        self._now = now
        self._max_waiting = max_waiting
        self._window = window
        self._hosts: dict[str, _Host] = {}
        self._waiting: dict[trio.lowlevel.Task, trio.CancelScope] = {}  # of all hosts, oldest first

    async def enter(self, address: str, scope: trio.CancelScope) -> None:
        """Wait until the host ``address`` may begin a handshake.  If this returns, call :meth:`leave` later.

        ``scope`` is around this call.  It is cancelled if too many connections wait.
        """
        host = self._hosts.setdefault(address, _Host())
        if host.handshakes < self._window:
            host.handshakes += 1
            return
        if len(self._waiting) >= self._max_waiting:
            next(iter(self._waiting.values())).cancel()
        task = trio.lowlevel.current_task()
        host.queue[task] = None
        self._waiting[task] = scope
        self._set_timer(host)
        await trio.lowlevel.wait_task_rescheduled(partial(self._abort, host, task))

    def leave(self, address: str, *, succeeded: bool) -> None:
        """Note that a handshake of the host ``address`` has ended."""
        host = self._hosts[address]
        host.handshakes -= 1
        if succeeded or host.handshakes < self._window:
            self._admit_newest(host)
        if not host.handshakes:
            del self._hosts[address]

    def _set_timer(self, host: _Host) -> None:
        if host.queue and not host.has_timer:
            host.has_timer = True
            self._deadlines.add(self._now() + DELAY_SECONDS, partial(self._end_delay, host))

    def _end_delay(self, host: _Host) -> None:
        host.has_timer = False
        self._admit_newest(host)
        self._set_timer(host)

    def _admit_newest(self, host: _Host) -> None:
        if host.queue:
            task, _ = host.queue.popitem()
            del self._waiting[task]
            host.handshakes += 1
            trio.lowlevel.reschedule(task)

    def _abort(self, host: _Host, task: trio.lowlevel.Task, _: object) -> trio.lowlevel.Abort:
        del host.queue[task]
        del self._waiting[task]
        return trio.lowlevel.Abort.SUCCEEDED
