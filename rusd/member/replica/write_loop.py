"""The write loop: send, write and sync, acknowledge, apply.  Begin at :meth:`WriteLoop._one_pass`.

Raft only decides.  It hands out its work as a :class:`~rusd.raft.Ready`: messages to send, a batch to
write, and committed entries to apply.  This loop does that work, on the leader and on the followers alike.
One run of the loop is a *pass*.  The replica starts one after proposals, reads, messages and ticks.

A write takes four passes, or a single one if the leader is the only member::

    leader     1. sends the entry to the followers     2. writes and syncs it     3. counts its own copy
    follower                                           2. writes and syncs it     3. answers the leader
    leader     4. applies the entry when a majority has it, and answers the client
    follower   4. applies the entry when the leader says that it is committed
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
"""A pass yields this to pause until its batch is durable.  Every other value is a crash point."""

_LEADER: Final = Role.LEADER


class WriteLoop:
    """Does the work that ``core`` hands out.

    ``on_status`` is called when the role, the term or the leader has changed.  ``lane`` is None unless a test
    has switched crash points on.  Then it runs the passes one after the other, and lets them crash or sleep.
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
        """Tells whether the next write is probably near, so that a message to the peers can wait for it."""
        self.is_halted = False
        """Whether the replica has failed or is being stopped.  Then nothing new is written or applied."""

    def _one_pass(self) -> Iterator[str]:
        """Do all the work that Raft has now.

        A line such as ``yield "raftBeforeSave"`` is a crash point: a test can kill or delay the member there.
        Otherwise it does nothing, so you can skip these lines.
        """
        while (ready := self._next_ready()) is not None:
            # 1. Send.  A leader sends new entries before it writes them, so that all disks work at once.
            yield from self._send(ready.messages)

            # 2. Write and sync the batch: the new entries, the term and the vote.
            yield "raftBeforeSave"
            if ready.must_sync:  # False if there is nothing to write
                is_durable = self.writer.write(ready)  # waits for a millisecond at most
                if not is_durable:
                    yield WAIT_FOR_DISK  # meanwhile other passes send and apply, but write nothing
            yield "raftAfterSave"

            # 3. Acknowledge, now that the batch is durable.  First to Raft: a leader counts its own copy
            # towards the majority.  Then to the peers: a follower confirms the entries, or gives its vote.
            yield "raftBeforeAdvance"
            if ready.snapshot is not None:
                yield from self._install(ready, ready.snapshot)  # also calls persisted()
            elif ready.must_sync:
                self._core.persisted(ready)
            if ready.messages_after_persist:
                yield from self._send(ready.messages_after_persist)

        # 4. Apply the entries that are committed and on this disk, and answer the clients that wait.
        self._apply()

    # -- the steps -----------------------------------------------------------------------------

    def _next_ready(self) -> Ready | None:
        """Return Raft's next work, or None.  The core queues its committed entries for step 4."""
        if self.is_halted:
            return None
        if self._lane is not None and self._lane.has_queue:
            return None  # while this pass slept, another one's batch became durable, so let that one go on
        core, outbox = self._core, self._outbox
        ready = core.ready()
        if core.status is not self._status:
            self._status = core.status
            self._on_status()
        if ready is not None:
            outbox.update_peers()
            if outbox.has_peers and ready.entries:
                self.streak.extend(self._clock.monotonic())
        return ready

    def _send(self, messages: Sequence[Message]) -> Iterator[str]:
        """Send messages to the peers.  As in etcd, a leader reaches its points even with no messages."""
        if self._core.node.role is _LEADER:
            yield "raftBeforeLeaderSend"
            self._outbox.send(messages)
            yield "raftAfterLeaderSend"
        elif messages:
            yield "raftBeforeFollowerSend"
            self._outbox.send(messages)
            yield "raftAfterFollowerSend"

    def _install(self, ready: Ready, snapshot: Snapshot) -> Iterator[str]:
        """Tell Raft that a snapshot from the leader is durable, and then load it.

        No crash point is between the two, so that no task sees the new log together with the old state.
        That is why four of etcd's points are the same place here.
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
            self._apply()  # as in etcd, a sleep stops steps 1 to 3 of all passes, but not step 4

    def _resume(self, _ready: Ready) -> None:
        """Continue the pass that waits for the disk.  The writer calls this when the batch is durable."""
        steps, self._paused = self._paused, None
        assert steps is not None, "a batch was written, but no pass waits for it"
        if trio.current_effective_deadline() == float("-inf"):  # the replica's tasks are cancelled
            self.is_halted = True
        self._run(steps)

    def _run(self, steps: Iterator[str]) -> None:
        points = self._until_disk_wait(steps)
        if self._lane is None:
            for _ in points:
                pass
        else:
            self._lane.do(points)
            if self._lane.is_asleep:
                self._apply()  # as in start_pass()

    def _until_disk_wait(self, steps: Iterator[str]) -> Iterator[str]:
        """Run a pass, and yield its crash points.  Put it aside if it has to wait for the disk."""
        for point in steps:
            if point == WAIT_FOR_DISK:
                assert self._paused is None, "only one batch is written at a time"
                self._paused = steps
                yield from self._until_disk_wait(self._one_pass())  # sending and applying need not wait
                return
            if self._lane is not None:
                yield point
