"""Connection limits, which ensure that there are always file descriptors left for the log.

Each kind of listener has its own share of the descriptors, pooled among all listeners of that kind.  A flood
of clients therefore can't lock out other members or health checks.
"""

import fcntl
import termios
from collections import OrderedDict
from typing import Final, Protocol

from rusd.base.tasks.signal import Signal
from rusd.base.values import frozen
from rusd.environment import Channel, descriptor_limit

RESERVED_DESCRIPTORS: Final = 150
"""The number of file descriptors reserved for uses other than client connections, as in etcd."""

_USUAL_LIMIT: Final = 1024
_USUAL_LISTENERS: Final = 4
_DESCRIPTORS_PER_LISTENER: Final = 4
"""The number of file descriptors that each listener needs.

These are its socket, its two epolls, and one extra connection, which it may accept just as another listener
takes the last slot.
"""

_MAX_SCANNED: Final = 2000
"""The maximum number of connections to scan for an idle one.  Scanning this many takes about 2 ms."""


@frozen
class Shares:
    """The connection limit for each kind of listener."""

    clients: int
    peers: int
    metrics: int
    control: int


def share_descriptors(listeners: int = _USUAL_LISTENERS, limit: int | None = None) -> Shares:
    """Divide ``limit`` file descriptors among the kinds of listener.  The default is this process's limit.

    ``listeners`` is the server's total number of listeners.  At least 62 descriptors are left for the log,
    snapshots, and connections to other members.

    >>> share_descriptors(limit=1024)
    Shares(clients=874, peers=40, metrics=16, control=16)
    """
    limit = limit or descriptor_limit() or 2**31
    more = min(max(0, limit - _USUAL_LIMIT) // 32, 1000)
    for_listeners = _DESCRIPTORS_PER_LISTENER * max(0, listeners - _USUAL_LISTENERS)
    clients = max(1, limit - RESERVED_DESCRIPTORS - 3 * more - for_listeners)
    return Shares(clients, peers=40 + more, metrics=16 + more, control=16 + more)


def has_unsent_bytes(channel: Channel) -> bool:
    """Return whether the kernel's send buffer holds data that the peer has not acknowledged.

    That buffer can hold a whole multi-megabyte response.  After a close, the kernel discards it as soon as
    the client sends anything, such as a WINDOW_UPDATE.
    """
    descriptor = channel.fileno()
    if descriptor < 0:
        return False
    try:
        return any(fcntl.ioctl(descriptor, termios.TIOCOUTQ, bytes(4)))
    except OSError:  # this works only on Linux
        return False


class Occupant(Protocol):
    """The interface that :class:`Slots` uses to find and close idle connections."""

    def is_busy(self) -> bool:
        """Return whether a request or stream on this connection is being handled."""

    def is_transferring(self) -> bool:
        """Return whether a request is partly received, or a response is not fully delivered."""

    def activity(self) -> int:
        """Return a counter that starts at 0 and increases whenever the client uses this connection."""

    def close(self) -> None:
        """Close the connection immediately."""


class Slots:
    """Limits one or more listeners to a total of ``limit`` connections.  None means no limit.

    If all slots are taken, new connections wait in the listen backlog.  If ``closes_idle`` is true, the
    oldest idle connection is closed to make room.  A connection is exempt for its first ``grace_seconds``,
    because a member needs a few round trips to open its stream.

    If ``spares_active`` is true, the connection must also have been silent for ``grace_seconds``, with no
    transfer in progress.  This protects clients that are between calls or paused in mid-call.  Don't use it
    with a small limit, because clients could then hold every slot by trickling bytes.
    """

    def __init__(
        self,
        limit: int | None,
        *,
        closes_idle: bool = False,
        grace_seconds: float = 0.25,
        spares_active: bool = False,
    ) -> None:
        self.limit = limit
        self.closes_idle = closes_idle
        self.grace_seconds = grace_seconds
        self._taken = 0
        self._signals: list[Signal] = []
        # When each connection was added or last spared, and its activity count at that time.  Oldest first.
        self._since: OrderedDict[Occupant, tuple[float, int]] = OrderedDict()
        self._spares_active = spares_active

    @property
    def is_full(self) -> bool:
        """Whether the connection limit has been reached."""
        return self.limit is not None and self._taken >= self.limit

    def subscribe(self) -> Signal:
        """Return a new signal, for use by one listener, that is set whenever a slot is freed."""
        self._signals.append(Signal())
        return self._signals[-1]

    def take(self) -> None:
        """Occupy a slot for an accepted connection."""
        self._taken += 1

    def give_back(self) -> None:
        """Free a closed connection's slot."""
        self._taken -= 1
        for signal in self._signals:
            signal.set()

    def add(self, occupant: Occupant, now: float) -> None:
        """Make ``occupant`` a candidate for closing by :meth:`make_room`."""
        if self.closes_idle:
            self._since[occupant] = (now, 0)

    def discard(self, occupant: Occupant) -> None:
        """Remove ``occupant`` from the candidates for :meth:`make_room`."""
        self._since.pop(occupant, None)

    def make_room(self, now: float) -> None:
        """Close the oldest connection that is neither busy nor new, if there is one."""
        for _ in range(min(len(self._since), _MAX_SCANNED)):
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
