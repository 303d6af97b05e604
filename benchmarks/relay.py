"""A slow network between the members of a cluster: the proxy of ``rusd chaos`` in front of each peer port.

It needs no privileges, but it can't drop packets as a router with a full queue does.
"""

import itertools
from collections.abc import Sequence
from functools import partial

import trio

from benchmarks.servers import Server
from rusd.testing.network.links import Network, Rule
from rusd.testing.network.proxy import Directory, Proxy

ANY_MEMBER = -2
"""A sender that stands for all members."""


class Relay:
    """Carries the traffic between ``members``.  It is fast until :meth:`slow_down`."""

    def __init__(self, members: Sequence[Server]) -> None:
        self._members = members
        self._proxy = Proxy(Network(), Directory(pids=self._pids))
        self._rule = Rule()

    def slow_down(self, delay: float, bytes_per_second: float = 0.0) -> None:
        """Set the one-way delay in seconds, and each link's bandwidth, where 0 is unlimited."""
        old, self._rule = self._rule, Rule(delay=delay, bandwidth=bytes_per_second)
        for way in itertools.product([None, ANY_MEMBER, *range(len(self._members))], repeat=2):
            link = self._proxy.network.link(*way)
            link.remove(old)
            link.add(self._rule)

    async def serve(self, ports: Sequence[int], sender: int | None = None) -> None:
        """Forward the connections on each of ``ports`` to the member with the same index, until cancelled.

        Without a ``sender``, the proxy looks up the process behind each new connection.
        """
        async with trio.open_nursery() as nursery:
            for index, (member, port) in enumerate(zip(self._members, ports, strict=True)):
                (listener,) = await trio.open_tcp_listeners(port, host="127.0.0.1")
                nursery.start_soon(
                    partial(self._proxy.serve, sender=sender), index, listener, member.peer_port
                )

    def _pids(self) -> dict[int, int]:
        return {index: member.pid for index, member in enumerate(self._members) if member.running}
