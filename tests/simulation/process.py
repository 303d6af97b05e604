"""One incarnation of a server: the real parts of a member, driven by the scheduler instead of Trio.

The write loop, its outbox, the group commit and the leadership logic are the server's real code.
:class:`Process` replaces :class:`~rusd.member.replica.Replica` and the poller, which call them.  It can be
killed at each crash point of the write loop, and before any other visible effect (:meth:`Process.effect`).
"""

import contextlib
import functools
import random
from collections.abc import Callable, Iterator, Sequence
from types import GeneratorType

from google.protobuf.message import Message as Request

from etcdpb import rpc_pb2
from rusd.base.steps import Steps, TimeBudget
from rusd.member.replica import Core, ReplicaError
from rusd.member.replica.forwarding import Forward
from rusd.member.replica.group_commit import GroupCommit
from rusd.member.replica.leadership import LATE_TICKS, Leadership
from rusd.member.replica.outbox import Outbox
from rusd.member.replica.write_loop import WriteLoop
from rusd.member.storage import WalFailedError
from rusd.member.storage.datadir import DataDir
from rusd.raft import Configuration, Message, Node, Ready, Role
from rusd.store.auth.tokens import Identity
from rusd.store.lease import Lessor
from rusd.store.mvcc import Compaction, Record
from rusd.store.state import STATE_ERRORS, Observer, RequestKind, StateMachine
from rusd.store.state import snapshot as state_snapshot
from rusd.store.watch import WatchHub
from rusd.testing.fault_disk import DiskStoppedError
from tests.simulation import parts
from tests.simulation.durable import found_by
from tests.simulation.model import Outcome, outcome_of
from tests.simulation.safety import ObservedLog
from tests.simulation.snapshots import Snapshots, Transfer
lazy from tests.simulation.host import SimulatedMachine
lazy from tests.simulation.world import World

DIRECTORY = "/data"
SEGMENT_BYTES = 32 * 1024
REQUEST_TIMEOUT_SECONDS = 4.0
POLLING_MILLISECONDS = 6
READ_TIMEOUT_MILLISECONDS = 500
"""How long it takes for a connection that loses packets to break."""
REMOVAL_MILLISECONDS = 1000
"""The time between a member applying its own removal and its process exiting."""


class Killed(Exception):  # noqa: N818 - it happens to a process
    """The process was killed between two effects."""


class RecordingMachine:
    """A wrapper for the state machine that records each outcome."""

    def __init__(self, machine: StateMachine) -> None:
        self.machine = machine
        self.outcomes: list[Outcome] = []

    def apply(
        self, kind: RequestKind, request: Request, budget: TimeBudget, identity: Identity | None = None
    ) -> object:
        try:
            result = self.machine.apply(kind, request, budget, identity)
        except STATE_ERRORS as error:
            self.outcomes.append(outcome_of(None, error))
            raise
        if isinstance(result, GeneratorType):
            return self._finish(result)
        self.outcomes.append(outcome_of(result, None))
        return result

    def _finish(self, steps: Steps[object]) -> Steps[object]:
        try:
            result = yield from steps
        except STATE_ERRORS as error:
            self.outcomes.append(outcome_of(None, error))
            raise
        self.outcomes.append(outcome_of(result, None))
        return result

    def check_configuration(self, data: bytes) -> None:
        self.machine.check_configuration(data)

    def apply_configuration(self, data: bytes) -> object:
        self.machine.apply_configuration(data)
        return None


class _Observer(Observer):
    """Passes on the state machine's events, like the server's observer."""

    def __init__(self, process: Process) -> None:
        self._process = process

    def revision_published(self, revision: int, records: Sequence[Record]) -> None:
        process = self._process
        process.published.append((process.core.applied_index + 1, revision, records))
        self._process.hub.publish(revision, records)

    def history_compacted(self, job: Compaction) -> None:
        self._process.hub.compacted(job.revision)
        self._process.compactions.append(job)

    def lease_granted(self, lease_id: int, ttl: int) -> None:
        self._process.lessor.on_granted(lease_id, self._process.seconds)

    def lease_revoked(self, lease_id: int) -> None:
        self._process.lessor.on_revoked(lease_id)


@functools.cache
def _observed(core_class: type[Core]) -> type[Core]:
    """Return a subclass that calls ``on_ready`` with each batch that has something to apply."""

    class Observed(core_class):
        on_ready: Callable[[Ready], None]

        def ready(self) -> Ready | None:
            ready = super().ready()
            if ready is not None and (ready.committed or ready.snapshot is not None):
                self.on_ready(ready)
            return ready

    return Observed


class Process:
    """A server that recovers from its host's disk and runs until it is killed.  Disk errors propagate."""

    def __init__(self, host: SimulatedMachine, world: World) -> None:
        self.host = host
        self.world = world
        self.alive = True
        self.serving = False
        self.retired = False  # removed from the cluster, so it serves no clients
        self.resumes_at = 0  # paused until then
        self.acknowledged = (0, 0)  # (term, index) of the newest append response that was sent
        self.seen_commit = 0
        self.handed_index = 0  # the last index that Raft handed out to be applied
        self.state_index = 0  # the last index that was applied
        self.published: list[tuple[int, int, Sequence[Record]]] = []  # (entry index, revision, records)
        self.compactions: list[Compaction] = []
        self._backlog: list[Callable[[], None]] = []
        self.deposed_in = 0  # the term in which another leader was elected during a long pause
        self.pass_is_due = False  # whether the main task has been woken
        self.pending_poll_ends = 0  # the number of scheduled calls of end_polling()
        self._paused_at = 0
        self._chance = world.chance.stream(f"tasks {host.id}")
        self._promoted_in = 0
        self._asked_to_serve = False
        self._is_leaving = False
        self._steps = 0
        self.data_dir = DataDir(host.faults, DIRECTORY)
        try:
            self._open()
        except BaseException:
            self.data_dir.close()
            raise

    def _open(self) -> None:
        world, host, class_of = self.world, self.host, self.world.settings.class_of
        if not self.data_dir.has_member:
            hard_state, entries = world.founding(host.id)
            self.data_dir.create_member(
                b"%d" % host.id, hard_state=hard_state, entries=entries, segment_bytes=SEGMENT_BYTES
            ).close()
        opened = self.data_dir.open_member(segment_bytes=SEGMENT_BYTES)
        self.wal = opened.wal
        recovered = opened.recovered
        host.recovered(found_by(recovered))
        self.machine = StateMachine(_Observer(self))
        index = term = 0
        configuration = Configuration()
        if opened.snapshot is not None and recovered.marker is not None:
            index, term = recovered.marker.index, recovered.marker.term
            configuration = recovered.marker.configuration
            with contextlib.closing(self.data_dir.read_snapshot(opened.snapshot)) as reader:
                state_snapshot.load(self.machine, reader.header, reader.chunks())
        self.recorder = RecordingMachine(self.machine)
        self.hub = class_of(WatchHub)(self.machine.store, max_deliveries=world.settings.watch_deliveries)
        self.lessor = Lessor(self.machine.leases)
        self.node = class_of(Node)(
            host.id,
            ObservedLog(self, recovered.entries, index, term, world.settings.log_limit),
            recovered.hard_state,
            configuration,
            applied=index,
            random=random.Random(world.chance.stream(f"timeouts {host.id}").random()),
            election_ticks=world.settings.election_ticks,
            pre_vote=world.settings.pre_vote,
            check_quorum=world.settings.check_quorum,
            limits=world.limits,
        )
        self.core = _observed(class_of(Core))(self.node, self.recorder, member=host.id, boot=host.boots)
        self.snapshots = class_of(Snapshots)(self, index)
        self.handed_index = index
        self._connect_parts()
        world.safety.installed(self, index)

    def _connect_parts(self) -> None:
        """Do what the constructor of :class:`~rusd.member.replica.Replica` does."""
        core, settings, class_of = self.core, self.world.settings, self.world.settings.class_of
        self.leadership = class_of(Leadership)(
            core,
            parts.Clock(self),
            self.wake,
            tick_interval=settings.tick_milliseconds / 1000,
            request_timeout=REQUEST_TIMEOUT_SECONDS,
        )
        self.peers = parts.Peers(self)
        self.outbox = class_of(Outbox)(
            core, self.peers, self._member_urls, parts.NoLogLines(), self.leadership.changed
        )
        self.outbox.transfers = self.snapshots
        self.writer = class_of(parts.Writer)(self)
        self.applying = parts.Applying(self)
        core.on_ready = self.applying.note
        self.status = core.status  # as last reported by the write loop
        self.write_loop = class_of(WriteLoop)(
            core, self.writer, self.outbox, self.applying, self._status_changed, run=self._pass_crash_points
        )
        self.group_commit = class_of(GroupCommit)(
            self.node,
            self.writer,
            self.outbox,
            start_pass=self.write_loop.start_pass,
            start_pass_soon=self._wake_main_task,
        )
        self.outbox.members_changed()
        self.wake()

    def _member_urls(self) -> dict[int, Sequence[str]]:
        return {member.id: member.peer_urls for member in self.machine.members.all()}

    def _status_changed(self) -> None:
        self.status = self.core.status
        self.leadership.changed()

    def _pass_crash_points(self, points: Iterator[str]) -> None:
        for point in points:
            self.host.effect(point)

    # -- scheduling -----------------------------------------------------------------

    def __str__(self) -> str:
        return f"{self.host.id}.{self.host.boots}"

    @property
    def seconds(self) -> float:
        """The monotonic clock of this machine."""
        return self.world.scheduler.now / 1000

    @property
    def leads(self) -> bool:
        return self.node.role is Role.LEADER

    def effect(self) -> None:
        """Call this before each externally visible action.  The process may be killed here."""
        self.host.effect()

    def later(self, delay: int, action: Callable[[], None]) -> None:
        """Run ``action`` in ``delay`` milliseconds, if this process is still alive."""
        self.world.scheduler.after(delay, lambda: self.do(action))

    def do(self, action: Callable[[], None]) -> None:
        """Run ``action`` as a server task would: now, or when the process resumes from a pause."""
        if not self.alive:
            return
        if self.resumes_at > self.world.scheduler.now:
            self._backlog.append(action)
            return
        try:
            action()
            if not self.writer.is_busy:
                self.snapshots.note()
            self.host.send_responses()
        except DiskStoppedError, Killed, WalFailedError:
            self.world.safety.observe(self)
            self.host.die()
            return
        self.world.trace.did(self.node)
        self.world.safety.observe(self)
        self.world.safety.at_rest(self)
        self._steps += 1
        if self._steps % 32 == 0:
            self.core.check()

    def handle(self, action: Callable[[], None]) -> None:
        """Run ``action``, which passes a request or message to the core, and wake the write loop."""
        self.do(lambda: self._run_as_poller(action))

    def _run_as_poller(self, action: Callable[[], None]) -> None:
        """Act as the poller, or sometimes as a connection that has its own task."""
        group_commit = self.group_commit
        if self._chance.random() < 0.1:
            action()
            self.wake()
            return
        group_commit.begin_turns()
        action()
        self.wake()
        group_commit.end_turns()
        if group_commit.expects_peers() and self.leads:
            self.world.coverage["commit indexes held"] += self.node.owes_appends()
            self.pending_poll_ends += 1
            self.later(POLLING_MILLISECONDS, self._end_polling)
        else:
            group_commit.end_polling()

    def _end_polling(self) -> None:
        self.pending_poll_ends -= 1
        self.group_commit.end_polling()

    def wake(self) -> None:
        """Ask for a pass of the write loop."""
        self.group_commit.wake()

    def _wake_main_task(self) -> None:
        if not self.pass_is_due:
            self.pass_is_due = True
            self.later(self._chance.choice((0, 0, 1, 4)), self._run_main_task)

    def _run_main_task(self) -> None:
        self.pass_is_due = False
        self.write_loop.start_pass()

    def pause(self, milliseconds: int) -> None:
        """Pause the process.  Its clock keeps running, and incoming work is queued."""
        if self.resumes_at <= self.world.scheduler.now:
            self._paused_at = self.world.scheduler.now
        self.resumes_at = max(self.resumes_at, self.world.scheduler.now + milliseconds)
        self.world.scheduler.after(milliseconds, self.resume)

    def resume(self) -> None:
        """Resume and run the queued work, unless the pause was extended."""
        if not self.alive or self.resumes_at > self.world.scheduler.now:
            return
        was_long = (
            self.world.scheduler.now - self._paused_at >= LATE_TICKS * self.world.settings.tick_milliseconds
        )
        if self._paused_at and was_long and max(self.world.safety.leaders, default=0) > self.node.term:
            self.deposed_in = self.node.term
        self._paused_at = 0
        backlog, self._backlog = self._backlog, []
        self.world.chance.stream(f"backlog {self.host.id}").shuffle(backlog)
        for action in backlog:
            self.do(action)
        self.world.coverage["proposals kept after a pause"] += len(self.core.waiting)

    # -- inputs ---------------------------------------------------------------------

    def tick(self) -> None:
        """A heartbeat interval has passed."""
        self.core.tick(self.seconds, REQUEST_TIMEOUT_SECONDS)
        self.leadership.ticked(self.seconds)
        self._follow_leadership()
        self._get_ready_to_serve()
        self.write_loop.start_pass()
        if self.compactions and self.compactions[0].step(20):
            self.compactions.pop(0)
        self.snapshots.tick()
        if not self._is_leaving and self.machine.members.is_removed(self.host.id):
            self._is_leaving = True
            self._leave()

    def _leave(self) -> None:
        """Exit after a removal, like :mod:`rusd.server.lifecycle`.  Some servers never get that far."""
        if self.world.chance.stream(f"leaving {self.host.id}").random() < 0.6:
            self.world.scheduler.after(REMOVAL_MILLISECONDS, lambda: self.host.retire(self))

    def receive(self, payload: object) -> None:
        """Handle a payload from another host."""
        match payload:
            case Message():
                self.node.step(payload)
            case Forward():
                self.core.receive_forward(payload, self.seconds)
            case Transfer():
                self.snapshots.receive(payload)

    def entries_lost(self, peer: int) -> None:
        """Report that the connection that carries the entries for ``peer`` broke."""
        self.node.report_unreachable(peer)
        if self.leadership.entries_lost(peer, READ_TIMEOUT_MILLISECONDS / 1000):
            self.world.coverage["leaders that gave way"] += 1

    def _get_ready_to_serve(self) -> None:
        """Like the real server, serve clients only after catching up with the cluster."""
        if self.serving or self.retired or self._asked_to_serve:
            return
        with contextlib.suppress(ReplicaError):
            self._asked_to_serve = True
            if self.core.read_index(self._may_serve):
                self.serving = True
            return
        self._asked_to_serve = False

    def _may_serve(self, _result: object, error: Exception | None) -> None:
        self._asked_to_serve = False
        self.serving = error is None and not self.retired

    # -- leases ---------------------------------------------------------------------

    def _follow_leadership(self) -> None:
        """Expire leases through the log while leading.  Unlike the server, don't wait for the backlog."""
        if not self.leads:
            if self._promoted_in:
                self._promoted_in = 0
                self.lessor.demote()
            return
        if self.node.term != self._promoted_in:
            self._promoted_in = self.node.term
            self.lessor.promote(self.seconds, self.world.settings.election_seconds)
        if not self.leadership.is_certain():
            return
        for lease in self.lessor.expired(self.seconds, 5):
            request = rpc_pb2.LeaseRevokeRequest(ID=lease)
            with contextlib.suppress(ReplicaError):
                self.core.propose(
                    RequestKind.LEASE_REVOKE,
                    request,
                    lambda _r, _e: None,
                    self.seconds,
                    term=self._promoted_in,
                )

    def close(self) -> None:
        """Release the files and the lock, as the operating system does when a process exits."""
        self.alive = False
        self.wal.close()
        self.data_dir.close()
