"""The cluster's leases and the keys attached to them.

This is part of the replicated state, so it has no clock.  Only the leader knows when a lease expires
(:class:`rusd.store.lease.lessor.Lessor`).

Each key's record contains its lease id.  So a snapshot doesn't need to list a lease's keys, and the store
doesn't need a map from keys to leases: a caller that changes a key has its previous record.

While a huge transaction is applied in steps, its keys are attached before the transaction can be read, and
detached after that.  So a lease can have too many keys for a while, but never too few.  Callers that need the
exact keys check their records.

The rules match etcd's (``server/lease/lessor.go``).
"""

from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Any, Final

from rusd.base.sizes import SIZES, Sizes
from rusd.base.sorting import sort_steps
from rusd.base.steps import Steps, TimeBudget, discard_steps
from rusd.base.values import frozen
from rusd.store.lease.attached import KeySet
from rusd.store.lease.errors import LeaseExistsError, LeaseNotFoundError, LeaseTTLTooLargeError

MAX_TTL = 9_000_000_000
"""The maximum TTL in seconds (etcd's ``MaxLeaseTTL``)."""

LEASE_BYTES: Final = 72
"""The approximate size of a lease in etcd's database, including its share of unused page space."""


@frozen
class LeaseState:
    """A lease in a snapshot.

    ``ttl`` is the granted time in seconds.  ``remaining`` is how much of it was left at the last checkpoint,
    or 0 if there was none.
    """

    lease_id: int
    ttl: int
    remaining: int = 0


class _Lease:
    __slots__ = ("keys", "remaining", "ttl", "writer")

    def __init__(self, ttl: int, remaining: int = 0) -> None:
        self.ttl = ttl
        self.remaining = remaining
        self.keys = KeySet()
        self.writer: object = None  # see LeaseStore.set_writer()

    def state(self, lease_id: int) -> LeaseState:
        """Return the lease in the form used by snapshots."""
        return LeaseState(lease_id, self.ttl, self.remaining)


class LeaseCut:
    """A point-in-time view of the leases, which can be read incrementally while the store changes.

    Create one with :meth:`LeaseStore.cut`, and close it when done.
    """

    def __init__(self, leases: LeaseStore) -> None:
        self._store = leases
        self._ids = list(leases.ids())
        self._changed: dict[int, LeaseState] = {}  # the original state of leases that have changed since

    def keep(self, state: LeaseState) -> None:
        """Save the state of a lease that is about to be changed or revoked."""
        self._changed.setdefault(state.lease_id, state)

    def steps(self, budget: TimeBudget) -> Steps[list[LeaseState]]:
        """Return the leases, sorted by id."""
        ids = yield from sort_steps(self._ids, budget)
        states: list[LeaseState] = []
        for first in range(0, len(ids), budget.page):
            page = ids[first : first + budget.page]
            states += [self._changed.get(lease_id) or self._store.state(lease_id) for lease_id in page]
            budget.left -= budget.page
            if budget.left <= 0:
                yield
        return states

    def close(self) -> None:
        """Release the view, so that the store stops saving old states for it.  Safe to call twice."""
        self._store.end_cut(self)


class LeaseStore:
    """All leases, keyed by id.  They change only when log entries are applied."""

    def __init__(self, sizes: Sizes = SIZES) -> None:
        self.sizes = sizes
        self._leases: dict[int, _Lease] = {}
        self._cuts: list[LeaseCut] = []
        self.missing: dict[int, list[bytes]] = {}
        """The keys that named each missing lease when a snapshot was loaded.  They may have changed since.

        Only data that a release before 0.13.0 has imported from etcd has such keys.
        """

    def __len__(self) -> int:
        return len(self._leases)

    @property
    def bytes_in_use(self) -> int:
        """The approximate space that the leases would use in etcd's database."""
        return LEASE_BYTES * len(self._leases)

    def exists(self, lease_id: int) -> bool:
        """Return whether there is a lease with that id."""
        return lease_id in self._leases

    def ids(self) -> Iterator[int]:
        """Iterate over all lease ids, in the order they were granted."""
        return iter(self._leases)

    def ttl(self, lease_id: int) -> int:
        """Return the granted TTL in seconds.  Raises :class:`LeaseNotFoundError`."""
        return self._get(lease_id).ttl

    def remaining(self, lease_id: int) -> int:
        """Return how many seconds were left at the last checkpoint, or 0 if there was none.

        Raises :class:`LeaseNotFoundError`.
        """
        return self._get(lease_id).remaining

    def keys(self, lease_id: int) -> list[bytes]:
        """Return the keys attached to a lease, sorted.  Raises :class:`LeaseNotFoundError`."""
        return sorted(chain.from_iterable(self._get(lease_id).keys.shards))

    def attached(self, lease_id: int) -> Iterator[bytes]:
        """Iterate over a lease's keys in arbitrary order.  Yields nothing if the lease doesn't exist."""
        lease = self._leases.get(lease_id)
        return iter(()) if lease is None else chain.from_iterable(lease.keys.shards)

    def key_parts(self, lease_id: int) -> Iterator[list[bytes]]:
        """Like :meth:`attached`, but in batches, between which the lease may change."""
        lease = self._leases.get(lease_id)
        return iter(()) if lease is None else lease.keys.parts()

    def writer(self, lease_id: int) -> object:
        """Return the user cached by :meth:`set_writer` for this lease, or None."""
        lease = self._leases.get(lease_id)
        return None if lease is None else lease.writer

    def set_writer(self, lease_id: int, writer: object) -> None:
        """Cache a user who may write all of a lease's keys, to avoid rechecking them on the next put."""
        lease = self._leases.get(lease_id)
        if lease is not None:
            lease.writer = writer

    def key_count(self, lease_id: int) -> int:
        """Return the number of keys attached to a lease.  Raises :class:`LeaseNotFoundError`."""
        return len(self._get(lease_id).keys)

    def keys_steps(self, lease_id: int, budget: TimeBudget) -> Steps[list[bytes]]:
        """Incremental version of :meth:`keys`.  Concurrent changes may or may not be visible."""
        keys: list[bytes] = []
        for part in self._get(lease_id).keys.parts():
            keys += part
            budget.left -= len(part)
            if budget.left <= 0:
                yield
        ordered = yield from sort_steps(keys, budget)
        yield from discard_steps([keys], budget)
        return ordered

    def grant(self, lease_id: int, ttl: int) -> None:
        """Create a lease with a TTL of ``ttl`` seconds.

        Raises :class:`LeaseNotFoundError` (if the id is 0), :class:`LeaseTTLTooLargeError` or
        :class:`LeaseExistsError`, checked in that order.
        """
        if lease_id == 0:
            raise LeaseNotFoundError(lease_id)
        if ttl > MAX_TTL:
            raise LeaseTTLTooLargeError(lease_id, ttl)
        if lease_id in self._leases:
            raise LeaseExistsError(lease_id)
        self._leases[lease_id] = _Lease(ttl)

    def revoke(self, lease_id: int) -> list[set[bytes]]:
        """Remove a lease.

        Returns its keys.  The caller should free them in steps, because there may be a lot of them.  Raises
        :class:`LeaseNotFoundError`.
        """
        lease = self._get(lease_id)
        self._keep(lease_id, lease)
        del self._leases[lease_id]
        return lease.keys.shards

    def attach(self, key: bytes, lease_id: int, former: int = 0) -> None:
        """Attach ``key`` to a lease, and detach it from its ``former`` one.

        Raises :class:`LeaseNotFoundError`.
        """
        lease = self._get(lease_id)
        if former and former != lease_id:
            self.detach(key, former)
        lease.keys.add(key, self.sizes)

    def detach(self, key: bytes, lease_id: int) -> None:
        """Detach ``key`` from a lease.  Does nothing if it isn't attached, or if there is no such lease."""
        lease = self._leases.get(lease_id)
        if lease is not None:
            lease.keys.discard(key)

    def checkpoint(self, lease_id: int, remaining: int) -> None:
        """Record how many seconds a lease has left.  0 removes the checkpoint.  Ignores unknown leases."""
        lease = self._leases.get(lease_id)
        if lease is not None:
            self._keep(lease_id, lease)
            lease.remaining = remaining

    def states(self) -> tuple[LeaseState, ...]:
        """Return all leases in the form used by snapshots, sorted by id."""
        return tuple(map(self.state, sorted(self._leases)))

    def state(self, lease_id: int) -> LeaseState:
        """Return a lease in the form used by snapshots.  Raises :class:`LeaseNotFoundError`."""
        return self._get(lease_id).state(lease_id)

    def cut(self) -> LeaseCut:
        """Return a point-in-time view of the leases that can be read incrementally."""
        cut = LeaseCut(self)
        self._cuts.append(cut)
        return cut

    def end_cut(self, cut: LeaseCut) -> None:
        """Stop saving old lease states for ``cut``."""
        if cut in self._cuts:
            self._cuts.remove(cut)

    def _keep(self, lease_id: int, lease: _Lease) -> None:
        for cut in self._cuts:
            cut.keep(lease.state(lease_id))

    def restore(self, states: Iterable[LeaseState]) -> None:
        """Add leases from a snapshot."""
        for state in states:
            self._leases[state.lease_id] = _Lease(state.ttl, state.remaining)

    def take_over(self, other: LeaseStore) -> dict[Any, Any]:
        """Replace all leases with the ones in ``other``.

        Returns the old leases.  There may be a lot of them, so the caller should free them incrementally.
        """
        for lease_id, lease in self._leases.items() if self._cuts else ():
            self._keep(lease_id, lease)
        former, self._leases, self.missing = self._leases, other._leases, other.missing
        return former

    def _get(self, lease_id: int) -> _Lease:
        try:
            return self._leases[lease_id]
        except KeyError:
            raise LeaseNotFoundError(lease_id) from None

    def check(self) -> None:
        """Verify the invariants; raises :class:`AssertionError`."""
        attached = [key for lease_id in self._leases for key in self.keys(lease_id)]
        assert len(attached) == len(set(attached)), "a key is attached to two leases"
        assert 0 not in self._leases, "a lease with id 0"
        for lease in self._leases.values():
            lease.keys.check()
