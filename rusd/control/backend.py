"""The interface that tests use to access a server's state, in this process or behind the proxy."""

from collections.abc import Sequence
from typing import NamedTuple, Protocol

from google.protobuf.message import Message

from etcdpb import rpc_pb2
lazy from rusd.control.readers import Reader


class Item(Protocol):
    """A stored key, with its value and lease."""

    @property
    def key(self) -> bytes: ...

    @property
    def value(self) -> bytes: ...

    @property
    def lease(self) -> int: ...


class LocalState(NamedTuple):
    """What a member can report without a leader, apart from its keys.  Leases and members are ids."""

    status: rpc_pb2.StatusResponse
    leases: Sequence[int]
    members: frozenset[int]


class TooLargeError(ValueError):
    """A request exceeded the server's limit on bytes or operations, and had no effect."""


class Backend(Protocol):
    """Reads and changes a server's state.

    All methods raise :class:`ValueError` with etcd's error message if the server rejects the request.
    """

    last_written: int
    """The revision in the response to this backend's latest deletion or transaction."""

    def reader(self) -> Reader:
        """Return the timeline page's view of the state."""

    async def read(self, key: bytes, range_end: bytes) -> Sequence[Item]:
        """Return the keys in a range, sorted."""

    async def header(self) -> rpc_pb2.ResponseHeader:
        """Return a response header with the current revision and the member id."""

    async def local_state(self) -> LocalState:
        """Return the member's state.  If it has a leader, that includes all acknowledged writes."""

    async def leases(self) -> dict[int, int]:
        """Return the granted TTL of each lease, in seconds."""

    async def time_to_live(self, lease_id: int) -> rpc_pb2.LeaseTimeToLiveResponse:
        """Return the state of a lease, with its keys.  ``grantedTTL`` is 0 if the lease is gone."""

    async def delete(self, key: bytes, range_end: bytes) -> int:
        """Delete the keys in a range, and return how many were deleted."""

    async def renew(self, lease_id: int) -> bool:
        """Reset a lease to its full TTL.  Return False if the lease no longer exists."""

    async def full_members(self) -> list[int]:
        """Return the ids of the members with an active NOSPACE alarm."""

    async def change(self, requests: Sequence[Message]) -> int:
        """Apply all ``requests`` in order, and then raise the first error, if there was one.

        Return the revision of the last put, or 0 if there is none.  It is not an error if a lease is already
        granted or revoked, or a revision is already compacted.  Raises :class:`TooLargeError` if a request
        exceeds the server's limits.
        """
