"""Remembers which local program each connection belongs to, so that the page can give it one lane."""

import os
from collections.abc import Callable, Iterable
from operator import attrgetter

import trio

from rusd.control.connections import Connection, connection_number
from rusd.environment import Threads
from rusd.environment.network import NOT_POLLABLE
lazy from rusd.environment.system.clients import connected_programs


class Programs:
    """The programs of the latest ``max_connections`` connections.  ``connections`` returns the open ones.

    The system knows a connection's process only while it is open, and asking scans all sockets of the
    machine, which can take hundreds of milliseconds.  So it is asked when a page needs the names.  It is also
    asked before a fault that may end connections, but only if a page has been opened or may be saved.
    """

    def __init__(
        self, threads: Threads, connections: Callable[[], Iterable[Connection]], max_connections: int = 5000
    ) -> None:
        self._threads = threads
        self._connections = connections
        self._max_connections = max_connections
        self._names: dict[int, str] = {}  # by connection number; "" if the system couldn't tell
        self._one_at_a_time = trio.Lock()
        self._has_page = bool(os.environ.get("RUSD_TIMELINE_DIR"))

    async def names(self) -> dict[str, str]:
        """Map the numbers of open and remembered connections to names like ``patroni[4711]``."""
        self._has_page = True
        async with self._one_at_a_time:
            before = set(self._connections())
            found = await self._threads.run(connected_programs)
            # Another program can get a port as soon as the client has closed it.  So a name counts only for
            # the newest connection from that port, and only if it was open during the whole scan.
            newest = {each.ends: each for each in sorted(self._connections(), key=attrgetter("peer.number"))}
            self._remember(
                {it.peer.number: found[ends] for ends, it in newest.items() if ends in found and it in before}
            )
        return {str(number): name for number, name in self._names.items() if name}

    def known_name(self, peer: str) -> str:
        """Return the program of the connection from ``peer``, or "" if no earlier lookup has found it."""
        return self._names.get(connection_number(peer), "")

    async def identify(self, connections: Iterable[Connection]) -> None:
        """Find the programs of ``connections``, unless they are known, or their clients have names."""
        if not self._has_page:
            return
        sockets = (each for each in connections if not each.client and each.fileno() > NOT_POLLABLE)
        if unknown := [each.peer.number for each in sockets if each.peer.number not in self._names]:
            await self.names()
            self._remember({number: "" for number in unknown if number not in self._names})

    def _remember(self, found: dict[int, str]) -> None:
        older = [pair for pair in self._names.items() if pair[0] not in found]
        self._names = dict([*older, *found.items()][-self._max_connections :])
