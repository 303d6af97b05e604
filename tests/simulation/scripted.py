"""A simulated cluster that a test drives step by step, instead of following a random schedule."""

from rusd.raft import InvariantViolation, Message, MessageType
from rusd.store.mvcc import Store
from tests.simulation import properties
from tests.simulation.faults import Faults
from tests.simulation.host import Crash
from tests.simulation.liveness import Liveness
from tests.simulation.process import Process
from tests.simulation.properties import Violation
from tests.simulation.watchers import Watcher
from tests.simulation.world import Settings, World


class ScriptedCluster:
    """A cluster that starts without faults, with a leader and with all members serving.

    Every step may raise :class:`Violation`.
    """

    def __init__(self, settings: Settings | None = None, *, seed: int = 1) -> None:
        self.world = World(seed, settings or Settings())
        self.faults = Faults(self.world)
        for host in self.world.hosts.values():
            host.start()
        members = self.world.processes()[: self.world.settings.voters]
        self.until(lambda: all(process.serving for process in members) and self.world.leaders())

    def wait(self, milliseconds: int) -> None:
        """Let time pass."""
        try:
            self.world.scheduler.run_until(self.world.scheduler.now + milliseconds)
        except (AssertionError, InvariantViolation) as error:
            if isinstance(error, Violation):
                raise
            raise Violation(properties.INVARIANTS, str(error)) from error

    def until(self, done: object, *, milliseconds: int = 20_000) -> None:
        """Let time pass until ``done()``."""
        assert callable(done)
        for _ in range(milliseconds // 10):
            self.wait(10)
            if done():
                return
        raise AssertionError("the condition never became true")

    @property
    def leader(self) -> Process:
        """The newest leader."""
        return self.world.leaders()[0]

    @property
    def followers(self) -> list[Process]:
        """The processes that don't lead."""
        return [process for process in self.world.processes() if not process.leads]

    def process(self, me: int) -> Process:
        """Return the process that runs on a host."""
        process = self.world.hosts[me].process
        assert process is not None
        return process

    def store(self, me: int) -> Store:
        """Return the store of a host."""
        return self.process(me).machine.store

    def ask(self, what: str, me: int, choice: int = 0, *, wait: int = 100) -> None:
        """Send a client's request, and then let ``wait`` milliseconds pass for the response."""
        self.world.clients.ask(what, self.world.hosts[me], choice)
        self.wait(wait)

    def put(self, count: int = 1) -> None:
        """Send ``count`` puts to the leader, one after another."""
        for number in range(count):
            self.ask("put", self.leader.host.id, 6 * number + number % 6 + 1, wait=30)

    def watch(self, *, start: int, max_poll_ms: int = 20, at: int = 0) -> Watcher:
        """Watch all keys from revision ``start``, at the host ``at``, or at any host if that is 0."""
        watcher = Watcher(self.world, 0, start=start, max_poll_ms=max_poll_ms, at=at)
        self.world.watchers.append(watcher)
        return watcher

    def isolate(self, me: int) -> int:
        """Cut a host off, and return the partition's id for ``network.heal``."""
        others = [host for host in self.world.hosts if host != me]
        return self.world.network.partition([(me, it) for it in others] + [(it, me) for it in others])

    def cut_power(self, me: int, *, survival: float = 0.0, down: int = 100) -> None:
        """Cut a host's power, so that it loses unsynced data."""
        host = self.world.hosts[me]
        host.crash_soon(Crash(survival, down))
        host.die()

    def snapshot_message(self, leader: Process, follower: Process) -> Message:
        """Return the message with which a leader's Raft requests any snapshot for a follower."""
        return Message(
            type=MessageType.INSTALL_SNAPSHOT,
            from_=leader.host.id,
            to=follower.host.id,
            term=leader.node.term,
            index=1,
        )

    def finish(self) -> None:
        """End all faults, and check that the cluster recovers."""
        self.faults.end()
        Liveness(self.world, self.faults).check()
