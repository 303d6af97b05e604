"""Detects when leases granted through the proxy end, because etcd doesn't notify clients."""

from collections.abc import Awaitable, Callable
from typing import Any

from google.protobuf.message import Message

from etcdpb import rpc_pb2
from rusd.environment import Clock
from rusd.rpc.grpc import Code, StatusError

CHECK_SECONDS = 0.25
"""How often to poll etcd about a lease whose TTL has elapsed."""

_NOT_PERMITTED = (Code.PERMISSION_DENIED, Code.UNAUTHENTICATED, Code.INVALID_ARGUMENT)


class LeaseEnds:
    """Tracks up to ``max_leases`` leases, and calls ``on_end(lease_id, revision)`` when one ends.

    ``ask`` calls an etcd method.  It is used only when a lease may have expired.  The proxies of a cluster
    share ``due``, which holds the time at which each lease may expire.
    """

    def __init__(
        self,
        clock: Clock,
        ask: Callable[[str, Message], Awaitable[Any]],
        on_end: Callable[[int, int], None],
        *,
        max_leases: int = 10_000,
        due: dict[int, float] | None = None,
    ) -> None:
        self._clock = clock
        self._ask = ask
        self._on_end = on_end
        self._max_leases = max_leases
        self._due = {} if due is None else due

    def granted(self, payload: bytes) -> None:
        """Start tracking the lease in a ``Lease/LeaseGrant`` response."""
        grant = rpc_pb2.LeaseGrantResponse.FromString(payload)
        if len(self._due) < self._max_leases:
            self._due[grant.ID] = self._clock.monotonic() + grant.TTL

    def revoked(self, request: bytes, payload: bytes) -> None:
        """Report the end of a lease after a successful ``Lease/LeaseRevoke`` call."""
        lease = rpc_pb2.LeaseRevokeRequest.FromString(request).ID
        self._due.pop(lease, None)
        self._on_end(lease, rpc_pb2.LeaseRevokeResponse.FromString(payload).header.revision)

    async def run(self) -> None:
        """Poll etcd about the leases that are due to expire.  Runs until cancelled."""
        while True:
            await self._clock.sleep_until(self._clock.monotonic() + CHECK_SECONDS)
            now = self._clock.monotonic()
            for lease in [lease for lease, due in self._due.items() if due <= now]:
                await self._check(lease)

    async def _check(self, lease: int) -> None:
        try:
            response = await self._ask("Lease/LeaseTimeToLive", rpc_pb2.LeaseTimeToLiveRequest(ID=lease))
        except StatusError as error:
            if error.code in _NOT_PERMITTED:
                self._due.pop(lease, None)
            return
        if lease not in self._due:  # it was revoked meanwhile
            return
        if response.TTL >= 0:
            self._due[lease] = self._clock.monotonic() + response.TTL
        else:
            del self._due[lease]
            self._on_end(lease, response.header.revision)
