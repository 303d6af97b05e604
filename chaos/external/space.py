"""Track the free space in the user's cluster.  Exceeding the quota raises an alarm that blocks all writes."""

import math

DEFAULT_QUOTA_BYTES = 2 << 30
_MIB = 1 << 20


class Space:
    """Tracks the largest database size and the smallest quota that any member has reported.

    Both are in bytes, and are 0 until a member reports them.
    """

    def __init__(self) -> None:
        self.size = 0
        self.quota = 0.0

    def note(self, size: int, quota: int) -> None:
        """Record one member's database size and quota.  A negative ``quota`` means unlimited."""
        self.size = max(self.size, size)
        if quota:
            self.quota = min(self.quota or math.inf, math.inf if quota < 0 else quota)

    @property
    def shortage(self) -> str:
        """Why the run must stop writing, or an empty string if there is enough space."""
        if self._is_over_default:
            return ""
        quota = self.quota or DEFAULT_QUOTA_BYTES
        # Reserve space for the cleanup, for a member that is catching up, and for the user's own writes.
        reserve = max(_MIB / 4, min(quota / 4, 16 * _MIB))
        if self.size + reserve < quota:
            return ""
        whose = "its" if self.quota else "the default"
        return (
            f"the database is {self.size / _MIB:.2f} MiB, which is too close to {whose} quota of"
            f" {quota / _MIB:.2f} MiB; compact and defragment it, or raise --quota-backend-bytes"
        )

    @property
    def warning(self) -> str:
        """A warning if no member reported its database size or its quota, or an empty string."""
        if not self.size:
            return "no member reports its database size, so the run can't stop before it reaches the quota"
        if self._is_over_default:
            return "no member reports its quota, which is not the default, so the run can't stop in time"
        return "" if self.quota else "no member reports its quota, so the run assumes the default of 2 GiB"

    @property
    def _is_over_default(self) -> bool:
        """Whether no member reports its quota, but the database is too large for the default quota."""
        return not self.quota and self.size > DEFAULT_QUOTA_BYTES
