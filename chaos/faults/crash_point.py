"""Make a member crash or sleep at a named crash point (see :mod:`rusd.control.crash_points`).

A kill at a random time rarely hits a short step, such as the rename of a snapshot's file.  A crash point (a
failpoint) hits it exactly.  Each fault has one kind of *work*, and tries the points that this work reaches,
one after another, until its time is up.  For example, with the work ``SNAPSHOT``, one attempt goes like this:

1. Set the point ``snapshotBeforeRename`` of n1 to ``panic``, through gofail's HTTP API.
2. Write and defragment, so that n1 takes a snapshot, and crashes there.
3. Drop some of its unsynced data, as a power cut would, and start it again.

The work ``TRANSFER`` needs a step before these: a follower must fall so far behind that the leader sends it a
snapshot.
"""

import contextlib
import http.client
import math
import random
import subprocess
from collections import Counter

import attrs
import trio

from rusd.base.words import counted
from rusd.control.crash_points import PANIC_STATUS

from ..clients.client import CallError
from ..model import Put, Range
from .base import FaultKind, Plan, Stage, Trait, impossible, missed
from .storage import FREQUENT_SNAPSHOTS, SURVIVALS, described
from .upkeep import defragment

KEY = "crash-point"
"""The prefix of the keys that this fault writes."""
KEPT_ENTRIES = 100
"""How many log entries the leader keeps for an absent follower."""
WRITERS = 8
POLL_SECONDS = 0.05
PATIENCE_SECONDS = 2.0
"""How long the fault waits for a running member to reach a point."""
TRANSFER_SECONDS = 5.0
"""The minimum fault duration that leaves time for a snapshot transfer."""
ABSENCE_SECONDS = 2.0
"""The leader keeps all entries for a member that has answered within this time."""
_SLEEPS_MS = (None, None, None, None, 200, 1500)
"""An attempt picks one of these.  None means that the member crashes instead of sleeping."""
_SURVIVALS = (*SURVIVALS, None, None)
"""An attempt picks one: the chance that an unsynced change survives the power cut, or None for no cut."""

WRITE, SNAPSHOT, COMPACTION, TRANSFER = "write", "snapshot", "compaction", "transfer"
_LEADER_POINTS = ("raftBeforeLeaderSend", "raftAfterLeaderSend", "snapshotBeforeSend", "snapshotAfterSend")
"""Only the leader reaches these points."""
_FOLLOWER_POINTS = ("raftBeforeFollowerSend", "raftAfterFollowerSend")
"""Only a follower reaches these points."""
_SNAPSHOT_FILE_POINTS = (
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
        *_FOLLOWER_POINTS,
        "beforeApplyOneEntryNormal",
        "afterApplyOneEntryNormal",
        "beforeSendWatchResponse",
        "beforeAnswer",
        "afterAnswer",
    ),
    SNAPSHOT: ("snapshotBeforeWrite", *_SNAPSHOT_FILE_POINTS, "snapshotBeforeRelease"),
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
        *_SNAPSHOT_FILE_POINTS,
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
        """Return a plan whose ``shape`` is the work, and whose ``amount`` is the seed for the attempts."""
        weights = {WRITE: 4, SNAPSHOT: 2, COMPACTION: 1}
        if nodes >= 3 and seconds >= TRANSFER_SECONDS:
            # Few faults last long enough for a transfer, so two in three of those get it.
            weights[TRANSFER] = 2 * sum(weights.values())
        (work,) = rng.choices(list(weights), list(weights.values()))
        members, leader = tuple(rng.sample(range(nodes), nodes)), rng.random() < 0.5
        return Plan(at, seconds, self.name, members, leader, shape=work, amount=rng.randrange(1_000_000))

    async def play(self, stage: Stage, plan: Plan) -> str:
        """Make attempts until the time is up, and describe what happened.

        ``impossible`` and ``missed`` mark the description, so that the run doesn't count this as a fault.
        """
        if not stage.cluster.members[0].gofail_port:
            return impossible()
        work, rng = plan.shape, random.Random(plan.amount)
        points = [one for one in POINTS[work] if stage.cluster.size > 1 or one not in _FOLLOWER_POINTS]
        effects = _Effects()
        with trio.move_on_after(plan.seconds):
            while True:
                await _CrashAttempt(stage, plan, rng.choice(points), rng, effects).play()
                await trio.sleep(POLL_SECONDS)
        if effects.events:
            return "; ".join(effects.events)
        text = f"no member reached its {work} crash point in time"
        upkeep = "".join(f", after {counted(count, noun)}" for noun, count in effects.upkeep.items() if count)
        return text + upkeep if upkeep else missed(text)  # a compaction, for example, is a fault too


@attrs.frozen
class _Effects:
    """What the attempts of one fault have done to the cluster."""

    events: list[str] = attrs.Factory(list)
    """A description of each crash, sleep and kill."""
    upkeep: Counter[str] = attrs.Factory(Counter)
    """The numbers of compactions and defragmentations along the way, which are faults in their own right."""


class _CrashAttempt:
    """An attempt to drive one member, the *target*, to one crash point.

    It adds what it does to ``effects`` instead of returning it, because the fault's end may cancel it.
    """

    def __init__(self, stage: Stage, plan: Plan, point: str, rng: random.Random, effects: _Effects) -> None:
        self._effects = effects
        self._stage = stage
        self._work = plan.shape
        self._point = point
        self._sleep_ms = rng.choice(_SLEEPS_MS)
        self._action = "panic" if self._sleep_ms is None else f"1*sleep({self._sleep_ms})"
        self._survival = rng.choice(_SURVIVALS)
        self._rng = random.Random(rng.random())
        self._leader = leader = stage.leader() or 0
        self._follower = next((member for member in plan.members if member != leader), leader)
        if point in _LEADER_POINTS:
            target = leader
        elif point in _FOLLOWER_POINTS or self._work == TRANSFER:  # the follower receives the snapshot
            target = self._follower
        else:
            target = stage.aim(plan)[0]  # the plan's first member, or the leader if the plan asks for it
        self._target = stage.cluster.members[target]

    async def play(self) -> None:
        """Prepare the work, and drive the target to the point.  A transfer may take all the fault's time."""
        if self._work != TRANSFER:
            await self._wait_until_serving()
            await self._drive(PATIENCE_SECONDS)
        elif self._target.index == self._follower:
            # The follower may get the snapshot as soon as it runs, so it starts with the point enabled.
            await self._leave_follower_behind(crash_points=f"{self._point}={self._action}")
            await self._drive(math.inf, is_enabled=True)
        else:  # the target is the leader, which sends the snapshot
            await self._leave_follower_behind()
            await self._drive(math.inf)

    async def _wait_until_serving(self) -> None:
        """Wait until the target serves requests.

        Otherwise it might hit the crash point during startup, rather than during the intended work.
        """
        async with self._stage.client(self._target.index) as client:
            while True:
                with contextlib.suppress(CallError):
                    await client.send(Range("ready"))
                    return
                await trio.sleep(POLL_SECONDS)

    async def _leave_follower_behind(self, crash_points: str = "") -> None:
        """Kill the follower, write until it needs a snapshot, and restart it with ``crash_points``."""
        cluster = self._stage.cluster
        if cluster.members[self._follower].running:
            self._effects.events.append(f"n{self._follower} was killed, so that it needs a snapshot")
        is_behind = False
        try:
            await cluster.kill(self._follower)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(trio.sleep, ABSENCE_SECONDS)
                for _ in range(WRITERS):  # together, they write twice as many entries as the leader keeps
                    nursery.start_soon(self._write, self._leader, 2 * KEPT_ENTRIES // WRITERS)
            # The follower now counts as absent, so further writes make the leader drop its entries.
            await self._write(self._leader, count=2)
            is_behind = True
        finally:  # after a cancellation, nothing would disable the point again
            cluster.launch(self._follower, crash_points=crash_points if is_behind else "")

    async def _drive(self, seconds: float, *, is_enabled: bool = False) -> None:
        """Enable the point unless it ``is_enabled``, cause the work for at most ``seconds``, and clean up."""
        process = self._target.process
        try:
            self._target.may_panic = True  # so that its exit is not reported as a violation
            # gofail accepts an action with an empty response, and otherwise returns an error message.
            if is_enabled or await self._gofail("PUT", body=self._action) == "":
                with trio.move_on_after(seconds):
                    await self._work_until_reached()
        finally:
            with trio.CancelScope(shield=True):
                await self._clean_up(process)
            self._target.may_panic = False

    async def _work_until_reached(self) -> None:
        """Cause the work until the target has crashed, or has finished its sleep."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._cause_work)
            while self._target.running and not await self._has_begun_to_sleep():
                await trio.sleep(POLL_SECONDS)
            nursery.cancel_scope.cancel()
        if self._target.running:
            await trio.sleep((self._sleep_ms or 0) / 1000)

    async def _cause_work(self) -> None:
        while True:
            await self._write(self._leader if self._work == TRANSFER else self._target.index, count=1)
            if self._work == COMPACTION:
                self._effects.upkeep["compaction"] += await self._stage.compact(behind=0)  # keep no history
            elif self._work == SNAPSHOT:  # rusd defragments by taking a snapshot
                with contextlib.suppress(CallError):
                    async with self._stage.client(self._target.index) as client:
                        self._effects.upkeep["defragmentation"] += await defragment(client)
            await trio.sleep(POLL_SECONDS)

    async def _write(self, member: int, count: int) -> None:
        async with self._stage.session(KEY, member) as session:
            for _ in range(count):
                await session.do(Put(f"{KEY}/{session.process % WRITERS}", session.unique()))

    async def _clean_up(self, process: subprocess.Popen[bytes] | None) -> None:
        """Disable the point, and record what happened to ``process``, in which it was enabled."""
        has_slept = await self._has_begun_to_sleep()
        is_disabled = await self._gofail("DELETE") is not None
        await trio.sleep(POLL_SECONDS)  # a process that has just reached the point needs time to exit
        if has_slept:
            self._effects.events.append(f"n{self._target.index} slept {self._sleep_ms} ms at {self._point}")
        elif self._action == "panic" and process is not None:
            await self._restart_if_needed(process, is_disabled=is_disabled)

    async def _restart_if_needed(self, process: subprocess.Popen[bytes], *, is_disabled: bool) -> None:
        """Restart the target if ``process`` has crashed at the point, or still could."""
        cluster, index, events = self._stage.cluster, self._target.index, self._effects.events
        is_replaced = self._target.process is not process  # another fault has restarted the target
        if process.poll() == PANIC_STATUS:
            loss = "" if is_replaced else await self._restart_after_crash()
            events.append(f"n{index} died at {self._point}{loss}")
        elif not is_replaced and self._target.running and not is_disabled:
            # It is paused or starting, and must not crash later, when no fault expects that.
            await cluster.kill(index)
            cluster.launch(index)
            reason = f"it did not answer the request to disable {self._point}"
            events.append(f"n{index} was killed, because {reason}")

    async def _restart_after_crash(self) -> str:
        """Restart the target, perhaps after a power cut.  Return a phrase about the lost data, if any."""
        cluster, index, loss = self._stage.cluster, self._target.index, ""
        if self._survival is not None and cluster.can_lose_power(index):
            loss = f", and lost {described(cluster.cut_power([index], self._rng, self._survival))}"
        else:
            # It has already exited.  This only records that in the history.
            await cluster.ends(index, seconds=0)
        cluster.launch(index)
        return loss

    async def _has_begun_to_sleep(self) -> bool:
        """Return whether the action is a sleep, and gofail has counted its one hit."""
        return self._sleep_ms is not None and await self._gofail("GET", "/count") == "1"

    async def _gofail(self, method: str, subpath: str = "", body: str = "") -> str | None:
        """Send a request about the point to the target.  Return the response's body, or None on failure."""

        def send() -> str | None:
            connection = http.client.HTTPConnection("127.0.0.1", self._target.gofail_port, timeout=1.0)
            with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
                connection.request(method, f"/{self._point}{subpath}", body)
                return connection.getresponse().read().decode()
            return None

        return await trio.to_thread.run_sync(send)


FAULTS: tuple[FaultKind, ...] = (CrashPoint(),)
