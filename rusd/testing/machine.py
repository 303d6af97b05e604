"""A cluster in one event loop, for :class:`rusd.testing.Cluster`, the lab, and rusd's own tests."""

from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from itertools import permutations
from typing import Protocol

import trio

import rusd
from rusd.environment import Disk
from rusd.testing.member_environment import Pause


class Machine:
    """A simulated host that runs one server at a time.  ``name`` identifies it on the in-memory network."""

    def __init__(self, name: str, standstill: Pause | None = None) -> None:
        self.name = name
        """The name of this member, such as "default", or "member0" in a cluster."""
        self.standstill = standstill or Pause()
        self.server: rusd.Server | None = None
        """The :class:`rusd.Server` from this member's latest successful start, or None."""
        self.is_serving = False
        """Whether the server has finished starting and has not stopped.  A paused server still counts."""
        self.failure: Exception | None = None
        """The exception that terminated this member since it last started, or None."""
        self.ended = trio.Event()
        self.ended.set()
        self._settled = trio.Event()
        self._scope = trio.CancelScope()

    @property
    def is_running(self) -> bool:
        """Whether a server is running or starting."""
        return not self.ended.is_set()

    def launch(
        self,
        nursery: trio.Nursery,
        config: rusd.Config,
        environment: rusd.Environment,
        memory: Disk | None = None,
    ) -> None:
        """Start a server in the background.  The arguments are the same as for :func:`rusd.serve`."""
        self._launch(nursery, partial(self._serve, config, environment, memory))

    def _launch(self, nursery: trio.Nursery, serve: Callable[[], Awaitable[None]]) -> None:
        assert not self.is_running, f"{self.name} is already running"
        self._scope, self._settled, self.ended = trio.CancelScope(), trio.Event(), trio.Event()
        self.failure = None
        nursery.start_soon(self._supervise, serve, name=f"server {self.name}")

    async def wait_serving(self) -> None:
        """Wait until the server is serving clients or has stopped.  If it failed, raise :attr:`failure`."""
        await self._settled.wait()
        if self.failure is not None:
            raise self.failure

    async def stop(self) -> None:
        """Stop the server abruptly, like ``kill -9``.  The contents of its disk are kept."""
        self._scope.cancel()
        self.standstill.end()
        await self.ended.wait()

    def set_paused(self, is_paused: bool) -> None:
        """Pause or resume the server."""
        (self.standstill.begin if is_paused else self.standstill.end)()

    async def _while_serving(self, server: rusd.Server) -> None:
        """Wake :meth:`wait_serving`, and run until cancelled.

        A subclass that overrides this method does its own work before calling it.
        """
        self.is_serving = True
        self._settled.set()
        await trio.sleep_forever()

    def _after_end(self) -> None:
        """Called after the server stops or fails to start."""

    async def _serve(self, config: rusd.Config, environment: rusd.Environment, memory: Disk | None) -> None:
        async with rusd.serve(config, environment, memory=memory) as self.server:
            await self._while_serving(self.server)

    async def _supervise(self, serve: Callable[[], Awaitable[None]]) -> None:
        try:
            with self._scope:
                await serve()
        except Exception as error:
            self.failure = error
        finally:
            self.is_serving = False
            self._settled.set()
            self.ended.set()
            self._after_end()


class Links(Protocol):
    """A network that can be partitioned."""

    def part(self, links: Iterable[tuple[str, str]]) -> None:
        """Hold back the data on these one-way links between named machines, and restore all others."""


class Machines[M: Machine]:
    """A cluster's machines, keyed by name, and the links between them.  A paused machine has no links."""

    def __init__(self, network: Links, machines: Iterable[M] = ()) -> None:
        self.network = network
        self.machines = {machine.name: machine for machine in machines}
        self.cuts: set[frozenset[M]] = set()
        self._isolated: set[M] = set()  # these are also cut off from machines added later
        self._is_split = False

    def add(self, machine: M) -> None:
        """Add a machine, and link it to all others except the isolated ones."""
        self.machines[machine.name] = machine
        self.cuts |= {frozenset((machine, each)) for each in self._isolated}
        self._relink()

    def remove(self, machine: M) -> None:
        """Remove a machine whose server has stopped."""
        del self.machines[machine.name]
        self._relink()

    def cut(self, one: M, other: M | None = None) -> None:
        """Cut the link between two machines, or isolate ``one`` if ``other`` is None."""
        if other is None:
            self._isolated.add(one)
        others = self.machines.values() if other is None else [other]
        self.cuts |= {frozenset((one, each)) for each in others if each is not one}
        self._relink()

    def heal(self) -> None:
        """Restore all links that were cut."""
        self.cuts.clear()
        self._isolated.clear()
        self._relink()

    def set_split(self, is_split: bool) -> None:
        """Start or end a partition that isolates every machine.  Links that were cut stay cut."""
        self._is_split = is_split
        self._relink()

    def set_paused(self, machine: M, paused: bool) -> None:
        """Pause or resume a machine, like SIGSTOP and SIGCONT."""
        machine.set_paused(paused)
        self._relink()

    async def kill(self, machine: M) -> None:
        """Kill a machine's server, and unpause the machine."""
        await machine.stop()
        self._relink()

    def are_linked(self, one: M, other: M) -> bool:
        """Return whether two machines can talk to each other."""
        paused = one.standstill.active or other.standstill.active
        return not paused and not self._is_split and frozenset((one, other)) not in self.cuts

    def unlinked(self) -> list[tuple[M, M]]:
        """Return the (sender, receiver) pairs that can't communicate."""
        return [pair for pair in permutations(self.machines.values(), 2) if not self.are_linked(*pair)]

    def _relink(self) -> None:
        self.network.part((one.name, other.name) for one, other in self.unlinked())
