"""Key-value workloads: registers, compare-and-set, lists, counters and accounts.

Every written value is unique, or a condition ensures that only one request can write it.  So each change can
be traced back to the request that caused it, even if that request got no response.
"""

import random

from ..clients.session import Session
from ..members.security import Right
from ..model import Answer, Compare, Delete, KeyValue, Put, Range, Txn, prefix_end
from .base import Workload

REGISTERS = ("register/a", "register/b", "register/c", "register/d")
SWAPS = ("swap/a", "swap/b")
LISTS = ("list/a", "list/b")
COUNTERS = ("count/a", "count/b")
ACCOUNTS = tuple(f"account/{name}" for name in "abcde")
ACCOUNT_PREFIX = "account/"
FIRST_BALANCE = 100
LIST_LENGTH = 200


async def play_registers(session: Session, rng: random.Random) -> None:
    """Write, read and delete a few keys."""
    while True:
        await session.pace()
        key = rng.choice(REGISTERS)
        match rng.choices(("write", "read", "stale", "delete"), (45, 35, 10, 10))[0]:
            case "write":
                await session.do(Put(key, session.unique()))
            case "read":
                await session.do(Range(key))
            case "stale":
                await session.do(Range(key, serializable=True))
            case _:
                await session.do(Delete(key))


async def play_swaps(session: Session, rng: random.Random) -> None:
    """Read a key, and change it if it still has the same value."""
    while True:
        await session.pace()
        key = rng.choice(SWAPS)
        found = first(await session.do(Range(key)))
        if found is None:
            await session.do(
                Txn((Compare(key, "create", "=", 0),), (Put(key, session.unique()),), (Range(key),))
            )
            continue
        await session.do(
            Txn((Compare(key, "value", "=", found.value),), (Put(key, session.unique()),), (Range(key),))
        )


async def play_lists(session: Session, rng: random.Random) -> None:
    """Append to a list, unless another client has changed it since the last read.  Long lists are deleted."""
    while True:
        await session.pace()
        key = rng.choice(LISTS)
        answer = await session.do(Range(key))
        if answer is None:
            continue
        found = first(answer)
        items = [] if found is None else found.value.split(",")
        if len(items) >= LIST_LENGTH:
            await session.do(Txn((unchanged(key, found),), (Delete(key),), (Range(key),)))
            continue
        value = ",".join([*items, session.unique()])
        await session.do(Txn((unchanged(key, found),), (Put(key, value),), (Range(key),)), note="append")


async def play_counters(session: Session, rng: random.Random) -> None:
    """Increment a counter, unless another client has changed it since the last read."""
    while True:
        await session.pace()
        key = rng.choice(COUNTERS)
        answer = await session.do(Range(key))
        if answer is None:
            continue
        found = first(answer)
        value = str(1 if found is None else int(found.value) + 1)
        await session.do(Txn((unchanged(key, found),), (Put(key, value),), (Range(key),)), note="add")


async def play_transfers(session: Session, rng: random.Random) -> None:
    """Read all accounts, and transfer money between two of them.  The sum never changes."""
    while True:
        await session.pace()
        answer = await session.do(Range(ACCOUNT_PREFIX, prefix_end(ACCOUNT_PREFIX)), note="sum")
        if answer is None:
            continue
        found = {kv.key: kv for kv in _range(answer)}
        if len(found) < len(ACCOUNTS):
            await session.do(
                Txn(
                    tuple(Compare(key, "create", "=", 0) for key in ACCOUNTS),
                    tuple(Put(key, f"{FIRST_BALANCE}/{session.unique()}") for key in ACCOUNTS),
                )
            )
            continue
        giver, taker = rng.sample(ACCOUNTS, 2)
        amount = rng.randint(1, 20)
        await session.do(
            Txn(
                (unchanged(giver, found[giver]), unchanged(taker, found[taker])),
                (
                    Put(giver, f"{balance(found[giver]) - amount}/{session.unique()}"),
                    Put(taker, f"{balance(found[taker]) + amount}/{session.unique()}"),
                ),
            )
        )


def balance(kv: KeyValue) -> int:
    """Return an account's balance."""
    return int(kv.value.partition("/")[0])


def first(answer: Answer | None) -> KeyValue | None:
    """Return the key found by a single-key Range, or None."""
    found = () if answer is None else _range(answer)
    return found[0] if found else None


def unchanged(key: str, found: KeyValue | None) -> Compare:
    """Return a condition that ``key`` is unchanged since it was read as ``found`` (None if missing)."""
    if found is None:
        return Compare(key, "create", "=", 0)
    return Compare(key, "mod", "=", found.mod)


def _range(answer: Answer) -> tuple[KeyValue, ...]:
    (result,) = answer.results
    return result if isinstance(result, tuple) else ()


WORKLOADS = (
    Workload(
        "register", "writes, reads and deletions of a few keys", 3, play_registers, (Right("register/"),)
    ),
    Workload("cas", "compare-and-set of a value that was read before", 2, play_swaps, (Right("swap/"),)),
    Workload(
        "append", "lists that grow, and are deleted when they get long", 2, play_lists, (Right("list/"),)
    ),
    Workload("counter", "counters that are incremented", 2, play_counters, (Right("count/"),)),
    Workload(
        "txn",
        "transfers between accounts, as transactions with several keys",
        2,
        play_transfers,
        (Right(ACCOUNT_PREFIX),),
    ),
)
