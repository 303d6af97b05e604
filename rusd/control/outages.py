"""A time in which one client, or all of them, can't use the server."""

from __future__ import annotations

import attrs

from rusd.control.calls import show
from rusd.control.holds import EventHold, Hold

REFUSED = "refused"
"""Open connections are closed and new ones are refused, as when the process is down."""

NO_LEADER = "no leader"
"""Streams end and calls fail with this error, as on a member that is cut off from the others."""

SILENT = "silent"
"""Connections stay open, but get no byte, and calls stand still, as when the process is paused.

If bytes wait for 30 s, such as the answer to a ping, the server closes that connection.
"""

KINDS = (REFUSED, NO_LEADER, SILENT)


@attrs.define(eq=False)
class Outage:
    """An outage of one of :data:`KINDS` for ``client``, or with None for all clients but the ``spared``.

    A silent one has a ``hold`` for the calls, and one for the ``events`` of watches.
    """

    id: int
    kind: str
    client: str | None
    hold: Hold | None = None
    events: EventHold | None = None
    spared: set[str] = attrs.Factory(set)

    def __attrs_post_init__(self) -> None:
        if self.kind not in KINDS:
            raise ValueError(f"the kind of an outage is {' or '.join(map(repr, KINDS))}, not {self.kind!r}")

    def strikes(self, client: str) -> bool:
        """Return whether this outage is for ``client``."""
        return self.client in (None, client) and client not in self.spared

    def __str__(self) -> str:
        whom = "" if self.client is None else f" for {show(self.client.encode())}"
        return f'outage "{self.kind}"{whom}'
