"""A lab member: a server with its own in-memory disk and a real client port."""

import random
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any

import trio

import rusd
from rusd.environment import Environment, Hooks
from rusd.environment.memory import MemoryDisk
from rusd.environment.memory_network import MemoryTransport
from rusd.store.state.members import member_id
from rusd.teaching.lab.clock import LabClock
from rusd.testing.machine import Machine
from rusd.testing.member import RecentLines
from rusd.testing.member_environment import MemberSlot, PausableClock, peer_url
lazy from rusd.member.replica import Replica
lazy from rusd.raft import Node

SYNC_SECONDS = 0.005
"""How long a disk sync takes in lab time, so that users can see which entries are not durable yet."""


class PortError(Exception):
    """Raised when a member can't listen on the client port that the user chose."""


class LabThreads:
    """An implementation of :class:`~rusd.environment.Threads` that delays each call to simulate a disk sync.

    The calls run in the event loop instead of a thread.  They don't block it, because the disk is in memory.
    """

    def __init__(self, clock: LabClock) -> None:
        self._clock = clock

    async def run[T](self, function: Callable[..., T], *arguments: object) -> T:
        await self._clock.sleep_until(self._clock.monotonic() + SYNC_SECONDS)
        return function(*arguments)


class Member(Machine):
    """A server that can be killed, restarted and paused.  ``number`` starts at 1.

    ``server`` is None unless the member is serving clients.  ``port`` is the client port; pass 0 to pick a
    free one.  Raises :class:`PortError` if the port can't be used.
    """

    def __init__(
        self,
        number: int,
        size: int,
        clock: LabClock,
        network: MemoryTransport,
        chance: random.Random | None = None,
        *,
        port: int = 0,
    ) -> None:
        names = [f"member{each + 1}" for each in range(size)]
        try:
            slot = self._slot = MemberSlot(number - 1, names, network, port)
        except (OSError, OverflowError) as error:
            reason = error.strerror if isinstance(error, OSError) else "The highest port is 65535"
            raise PortError(f"member{number} can't listen on port {port}: {reason}") from error
        super().__init__(f"member{number}", slot.pause)
        self.number = number
        self.pause, self.host, self.port, self.url = slot.pause, slot.host, slot.port, slot.url
        self.log = RecentLines()
        self.replica: Replica | None = None
        """The server's replica, which is already running while the server waits for a leader."""
        self.node: Node | None = None
        """The node that the page shows, while there is a replica."""
        self.hidden_entries = 0
        """The number of entries in the replica's log that precede the first entry of ``node``."""
        self.raft_id = member_id([peer_url(number - 1)], rusd.Config().initial_cluster_token)
        self._clock = clock
        self._random = chance or random.SystemRandom()
        self._disk = MemoryDisk()
        self._slow_disk = ExitStack()
        self._settings: dict[str, Any] = slot.settings | {
            "log_level": "warn",
            "log_format": "console",
            # A member that was down for a while gets a snapshot, as in a long-running cluster.
            "snapshot_count": 1000,
            "snapshot_catchup_entries": 500,
            # Clients ping in real time, which looks too frequent while the lab's time is slow.
            "grpc_keepalive_min_time": 1e-9,  # 0 would mean five minutes
        }

    def started(self, replica: Replica) -> None:
        """Called when the server's replica starts."""
        self.replica, self.node = replica, replica.core.node
        self._slow_disk.enter_context(replica.disk_shared())  # so that syncs take lab time: see LabThreads

    def next_request_id(self) -> tuple[int, int, int] | None:
        """Return the request id that the replica's next proposal will have, or None without a replica."""
        return None if self.replica is None else self.replica.core.next_request_id

    def start(
        self, nursery: trio.Nursery, hooks: Hooks, on_serving: Callable[[], None], on_end: Callable[[], None]
    ) -> None:
        """Start the server in the background.  ``on_serving`` is called once it is serving clients."""
        self._on_serving, self._on_end = on_serving, on_end
        # The copy is what a killed process leaves: its files, without its locks.
        self._disk = self._disk.copy()
        environment = Environment(
            clock=PausableClock(self.pause, self._clock),
            disk=self._disk,
            transport=self._slot.transport,
            random=self._random,
            log_sink=self.log,
            hooks=hooks,
            threads=LabThreads(self._clock),
            shares_process=True,
        )
        self.launch(nursery, rusd.Config(**self._settings), environment)

    async def _while_serving(self, server: rusd.Server) -> None:
        self._on_serving()
        await super()._while_serving(server)

    def _after_end(self) -> None:
        self._slow_disk.close()
        self.server = self.replica = self.node = None
        self._on_end()

    def wipe(self) -> None:
        """Erase a stopped member's disk."""
        self._disk = MemoryDisk()

    def close(self) -> None:
        """Free the port."""
        self._slot.close()
