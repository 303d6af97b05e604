"""Read-only access to keys, their history and leases, for the timeline page.

Unlike a :class:`~.backend.Backend`, a reader reads past revisions, limits every result, and needs no quorum.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import suppress
from itertools import islice, takewhile
from typing import Any, NamedTuple, Protocol

import trio
from google.protobuf.message import Message

from etcdpb import kv_pb2, rpc_pb2
from rusd.api.services import Context, errors
from rusd.control.calls import KeyRange
from rusd.store.lease import LeaseNotFoundError, NotPrimaryError
from rusd.store.mvcc import CompactedError, FutureRevisionError
from rusd.store.mvcc.index import newest_at
from rusd.store.mvcc.record import Record
lazy from rusd.store.mvcc import Store

Version = Record | kv_pb2.KeyValue
"""A key after one of its changes.  ``version`` is 0 after a deletion."""

_KEYS_PER_STEP = 2000
_KEYS_PER_LEASE = 5


class LeaseState(NamedTuple):
    """A lease with a few of its keys.  ``ttl`` is None if there is no leader, which alone knows it."""

    id: int
    ttl: int | None
    granted_ttl: int
    keys: Sequence[bytes]
    key_count: int


class Reader(Protocol):
    """Reads a server's state.  Revision 0 is the latest.  Errors are :class:`ValueError` with etcd's text."""

    is_remote: bool
    """Whether the server is behind the proxy, so that clients can also reach it without being recorded."""

    async def revisions(self) -> tuple[int, int]:
        """Return the current revision, and the revision of the last compaction (0 if none is known)."""

    async def names(self, keys: KeyRange, revision: int, limit: int) -> dict[bytes, int]:
        """Return the first keys of a range, each with the revision that created it."""

    async def count(self, keys: KeyRange, revision: int) -> int:
        """Return the number of keys in a range."""

    async def get(self, key: bytes, revision: int) -> Version | None:
        """Return a key's latest change up to ``revision``.  Only rusd returns deletions."""

    def deleted(self, keys: KeyRange, limit: int) -> list[bytes]:
        """Return the first deleted keys of a range, if the server can list them."""

    def history(self, key: bytes, revision: int, hints: Sequence[int]) -> AsyncGenerator[Version]:
        """Yield a key's changes from ``revision`` backwards.  ``hints`` are revisions of known writes."""

    async def leases(self, skip: int, limit: int) -> tuple[list[LeaseState], int]:
        """Return a page of the leases, and their total number."""


class LocalReader:
    """Reads the store of a server in this process directly, so that no fault or crash point is triggered."""

    is_remote = False

    def __init__(self, context: Context) -> None:
        self._context = context

    def _store(self, revision: int = 0) -> Store:
        """Return the store.  Call this after each checkpoint, because it may be compacted or replaced."""
        store = self._context.machine.store
        if store.is_discarded:
            raise ValueError("the server is restarting")
        try:
            store.check_readable(revision)
        except (CompactedError, FutureRevisionError) as error:
            raise ValueError(errors.from_state(error).message) from None
        return store

    async def revisions(self) -> tuple[int, int]:
        return self._store().current_revision, max(self._store().compact_revision, 0)

    async def names(self, keys: KeyRange, revision: int, limit: int) -> dict[bytes, int]:
        found: list[Record] = []
        start: bytes | None = keys.key
        while start is not None and len(found) < limit:
            records, start = await self._page(start, keys.end, revision, _KEYS_PER_STEP // 4)
            found += records
        return {record.key: record.create_revision for record in found[:limit]}

    async def count(self, keys: KeyRange, revision: int) -> int:
        if revision in (0, self._store().current_revision):
            return self._store().count(keys.key, keys.end)
        total = 0
        start: bytes | None = keys.key
        while start is not None:
            records, start = await self._page(start, keys.end, revision, _KEYS_PER_STEP)
            total += len(records)
        return total

    async def _page(
        self, key: bytes, end: bytes, revision: int, size: int
    ) -> tuple[list[Record], bytes | None]:
        await trio.lowlevel.checkpoint()
        store = self._store(revision)
        revision = revision or store.current_revision
        return store.index.page(key, end, revision, size, is_newest=revision == store.current_revision)

    async def get(self, key: bytes, revision: int) -> Version | None:
        changes = self._store().index.histories.get(key)
        return None if changes is None else newest_at(changes, revision or self._store().current_revision)

    def deleted(self, keys: KeyRange, limit: int) -> list[bytes]:
        return list(islice(takewhile(keys.contains, self._store().index.deleted.irange(keys.key)), limit))

    async def history(self, key: bytes, revision: int, hints: Sequence[int]) -> AsyncGenerator[Version]:
        while revision and (version := await self.get(key, revision)) is not None:
            yield version
            revision = version.mod_revision - 1

    async def leases(self, skip: int, limit: int) -> tuple[list[LeaseState], int]:
        leases, found = self._context.machine.leases, []
        for lease in islice(leases.ids(), skip, skip + limit):
            ttl = None
            with suppress(NotPrimaryError, LeaseNotFoundError):
                ttl = max(self._context.lessor.remaining(lease, self._context.lease_clock.monotonic()), 0)
            keys = sorted(islice(leases.attached(lease), _KEYS_PER_LEASE))
            found.append(LeaseState(lease, ttl, leases.ttl(lease), keys, leases.key_count(lease)))
        return found, len(leases)


class RemoteReader:
    """Reads the etcd behind the proxy.  ``ask`` calls one of its methods, bypassing the faults."""

    is_remote = True

    def __init__(self, ask: Callable[[str, Message], Awaitable[Any]]) -> None:
        self._ask = ask

    async def _range(self, keys: KeyRange, revision: int, **options: Any) -> rpc_pb2.RangeResponse:
        request = rpc_pb2.RangeRequest(key=keys.key, range_end=keys.end, revision=revision, **options)
        request.serializable = True
        response: rpc_pb2.RangeResponse = await self._ask("KV/Range", request)
        return response

    async def revisions(self) -> tuple[int, int]:
        return (await self._range(KeyRange(b"\0"), 0)).header.revision, 0

    async def names(self, keys: KeyRange, revision: int, limit: int) -> dict[bytes, int]:
        response = await self._range(keys, revision, limit=limit, keys_only=True)
        return {kv.key: kv.create_revision for kv in response.kvs}

    async def count(self, keys: KeyRange, revision: int) -> int:
        return (await self._range(keys, revision, count_only=True)).count

    async def get(self, key: bytes, revision: int) -> Version | None:
        return next(iter((await self._range(KeyRange(key), revision)).kvs), None)

    def deleted(self, keys: KeyRange, limit: int) -> list[bytes]:
        return []

    async def history(self, key: bytes, revision: int, hints: Sequence[int]) -> AsyncGenerator[Version]:
        # A watch would also find the deletions, but it makes etcd scan its whole history.
        while revision > 0:
            version = await self.get(key, revision) or await self._find_deletion(key, revision, hints)
            if version is None:
                return
            yield version
            revision = version.mod_revision - 1

    async def _find_deletion(self, key: bytes, absent: int, hints: Sequence[int]) -> Version | None:
        """Bisect between the revision ``absent`` and the latest hint at which the key existed."""
        for present in sorted({each - back for each in hints for back in (0, 1)}, reverse=True):
            if 0 < present < absent and await self.get(key, present):
                break
        else:
            return None
        while absent - present > 1:
            middle = (present + absent) // 2
            present, absent = (middle, absent) if await self.get(key, middle) else (present, middle)
        return kv_pb2.KeyValue(key=key, mod_revision=absent)

    async def leases(self, skip: int, limit: int) -> tuple[list[LeaseState], int]:
        listed = await self._ask("Lease/LeaseLeases", rpc_pb2.LeaseLeasesRequest())
        found = []
        for lease in sorted(each.ID for each in listed.leases)[skip : skip + limit]:
            state = await self._ask(
                "Lease/LeaseTimeToLive", rpc_pb2.LeaseTimeToLiveRequest(ID=lease, keys=True)
            )
            if state.grantedTTL:  # otherwise the lease just ended
                keys = sorted(state.keys[:_KEYS_PER_LEASE])
                found.append(LeaseState(lease, max(state.TTL, 0), state.grantedTTL, keys, len(state.keys)))
        return found, len(listed.leases)
