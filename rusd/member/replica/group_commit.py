"""Two optimizations that reduce syncs and messages.  Raft is correct without them, so you can skip this."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Protocol  # noqa: TID251

if TYPE_CHECKING:
    from rusd.member.replica.outbox import Outbox
    from rusd.raft import Node


class GroupCommit:
    """Decides when proposals, reads and messages start a pass of the write loop.

    **One sync for many proposals.**  The poller (``rusd/rpc/net/poller.py``) runs the read callback of each
    connection that has data.  It calls :meth:`begin_turns` before the first, and :meth:`end_turns` after the
    last.  The pass starts only then, so all their proposals are in one batch.

    **Delaying the commit index.**  During a steady stream of writes, the next append comes soon, and can
    carry the new commit index.  So the pass that :meth:`end_turns` runs sends no separate message for that
    index, except to a follower whose own client is waiting.  That raises a single client's write throughput
    by a sixth (benchmark "cluster").  After an isolated write, the followers get the commit index before the
    client gets its response, because tests often read from a follower right afterwards.

    ``start_pass`` runs a pass immediately, and must not raise.  ``start_pass_soon`` schedules one in a task.
    Without ``waits_for_peers``, the commit index is never delayed.
    """

    def __init__(
        self,
        node: Node,
        writer: BusyWriter,
        outbox: Outbox,
        *,
        start_pass: Callable[[], None],
        start_pass_soon: Callable[[], None],
        waits_for_peers: bool = True,
    ) -> None:
        self._node = node
        self._writer = writer
        self._outbox = outbox
        self._start_pass = start_pass
        self._start_pass_soon = start_pass_soon
        self._waits_for_peers = waits_for_peers
        self._is_collecting = False  # between begin_turns() and end_turns()
        self._has_collected = False  # whether wake() was called in that time
        self._holds_commit_index = False

    def wake(self) -> None:
        """Request a pass of the write loop.  This only sets a flag; it doesn't send or write anything."""
        if self._is_collecting:
            self._has_collected = True
        else:
            self._start_pass_soon()

    def begin_turns(self) -> None:
        """Start collecting proposals and messages instead of running the write loop for each one."""
        self._is_collecting = True

    def end_turns(self) -> None:
        """Run one pass of the write loop for everything collected.

        The pass runs inline, because a task switch would slow down every write.
        """
        self._is_collecting = False
        if not self._has_collected:
            return
        self._has_collected = False
        self._node.expects_entries = self._holds_commit_index = self.expects_peers()
        self._start_pass()
        self._node.expects_entries = False

    def expects_peers(self) -> bool:
        """Return whether more traffic with peers is expected soon.

        This is true if there are peers, writes arrive in a steady stream, and no batch is being written.
        """
        return self._outbox.has_peers and self._waits_for_peers and self._writer.expects_batch()

    def end_polling(self) -> None:
        """Send the commit index that :meth:`end_turns` held back, because no further write arrived."""
        if self._holds_commit_index:
            self._holds_commit_index = False
            if self._node.owes_appends():
                self._start_pass()


class BusyWriter(Protocol):
    """The part of the log writer's interface that :class:`GroupCommit` uses."""

    def expects_batch(self) -> bool:
        """Return whether batches are arriving in quick succession and none is currently being written."""
