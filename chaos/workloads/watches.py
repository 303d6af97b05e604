"""A workload of watchers that start at past or current revisions, filter, read slowly, or switch members."""

import random

import trio

from ..clients.session import Session
from ..members.security import Right
from ..model import DELETE, PUT, WHOLE, Range, prefix_end
from .base import Workload

RANGES = (
    (WHOLE, WHOLE),
    ("register/", prefix_end("register/")),
    ("leased/", prefix_end("leased/")),
    ("account/", prefix_end("account/")),
    ("count/a", ""),
)
FAR_BACK = 200
LONGEST_NAP_SECONDS = 6.0


async def play_watches(session: Session, rng: random.Random) -> None:
    """Watch a range from a random revision, and resume the watch on another member several times."""
    while True:
        await session.pace()
        key, end = rng.choice(RANGES)
        back = rng.randrange(-5, FAR_BACK)
        drop = rng.choices(((), (PUT,), (DELETE,)), (8, 1, 1))[0]
        previous, bookmarks = rng.random() < 0.5, rng.random() < 0.5
        stays = [rng.uniform(0.2, 4) for _ in range(rng.randint(1, 5))]
        nap = rng.uniform(0.5, LONGEST_NAP_SECONDS) if rng.random() < 0.25 else 0.0
        answer = await session.do(Range("register/a"))
        if answer is None:
            continue
        start = max(2, answer.revision + 1 - back)
        watcher = session.watcher(
            key, end, next=start, previous=previous, drop=drop, bookmarks=bookmarks, nap=nap
        )
        for stay in stays:
            with trio.move_on_after(nap + stay):
                await watcher.run()
            session.move()


WORKLOADS = (
    Workload(
        "watch",
        "watchers that switch to another member and resume there",
        2,
        play_watches,
        (Right(write=False),),
    ),
)
