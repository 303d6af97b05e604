"""When a service that has ended is started again, as systemd would do it.  Sans-IO."""

from __future__ import annotations

from rusd.explore.waits import FIRST_RESTART_SECONDS, LONGEST_RESTART_SECONDS


class Supervisor:
    """The supervisor of one service.  With ``stays``, an undisturbed run has shown that it never ends."""

    def __init__(self, *, stays: bool) -> None:
        self._stays = stays
        self._faults = 0  # how many there had been at its last end
        self._ends = 0  # since the last fault
        self._start_at: float | None = None

    @property
    def is_pending(self) -> bool:
        """Whether the service is down, and will be started again."""
        return self._start_at is not None

    def note_end(self, now: float, *, has_failed: bool, has_connected: bool, faults: int) -> bool:
        """Note that the service has ended after so many ``faults``.  Return whether it starts again."""
        if not self._restarts(has_failed=has_failed, has_connected=has_connected, faults=faults):
            return False
        self._ends = self._ends + 1 if faults == self._faults else 1
        self._faults = faults
        pause = min(FIRST_RESTART_SECONDS * 2 ** min(self._ends - 2, 10), LONGEST_RESTART_SECONDS)
        self._start_at = now + (pause if self._ends > 1 else 0.0)
        return True

    def _restarts(self, *, has_failed: bool, has_connected: bool, faults: int) -> bool:
        if faults:  # many libraries end the process with status 0 when their watch dies
            return has_failed or self._stays
        # Without a fault, a failure is a finding, unless it comes before the first call.
        return has_failed and not has_connected

    def take_start(self, now: float, *, has_former_leases: bool) -> bool:
        """Return whether the service is to be started now.

        The first start comes at once.  If that life ends too, the service may refuse to run while a key of
        its former life exists, so the next start waits until those leases have run out.
        """
        if self._start_at is None or now < self._start_at or (has_former_leases and self._ends > 1):
            return False
        self._start_at = None
        return True
