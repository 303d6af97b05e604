"""Alarms: replicated flags indicating that a member is out of space or has corrupt data."""

from collections import Counter
from collections.abc import Iterable

from etcdpb import rpc_pb2

NOSPACE = rpc_pb2.NOSPACE
CORRUPT = rpc_pb2.CORRUPT

ALARM_BYTES = 32
"""The approximate size of an alarm in etcd's database."""


def alarm_name(alarm: int) -> str:
    """Return the name of an alarm type, or its number if it has no name."""
    names = rpc_pb2.AlarmType.values()
    return rpc_pb2.AlarmType.keys()[names.index(alarm)] if alarm in names else str(alarm)


class Alarms:
    """The active alarms, as pairs of member id and alarm type."""

    def __init__(self) -> None:
        self._active: set[tuple[int, int]] = set()
        self._counts: Counter[int] = Counter()  # by type
        self.bytes_in_use = 0
        self.nospace = False
        self.corrupt = False

    def activate(self, member: int, alarm: int) -> bool:
        """Raise an alarm.  Return False for the type NONE, which is ignored."""
        if alarm == rpc_pb2.NONE:
            return False
        if not self.is_active(member, alarm):
            self._active.add((member, alarm))
            self._counts[alarm] += 1
            self._summarise()
        return True

    def deactivate(self, member: int, alarm: int) -> bool:
        """Disarm an alarm.  Return whether it was active."""
        if not self.is_active(member, alarm):
            return False
        self._active.remove((member, alarm))
        self._counts[alarm] -= 1
        if not self._counts[alarm]:
            del self._counts[alarm]
        self._summarise()
        return True

    def is_active(self, member: int, alarm: int) -> bool:
        """Return whether the given alarm is active for ``member``."""
        return (member, alarm) in self._active

    def active(self, alarm: int = 0) -> list[tuple[int, int]]:
        """Return the active alarms of one type, or of all types if ``alarm`` is 0, sorted."""
        return sorted(pair for pair in self._active if alarm in (rpc_pb2.NONE, pair[1]))

    def load(self, active: Iterable[tuple[int, int]]) -> None:
        """Replace all alarms with the ones from a snapshot."""
        self._active = set(active)
        self._counts = Counter(alarm for _, alarm in self._active)
        self._summarise()

    def check(self) -> None:
        """Raise :class:`AssertionError` unless the counts and flags match the active alarms."""
        types = [alarm for _, alarm in self._active]
        assert dict(self._counts) == dict(Counter(types)), "the alarms are miscounted"
        assert (self.nospace, self.corrupt) == (NOSPACE in types, CORRUPT in types), "a flag is wrong"
        assert self.bytes_in_use == ALARM_BYTES * len(types), "the size of the alarms is wrong"

    def _summarise(self) -> None:
        self.bytes_in_use = ALARM_BYTES * len(self._active)
        self.nospace = NOSPACE in self._counts
        self.corrupt = CORRUPT in self._counts
