"""Limits how often a client may ping, like grpc-go's "keepalive enforcement".

A ping that arrives too early counts as a strike, and the third strike closes the connection.  The count is
reset whenever any part of a response is sent.  These rules come from gRPC's proposal A8 and grpc-go's
transport, and gRPC clients are tuned to them.
"""

import math
from typing import Final

TOO_MANY_PINGS: Final = "too_many_pings"
"""The debug data of the GOAWAY, which tells a gRPC client to ping less often."""

MAX_STRIKES: Final = 2
DEFAULT_MIN_TIME: Final = 300.0
"""The minimum ping interval in seconds if ``--grpc-keepalive-min-time`` is 0."""

WITHOUT_STREAMS_SECONDS: Final = 7200.0
"""The minimum ping interval for a client with no open calls."""


class PingPolicy:
    """Detects a client that pings too often.  ``min_time`` is ``--grpc-keepalive-min-time``, in seconds."""

    __slots__ = ("_last_at", "_min_time", "_sent", "_strikes")

    def __init__(self, min_time: float) -> None:
        self._min_time = min_time if min_time > 0 else DEFAULT_MIN_TIME
        self._last_at = -math.inf
        self._sent = 0
        self._strikes = 0

    def is_one_too_many(self, now: float, open_streams: int, sent: int) -> bool:
        """Record a ping at time ``now``, and return whether the connection must be closed.

        ``sent`` is ``Sender.sent``, which shows whether anything was sent to the client since its last ping.
        """
        last_at, self._last_at = self._last_at, now
        if sent != self._sent:
            self._sent = sent
            self._strikes = 0
            return False
        shortest = self._min_time if open_streams else WITHOUT_STREAMS_SECONDS
        if now - last_at < shortest:
            self._strikes += 1
        return self._strikes > MAX_STRIKES
