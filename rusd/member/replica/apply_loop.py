"""Step 4 of the write loop: applying committed entries without blocking the event loop.

A few entries are applied immediately, during the write loop's pass.  If there are too many for one time
slice, a task applies the rest, and lets other tasks run in between.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING  # noqa: TID251

import trio

from rusd.base.tasks.signal import Signal
from rusd.environment import Environment, Hooks

if TYPE_CHECKING:
    from rusd.member.replica.core import Core
    from rusd.member.replica.outbox import Outbox
    from rusd.raft import Snapshot


class ResponseCallbacks:
    """Callbacks that run before and after entries are applied, so that the server can batch the responses."""

    def __init__(self, expect: Callable[[], None], send: Callable[[], None]) -> None:
        self.expect = expect
        self.send = send


class ApplyLoop:
    """Applies the committed entries of ``core``, about ``budget`` units of work per time slice."""

    def __init__(
        self, core: Core, outbox: Outbox, environment: Environment, budget: int, responses: ResponseCallbacks
    ) -> None:
        self._core = core
        self._outbox = outbox
        self._hooks = environment.hooks
        self._after_slice = environment.after_slice
        self._responses = responses
        self._work = Signal()  # wakes run()
        self._task_is_applying = False
        # Tests replace Hooks.before_apply() to delay the application of entries.
        self._has_hook = type(self._hooks).before_apply is not Hooks.before_apply
        self._applied_configurations = 0  # core.applied_configurations at the last check
        self.budget = budget
        self.on_change: Callable[[], None] | None = None
        """Notifies an observer that the replica may have changed.  See :meth:`rusd.Hooks.observe`."""
        self.progressed = trio.lowlevel.ParkingLot()
        """Tasks waiting for entries to be applied or for a leader to be elected."""
        self.removed = trio.Event()
        """Set when this member has applied its own removal from the cluster."""

    def apply_committed(self) -> None:
        """Apply as many entries as fit into this time slice, and leave the rest to :meth:`run`."""
        if self._core.has_work and (self._task_is_applying or self._has_hook or self._apply_some()):
            self._work.set()
        if self.on_change is not None:
            self.on_change()

    def install(self, snapshot: Snapshot) -> None:
        """Replace the state with a snapshot from the leader."""
        transfers = self._outbox.transfers
        assert transfers is not None, "there is a snapshot to install, but no snapshot was received"
        self._responses.expect()
        transfers.install(snapshot)
        self._responses.send()
        self._state_moved()

    async def run(self) -> None:
        """Apply the entries that do not fit into one time slice.  Runs until cancelled."""
        core = self._core
        while True:
            await self._work.wait()
            self._task_is_applying = True
            while self._may_continue():
                if self._has_hook and core.unapplied:
                    core.applying_is_delayed = core.between_entries
                    first, last = core.applied_index + 1, core.applied_index + core.unapplied
                    await self._hooks.before_apply(first, last)
                    core.applying_is_delayed = False
                more = self._apply_some()
                if self.on_change is not None:
                    self.on_change()
                if more:
                    await trio.lowlevel.checkpoint()
            self._task_is_applying = False

    def _may_continue(self) -> bool:
        return self._core.has_work

    def _apply_some(self) -> bool:
        """Apply entries until the time budget is used up.  Return whether there are more entries."""
        core = self._core
        self._responses.expect()
        more = core.apply(self.budget)  # runs the proposals' callbacks
        self._send_responses()
        self._state_moved()
        if more and not core.between_entries:
            self._after_slice()  # collects garbage, because a large entry creates many objects
        return more

    def _send_responses(self) -> None:
        self._responses.send()

    def _state_moved(self) -> None:
        """Wake tasks waiting for entries to be applied, and check for membership changes."""
        core = self._core
        if self.progressed:  # usually empty, and unpark_all() costs as much as encoding the response
            self.progressed.unpark_all()
        if core.applied_configurations != self._applied_configurations:
            self._applied_configurations = core.applied_configurations
            self._outbox.members_changed()
            if core.is_removed:
                self.removed.set()
