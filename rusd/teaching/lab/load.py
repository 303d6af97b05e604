"""Writes to the cluster at a chosen rate."""

import random
from collections.abc import Callable
from contextlib import nullcontext
from functools import partial

from etcdpb import rpc_pb2
from rusd.member.replica import ReplicaError
from rusd.rpc.grpc import Code, StatusError
from rusd.store.state import RequestKind
from rusd.teaching.lab.calls import Calls, SeenCall
from rusd.teaching.lab.clock import LabClock
from rusd.teaching.lab.member import Member

MAX_WRITES_PER_SECOND = 1000
INTERVAL_SECONDS = 0.01
KEYS = 100
"""The number of distinct keys.  They are overwritten repeatedly, so that the database doesn't grow."""
SHOWN_PER_SECOND = 50
"""The approximate maximum number of writes per second to show as calls.  Higher rates are sampled."""


class Load:
    """Generates ``rate`` writes per second of lab time.

    Writes are proposed directly to the leader's replica, because a thousand real calls per second would cost
    more than running the cluster itself.  ``leader`` returns the leader, or None if there isn't one.
    """

    def __init__(
        self, clock: LabClock, random: random.Random, leader: Callable[[], Member | None], calls: Calls
    ) -> None:
        self._clock = clock
        self._random = random
        self._leader = leader
        self._calls = calls
        self.rate = 0.0
        self.written = 0
        self.failed = 0

    def set_rate(self, writes_per_second: float) -> None:
        """Change the rate.  Raises :class:`ValueError` if it is out of range."""
        if not 0 <= writes_per_second <= MAX_WRITES_PER_SECOND:
            raise ValueError(
                f"the load must be between 0 and {MAX_WRITES_PER_SECOND} writes per second, not"
                f" {writes_per_second:g}"
            )
        self.rate = writes_per_second

    async def run(self) -> None:
        """Write until cancelled."""
        owed = 0.0
        last = self._clock.monotonic()
        while True:
            await self._clock.sleep_until(last + INTERVAL_SECONDS)
            now = self._clock.monotonic()
            # If the event loop was blocked for a long time, don't make up all the missed writes in one burst.
            owed = min(owed + (now - last) * self.rate, self.rate * 0.1 + 1)
            last = now
            leader = self._leader() if owed >= 1 else None
            while owed >= 1:
                owed -= 1
                self._write(leader)

    def _write(self, leader: Member | None) -> None:
        if leader is None or leader.replica is None or leader.pause.active:
            self.failed += 1
            return
        number = self.written + self.failed
        key = b"load/%d" % self._random.randrange(KEYS)
        request = rpc_pb2.PutRequest(key=key, value=b"%d" % number)
        seen = None
        if self._random.random() * self.rate < SHOWN_PER_SECOND:
            seen = self._calls.begin(leader, "load", "KV/Put", request)
        try:
            with nullcontext() if seen is None else self._calls.proposing(seen):
                leader.replica.propose(RequestKind.PUT, request, partial(self._settled, seen))
        except ReplicaError as error:
            self._settled(seen, None, error)

    def _settled(self, seen: SeenCall | None, _result: object, failure: Exception | None) -> None:
        if failure is None:
            self.written += 1
        else:
            self.failed += 1
        if seen is None:
            return
        if failure is None:
            self._calls.applied(seen)
        else:
            self._calls.fail(seen, StatusError(Code.UNAVAILABLE, str(failure)))
