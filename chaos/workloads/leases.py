"""Workloads that use leases and lock-protected keys."""

import itertools
import random

import trio

from ..clients.session import Session
from ..members.security import Right
from ..model import Answer, Compare, Grant, KeepAlive, Lock, Put, Range, Revoke, Txn, Unlock
from .base import Workload

LEASE_PREFIX = "leased/"
LOCK = "lock"
GUARDED_PREFIX = "guarded/"
LOCK_PATIENCE_SECONDS = 4.0
_IDS_PER_PROCESS = 1_000_000


def lease_ids(process: int, first: int = 0) -> itertools.count[int]:
    """Return a sequence of lease ids reserved for one client."""
    return itertools.count(first + process * _IDS_PER_PROCESS + 1)


async def play_leases(session: Session, rng: random.Random) -> None:
    """Create a lease with two keys, renew it for a while, then revoke it or let it expire."""
    for lease in lease_ids(session.process, session.first_lease):
        await session.pace()
        granted = await session.do(Grant(lease, rng.choice((2, 3, 5))))
        renewals = rng.randrange(4)
        revoke = rng.random() < 0.4
        if granted is None:
            continue
        for name in ("x", "y"):
            await session.do(Put(f"{LEASE_PREFIX}{session.process}/{name}", session.unique(), lease))
        for _ in range(renewals):
            await trio.sleep(granted.ttl / 3)
            await session.do(KeepAlive(lease))
        if revoke:
            await session.do(Revoke(lease))
        elif rng.random() < 0.3:
            await trio.sleep(granted.ttl + 1)
            await session.do(KeepAlive(lease))  # too late: the response must say that the lease is gone


async def play_locks(session: Session, rng: random.Random) -> None:
    """Take a lock and write while holding it, conditional on the lock's key still existing.

    Sometimes the client sleeps until its lease has expired, and then tries to write.  The condition must
    prevent this write.
    """
    for lease in lease_ids(session.process, session.first_lease):
        await session.pace()
        granted = await session.do(Grant(lease, rng.choice((2, 3))))
        writes, sleeps = rng.randint(1, 4), rng.random() < 0.25
        leave = rng.random()
        if granted is None:
            continue
        locked = await session.do(Lock(LOCK, lease), timeout=LOCK_PATIENCE_SECONDS)
        if locked is None:
            await session.do(Revoke(lease))
            continue
        for _ in range(writes):
            await session.do(KeepAlive(lease))
            if not await _guarded_write(session, locked):
                break
            await trio.sleep(rng.uniform(0.02, 0.2))
        if sleeps:
            await trio.sleep(granted.ttl * rng.uniform(0.9, 2))
            await _guarded_write(session, locked)
        if leave < 0.6:
            await session.do(Unlock(locked.key))
        elif leave < 0.9:
            await session.do(Revoke(lease))


async def _guarded_write(session: Session, locked: Answer) -> bool:
    """Write if the lock's key exists.  Return whether the client may continue to write."""
    answer = await session.do(
        Txn(
            (Compare(locked.key, "create", ">", 0),),
            (Put(f"{GUARDED_PREFIX}value", session.unique()),),
            (Range(locked.key),),
        ),
        note=f"guard:{locked.key}",
    )
    return answer is not None and answer.succeeded


WORKLOADS = (
    Workload(
        "lease",
        "leases with keys; they are renewed, and revoked or left to expire",
        2,
        play_leases,
        (Right(LEASE_PREFIX),),
    ),
    Workload(
        "lock",
        "locks, and writes that must succeed only while the client holds the lock",
        3,
        play_locks,
        (Right(f"{LOCK}/"), Right(GUARDED_PREFIX)),
    ),
)
