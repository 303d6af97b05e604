"""Make a member crash or sleep at a named crash point (see :mod:`rusd.control.crash_points`).

The fault enables a crash point (a failpoint) through gofail's HTTP API.  It then triggers the work that
reaches the point: writes, a compaction, a snapshot, or a member falling so far behind that the leader sends
it a snapshot.
"""

from __future__ import annotations

import contextlib
import http.client
import math
import random
import subprocess
from collections import Counter

import attrs
import trio

from rusd.control.crash_points import PANIC_STATUS

from ..clients.client import CallError
from ..model import Put, Range
from ..words import counted
from .base import Fault, Plan, Stage, Trait, impossible, missed_unless
from .storage import FREQUENT_SNAPSHOTS, SURVIVALS, described
from .upkeep import defragment

KEY = "crash-point"
KEPT_ENTRIES = 100
WRITERS = 8
POLL_SECONDS = 0.05
PATIENCE_SECONDS = 2.0
"""How long the fault waits for a running member to reach a point."""
TRANSFER_SECONDS = 5.0
"""The minimum fault duration that leaves time for a snapshot transfer."""
ABSENCE_SECONDS = 2.0
"""The leader keeps all entries for a member that has answered within this time."""

WRITE, SNAPSHOT, COMPACTION, TRANSFER = "write", "snapshot", "compaction", "transfer"
_FILE = (
    "snapshotAfterChunk",
    "snapshotBeforeSync",
    "snapshotBeforeRename",
    "snapshotBeforeDirSync",
    "raftBeforeWALSaveSnaphot",
    "raftAfterWALRelease",
)
POINTS = {
    WRITE: (
        "raftBeforeSave",
        "walBeforeSync",
        "walAfterSync",
        "raftBeforeLeaderSend",
        "raftAfterLeaderSend",
        "raftBeforeFollowerSend",
        "raftAfterFollowerSend",
        "beforeApplyOneEntryNormal",
        "afterApplyOneEntryNormal",
        "beforeSendWatchResponse",
        "beforeAnswer",
        "afterAnswer",
    ),
    SNAPSHOT: ("snapshotBeforeWrite", *_FILE, "snapshotBeforeRelease"),
    COMPACTION: (
        "compactBeforeCommitScheduledCompact",
        "compactAfterCommitScheduledCompact",
        "compactBeforeCommitBatch",
        "compactAfterCommitBatch",
        "compactAfterSetFinishedCompact",
    ),
    TRANSFER: (
        "snapshotBeforeSend",
        "snapshotAfterSend",
        *_FILE,
        "raftAfterSaveSnap",
        "applyBeforeOpenSnapshot",
        "applyAfterOpenSnapshot",
    ),
}
"""The crash points that each kind of work reaches.  Aliases for the same points are omitted."""


@attrs.frozen
class CrashPoint:
    """Makes members crash or sleep at one crash point after another."""

    name: str = "crash-point"
    summary: str = "a rusd member dies or sleeps at a named crash point, and may lose its unsynced data"
    nodes: int = 1
    alone: bool = False
    flags: tuple[str, ...] = (FREQUENT_SNAPSHOTS, f"--snapshot-catchup-entries={KEPT_ENTRIES}")
    traits = Trait.USES_CRASH_POINTS | Trait.DROPS_UNSYNCED_DATA

    def plan(self, rng: random.Random, nodes: int, at: float, seconds: float) -> Plan:
        can_transfer = nodes >= 3 and seconds >= TRANSFER_SECONDS
        (work,) = rng.choices((WRITE, SNAPSHOT, COMPACTION, TRANSFER), (4, 2, 1, 14 * can_transfer))
        members, leader = tuple(rng.sample(range(nodes), nodes)), rng.random() < 0.5
        return Plan(at, seconds, self.name, members, leader, work, rng.randrange(1_000_000))

    async def play(self, stage: Stage, plan: Plan) -> str:
        if not stage.cluster.members[0].gofail_port:
            return impossible()
        rng = random.Random(plan.amount)
        points = [point for point in POINTS[plan.shape] if stage.cluster.size > 1 or "Follower" not in point]
        events: list[str] = []
        upkeep: Counter[str] = Counter()
        with trio.move_on_after(plan.seconds):
            while True:
                await _Attempt(stage, plan, rng.choice(points), rng, upkeep).play(events)
                await trio.sleep(POLL_SECONDS)
        if events:
            return "; ".join(events)
        text = f"no member reached its {plan.shape} crash point in time"
        done = [f", after {counted(count, noun)}" for noun, count in upkeep.items() if count]
        return missed_unless(len(done), text + "".join(done))


class _Attempt:
    """An attempt to drive one member to one crash point.

    ``upkeep`` counts the compactions and defragmentations along the way, which are faults in their own right.
    """

    def __init__(
        self, stage: Stage, plan: Plan, point: str, rng: random.Random, upkeep: Counter[str]
    ) -> None:
        self._upkeep = upkeep
        self._stage = stage
        self._work = plan.shape
        self._point = point
        self._sleep_ms = rng.choice((0, 0, 0, 0, 200, 1500))
        self._survival = rng.choice((*SURVIVALS, None, None))
        self._rng = random.Random(rng.random())
        self._leader = leader = stage.leader() or 0
        self._follower = next((member for member in plan.members if member != leader), leader)
        if "Leader" in point or point in ("snapshotBeforeSend", "snapshotAfterSend"):
            self._index = leader
        elif "Follower" in point or self._work == TRANSFER:
            self._index = self._follower
        else:
            self._index = stage.aim(plan)[0]
        self._member = stage.cluster.members[self._index]

    async def play(self, events: list[str]) -> None:
        """Drive the member to the crash point, and append what happened to ``events``."""
        terms = f"1*sleep({self._sleep_ms})" if self._sleep_ms else "panic"
        if self._work == TRANSFER:
            await self._leave_behind(terms, events)
        else:
            await self._wait_until_serving()
        process = self._member.process
        try:
            self._member.may_panic = True
            is_set = self._work == TRANSFER and self._index == self._follower
            if is_set or await self._ask("PUT", body=terms) == "":
                with trio.move_on_after(math.inf if self._work == TRANSFER else PATIENCE_SECONDS):
                    await self._lead_to_point()
        finally:
            with trio.CancelScope(shield=True):
                event = await self._end(process)
            self._member.may_panic = False
            if event:
                events.append(event)

    async def _leave_behind(self, terms: str, events: list[str]) -> None:
        """Stop the follower, and write until the leader has dropped the entries that it needs."""
        cluster, own = self._stage.cluster, self._index == self._follower
        listed = ""
        if cluster.members[self._follower].running:
            events.append(f"n{self._follower} was killed, so that it needs a snapshot")
        try:
            await cluster.kill(self._follower)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(trio.sleep, ABSENCE_SECONDS)
                for _ in range(WRITERS):
                    nursery.start_soon(self._write, self._leader, 2 * KEPT_ENTRIES // WRITERS)
            await self._write(self._leader, 2)
            listed = f"{self._point}={terms}" if own else ""
        finally:
            cluster.launch(self._follower, crash_points=listed)

    async def _wait_until_serving(self) -> None:
        """Wait until the member serves requests.

        Otherwise it might hit the crash point during startup, rather than during the intended work.
        """
        async with self._stage.client(self._index) as client:
            while True:
                with contextlib.suppress(CallError):
                    await client.send(Range("ready"))
                    return
                await trio.sleep(POLL_SECONDS)

    async def _lead_to_point(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._cause_work)
            while self._member.running and not await self._has_slept():
                await trio.sleep(POLL_SECONDS)
            nursery.cancel_scope.cancel()
        if self._member.running:
            await trio.sleep(self._sleep_ms / 1000)

    async def _cause_work(self) -> None:
        while True:
            await self._write(self._leader if self._work == TRANSFER else self._index, 1)
            if self._work == COMPACTION:
                self._upkeep["compaction"] += await self._stage.compact(0)
            elif self._work == SNAPSHOT:
                with contextlib.suppress(CallError):
                    async with self._stage.client(self._index) as client:
                        self._upkeep["defragmentation"] += await defragment(client)
            await trio.sleep(POLL_SECONDS)

    async def _write(self, member: int, count: int) -> None:
        async with self._stage.session(KEY, member) as session:
            for _ in range(count):
                await session.do(Put(f"{KEY}/{session.process % WRITERS}", session.unique()))

    async def _has_slept(self) -> bool:
        return bool(self._sleep_ms) and await self._ask("GET", "/count") == "1"

    async def _end(self, process: subprocess.Popen[bytes] | None) -> str:
        """Disable the crash point, and restart the member if it crashed there.  Describe what happened."""
        cluster, index = self._stage.cluster, self._index
        event = f"n{index} slept {self._sleep_ms} ms at {self._point}" if await self._has_slept() else ""
        is_removed = await self._ask("DELETE") is not None
        await trio.sleep(POLL_SECONDS)
        if self._sleep_ms or process is None:
            return event
        has_died = process.poll() == PANIC_STATUS
        event = f"n{index} died at {self._point}" if has_died else ""
        if self._member.process is not process:  # another fault restarted it
            return event
        if has_died and self._survival is not None and cluster.can_lose_power(index):
            event += f", and lost {described(cluster.cut_power([index], self._rng, self._survival))}"
            cluster.launch(index)
        elif has_died:
            await cluster.ends(index, 0)
            cluster.launch(index)
        elif self._member.running and not is_removed:  # It is paused or starting, and must not die later.
            event = f"n{index} was killed, because it did not answer the request to disable {self._point}"
            await cluster.kill(index)
            cluster.launch(index)
        return event

    async def _ask(self, method: str, more: str = "", body: str = "") -> str | None:
        """Send a gofail request for this crash point.  Return the response body, or None on failure."""

        def ask() -> str | None:
            connection = http.client.HTTPConnection("127.0.0.1", self._member.gofail_port, timeout=1.0)
            with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
                connection.request(method, f"/{self._point}{more}", body)
                return connection.getresponse().read().decode()
            return None

        return await trio.to_thread.run_sync(ask)


FAULTS: tuple[Fault, ...] = (CrashPoint(),)
