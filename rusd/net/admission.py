"""Slows down a host that floods a listener with TLS handshakes and leaves them open.

The answer to the first message of a handshake costs the server half a millisecond or more.  Thousands of them
keep a processor busy for seconds, and other clients wait for it (``tests/floods/test_handshakes.py``).

So a new connection has to wait if its host has a full *window* of unfinished handshakes, and also connects
about as fast as the server could answer.  Slower hosts never wait, because a host may be a proxy.  One of its
clients could otherwise lock out the others with a few connections per second.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial

import trio

from rusd.grpc.deadlines import Deadlines
from rusd.net.limits import ConnectionLimits


class _Host:
    """A host with unfinished or delayed handshakes."""

    def __init__(self, address: str, window: int) -> None:
        self.address = address
        self.handshakes = 0
        self.arrivals: deque[float] = deque(maxlen=window)  # when its latest connections came
        self.queue: dict[trio.lowlevel.Task, trio.CancelScope] = {}  # oldest first


class Admission:
    """Decides when the handshake of a new connection may begin.  ``now`` returns monotonic seconds.

    The newest connection in a queue goes first, because the oldest ones may have given up already.
    """

    def __init__(self, deadlines: Deadlines, now: Callable[[], float], limits: ConnectionLimits) -> None:
        self._deadlines = deadlines
        self._now = now
        self._limits = limits
        self._hosts: dict[str, _Host] = {}
        self._delayed: set[_Host] = set()  # hosts with a running timer, which includes all with a queue

    async def enter(self, address: str, scope: trio.CancelScope) -> None:
        """Wait until the host ``address`` may begin a handshake.  If this returns, call :meth:`leave` later.

        ``scope`` is around this call.  It is cancelled if too many connections wait.
        """
        now, window = self._now(), self._limits.handshake_window
        host = self._hosts.get(address)
        if host is None:
            host = self._hosts[address] = _Host(address, window)
        is_flooding = host.handshakes >= window and now - host.arrivals[0] < self._limits.flood_seconds
        host.arrivals.append(now)
        if not is_flooding:
            host.handshakes += 1
            return
        self._make_room()
        task = trio.lowlevel.current_task()
        host.queue[task] = scope
        self._set_timer(host)
        await trio.lowlevel.wait_task_rescheduled(partial(self._abort, host, task))

    def leave(self, address: str, *, succeeded: bool) -> None:
        """Note that a handshake of the host ``address`` has ended.

        A failure admits no other connection.  When an attacker has gone, its whole queue would otherwise be
        answered at full speed, ahead of good clients.
        """
        host = self._hosts[address]
        host.handshakes -= 1
        if succeeded:
            # Two for one, as in TCP's slow start, so that many good clients need only a few round trips.
            self._admit_newest(host)
            self._admit_newest(host)
        self._forget_if_idle(host)

    def _forget_if_idle(self, host: _Host) -> None:
        if not host.handshakes and host not in self._delayed:
            del self._hosts[host.address]

    def _make_room(self) -> None:
        """If too many connections wait, cancel the oldest one of the longest queue."""
        queues = [host.queue for host in self._delayed]
        if sum(map(len, queues)) >= self._limits.max_delayed_handshakes:
            next(iter(max(queues, key=len).values())).cancel()

    def _set_timer(self, host: _Host) -> None:
        if host.queue and host not in self._delayed:
            self._delayed.add(host)
            self._deadlines.add(self._now() + self._limits.handshake_delay, partial(self._end_delay, host))

    def _end_delay(self, host: _Host) -> None:
        self._delayed.remove(host)
        self._admit_newest(host)
        self._set_timer(host)
        self._forget_if_idle(host)

    def _admit_newest(self, host: _Host) -> None:
        if host.queue:
            task, _ = host.queue.popitem()
            host.handshakes += 1
            trio.lowlevel.reschedule(task)

    def _abort(self, host: _Host, task: trio.lowlevel.Task, _: object) -> trio.lowlevel.Abort:
        del host.queue[task]
        return trio.lowlevel.Abort.SUCCEEDED
