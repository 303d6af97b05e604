"""The simulated writer, applier, network and clock that the real write loop runs with.

In the server, these parts use threads, tasks and sockets.  Here they use the scheduler, so time passes
between their steps: a sync takes a while, and applying lags behind.
"""

from collections import deque
from collections.abc import Iterable, Mapping, Sequence

from rusd.member.replica.applier import ENTRY_COST
from rusd.member.replica.forwarding import Forward
from rusd.member.replica.streak import Streak
from rusd.member.replica.writer import write_ready
from rusd.raft import Entry, EntryType, Message, Ready, Snapshot
from rusd.store.state import proposal
lazy from tests.simulation.process import Process


class Writer:
    """Replaces :class:`~rusd.member.replica.writer.LogWriter`."""

    def __init__(self, process: Process) -> None:
        self._process = process
        self._chance = process.world.chance.stream(f"disk {process.host.id}")
        self._streak = Streak(length=2, gap_seconds=0.2)  # so short that commit indexes are often held back
        self._inline_share = self._chance.choice((0.0, 0.0, 0.5))
        self.is_busy = False

    def expects_batch(self) -> bool:
        return not self.is_busy and self._streak.holds(self._process.seconds)

    def write(self, ready: Ready) -> bool:
        """Write a batch.  Return True if it was synced immediately, or False if the sync finishes later."""
        process, host = self._process, self._process.host
        assert not self.is_busy, "only one batch is written at a time"
        if ready.entries:
            self._streak.extend(process.seconds)
        host.writing = ready
        write_ready(process.wal, ready)
        process.effect()
        if not host.slow_disk_by and self._chance.random() < self._inline_share:
            self.sync(ready)
            return True
        self.is_busy = True
        process.later(process.world.sync_delay(host.id), lambda: self._finish(ready))
        return False

    def _finish(self, ready: Ready) -> None:
        self.sync(ready)
        self.is_busy = False
        self._process.write_loop.resume()

    def sync(self, ready: Ready) -> None:
        process, host = self._process, self._process.host
        process.wal.sync()
        host.durable.synced(ready)
        host.writing = None
        process.world.trace.note(process, f"synced {host.durable}")
        if self._chance.random() < 0.2:
            process.wal.prepare_space()


class Applying:
    """Replaces :class:`~rusd.member.replica.apply_loop.ApplyLoop`, and checks what is applied."""

    def __init__(self, process: Process) -> None:
        self._process = process
        self._world = process.world
        self._chance = process.world.chance.stream(f"apply {process.host.id}")
        self._members_version = process.machine.members.version
        self._handed: deque[Entry] = deque()
        self.is_due = False

    def note(self, ready: Ready) -> None:
        """Check and remember the committed entries that Raft handed out in ``ready``."""
        self._world.safety.handed_out(self._process, ready.committed)
        self._handed += ready.committed
        if ready.snapshot is not None:
            self._process.handed_index = ready.snapshot.index

    def apply_committed(self) -> None:
        """Apply the committed entries, either immediately or after a random delay."""
        if self.is_due or not self._process.core.has_work:
            return
        if delay := self._chance.choice((0, 0, 0, 1, 3, 25)):
            self._apply_in(delay)
        else:
            self.apply()

    def _apply_in(self, milliseconds: int) -> None:
        self.is_due = True
        self._process.later(milliseconds, self._apply_when_due)

    def _apply_when_due(self) -> None:
        self.is_due = False
        self.apply()

    def apply(self) -> None:
        """Apply some entries, respond to their callers, and compare the results with the model."""
        process, core, safety = self._process, self._process.core, self._world.safety
        safety.observe(process)
        process.effect()
        # So small that transactions take several steps.
        core.apply(self._chance.choice((1, 2, 5, 50)) * ENTRY_COST)
        applied = core.applied_index
        entries: list[Entry] = []
        while self._handed and self._handed[0].index <= applied:
            entries.append(self._handed.popleft())
        outcomes, process.recorder.outcomes = process.recorder.outcomes, []
        # If an entry is applied in steps, its changes are visible before it counts as applied.
        published = [
            (revision, records) for index, revision, records in process.published if index <= applied
        ]
        process.published = [change for change in process.published if change[0] > applied]
        safety.applied(process, entries, outcomes, published)
        if process.published:
            safety.first_seen(self._handed[0])
        if core.between_entries:
            process.snapshots.applied()
        self._state_moved()

    def install(self, snapshot: Snapshot) -> None:
        """Load a snapshot immediately, like the server, or after a delay in which a newer one may arrive."""
        if delay := self._chance.choice((0, 0, 5, 60)):
            self._process.later(delay, lambda: self._load(snapshot))
        else:
            self._load(snapshot)

    def _load(self, snapshot: Snapshot) -> None:
        process, world = self._process, self._world
        if process.core.installing is not snapshot:
            return
        process.effect()
        process.snapshots.load(snapshot)
        while self._handed and self._handed[0].index <= snapshot.index:
            self._handed.popleft()
        if process.published:
            world.coverage["entries cut short"] += 1
            world.safety.cut_short(process, process.published)
            process.published = []
        process.compactions.clear()
        process.hub.history_replaced(process.machine.store)
        process.core.installed()
        world.safety.installed(process, snapshot.index)
        world.coverage["snapshots installed"] += 1
        self._members_version = -1
        self._state_moved()

    def _state_moved(self) -> None:
        process = self._process
        if process.machine.members.version != self._members_version:
            self._members_version = process.machine.members.version
            process.outbox.members_changed()
        if not self.is_due and process.core.has_work:
            self._apply_in(self._chance.choice((0, 0, 0, 1, 3, 25)))


class Peers:
    """Replaces :class:`~rusd.member.peers.PeerTransport`."""

    def __init__(self, process: Process) -> None:
        self._process = process
        self._network = process.world.network
        self.members: frozenset[int] = frozenset()
        """The members whose addresses the network knows, including this one."""

    def set_members(self, urls: Mapping[int, Sequence[str]]) -> None:
        self.members = frozenset({*urls, self._process.host.id})

    def send(self, messages: Iterable[Message]) -> None:
        process = self._process
        for message in messages:
            process.effect()
            process.world.safety.sending(process, message)
            self._network.send(message)

    def forward(self, forwards: Iterable[Forward]) -> Sequence[Forward]:
        """Send proposals, and return those whose leader is down, because there is no connection to it."""
        unsent = []
        for forward in forwards:
            self._process.effect()
            if self._process.world.hosts[forward.to].process is None:
                unsent.append(forward)
            else:
                self._network.forward(forward)
                if forward.type == EntryType.NORMAL and proposal.read_head(forward.data)[1] != forward.from_:
                    self._process.world.coverage["proposals passed on"] += 1
        return unsent


class Clock:
    """The monotonic clock of a process."""

    def __init__(self, process: Process) -> None:
        self._scheduler = process.world.scheduler

    def monotonic(self) -> float:
        return self._scheduler.now / 1000


class NoLogLines:
    """Replaces :class:`~rusd.member.replica.raft_log_lines.RaftLogLines`."""

    def log_changes(self) -> None:
        pass
