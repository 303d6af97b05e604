"""Decides when to restart a service that has exited, much as systemd would.  Sans-IO."""

from rusd.explore.waits import FIRST_RESTART_SECONDS, LONGEST_RESTART_SECONDS


class Supervisor:
    """The restart policy for one service.  ``keeps_running`` means it didn't exit in a fault-free run."""

    def __init__(self, *, keeps_running: bool) -> None:
        self._keeps_running = keeps_running
        self._faults = 0  # the number of faults as of its last exit
        self._ends = 0  # since the last fault
        self._start_at: float | None = None

    @property
    def is_pending(self) -> bool:
        """Whether the service is down and waiting to be restarted."""
        return self._start_at is not None

    def note_end(self, now: float, *, has_failed: bool, has_connected: bool, faults: int) -> bool:
        """Record that the service exited, and return whether it will be restarted.

        ``faults`` is the number of faults injected so far.
        """
        if not self._restarts(has_failed=has_failed, has_connected=has_connected, faults=faults):
            return False
        self._ends = self._ends + 1 if faults == self._faults else 1
        self._faults = faults
        pause = min(FIRST_RESTART_SECONDS * 2 ** min(self._ends - 2, 10), LONGEST_RESTART_SECONDS)
        self._start_at = now + (pause if self._ends > 1 else 0.0)
        return True

    def _restarts(self, *, has_failed: bool, has_connected: bool, faults: int) -> bool:
        if faults:  # many libraries end the process with status 0 when their watch dies
            return has_failed or self._keeps_running
        # Without a fault, a failure is a finding, unless it comes before the first call.
        return has_failed and not has_connected

    def take_start(self, now: float, *, has_old_leases: bool) -> bool:
        """Return whether to restart the service now, and if so clear the pending restart.

        The first restart is immediate.  If the service exits again, it may be refusing to run while a key
        from its previous incarnation exists, so the next restart waits for the old leases to expire.
        """
        if self._start_at is None or now < self._start_at or (has_old_leases and self._ends > 1):
            return False
        self._start_at = None
        return True
