"""A simulated machine: a disk that survives crashes, and a process that does not."""

from collections.abc import Callable

import attrs

from rusd.environment.memory import MemoryDisk
from rusd.raft import Ready
from rusd.testing.fault_disk import DiskStoppedError, FaultDisk
from tests.simulation import properties
from tests.simulation.durable import Durable
from tests.simulation.process import Killed, Process
from tests.simulation.properties import Violation
lazy from tests.simulation.world import World


@attrs.frozen
class Crash:
    """How a process crashes, and how much of its unsynced data survives.

    ``survival`` is the probability that each unsynced page and directory entry survives the power cut.  With
    ``None``, only the process is killed, and the machine keeps everything that it wrote.  ``down`` is the
    time until the restart, in milliseconds.  Unless ``recovery`` is 0, the restart crashes too, after that
    many disk operations.
    """

    survival: float | None = None
    down: int = 500
    recovery: int = 0


class SimulatedMachine:
    """A machine with a member id.  It runs at most one process."""

    def __init__(self, world: World, me: int) -> None:
        self.world = world
        self.id = me
        self.boots = 0
        self.disk = MemoryDisk()
        self.faults = FaultDisk(self.disk)
        self.durable = Durable()
        self.writing: Ready | None = None  # the batch whose sync has not returned
        self.process: Process | None = None
        self.tick_every = world.settings.tick_milliseconds
        self.slow_disk_by = 0
        self.served_revision = 0
        self._is_retired = False
        self._ticks = 0  # the number of the last scheduled tick
        self._crash = Crash()
        self._plan = 0  # the number of the last scheduled crash
        self._effects_left = 0  # until the process is killed; 0 for never
        self._responses: list[Callable[[], None]] = []

    # -- starts and crashes ---------------------------------------------------------

    def start(self) -> None:
        """Start a new incarnation of the process.  It crashes if the disk stops during its recovery."""
        if self.process is not None or self._is_retired:
            return
        self.boots += 1
        try:
            self.process = self.world.settings.class_of(Process)(self, self.world)
        except DiskStoppedError:
            self.world.coverage["crashes in recovery"] += 1
            self._fall(Crash(self._crash.survival, self._crash.down))
            return
        self.world.coverage["starts"] += 1
        self.world.coverage["restarts"] += self.boots > 1
        self.world.trace.note(self.process, f"starts with {self.durable}")
        self.world.trace.started(self.process.node)
        self.world.safety.observe(self.process)
        self._tick_later(self.process)
        for leader in self.world.leaders():
            leader.do(leader.leadership.peer_connected)

    def crash_soon(
        self, crash: Crash, *, effects: int = 0, disk_operations: int = 0, written: int = 0
    ) -> None:
        """Crash the process after this many effects or disk operations, or at the latest after 400 ms."""
        process = self.process
        if process is None:
            return
        self._crash = crash
        if disk_operations:
            self.faults.stop_after(None, disk_operations, written=written)
        self._effects_left = effects
        self._plan += 1
        plan = self._plan
        self.world.scheduler.after(400, lambda: self.die(process) if plan == self._plan else None)

    def effect(self, crash_point: str = "") -> None:
        """Count an externally visible action or a crash point, and kill the process if a crash is due."""
        if self._effects_left:
            self._effects_left -= 1
            if not self._effects_left:
                if crash_point:
                    self.world.coverage[f"kills at {crash_point}"] += 1
                    self.world.trace.note(self.process, f"is at {crash_point}")
                raise Killed

    def die(self, process: Process | None = None) -> None:
        """Kill the current process.  If ``process`` is passed, do so only if it is still the current one."""
        if self.process is None or process not in {None, self.process}:
            return
        self.world.coverage["crashes"] += 1
        self.world.trace.note(self.process, f"dies, {self._crash}")
        self.process.close()
        self.process = None
        self.world.trace.stopped(self.id)
        self._fall(self._crash)

    def retire(self, process: Process) -> None:
        """Stop the process permanently, if it is still running, because its member was removed."""
        if self.process is not process:
            return
        self.world.coverage["members gone for good"] += 1
        self.world.trace.note(process, "exits because it was removed")
        self._is_retired = True
        process.close()
        self.process = None
        self.world.trace.stopped(self.id)

    def _fall(self, crash: Crash) -> None:
        self._effects_left = 0
        self._responses.clear()
        if crash.survival is not None:
            chance = self.world.chance.stream(f"power {self.id}")
            items = self.disk.unsynced()
            kept = [item for item in items if chance.random() < crash.survival]
            if 0 < len(kept) < len(items):
                self.world.coverage["torn disks"] += 1
            self.disk = self.disk.crash(kept)
        self.faults = FaultDisk(self.disk)
        if crash.recovery:
            self.faults.stop_after(None, crash.recovery, written=100)
        self.world.scheduler.after(crash.down, self.start)

    def recovered(self, found: Durable) -> None:
        """Check that a restart recovered exactly the synced data, with or without the batch in progress."""
        writing, self.writing = self.writing, None
        possible = self.durable.outcomes(writing)
        if self.boots > 1 and self.durable.term and not any(each.agrees_with(found) for each in possible):
            raise Violation(
                properties.DURABILITY, f"{self.id} recovered {found}, but expected one of {possible}"
            )
        self.durable = found

    # -- time -----------------------------------------------------------------------

    def _tick_later(self, process: Process) -> None:
        self._tick_after(self.tick_every, process)

    def _tick_after(self, milliseconds: int, process: Process) -> None:
        """Schedule the next tick, replacing any tick that is already scheduled."""
        self._ticks += 1
        number = self._ticks
        self.world.scheduler.after(milliseconds, lambda: self._tick(process, number))

    def _tick(self, process: Process, number: int) -> None:
        if process is not self.process or number != self._ticks:
            return
        if process.resumes_at <= self.world.scheduler.now:
            process.do(process.tick)
            self._tick_later(process)
            return
        # A late tick counts once, however many were missed.
        late = process.resumes_at - self.world.scheduler.now + 1
        self._tick_after(late, process)

    def restore(self) -> None:
        """Restore the normal speed of the clock and the disk."""
        self.tick_every = self.world.settings.tick_milliseconds
        self.slow_disk_by = 0

    def end_faults(self) -> None:
        """Cancel all faults on this machine, and start the process if it is down."""
        self.restore()
        self._plan += 1
        self._effects_left = 0
        self.faults.clear()
        self.start()
        if self.process is not None:
            self.process.resumes_at = 0
            self.process.resume()
            self._tick_later(self.process)  # without waiting for the planned end of the pause

    # -- clients ----------------------------------------------------------------------

    def respond_later(self, respond: Callable[[], None]) -> None:
        """Hold a response until the step that produced it is over."""
        self._responses.append(respond)

    def send_responses(self) -> None:
        """Deliver this step's responses.  The process may crash before any of them."""
        while self._responses:
            self.effect()
            self._responses.pop(0)()
