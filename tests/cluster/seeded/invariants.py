"""The members recompute their caches, indexes and counts during a run.

A stale cache fails here at once, even if no client happens to use it.
"""

from tests.support.cluster import Machine
from tests.support.invariants import check_leases_exist

CHECK_EVERY_STEPS = 199
"""The number of iterations of the event loop between two checks, unless there is a fault or a snapshot."""


class Invariants:
    """Decides when each member is checked.  Call :meth:`check` between all iterations of the event loop."""

    def __init__(self) -> None:
        self.faults = 0
        """How many faults have ended."""
        self._checked_at: dict[Machine, object] = {}
        self._due: set[Machine] = set()  # they are checked when their current entry is complete

    def check(self, machine: Machine, step: int) -> None:
        """Raise :class:`AssertionError` if the member is due for a check, and fails it."""
        components, core = machine.components, machine.replica.core
        context = components.context
        moment = machine.server, machine.state.store, self.faults, step // CHECK_EVERY_STEPS
        if moment != self._checked_at.get(machine):
            self._checked_at[machine] = moment
            self._due.add(machine)
            context.hub.check()
            components.services.watch.budget.check()
        if not core.between_entries or machine in self._due:
            check_leases_exist(machine.state)
            context.lessor.check()
        if core.between_entries and machine in self._due:
            self._due.remove(machine)
            core.check()
            machine.state.check()
            if not machine.disk.is_stopped:
                components.inputs.member.wal.check()
                _check_snapshots(machine)


def _check_snapshots(machine: Machine) -> None:
    """Check that each snapshot records the term and the configuration that the log has at its index."""
    node = machine.replica.core.node
    for marker in machine.components.inputs.member.wal.markers:
        if node.log.base_index <= marker.index <= node.commit_index:
            expected = node.log.term(marker.index), node.configuration_at(marker.index)
            assert (marker.term, marker.configuration) == expected, f"the snapshot at {marker.index}"
