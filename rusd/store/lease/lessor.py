"""The leader's lease timers.

When a lease expires, the leader proposes its revocation.  The lease and its keys exist until that proposal is
applied.  Followers have no timers, so on a follower no lease ever expires.

A new leader doesn't know when the old one renewed a lease.  So it gives every lease its full TTL again, plus
an election timeout.  A leader change can therefore extend a lease, but never shorten it.

With many leases, the new leader starts their timers in steps, because that takes seconds.  Meanwhile, a lease
without a timer can't expire, and a renewal starts its timer.

This module is sans-IO.  ``now`` is a time on a monotonic clock, and :meth:`Lessor.next_deadline` says when to
call again.  The rules and rates match etcd's (``server/lease/lessor.go``).
"""

import math
from collections.abc import Callable, Sized
from typing import Any

from sortedcontainers import SortedList

from rusd.base.histogram import Histogram, doubling
from rusd.base.sorting import sort_steps
from rusd.base.steps import Steps, TimeBudget, finish
from rusd.store.lease.errors import LeaseExpiredError, LeaseNotFoundError, NotPrimaryError
from rusd.store.lease.store import LeaseStore

EXPIRED_LIMIT = 500
"""How many leases are revoked at a time.  etcd revokes 1000 per second, in batches 500 ms apart."""

RETRY_INTERVAL_S = 3.0
"""How long to wait before assuming that an expired lease's revocation was lost, and proposing it again."""

CHECKPOINT_LIMIT = 1000
"""The maximum number of checkpoints in one proposal."""


def minimum_ttl(election_ticks: int, heartbeat_ms: int) -> int:
    """Return the minimum TTL in seconds: one and a half election timeouts, rounded up.

    A shorter lease could expire while the cluster elects a leader.  ``election_ticks`` is the election
    timeout as a number of heartbeats, which are ``heartbeat_ms`` apart.
    """
    return -(-(3 * election_ticks // 2) * heartbeat_ms // 1000)


class _Timer:
    """The expiry timer for one lease.

    ``due`` is when to revoke it.  That is ``expiry``, or later if a revocation has already been proposed.
    ``entry`` is its entry in the expiry queue, and is never later than ``due``.  A renewal changes only
    ``due``, because most leases are renewed many times before their entry reaches the front of the queue.
    """

    __slots__ = ("checkpoint", "due", "entry", "expiry", "lease_id")

    def __init__(self, lease_id: int, expiry: float) -> None:
        self.lease_id = lease_id
        self.expiry = expiry
        self.due = expiry
        self.entry: _Entry | None = None
        self.checkpoint: _Entry | None = None  # its entry in the checkpoint queue


_Entry = tuple[float, int, int]
"""A time, a sequence number to break ties, and a lease id."""


class _Spreader:
    """Staggers lease expiry times so that about ``per_second`` leases expire each second.

    The leases are divided into one-second windows.  A window begins with the first lease that expires after
    the previous window.  Excess leases in a window are delayed by increasing amounts.
    """

    def __init__(self, per_second: int) -> None:
        self._per_second = per_second
        self._start = self._end = -math.inf
        self._in_window = 0

    def next_delay(self, expiry: float) -> float:
        """Return how long to delay the next lease.  Leases must be passed in expiry order."""
        if expiry > self._end:
            self._start, self._end, self._in_window = expiry, expiry + 1.0, 0
        self._in_window += 1
        if self._in_window <= self._per_second:
            return 0.0
        delay = self._in_window / self._per_second - (expiry - self._start)
        self._end = self._start + delay
        return delay


class Lessor:
    """Tracks when leases expire.  The timers run only between :meth:`promote` and :meth:`demote`.

    ``checkpoints`` is etcd's LeaseCheckpoint feature gate.  ``discard`` is called with large collections that
    are no longer needed, so that the owner can free them incrementally.
    """

    def __init__(
        self,
        leases: LeaseStore,
        *,
        checkpoints: bool = False,
        discard: Callable[[Any], None] = lambda _collection: None,
    ) -> None:
        self._leases = leases
        self._checkpoints_on = checkpoints
        self._discard = discard
        self._primary = False
        self._timers: dict[int, _Timer] = {}
        self._expiries: SortedList[_Entry] = SortedList()
        self._checkpoints: SortedList[_Entry] = SortedList()
        self._sequence = 0
        self._waiters: dict[int, list[Callable[[bool], None]]] = {}
        self._promotion: Steps[None] | None = None  # starts the timers that aren't running yet
        self._promotion_budget = TimeBudget(0, leases.sizes)
        self._extended_until = 0.0  # when a new leader starts counting down the TTLs
        self.granted = Histogram(doubling(1, 24))
        """The TTLs of the leases that were granted."""
        self.revoked = 0
        self.renewed = 0
        self.expirations = 0
        """The number of leases revoked because they expired.  Updated by the lessor's owner."""

    @property
    def primary(self) -> bool:
        """Whether this member is the leader, and therefore runs the timers."""
        return self._primary

    # -- leadership -----------------------------------------------------------

    def promote(self, now: float, extend: float, *, in_steps: bool = False) -> None:
        """Start the timers, because this member became the leader.

        Every lease gets its TTL, or the time remaining at its last checkpoint, plus ``extend`` seconds.  If
        there are many leases, their expiry times are spread out.  If the member is re-elected in a later
        term, no lease is shortened, and the :meth:`when_revoked` callbacks are called with ``False``.

        If ``in_steps`` is true, the caller must keep calling :meth:`continue_promotion` while
        :attr:`is_promoting` is true.
        """
        former, self._timers = self._timers, {}
        self.demote()
        self._primary = True
        self._extended_until = now + extend
        self._promotion = self._promotion_steps(now, former, self._promotion_budget)
        if in_steps:
            self.continue_promotion()
        else:
            self._finish_promotion()

    @property
    def is_promoting(self) -> bool:
        """Whether this member is a new leader that is still starting its lease timers."""
        return self._promotion is not None

    def continue_promotion(self) -> None:
        """Spend a few milliseconds starting timers, if the promotion is still in progress."""
        self._promotion_budget.left = float(self._leases.sizes.turn_records)
        if self._promotion is not None and next(self._promotion, True):
            self._promotion = None

    def _finish_promotion(self) -> None:
        if self._promotion is not None:
            self._promotion_budget.left = math.inf
            finish(self._promotion)
            self._promotion = None

    def _promotion_steps(self, now: float, former: dict[int, _Timer], budget: TimeBudget) -> Steps[None]:
        leases, ids = self._leases, list(self._leases.ids())
        ordered: list[tuple[float, int]] = []
        try:
            for lease_id in ids:
                if leases.exists(lease_id):
                    expiry = self._first_expiry_of(lease_id)
                    timer = former.get(lease_id)
                    ordered.append((expiry if timer is None else max(expiry, timer.expiry), lease_id))
                if budget.spend(0.5):
                    yield
            spreader = None
            if len(ordered) >= leases.sizes.spread_from_leases:
                spreader = _Spreader(leases.sizes.spread_per_second)
                ordered = yield from sort_steps(ordered, budget)
            for expiry, lease_id in ordered:
                delay = 0.0 if spreader is None else spreader.next_delay(expiry)
                # Between steps, a lease may have been revoked, or a renewal may have started its timer.
                if leases.exists(lease_id) and lease_id not in self._timers:
                    self._start_timer(lease_id, max(expiry, self._first_expiry_of(lease_id) + delay), now)
                if budget.spend(2):
                    yield
        finally:
            self._free(former, ordered)

    def _first_expiry_of(self, lease_id: int) -> float:
        """Return the initial expiry time that a new leader gives a lease, before any staggering."""
        return self._extended_until + self._full_time(lease_id)

    def _full_time(self, lease_id: int) -> int:
        """Return the time left at the last checkpoint, or the TTL if there was none, in seconds."""
        return self._leases.remaining(lease_id) or self._leases.ttl(lease_id)

    def _start_timer(self, lease_id: int, expiry: float, now: float) -> _Timer:
        timer = self._timers[lease_id] = _Timer(lease_id, expiry)
        self._schedule(timer)
        self._schedule_checkpoint(timer, now)
        return timer

    def demote(self) -> None:
        """Stop the timers, because this member is no longer the leader.

        The :meth:`when_revoked` callbacks are called with ``False``.
        """
        self._primary = False
        if self._promotion is not None:
            self._promotion.close()
            self._promotion = None
        self._free(self._timers, self._expiries, self._checkpoints)
        self._timers = {}
        self._expiries = SortedList()
        self._checkpoints = SortedList()
        waiters, self._waiters = self._waiters, {}
        for settles in waiters.values():
            for settle in settles:
                settle(False)

    def _free(self, *collections: Sized) -> None:
        for collection in collections:
            if len(collection) > self._leases.sizes.large_records:
                self._discard(collection)

    # -- called when an entry is applied ----------------------------------------

    def on_granted(self, lease_id: int, now: float) -> None:
        """Start the timer for a new lease."""
        self.granted.observe(self._leases.ttl(lease_id))
        if self._primary:
            self._start_timer(lease_id, now + self._full_time(lease_id), now)

    def on_revoked(self, lease_id: int) -> None:
        """Remove a revoked lease's timer, and call its :meth:`when_revoked` callbacks with ``True``."""
        self.revoked += 1
        timer = self._timers.pop(lease_id, None)
        if timer is not None:
            self._unschedule(timer)
            self._unschedule_checkpoint(timer)
        for settle in self._waiters.pop(lease_id, ()):
            settle(True)

    def on_checkpointed(self, lease_id: int, now: float) -> None:
        """Schedule the next checkpoint."""
        timer = self._timers.get(lease_id)
        if timer is not None:
            self._schedule_checkpoint(timer, now)

    # -- called for clients --------------------------------------------------------

    def renew(self, lease_id: int, now: float) -> int:
        """Reset a lease to its full TTL.  Return the TTL in seconds, or 0 if there is no such lease.

        If :meth:`has_checkpoint` is true, the caller must first get a checkpoint of 0 applied.  Otherwise a
        new leader would give the lease only the time in the old checkpoint.

        Raises :class:`NotPrimaryError`, or :class:`LeaseExpiredError` if the lease is about to be revoked.
        """
        timer = self._find(lease_id)
        if timer is None:
            if not self._awaits_timer(lease_id):
                return 0
            timer = self._start_timer(lease_id, now + self._leases.ttl(lease_id), now)
        if timer.expiry <= now:
            raise LeaseExpiredError(lease_id)
        ttl = self._leases.ttl(lease_id)
        timer.expiry = timer.due = now + ttl
        self._schedule(timer)
        self.renewed += 1
        return ttl

    def has_checkpoint(self, lease_id: int) -> bool:
        """Return whether the lease has a checkpoint with less than its full TTL remaining."""
        return self._leases.exists(lease_id) and self._leases.remaining(lease_id) > 0

    def when_revoked(self, lease_id: int, settle: Callable[[bool], None]) -> None:
        """Call ``settle(True)`` when the lease is revoked, or ``settle(False)`` if leadership is lost first.

        If either has already happened, ``settle`` is called immediately.
        """
        if not self._primary:
            settle(False)
        elif lease_id not in self._timers and not self._awaits_timer(lease_id):
            settle(True)
        else:
            self._waiters.setdefault(lease_id, []).append(settle)

    def remaining(self, lease_id: int, now: float) -> int:
        """Return the lease's remaining time, truncated to whole seconds.

        The result is 0 or less for an expired lease that isn't revoked yet.  Raises :class:`NotPrimaryError`
        or :class:`LeaseNotFoundError`.
        """
        timer = self._find(lease_id)
        if timer is not None:
            return int(_seconds_left(timer.expiry, now))
        if not self._awaits_timer(lease_id):
            raise LeaseNotFoundError(lease_id)
        return max(1, int(_seconds_left(self._first_expiry_of(lease_id), now)))

    def overdue(self, now: float) -> list[int]:
        """Return the leases that have expired but are not yet revoked.  Always empty on a follower."""
        self._finish_promotion()
        return [timer.lease_id for timer in self._timers.values() if timer.expiry <= now]

    def by_expiry(self) -> list[int]:
        """Return all lease ids, sorted by expiry time on the leader and unsorted on a follower."""
        if not self._primary or self.is_promoting:
            return list(self._leases.ids())
        timers = sorted(self._timers.values(), key=lambda timer: timer.expiry)
        return [timer.lease_id for timer in timers]

    def by_expiry_steps(self, budget: TimeBudget) -> Steps[list[int]]:
        """Incremental version of :meth:`by_expiry`.  Concurrent changes may or may not be visible."""
        if not self._primary or self.is_promoting:
            return list(self._leases.ids())
        timers, page = list(self._timers.values()), budget.page
        expiries: list[tuple[float, int]] = []
        for first in range(0, len(timers), page):
            expiries += [(timer.expiry, timer.lease_id) for timer in timers[first : first + page]]
            if budget.spend(page / 4):
                yield
        expiries = yield from sort_steps(expiries, budget)
        ids: list[int] = []
        for first in range(0, len(expiries), page):
            ids += [lease_id for _, lease_id in expiries[first : first + page]]
            if budget.spend(page / 4):
                yield
        self._free(expiries)
        return ids

    # -- called when time has passed -------------------------------------------------

    def expired(self, now: float, limit: int = EXPIRED_LIMIT) -> list[int]:
        """Return up to ``limit`` expired leases, earliest expiry first.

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
        """Reserve all expired leases for the caller to revoke, and return them, earliest expiry first.

        :meth:`expired` skips them, however long the caller takes.  The caller must :meth:`release` them.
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
        """Return up to ``limit`` leases that need a checkpoint, with their remaining seconds rounded up."""
        due: list[tuple[int, int]] = []
        for _ in range(self._leases.sizes.turn_records):
            if len(due) == limit or not self._checkpoints or self._checkpoints[0][0] > now:
                break
            timer = self._timers[self._checkpoints[0][2]]
            self._unschedule_checkpoint(timer)  # until the checkpoint is applied
            left = math.ceil(_seconds_left(timer.expiry, now))
            # An expired lease needs no checkpoint, nor does one that has just been renewed.
            if 0 < left < self._leases.ttl(timer.lease_id):
                due.append((timer.lease_id, left))
        return due

    def next_deadline(self) -> float | None:
        """Return when to next call :meth:`expired` and :meth:`due_checkpoints`, or None if not needed."""
        self._first_expiry()
        return min([queue[0][0] for queue in (self._expiries, self._checkpoints) if queue], default=None)

    # -- the queues -------------------------------------------------------------------

    def _find(self, lease_id: int) -> _Timer | None:
        if not self._primary:
            raise NotPrimaryError(lease_id)
        return self._timers.get(lease_id)

    def _awaits_timer(self, lease_id: int) -> bool:
        """Return whether the lease exists but is still waiting for the promotion to start its timer."""
        return self._promotion is not None and self._leases.exists(lease_id)

    def _schedule(self, timer: _Timer) -> None:
        if timer.entry is None or timer.due < timer.entry[0]:
            self._reschedule(timer)

    def _reschedule(self, timer: _Timer) -> None:
        self._unschedule(timer)
        timer.entry = self._new_entry(timer.due, timer)
        self._expiries.add(timer.entry)

    def _unschedule(self, timer: _Timer) -> None:
        if timer.entry is not None:
            self._expiries.remove(timer.entry)
            timer.entry = None

    def _first_expiry(self) -> _Timer | None:
        """Return the timer that is due first, rescheduling any renewed leases queued ahead of it.

        Returns None if there are no timers, or too many leases to reschedule in one step.
        """
        for _ in range(self._leases.sizes.page):
            if not self._expiries:
                break
            queued, _sequence, lease_id = self._expiries[0]
            timer = self._timers[lease_id]
            if timer.due <= queued:
                return timer
            self._reschedule(timer)
        return None

    def _schedule_checkpoint(self, timer: _Timer, now: float) -> None:
        interval = self._leases.sizes.lease_checkpoint_seconds
        if self._checkpoints_on and self._full_time(timer.lease_id) > interval:
            self._unschedule_checkpoint(timer)
            timer.checkpoint = self._new_entry(now + interval, timer)
            self._checkpoints.add(timer.checkpoint)

    def _unschedule_checkpoint(self, timer: _Timer) -> None:
        if timer.checkpoint is not None:
            self._checkpoints.remove(timer.checkpoint)
            timer.checkpoint = None

    def _new_entry(self, time: float, timer: _Timer) -> _Entry:
        self._sequence += 1
        return time, self._sequence, timer.lease_id

    def check(self) -> None:
        """Verify the invariants; raises :class:`AssertionError`."""
        if not self._primary:
            kept = (self._timers, self._expiries, self._checkpoints, self._waiters)
            assert not any(kept), "a follower has lease timers"
            return
        leases, timers = set(self._leases.ids()), self._timers.values()
        assert set(self._timers) <= leases, "a timer without a lease"
        assert self.is_promoting or len(timers) == len(leases), "a lease without a timer"
        assert set(self._waiters) <= leases, "waiting for a lease that is gone"
        assert set(self._expiries) == {timer.entry for timer in timers}, "the queue and the timers differ"
        assert set(self._checkpoints) == {timer.checkpoint for timer in timers} - {None}, "checkpoints"
        for timer in timers:
            assert timer.expiry <= timer.due, "a timer is due before its lease expires"
            assert timer.entry is not None
            assert timer.entry[0] <= timer.due, "a timer is queued for later than it is due"


def _seconds_left(expiry: float, now: float) -> float:
    """Return the time until ``expiry``.  It is rounded, because ``(now + 60) - now`` is not always 60."""
    return round(expiry - now, 6)
