"""Limits on the number of connections, so that the log always has file descriptors left.

Each kind of listener has its own share of the descriptors, which all listeners of that kind use together.  So
a crowd of clients locks out neither other members nor health checks.
"""

from __future__ import annotations

import fcntl
import termios
from collections import OrderedDict
from typing import Final, Protocol

from rusd.base.tasks.signal import Signal
from rusd.base.values import frozen
from rusd.environment import Channel, descriptor_limit

RESERVED_DESCRIPTORS: Final = 150
"""How many files and sockets are kept for other purposes than clients, as in etcd."""

_USUAL_LIMIT: Final = 1024
_USUAL_LISTENERS: Final = 4
_DESCRIPTORS_PER_LISTENER: Final = 4
"""Its socket, two epolls, and a connection that it accepts while another listener takes the last slot."""

_LOOKS_AT_ONCE: Final = 2000
"""Looking at so many connections for an idle one takes about 2 ms."""


@frozen
class Shares:
    """How many connections each kind of listener may have."""

    clients: int
    peers: int
    metrics: int
    control: int


def share_descriptors(listeners: int = _USUAL_LISTENERS, limit: int | None = None) -> Shares:
    """Divide ``limit`` descriptors, by default those of this process, for a server with so many listeners.

    At least 62 are left for the log, snapshots, and connections to other members.

    >>> share_descriptors(limit=1024)
    Shares(clients=874, peers=40, metrics=16, control=16)
    """
    limit = limit or descriptor_limit() or 2**31
    more = min(max(0, limit - _USUAL_LIMIT) // 32, 1000)
    for_listeners = _DESCRIPTORS_PER_LISTENER * max(0, listeners - _USUAL_LISTENERS)
    clients = max(1, limit - RESERVED_DESCRIPTORS - 3 * more - for_listeners)
    return Shares(clients, peers=40 + more, metrics=16 + more, control=16 + more)


def has_unsent_bytes(channel: Channel) -> bool:
    """Return whether the kernel holds bytes that the other end has not acknowledged.

    A socket's buffer can take a whole answer of megabytes.  After a close, the kernel drops them as soon as
    the client sends anything, for example a WINDOW_UPDATE.
    """
    descriptor = channel.fileno()
    if descriptor < 0:
        return False
    try:
        return any(fcntl.ioctl(descriptor, termios.TIOCOUTQ, bytes(4)))
    except OSError:  # only Linux tells it this way
        return False


class Occupant(Protocol):
    """A connection, as :class:`Slots` sees it."""

    def is_busy(self) -> bool:
        """Return whether a handler has a request or a stream of this connection."""

    def is_transferring(self) -> bool:
        """Return whether a request has come in part, or the client lacks a part of an answer."""

    def activity(self) -> int:
        """Return a number that begins at 0, and grows whenever the client uses this connection."""

    def close(self) -> None:
        """Close at once."""


class Slots:
    """Counts the connections of one or more listeners, which may have ``most`` together, or any number.

    If all slots are taken, new connections wait in their listener's backlog.  With ``closes_idle``, the
    oldest connection that is not busy makes room for them.  It is spared for its first ``grace_seconds``,
    because a member needs a few round trips to open its stream.

    With ``spares_active``, the connection must also have been silent for that long, with no transfer under
    way.  That protects a client between two calls, and one that is paused in the middle of a call.  It
    doesn't suit a few slots, which a crowd could then hold with a trickle of bytes.
    """

    def __init__(
        self,
        most: int | None,
        *,
        closes_idle: bool = False,
        grace_seconds: float = 0.25,
        spares_active: bool = False,
    ) -> None:
        self.most = most
        self.closes_idle = closes_idle
        self.grace_seconds = grace_seconds
        self._taken = 0
        self._signals: list[Signal] = []
        # When each was added or last spared, oldest first, and its activity then.
        self._since: OrderedDict[Occupant, tuple[float, int]] = OrderedDict()
        self._spares_active = spares_active

    @property
    def is_full(self) -> bool:
        """Whether no more connections may be accepted."""
        return self.most is not None and self._taken >= self.most

    def subscribe(self) -> Signal:
        """Return a signal, for one listener, that is set whenever a slot is given back."""
        self._signals.append(Signal())
        return self._signals[-1]

    def take(self) -> None:
        """Count a connection that was accepted."""
        self._taken += 1

    def give_back(self) -> None:
        """Count a connection that was closed."""
        self._taken -= 1
        for signal in self._signals:
            signal.set()

    def add(self, occupant: Occupant, now: float) -> None:
        """Let :meth:`make_room` consider ``occupant``, until :meth:`discard`."""
        if self.closes_idle:
            self._since[occupant] = (now, 0)

    def discard(self, occupant: Occupant) -> None:
        """Forget ``occupant``."""
        self._since.pop(occupant, None)

    def make_room(self, now: float) -> None:
        """Close the oldest connection that is neither busy nor new, if there is one."""
        for _ in range(min(len(self._since), _LOOKS_AT_ONCE)):
            occupant, (since, before) = next(iter(self._since.items()))
            if now - since < self.grace_seconds:
                break
            self.discard(occupant)
            activity = occupant.activity() if self._spares_active else 0
            if activity == before and not self._is_in_use(occupant):
                occupant.close()
                break
            self._since[occupant] = (now, activity)

    def _is_in_use(self, occupant: Occupant) -> bool:
        return occupant.is_busy() or (self._spares_active and occupant.is_transferring())
