"""The leader's timers for leases.

When a lease expires, the leader proposes its revocation.  The lease and its keys exist until that proposal is
applied.  Followers have no timers, so on a follower no lease ever expires.

A new leader doesn't know when the old one renewed a lease.  So it gives every lease its full TTL again, plus
an election timeout.  A change of leaders can therefore make a lease longer, but never shorter.

This module is sans-IO.  ``now`` is a time on a monotonic clock, and :meth:`Lessor.next_deadline` tells when
to call again.  The rules and rates are etcd's (``server/lease/lessor.go``).
"""

from __future__ import annotations

import math
from collections.abc import Callable
from heapq import heapify, heappop, heappush, heapreplace

from rusd.base.histogram import Histogram, doubling
from rusd.base.sorting import sort_steps
from rusd.base.steps import Steps, Turn
from rusd.store.lease.errors import LeaseExpiredError, LeaseNotFoundError, NotPrimaryError
from rusd.store.lease.store import LeaseStore

EXPIRED_LIMIT = 500
"""How many leases are revoked at a time.  etcd revokes 1000 in a second, half of them every 500 ms."""

RETRY_INTERVAL_S = 3.0
"""If an expired lease still exists after this, its revocation was lost, and another one is proposed."""

CHECKPOINT_INTERVAL_S = 300
"""How often the remaining time of a lease is recorded.  Leases with less time left get no checkpoint."""

CHECKPOINT_LIMIT = 1000
"""How many checkpoints are in one proposal."""

_SPARE_ENTRIES = 1000
"""A heap is cleaned when it has so many entries more than twice the number of leases."""


def minimum_ttl(election_ticks: int, heartbeat_ms: int) -> int:
    """Return the shortest TTL in seconds: one and a half election timeouts, rounded up.

    A shorter lease could expire while the cluster elects a leader.  ``election_ticks`` is the election
    timeout in heartbeats of ``heartbeat_ms``.
    """
    return -(-(3 * election_ticks // 2) * heartbeat_ms // 1000)


class _Timer:
    """The timer of one lease.

    ``due`` is when to revoke it.  That is ``expiry``, or later if a revocation was proposed already.
    ``queued`` is the time of the timer's valid entry in the heap, and never after ``due``.  A renewal changes
    only ``due``, because most leases are renewed many times before their entry comes to the front of the
    heap.
    """

    __slots__ = ("checkpoint_at", "due", "expiry", "lease_id", "queued")

    def __init__(self, lease_id: int, expiry: float) -> None:
        self.lease_id = lease_id
        self.expiry = expiry
        self.due = expiry
        self.queued = math.inf
        self.checkpoint_at = math.inf


_Entry = tuple[float, int, _Timer]


class Lessor:
    """The timers of all leases.  They run between :meth:`promote` and :meth:`demote`.

    ``checkpoints`` is etcd's feature gate LeaseCheckpoint.
    """

    def __init__(self, leases: LeaseStore, *, checkpoints: bool = False) -> None:
        self._leases = leases
        self._checkpoints_on = checkpoints
        self._primary = False
        self._timers: dict[int, _Timer] = {}
        self._expiries: list[_Entry] = []
        self._checkpoints: list[_Entry] = []
        self._sequence = 0  # so that entries with the same time are compared by their order
        self._waiters: dict[int, list[Callable[[bool], None]]] = {}
        self.granted = Histogram(doubling(1, 24))
        """The TTLs of the leases that were granted."""
        self.revoked = 0
        self.renewed = 0
        self.expirations = 0
        """How many leases were revoked because they had expired.  The owner of the lessor counts them."""

    @property
    def primary(self) -> bool:
        """Whether this member leads, so that the timers run."""
        return self._primary

    # -- leadership -----------------------------------------------------------

    def promote(self, now: float, extend: float) -> None:
        """Start the timers, because this member leads now.

        Every lease gets its TTL, or what the last checkpoint says is left of it, plus ``extend`` seconds.  If
        there are very many leases, they are spread so that they don't all expire together.  When the member
        leads again in a later term, no lease gets shorter, and the callbacks of :meth:`when_revoked` are
        called with ``False``.
        """
        former = self._timers
        self.demote()
        self._primary = True
        for lease_id in self._leases.ids():
            expiry = now + self._full_time(lease_id) + extend
            if lease_id in former:
                expiry = max(expiry, former[lease_id].expiry)
            self._timers[lease_id] = _Timer(lease_id, expiry)
        if len(self._timers) >= self._leases.sizes.spread_from_leases:
            self._spread(now, extend)
        for timer in self._timers.values():
            self._schedule(timer)
            self._schedule_checkpoint(timer, now)

    def _full_time(self, lease_id: int) -> int:
        """Return the time left at the last checkpoint, or the TTL if there was none, in seconds."""
        return self._leases.remaining(lease_id) or self._leases.ttl(lease_id)

    def _spread(self, now: float, extend: float) -> None:
        """Delay leases so that about ``spread_per_second`` of them expire in one second.

        The leases are divided into windows of one second.  A window begins with the first lease that expires
        after the window before it.  The leases of a window that exceed the rate are delayed, later ones by
        more.
        """
        per_second = self._leases.sizes.spread_per_second
        timers = sorted(self._timers.values(), key=lambda timer: (timer.expiry, timer.lease_id))
        window_start = timers[0].expiry
        window_end = window_start + 1.0
        in_window = 0
        for timer in timers:
            if timer.expiry > window_end:
                window_start = timer.expiry
                window_end = window_start + 1.0
                in_window = 1
                continue
            in_window += 1
            if in_window <= per_second:
                continue
            delay = in_window / per_second - (timer.expiry - window_start)
            window_end = window_start + delay
            expiry = now + self._full_time(timer.lease_id) + extend + delay
            timer.expiry = timer.due = max(timer.expiry, expiry)

    def demote(self) -> None:
        """Stop the timers, because this member no longer leads.

        The callbacks of :meth:`when_revoked` are called with ``False``.
        """
        self._primary = False
        self._timers = {}
        self._expiries = []
        self._checkpoints = []
        waiters, self._waiters = self._waiters, {}
        for settles in waiters.values():
            for settle in settles:
                settle(False)

    # -- called when an entry is applied ----------------------------------------

    def on_granted(self, lease_id: int, now: float) -> None:
        """Start the timer of a new lease."""
        self.granted.observe(self._leases.ttl(lease_id))
        if not self._primary:
            return
        timer = self._timers[lease_id] = _Timer(lease_id, now + self._full_time(lease_id))
        self._schedule(timer)
        self._schedule_checkpoint(timer, now)

    def on_revoked(self, lease_id: int) -> None:
        """Remove the timer of a revoked lease.  Callbacks that wait for this are called with ``True``."""
        self.revoked += 1
        timer = self._timers.pop(lease_id, None)
        if timer is not None:
            timer.queued = timer.checkpoint_at = math.nan  # makes its entries in the heaps invalid
            if max(len(self._expiries), len(self._checkpoints)) > 2 * len(self._timers) + _SPARE_ENTRIES:
                self._drop_invalid_entries()
        for settle in self._waiters.pop(lease_id, ()):
            settle(True)

    def on_checkpointed(self, lease_id: int, now: float) -> None:
        """Schedule the next checkpoint."""
        timer = self._timers.get(lease_id)
        if timer is not None:
            self._schedule_checkpoint(timer, now)

    # -- called for clients --------------------------------------------------------

    def renew(self, lease_id: int, now: float) -> int:
        """Give a lease its full TTL again.  Return the TTL in seconds, or 0 if there is no such lease.

        If :meth:`has_checkpoint`, the caller must have a checkpoint of 0 applied before.  Otherwise a new
        leader would give the lease only the time of the old checkpoint.

        Raises :class:`NotPrimaryError`, and :class:`LeaseExpiredError` if the lease is about to be revoked.
        """
        timer = self._find(lease_id)
        if timer is None:
            return 0
        if timer.expiry <= now:
            raise LeaseExpiredError(lease_id)
        ttl = self._leases.ttl(lease_id)
        timer.expiry = timer.due = now + ttl
        self._schedule(timer)
        self.renewed += 1
        return ttl

    def has_checkpoint(self, lease_id: int) -> bool:
        """Return whether there is a checkpoint that says that less than the TTL is left."""
        return self._leases.exists(lease_id) and self._leases.remaining(lease_id) > 0

    def when_revoked(self, lease_id: int, settle: Callable[[bool], None]) -> None:
        """Call ``settle(True)`` when the lease is revoked, or ``settle(False)`` if leadership is lost before.

        If one of these is the case already, ``settle`` is called at once.
        """
        if not self._primary:
            settle(False)
        elif lease_id not in self._timers:
            settle(True)
        else:
            self._waiters.setdefault(lease_id, []).append(settle)

    def remaining(self, lease_id: int, now: float) -> int:
        """Return how many seconds are left, truncated.

        That is 0 or less for an expired lease that isn't revoked yet.  Raises :class:`NotPrimaryError` and
        :class:`LeaseNotFoundError`.
        """
        timer = self._find(lease_id)
        if timer is None:
            raise LeaseNotFoundError(lease_id)
        return int(_seconds_left(timer.expiry, now))

    def overdue(self, now: float) -> list[int]:
        """Return the leases that have expired and are not revoked yet.  A follower doesn't know any."""
        return [timer.lease_id for timer in self._timers.values() if timer.expiry <= now]

    def by_expiry(self) -> list[int]:
        """Return all leases.  On the leader they are sorted by expiry, on a follower they are not sorted."""
        if not self._primary:
            return list(self._leases.ids())
        timers = sorted(self._timers.values(), key=lambda timer: timer.expiry)
        return [timer.lease_id for timer in timers]

    def by_expiry_steps(self, turn: Turn) -> Steps[list[int]]:
        """Do the same in steps.  Changes between the steps may or may not show."""
        if not self._primary:
            return list(self._leases.ids())
        timers = [(timer.expiry, timer.lease_id) for timer in self._timers.values()]
        ordered = yield from sort_steps(timers, turn)
        return [lease_id for _, lease_id in ordered]

    # -- called when time has passed -------------------------------------------------

    def expired(self, now: float, limit: int = EXPIRED_LIMIT) -> list[int]:
        """Return up to ``limit`` expired leases, those that expired first in front.

        The caller proposes their revocation.  A lease that still exists after :data:`RETRY_INTERVAL_S` is
        returned again.
        """
        found: list[int] = []
        while len(found) < limit:
            timer = self._first_expiry()
            if timer is None or timer.due > now:
                break
            timer.due = now + RETRY_INTERVAL_S
            found.append(timer.lease_id)
        return found

    def reserve_overdue(self, now: float) -> list[int]:
        """Return all expired leases, those that expired first in front, for a caller that revokes them.

        :meth:`expired` leaves them out, however long that takes.  The caller must :meth:`release` them.
        """
        overdue = sorted(self.overdue(now), key=lambda lease_id: self._timers[lease_id].expiry)
        for lease_id in overdue:
            self._timers[lease_id].due = math.inf
        return overdue

    def is_reserved(self, lease_id: int) -> bool:
        """Return whether a lease from :meth:`reserve_overdue` still has to be revoked."""
        timer = self._timers.get(lease_id)
        return timer is not None and timer.due == math.inf

    def release(self, reserved: list[int]) -> None:
        """Undo :meth:`reserve_overdue` for the leases that still exist."""
        for lease_id in filter(self.is_reserved, reserved):
            timer = self._timers[lease_id]
            timer.due = timer.expiry
            self._schedule(timer)

    def due_checkpoints(self, now: float, limit: int = CHECKPOINT_LIMIT) -> list[tuple[int, int]]:
        """Return up to ``limit`` leases that need a checkpoint, with the seconds left, rounded up."""
        due: list[tuple[int, int]] = []
        while len(due) < limit:
            timer = self._first_checkpoint()
            if timer is None or timer.checkpoint_at > now:
                break
            timer.checkpoint_at = math.inf  # until the checkpoint is applied
            left = math.ceil(_seconds_left(timer.expiry, now))
            # An expired lease needs no checkpoint, nor does one that has just been renewed.
            if 0 < left < self._leases.ttl(timer.lease_id):
                due.append((timer.lease_id, left))
        return due

    def next_deadline(self) -> float | None:
        """Return when to call :meth:`expired` and :meth:`due_checkpoints` again, or None for never."""
        expiry, checkpoint = self._first_expiry(), self._first_checkpoint()
        deadlines = [timer.due for timer in (expiry,) if timer is not None]
        deadlines += [timer.checkpoint_at for timer in (checkpoint,) if timer is not None]
        return min(deadlines, default=None)

    # -- the heaps --------------------------------------------------------------------

    def _find(self, lease_id: int) -> _Timer | None:
        if not self._primary:
            raise NotPrimaryError(lease_id)
        return self._timers.get(lease_id)

    def _schedule(self, timer: _Timer) -> None:
        if timer.due < timer.queued:
            timer.queued = timer.due
            heappush(self._expiries, (timer.due, self._next_sequence(), timer))

    def _first_expiry(self) -> _Timer | None:
        """Return the timer that is due first.

        This updates entries of renewed leases that come to the front.
        """
        heap = self._expiries
        while heap:
            queued, _, timer = heap[0]
            if timer.queued != queued:
                heappop(heap)
            elif timer.due > queued:
                timer.queued = timer.due
                heapreplace(heap, (timer.due, self._next_sequence(), timer))
            else:
                return timer
        return None

    def _schedule_checkpoint(self, timer: _Timer, now: float) -> None:
        if self._checkpoints_on and self._full_time(timer.lease_id) > CHECKPOINT_INTERVAL_S:
            timer.checkpoint_at = now + CHECKPOINT_INTERVAL_S
            heappush(self._checkpoints, (timer.checkpoint_at, self._next_sequence(), timer))

    def _first_checkpoint(self) -> _Timer | None:
        heap = self._checkpoints
        while heap:
            at, _, timer = heap[0]
            if timer.checkpoint_at == at:
                return timer
            heappop(heap)
        return None

    def _drop_invalid_entries(self) -> None:
        """Free the entries of revoked leases, which can take years to come to the front of a heap."""
        self._expiries = [entry for entry in self._expiries if entry[2].queued == entry[0]]
        self._checkpoints = [entry for entry in self._checkpoints if entry[2].checkpoint_at == entry[0]]
        heapify(self._expiries)
        heapify(self._checkpoints)

    def _next_sequence(self) -> int:
        self._sequence += 1
        return self._sequence

    def check(self) -> None:
        """Verify the invariants; raises :class:`AssertionError`."""
        if not self._primary:
            kept = (self._timers, self._expiries, self._checkpoints, self._waiters)
            assert not any(kept), "a follower keeps time"
            return
        assert set(self._timers) == set(self._leases.ids()), "leases and timers differ"
        assert set(self._waiters) <= set(self._timers), "waiting for a lease that is gone"
        entries = {(timer.lease_id, queued) for queued, _, timer in self._expiries}
        for timer in self._timers.values():
            assert timer.expiry <= timer.due, "looked at before it expires"
            assert timer.queued <= timer.due, "looked at too late"
            assert (timer.lease_id, timer.queued) in entries, "never looked at"


def _seconds_left(expiry: float, now: float) -> float:
    """Return the time until ``expiry``.  It is rounded, because ``(now + 60) - now`` is not always 60."""
    return round(expiry - now, 6)
