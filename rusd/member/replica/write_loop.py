"""The write loop: send, write and sync, acknowledge, apply.  :meth:`WriteLoop._one_pass` has these steps.

Raft only decides.  It hands out its work as a :class:`~rusd.raft.Ready`: messages to send, a batch to write,
and committed entries to apply.  This loop does that work, on the leader and on the followers alike.  One run
of it is a *pass*.  The replica starts a pass after proposals, reads, messages and ticks.

**A write** goes through the four steps of a pass like this::

    leader     1. sends the entry to the followers     2. writes and syncs it     3. counts its own copy
    follower                                           2. writes and syncs it     3. answers the leader
    leader     4. applies the entry when it is committed
    follower   4. applies the entry when the leader says that it is committed

The entry is *durable* on a member after that member's sync (``LogWriter._write_batch``).  It is *committed*,
and can't be lost any more, when it is durable on a majority of the voters.  The leader need not be one of
them.  An entry of an earlier term is committed only together with one of the leader's own term
(``Replication.may_commit``).

The member that got the request *answers* the client when it has applied the entry.  It applies only entries
that are committed and also durable on its own disk (``Replication._deliverable_index``).

**While the disk hangs**, one pass waits in step 2, and a thread waits for the disk (``writer.py``).  Other
passes still run, but ``Node.ready`` hands out no second batch.  New entries wait in memory, and share the
next sync.

* These continue: ticks, receiving, forwarding, serializable reads, and applying what is already durable.  So
  do a leader's appends and heartbeats, and a follower's responses to heartbeats of a term that it has on
  disk.  So a leader can still commit through its followers.
* These wait: responses to appends, votes and requests for real votes (``State.may_leave_at_once``), and the
  responses to this member's new writes.  When an entry has waited for one or two ticks, its linearizable
  reads wait too, so that health checks fail (``PendingReads.disk_hangs``).
* After three to four election timeouts, a leader steps down, unless it is the only voter
  (``Extras.disk_is_hung``).  This is a part of CheckQuorum, which the server always uses.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Final, Protocol  # noqa: TID251

from rusd.raft import Role

if TYPE_CHECKING:
    from rusd.member.replica.core import Core
    from rusd.member.replica.outbox import Outbox
    from rusd.raft import Message, Ready, Snapshot

Pass = Iterator[str]
"""One run of the write loop.

It is a generator, so that it can pause.  It yields :data:`WAIT_FOR_DISK` or the name of a crash point.
"""

WAIT_FOR_DISK: Final = "wait for the disk"

_LEADER: Final = Role.LEADER


def _ignore_crash_points(steps: Pass) -> None:
    for _ in steps:
        pass


class WriteLoop:
    """Does the work that ``core`` hands out.  The server and the simulation both run this class.

    ``on_status`` is called when the role, the term or the leader has changed.  ``run`` executes a pass by
    iterating over it, and so receives the names of its crash points.
    """

    def __init__(
        self,
        core: Core,
        writer: BatchWriter,
        outbox: Outbox,
        applying: Applying,
        on_status: Callable[[], None],
        *,
        run: Callable[[Pass], None] = _ignore_crash_points,
    ) -> None:
        self._core = core
        self._writer = writer
        self._outbox = outbox
        self._applying = applying
        self._on_status = on_status
        self._run = run
        self._status = core.status  # as of the last call to on_status
        self._paused: Pass | None = None  # the pass that is waiting for the disk
        self.is_halted = False
        """Whether the replica has failed or is stopping.  If so, nothing new is written or applied."""

    def _one_pass(self) -> Pass:
        """Do all the work that Raft has now.

        When reading, you can skip the lines that yield a string literal.  They are crash points, where a test
        can kill the member.
        """
        while (ready := self._next_ready()) is not None:
            # 1. Send.  A leader sends new entries before it writes them, so that all disks work at once.
            yield from self._send(ready.messages)

            # 2. Write and sync the batch: the new entries, the term and the vote.
            yield "raftBeforeSave"
            if ready.must_sync:  # False if there is nothing to write
                is_durable = self._writer.write(ready)  # waits for a millisecond at most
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

    # -- starting, pausing and continuing a pass --------------------------------------------------

    def start_pass(self) -> None:
        """Run a new pass until it finishes or has to wait for the disk.  Writer errors propagate."""
        self._run(self._until_disk_wait(self._one_pass()))

    def resume(self) -> None:
        """Resume the pass that was waiting for the disk, now that its batch is durable."""
        steps, self._paused = self._paused, None
        assert steps is not None, "a batch was written, but no pass waits for it"
        self._run(self._until_disk_wait(steps))

    def _until_disk_wait(self, steps: Pass) -> Pass:
        """Run a pass.  If it has to wait for the disk, suspend it and begin another one.

        The new pass can't write, because Raft hands out the next batch only after ``persisted()``.
        """
        for point in steps:
            if point == WAIT_FOR_DISK:
                assert self._paused is None, "only one batch is written at a time"
                self._paused = steps
                yield from self._until_disk_wait(self._one_pass())  # sending and applying need not wait
                return
            yield point

    # -- the details of the steps -----------------------------------------------------------------

    def _next_ready(self) -> Ready | None:
        """Return Raft's next unit of work, or None.  The core queues the committed entries for step 4."""
        if self.is_halted:
            return None
        core = self._core
        ready = core.ready()
        if core.status is not self._status:
            self._status = core.status
            self._on_status()
        if ready is not None:
            self._outbox.update_peers()
        return ready

    def _send(self, messages: Sequence[Message]) -> Pass:
        """Send messages to peers.  As in etcd, a leader reaches its crash points even with no messages."""
        if self._core.node.role is _LEADER:
            yield "raftBeforeLeaderSend"
            self._outbox.send(messages)
            yield "raftAfterLeaderSend"
        elif messages:
            yield "raftBeforeFollowerSend"
            self._outbox.send(messages)
            yield "raftAfterFollowerSend"

    def _install(self, ready: Ready, snapshot: Snapshot) -> Pass:
        """Tell Raft that a snapshot from the leader is durable, and then load it.

        There is no crash point between these steps, so no task can see the new log with the old state.  That
        is why four of etcd's crash points coincide here.
        """
        yield "raftBeforeApplySnap"
        yield "raftAfterApplySnap"
        yield "raftAfterWALRelease"
        yield "applyBeforeOpenSnapshot"
        self._core.persisted(ready)
        self._applying.install(snapshot)
        yield "applyAfterOpenSnapshot"

    def _apply(self) -> None:
        """Finish a pass.  This is also where a follower forwards its clients' proposals to the leader."""
        if not self.is_halted:
            if self._core.forwards:
                self._outbox.forward_proposals()
            self._applying.apply_committed()


class BatchWriter(Protocol):
    """The write loop's disk interface.  The server uses :class:`~rusd.member.replica.writer.LogWriter`."""

    def write(self, ready: Ready) -> bool:
        """Start writing and syncing a batch, and return whether it is already durable.

        If not, :meth:`WriteLoop.resume` must be called as soon as it becomes durable.
        """


class Applying(Protocol):
    """Step 4 of a write loop.  In the server, this is :class:`~rusd.member.replica.apply_loop.ApplyLoop`."""

    def apply_committed(self) -> None:
        """Have the core apply its committed entries, now or soon."""

    def install(self, snapshot: Snapshot) -> None:
        """Replace the state with a snapshot from the leader."""
