"""A slow network between the members of a cluster: a TCP relay in front of each member's peer port.

All connections between two members share one link in each direction, and take turns on it.  The relay needs
no privileges, but it can't lose packets as a full queue of a router does.

:mod:`chaos.network.proxy` would give wrong times.  It waits out the delay of each piece before it reads the
next one, so a delay also limits the rate, and it gives each connection the whole rate of the link.
"""

from __future__ import annotations

import contextlib
import math
from collections import defaultdict
from collections.abc import Sequence
from functools import partial

import trio

from benchmarks.servers import Server
from chaos.network.sender import owner_of_port

PIECE_BYTES = 4096

_BROKEN = (OSError, trio.BrokenResourceError, trio.ClosedResourceError)


class Relay:
    """Carries the traffic between ``members``.  It is fast until ``bytes_per_second`` or ``delay`` is set."""

    def __init__(self, members: Sequence[Server]) -> None:
        self.bytes_per_second = math.inf
        self.delay = 0.0
        """The seconds that data takes in each direction."""
        self._members = members
        self._free_at: defaultdict[tuple[int | None, int | None], float] = defaultdict(float)

    async def serve(self, ports: Sequence[int]) -> None:
        """Pass the connections to each of ``ports`` on to the member with the same index, until cancelled."""
        async with trio.open_nursery() as nursery:
            for receiver, port in enumerate(ports):
                nursery.start_soon(
                    partial(trio.serve_tcp, partial(self._carry, receiver), port, host="127.0.0.1")
                )

    async def _carry(self, receiver: int, near: trio.SocketStream) -> None:
        pids = {index: member.pid for index, member in enumerate(self._members) if member.running}
        try:
            sender = owner_of_port(near.socket.getpeername()[1], pids)
            await trio.sleep(2 * self.delay)  # TCP's handshake
            far = await trio.open_tcp_stream("127.0.0.1", self._members[receiver].peer_port)
        except _BROKEN:
            return
        async with far, trio.open_nursery() as nursery:
            for source, sink, link in ((near, far, (sender, receiver)), (far, near, (receiver, sender))):
                enter, leave = trio.open_memory_channel[tuple[float, bytes]](math.inf)
                nursery.start_soon(self._take, source, link, enter)
                nursery.start_soon(self._deliver, leave, sink, nursery.cancel_scope)

    async def _take(
        self,
        source: trio.SocketStream,
        link: tuple[int | None, int | None],
        cable: trio.MemorySendChannel[tuple[float, bytes]],
    ) -> None:
        with cable, contextlib.suppress(*_BROKEN):
            while piece := await source.receive_some(PIECE_BYTES):
                begins = max(self._free_at[link], trio.current_time())
                sent = self._free_at[link] = begins + len(piece) / self.bytes_per_second
                cable.send_nowait((sent + self.delay, piece))
                # So each connection has at most two pieces in the link's queue.
                await trio.sleep_until(begins)

    async def _deliver(
        self,
        cable: trio.MemoryReceiveChannel[tuple[float, bytes]],
        sink: trio.SocketStream,
        connection: trio.CancelScope,
    ) -> None:
        with contextlib.suppress(*_BROKEN):
            async for arrival, piece in cable:
                await trio.sleep_until(arrival)
                await sink.send_all(piece)
        connection.cancel()
