"""The checks of the soak: responses, watch events and each member's keys must describe one history."""

import zlib
from collections.abc import Iterable, Set
from typing import NamedTuple

from benchmarks.servers import BenchmarkError
from etcdpb import kv_pb2

EMPTY_REVISION = 1


class Change(NamedTuple):
    """A put, or the deletion of a key if ``checksum`` is ``None``."""

    key: bytes
    checksum: int | None = None
    lease: int = 0


def put(key: bytes, value: bytes, lease: int = 0) -> Change:
    """Return the change that a put makes."""
    return Change(key, zlib.crc32(value), lease)


class Ledger:
    """The history of a new cluster in which each revision changes one key.

    The methods raise :class:`BenchmarkError` if their arguments contradict it.
    """

    def __init__(self, watchers: int) -> None:
        self.watched = [EMPTY_REVISION] * watchers
        """The last revision that each watcher has received."""
        self.revision = EMPTY_REVISION
        """The highest revision that any client has seen."""
        self._changes: dict[int, Change] = {}

    def record(self, revision: int, change: Change) -> None:
        """Record an acknowledged change.  If the cluster lost one, it uses that revision a second time."""
        known = self._changes.setdefault(revision, change)
        if known != change:
            raise BenchmarkError(f"a write was lost: revision {revision} was {known}, and is now {change}")
        self.revision = max(self.revision, revision)

    def record_event(self, watcher: int, event: kv_pb2.Event) -> None:
        """Record a watcher's next event."""
        kv, expected = event.kv, self.watched[watcher] + 1
        if kv.mod_revision != expected:
            raise BenchmarkError(f"a watcher received revision {kv.mod_revision} instead of {expected}")
        is_put = event.type == kv_pb2.Event.PUT
        self.record(expected, put(kv.key, kv.value, kv.lease) if is_put else Change(kv.key))
        self.watched[watcher] = expected

    def check_keys(self, revision: int, kvs: Iterable[kv_pb2.KeyValue]) -> None:
        """Check all keys of a member, at a revision that a watcher has reached.

        A key's version counts its puts, so a lost put shows even after the key has been overwritten.
        """
        expected: dict[bytes, tuple[int, int, Change]] = {}
        for number in range(EMPTY_REVISION + 1, revision + 1):
            change = self._changes[number]
            version = expected.pop(change.key, (0,))[0]
            if change.checksum is not None:
                expected[change.key] = (version + 1, number, change)
        found = {kv.key: (kv.version, kv.mod_revision, put(kv.key, kv.value, kv.lease)) for kv in kvs}
        for key in expected | found:
            if found.get(key) != expected.get(key):
                raise BenchmarkError(
                    f"at revision {revision}, {key!r} is {found.get(key)} instead of {expected.get(key)}"
                )


def check_leases(listed: Set[int], held: Set[int], revoked: Set[int]) -> None:
    """Raise :class:`BenchmarkError` if a member's list shows that it has lost a grant or a revocation."""
    if lost := held - listed:
        raise BenchmarkError(f"lease {min(lost)} was lost")
    if returned := revoked & listed:
        raise BenchmarkError(f"lease {min(returned)} exists, although it was revoked")
