"""The machine that the programs run on.  The explorer's own tests use a simulated one."""

import time
from collections.abc import Collection, Hashable, Mapping, Sequence
from typing import Any

from rusd.environment.system import sleep
from rusd.explore.programs.actors import Actor, CommandActor, ForkedActor, ThreadActor
from rusd.explore.programs.functions import Function
from rusd.testing.etcd import Etcd
from rusd.testing.with_block import WithBlock
lazy from rusd.testing.real_etcd import RealEtcd


class Host:
    """The real machine: its clock, its threads and its processes."""

    @property
    def has_exact_evidence(self) -> bool:
        """Whether one sample is enough to tell that a thread has run, however briefly."""
        return sleep.HAS_EXACT_EVIDENCE

    def monotonic(self) -> float:
        """Return the time in seconds.  Unlike Trio's time, it is the same in all runs and workers."""
        return time.monotonic()

    def sleep(self, seconds: float) -> None:
        """Block the test's thread, while the server and the services keep running."""
        time.sleep(seconds)

    def sample_threads(self) -> Hashable | None:
        """Return a snapshot of this process's other threads if all are asleep, or None if one is awake."""
        return sleep.sample_threads()

    def server(self, settings: Mapping[str, Any], etcd_binary: str | None) -> Any:
        """Return a run's server as a context manager.  Uses a real etcd if ``etcd_binary`` is set."""
        server: WithBlock
        if not etcd_binary:
            server = Etcd(etcd_binary="", **settings)
        else:
            for_etcd = {name: each for name, each in settings.items() if name != "frozen_time"}
            server = RealEtcd(etcd_binary, **for_etcd)
        server.saves_page = False  # a search has many failing runs
        return server

    def command(self, name: str, command: str | Sequence[Any], variables: Mapping[str, str]) -> Actor:
        """Return an actor that runs ``command`` with ``variables`` added to its environment."""
        return CommandActor(name, command, variables)

    def thread(self, name: str, function: Function) -> Actor:
        """Return an actor that calls ``function`` in a thread."""
        return ThreadActor(name, function)

    def process(self, name: str, function: Function, ports: Collection[int]) -> Actor:
        """Return an actor that calls ``function`` in a child process.

        ``ports`` are the server's ports.  The child closes the sockets that it inherits for them.
        """
        return ForkedActor(name, function, ports)
