"""The write loop: send, write and sync, acknowledge, apply.  Begin at :meth:`WriteLoop._one_pass`.

Raft only decides.  It hands out its work as a :class:`~rusd.raft.Ready`: messages to send, and a batch to
write.  This loop does that work, on the leader and on the followers alike.  A write passes it like this::

    leader     1. sends the entry to the followers     2. writes and syncs it     3. counts its own copy
    follower                                           2. writes and syncs it     3. answers the leader
    leader     4. applies the entry when a majority has it, and answers the client
    follower   4. applies the entry when the leader says that it is committed

Each line is a pass of its own.  The replica starts one after proposals, reads, messages and ticks.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Final

import trio

from rusd.member.replica.streak import Streak
from rusd.member.replica.writer import LogWriter, SyncPolicy
from rusd.raft import Role

if TYPE_CHECKING:
    from rusd.base.logs import Logger
    from rusd.base.tasks.lane import Lane
    from rusd.environment import Environment
    from rusd.member.replica.apply_loop import ApplyLoop
    from rusd.member.replica.core import Core
    from rusd.member.replica.outbox import Outbox
    from rusd.member.storage import Wal
    from rusd.raft import Message, Ready, Snapshot

WAIT_FOR_DISK: Final = "wait for the disk"
"""A pass yields this to pause until its batch is durable.  All else that it yields are crash points."""

_LEADER: Final = Role.LEADER


class WriteLoop:
    """Does the work that ``core`` hands out.

    ``on_status`` is called when the role, the term or the leader has changed.  ``lane`` lets a pass crash or
    sleep at its crash points.  It is None in a plain server.
    """

    def __init__(
        self,
        core: Core,
        wal: Wal,
        environment: Environment,
        log: Logger,
        *,
        outbox: Outbox,
        applying: ApplyLoop,
        policy: SyncPolicy,
        on_status: Callable[[], None],
        lane: Lane | None,
    ) -> None:
        self._core = core
        self._clock = environment.clock
        self._outbox = outbox
        self._applying = applying
        self._on_status = on_status
        self._lane = lane
        self._status = core.status  # as of the last call of on_status
        self._paused: Iterator[str] | None = None  # the pass that waits for the disk
        self.writer = LogWriter(wal, environment, log, self._resume, policy=policy)
        self.streak = Streak()
        """Tells whether writes follow each other closely.  Only a member with peers counts them."""
        self.is_halted = False
        """Whether the replica has failed or is being stopped.  Then nothing new is written or applied."""

    def _one_pass(self) -> Iterator[str]:
        """Do all the work that Raft has now.

        A line such as ``yield "raftBeforeSave"`` is a crash point: a test can kill or delay the member there.
        In a plain server it does nothing, so you can skip these lines.
        """
        while (ready := self._next_ready()) is not None:
            # 1. Send.  A leader sends new entries before it writes them, so that all disks work at once.
            yield from self._send(ready.messages)

            # 2. Write and sync the batch: the new entries, the term and the vote.
            yield "raftBeforeSave"
            if ready.must_sync:
                is_durable = self.writer.write(ready)
                if not is_durable:
                    yield WAIT_FOR_DISK  # other passes go on meanwhile, but Raft gives them nothing to write
            yield "raftAfterSave"

            # 3. Acknowledge, now that the batch is durable.  First to Raft: a leader counts its own copy
            # towards the majority.  Then to the peers: a follower confirms the entries, or gives its vote.
            yield "raftBeforeAdvance"
            if ready.snapshot is not None:
                yield from self._install(ready, ready.snapshot)
            elif ready.must_sync:
                self._core.persisted(ready)
            if ready.messages_after_persist:
                yield from self._send(ready.messages_after_persist)

        # 4. Apply the entries that a majority has by now, and answer the clients that wait for them.
        self._apply()

    # -- the steps -----------------------------------------------------------------------------

    def _next_ready(self) -> Ready | None:
        """Return Raft's next work, or None.  The core keeps the committed entries of it for step 4."""
        if self.is_halted or (self._lane is not None and self._lane.has_queue):
            return None  # a pass that sleeps in each round must not hold up the one whose batch is durable
        core, outbox = self._core, self._outbox
        ready = core.ready()
        if core.status is not self._status:
            self._status = core.status
            self._on_status()
        if ready is not None:
            outbox.follow_configuration()
            if outbox.has_peers and ready.entries:
                self.streak.extend(self._clock.monotonic())
        return ready

    def _send(self, messages: Sequence[Message]) -> Iterator[str]:
        """Send messages to the peers.  As in etcd, a leader passes its crash points even without any."""
        if self._core.node.role is _LEADER:
            yield "raftBeforeLeaderSend"
            self._outbox.send(messages)
            yield "raftAfterLeaderSend"
        elif messages:
            yield "raftBeforeFollowerSend"
            self._outbox.send(messages)
            yield "raftAfterFollowerSend"

    def _install(self, ready: Ready, snapshot: Snapshot) -> Iterator[str]:
        """Acknowledge a batch with the leader's snapshot to Raft, and replace the state by the snapshot's.

        No crash point is between the two, so that no task sees the new log together with the old state.
        """
        yield "raftBeforeApplySnap"
        yield "raftAfterApplySnap"
        yield "raftAfterWALRelease"
        yield "applyBeforeOpenSnapshot"
        self._core.persisted(ready)
        self._applying.install(snapshot)
        yield "applyAfterOpenSnapshot"

    def _apply(self) -> None:
        """End a pass.  A follower also forwards the proposals of its own clients to the leader here."""
        if not self.is_halted:
            if self._core.forwards:
                self._outbox.forward_proposals()
            self._applying.apply_committed()

    # -- running and pausing a pass --------------------------------------------------------------

    def start_pass(self) -> None:
        """Run a new pass until it ends or pauses.  Raises :class:`WalFailedError` if the log fails."""
        if self._lane is None or not self._lane.is_asleep:
            self._run(self._one_pass())
        else:
            self._apply()  # as in etcd, a sleep in steps 1 to 3 does not stop step 4

    def _resume(self, _ready: Ready) -> None:
        """Continue the pass that waits for the disk.  The writer calls this when the batch is durable."""
        steps, self._paused = self._paused, None
        assert steps is not None, "a batch was written, but no pass waits for it"
        if trio.current_effective_deadline() == float("-inf"):  # the replica's tasks are cancelled
            self.is_halted = True
        self._run(steps)

    def _run(self, steps: Iterator[str]) -> None:
        points = self._crash_points(steps)
        if self._lane is None:
            for _ in points:
                pass
        else:
            self._lane.do(points)
            if self._lane.is_asleep:
                self._apply()

    def _crash_points(self, steps: Iterator[str]) -> Iterator[str]:
        """Run a pass, and yield its crash points.  If it has to wait for the disk, go on with a new pass."""
        for point in steps:
            if point == WAIT_FOR_DISK:
                self._paused = steps
                yield from self._crash_points(self._one_pass())
                return
            if self._lane is not None:
                yield point
