"""Workloads that test access control.  :mod:`chaos.checkers.access` checks the responses."""

import itertools
import random

from ..clients.session import Session
from ..history import ALLOWED, FORBIDDEN
from ..members.security import Right
from ..model import WHOLE, Allow, Compare, Delete, Deny, Put, Range, Request, Txn
from .base import Workload
from .keys import REGISTERS

INTRUDER_PREFIX = "intruder/"
RIGHTS = "rights"


async def play_intruders(session: Session, rng: random.Random) -> None:
    """Try to read and change other users' keys, directly and in transactions."""
    while True:
        await session.pace()
        await session.do(Put(INTRUDER_PREFIX + "own", session.unique()))
        await session.pace()
        await session.do(_forbidden(rng, session.unique()), FORBIDDEN)


def _forbidden(rng: random.Random, value: str) -> Request:
    key, own = rng.choice(REGISTERS), INTRUDER_PREFIX + "own"
    return rng.choice(
        (
            Put(key, value),
            Delete(key),
            Delete(WHOLE, WHOLE),
            Range("swap/a"),
            Range(WHOLE, WHOLE, serializable=True),
            # Every action in a transaction needs permission, even one that is not executed.
            Txn((Compare(own, "create", "=", 0),), (Put(own, value),), (Put(key, value),)),
            Txn((Compare("swap/a", "create", "=", 0),), (Put(own, value),), (Put(own, value),)),
        )
    )


async def play_rights(session: Session, rng: random.Random) -> None:
    """Use a key before root grants permission for it, while it is granted, and after it is revoked.

    Each iteration uses a new key, so it does not matter if a permission change has an unknown outcome and
    takes effect much later.
    """
    for number in itertools.count(1):
        key = f"{RIGHTS}/{session.process}.{number}"
        await _use(session, rng, key, FORBIDDEN)
        if await session.root.do(Allow(RIGHTS, key)) is None:
            continue
        await _use(session, rng, key, ALLOWED)
        if await session.root.do(Deny(RIGHTS, key)) is not None:
            await _use(session, rng, key, FORBIDDEN)


async def _use(session: Session, rng: random.Random, key: str, note: str) -> None:
    """Use a key once or twice, often through a member that may not have the latest permissions yet."""
    for _ in range(rng.randint(1, 2)):
        if rng.random() < 0.5:
            session.move()
        await session.do(rng.choice((Put(key, session.unique()), Range(key), Delete(key))), note)
        await session.pace()


WORKLOADS = (
    Workload(
        "intruder",
        "requests for other users' keys, which must be refused; needs --auth",
        1,
        play_intruders,
        (Right(INTRUDER_PREFIX), Right("register/", write=False)),
        needs_users=True,
    ),
    Workload(
        RIGHTS,
        "requests while permissions for a key are granted and revoked; needs --auth",
        2,
        play_rights,
        (),
        needs_users=True,
    ),
)
