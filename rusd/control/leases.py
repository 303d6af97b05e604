"""Lease snapshots for tests, and filters for selecting leases."""

from collections.abc import Callable, Collection

from rusd.base.values import frozen
from rusd.control.arguments import WrongTypeError
from rusd.control.backend import Backend
from rusd.control.calls import show
from rusd.control.selection import Selection

_SHOWN_LEASES = 5
_SHOWN_KEYS = 3


@frozen
class Lease:
    """A snapshot of a lease, as returned by :meth:`Member.leases`."""

    id: int
    """The lease id, as returned to the client."""
    ttl: int
    """The remaining time to live, in whole seconds."""
    granted_ttl: int
    """The TTL that each renewal resets the lease to, in seconds."""
    keys: list[bytes]
    """The attached keys, sorted.  They are deleted when the lease ends."""
    client: str
    """The name of the client that was granted the lease (see :meth:`Member.address_for`), or "" if it used
    the server's own address.
    """


@frozen
class LeaseSelection:
    """Selects leases by the client and key filters in ``calls``, and optionally by the id ``lease``."""

    calls: Selection
    lease: int | None = None

    def __attrs_post_init__(self) -> None:
        if self.lease is not None and (not isinstance(self.lease, int) or isinstance(self.lease, bool)):
            raise WrongTypeError(f"lease must be a lease id, not {self.lease!r}")

    async def find(self, backend: Backend, owner_of: Callable[[int], str]) -> list[Lease]:
        """Return the matching leases, sorted by client and keys.  ``owner_of`` maps an id to its client."""
        found = []
        for lease_id in await self._with_keys(backend):
            owner = owner_of(lease_id)
            if self.lease in (None, lease_id) and self.calls.client in (None, owner):
                state = await backend.time_to_live(lease_id)
                if state.grantedTTL:  # otherwise the lease just ended
                    ttl = max(state.TTL, 0)
                    found.append(Lease(lease_id, ttl, state.grantedTTL, sorted(state.keys), owner))
        return sorted(found, key=lambda lease: (lease.client, lease.keys, lease.id))

    async def _with_keys(self, backend: Backend) -> Collection[int]:
        keys = self.calls.keys
        if keys is None:
            return await backend.leases()
        return {item.lease for item in await backend.read(keys.key, keys.end) if item.lease}

    def __str__(self) -> str:
        """Return the filters, for example `` with a key in jobs/* of worker``."""
        keys, client = self.calls.keys, self.calls.client
        return "".join(
            (
                "" if self.lease is None else f" with the id {self.lease} ({self.lease:x} in hex)",
                "" if keys is None else f" with {'a key in' if keys.end else 'the key'} {keys}",
                "" if client is None else f" of {show(client.encode())}",
            )
        )


def describe_missing(selection: LeaseSelection, existing: list[Lease]) -> str:
    """Return an error message saying that no lease matched, with a list of the existing leases."""
    if not existing:
        return (
            f"there is no lease{selection}, because the server has none. If the program is still starting, "
            'wait for it first, for example with wait_for_call("write")'
        )
    lines = [f"there is no lease{selection}. These leases exist:"]
    for lease in existing[:_SHOWN_LEASES]:
        owner = (
            f"of {show(lease.client.encode())}" if lease.client else "of a client not named by address_for"
        )
        keys = ", ".join(map(show, lease.keys[:_SHOWN_KEYS])) or "none"
        lines.append(f"  {lease.id} {owner}, keys: {keys}{', …' if len(lease.keys) > _SHOWN_KEYS else ''}")
    if len(existing) > _SHOWN_LEASES:
        lines.append(f"  and {len(existing) - _SHOWN_LEASES} more")
    return "\n".join(lines)
