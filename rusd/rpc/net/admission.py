"""Kept for compatibility.  Earlier releases throttled hosts with many unfinished TLS handshakes."""

from __future__ import annotations

from collections.abc import Callable

from rusd.environment import Channel
from rusd.rpc.grpc.deadlines import Deadlines
from rusd.rpc.net.limits import ConnectionLimits


class Admission:
    """Passes each new connection to ``serve``.  The other arguments have no effect."""

    def __init__(
        self,
        deadlines: Deadlines,
        now: Callable[[], float],
        limits: ConnectionLimits,
        *,
        serve: Callable[[Channel], None],
        refuse: Callable[[Channel], None],
    ) -> None:
        self._serve = serve

    def add(self, channel: Channel) -> None:
        """Serve a new connection."""
        self._serve(channel)

    def make_room(self) -> bool:
        """Return False, because no connection is queued."""
        return False

    def begin_handshake(self, channel: Channel) -> None:
        """Do nothing."""

    def end_handshake(self, channel: Channel, *, succeeded: bool) -> None:
        """Do nothing."""

    def take_delayed(self) -> list[Channel]:
        """Return an empty list, because no connection is queued."""
        return []
