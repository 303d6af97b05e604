"""Timeouts, backoff between connection attempts, and rate limiting for repeated log lines."""

import random

from rusd.base.values import frozen


@frozen
class Timing:
    """Timeouts and intervals between members, in seconds.

    ``connect_timeout``
        The timeout for connecting to a peer's address.  As in etcd, a server sets it to its election timeout
        plus one second.
    ``handshake_timeout``
        The timeout for the TLS handshake, as in etcd.
    ``read_timeout``
        A peer that sends nothing for this long, not even the response to a ping, counts as lost.
        Reconnecting is faster than waiting: a new connection works as soon as the network recovers, while
        the old one depends on TCP retransmissions, which back off.  This is etcd's ``raft-read-timeout``.
    ``ping_interval``
        A peer is pinged when it has sent nothing for this long.
    ``write_timeout``
        How long a peer may go without reading anything while data is waiting for it.  This is etcd's
        ``raft-write-timeout``.
    ``first_pause``, ``max_pause``
        The initial and the maximum backoff between connection attempts.
    ``pause_after_refusal``
        The delay before reconnecting to a peer that rejected this member.
    ``log_interval``
        The minimum time between identical log lines about the same peer.
    ``snapshot_message_timeout``
        How long a snapshot transfer may stall on a connection that is otherwise working.
    ``snapshot_answer_timeout``
        How long the peer may take to store a snapshot after its last message arrives.
    """

    connect_timeout: float = 2.0
    handshake_timeout: float = 10.0
    read_timeout: float = 5.0
    ping_interval: float = 1.0
    write_timeout: float = 5.0
    first_pause: float = 0.05
    max_pause: float = 0.5
    pause_after_refusal: float = 5.0
    log_interval: float = 5.0
    snapshot_message_timeout: float = 10.0
    snapshot_answer_timeout: float = 120.0


class Backoff:
    """Exponential backoff between attempts, with jitter so that members don't retry in lockstep."""

    def __init__(self, random: random.Random, timing: Timing) -> None:
        self._random = random
        self._timing = timing
        self._next = timing.first_pause

    def pause(self) -> float:
        """Return how many seconds to wait before the next attempt."""
        pause, self._next = self._next, min(2 * self._next, self._timing.max_pause)
        return pause * self._random.uniform(0.5, 1.0)

    def reset(self) -> None:
        """Reset the backoff to its initial value, for example after a successful attempt."""
        self._next = self._timing.first_pause


class LogThrottle:
    """Permits each message once per interval, so that a persistent problem does not fill the log."""

    def __init__(self, interval: float, *, max_messages: int = 256) -> None:
        self._interval = interval
        self._max_messages = max_messages
        self._logged: dict[object, float] = {}

    def permits(self, message: object, now: float) -> bool:
        """Return whether ``message`` may be logged now.  If so, it counts as logged."""
        last = self._logged.get(message)
        if last is not None and now - last < self._interval:
            return False
        if len(self._logged) >= self._max_messages:
            self._logged.clear()  # bounds memory use, at the cost of a few extra lines
        self._logged[message] = now
        return True
