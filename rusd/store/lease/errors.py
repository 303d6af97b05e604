"""Errors raised for lease requests.

Clients see the messages in :mod:`rusd.api.services.errors` instead.
"""


class LeaseError(Exception):
    """Base class for lease errors.  ``lease_id`` identifies the lease."""

    def __init__(self, lease_id: int, what: str) -> None:
        super().__init__(f"lease {lease_id}: {what}")
        self.lease_id = lease_id


class LeaseNotFoundError(LeaseError):
    """There is no lease with this id."""

    def __init__(self, lease_id: int) -> None:
        super().__init__(lease_id, "not found")


class LeaseExistsError(LeaseError):
    """There is already a lease with this id."""

    def __init__(self, lease_id: int) -> None:
        super().__init__(lease_id, "exists already")


class LeaseTTLTooLargeError(LeaseError):
    """The TTL is above :data:`rusd.store.lease.MAX_TTL`."""

    def __init__(self, lease_id: int, ttl: int) -> None:
        super().__init__(lease_id, f"TTL of {ttl} s is too large")
        self.ttl = ttl


class LeaseExpiredError(LeaseError):
    """The lease has expired and is about to be revoked, so it can't be renewed."""

    def __init__(self, lease_id: int) -> None:
        super().__init__(lease_id, "expired, and not revoked yet")


class NotPrimaryError(LeaseError):
    """This member is not the leader, and only the leader knows when leases expire."""

    def __init__(self, lease_id: int) -> None:
        super().__init__(lease_id, "not a primary lessor")
