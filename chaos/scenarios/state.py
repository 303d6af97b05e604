"""State other than keys: a member must recover all of it, whether from the log, a snapshot or a restart."""

import contextlib
import itertools
from collections.abc import AsyncIterator

import trio

from ..faults.clock import JUMP
from ..model import KeepAlive
from .admin import FOR_VOTERS, SERVED, Admin
from .base import scenario
from .membership import AT_ONCE
from .scene import ASK_SECONDS, Scene
from .snapshots import SHORT_LOG
from .stored.acknowledged import FLAGS, begin
from .stored.contents import CHANGED, EMPTY, STEPS
from .stored.members import entry_of, examine_members

BY_SNAPSHOT, BY_RESTART = "after a snapshot from the leader", "after a restart"
CHECKPOINT_SECONDS = 300


@scenario("all state changes, and arrives in a snapshot", flags=[*FLAGS, *SHORT_LOG], readers=False)
async def state_by_snapshot(scene: Scene) -> None:
    """A snapshot must replace all users, roles, leases, alarms, members and downgrade state."""
    *others, lagging = scene.members
    state = await begin(scene, has_snapshots=True)
    # The leaders take turns, because etcd keeps its whole log for 30 s after it has sent a snapshot.
    for leader, (missed, applied) in zip(itertools.cycle(others), STEPS):
        await scene.elect(leader)
        async with _missed(scene, leader, lagging):
            await state.change(leader, missed)
        await state.examine(lagging, BY_SNAPSHOT)
        await state.examine_as_leader(lagging, BY_SNAPSHOT)
        if applied:
            await state.change(leader, applied)
            await state.examine(lagging, f"{BY_SNAPSHOT} and further changes")
        if missed is CHANGED:
            await _restart(scene, *scene.members)
            for member in scene.members:
                await state.examine(member, "after a restart of all members")
    scene.reached(len(STEPS), "snapshot")


@scenario("all state changes, and arrives in the log", flags=FLAGS, readers=False)
async def state_by_log(scene: Scene) -> None:
    """A member must apply every kind of entry, both when catching up and when replaying its own log."""
    leader, _, lagging = scene.members
    state = await begin(scene)
    for missed, further in STEPS:
        await scene.elect(leader)
        scene.network.isolate(lagging)
        for contents in filter(None, (missed, further)):
            await state.change(leader, contents)
        scene.network.heal()
        await state.examine(lagging, "after catching up")
        if missed in (CHANGED, EMPTY):
            await _restart(scene, lagging)
            await state.examine(lagging, BY_RESTART)
        await state.examine_as_leader(lagging, "after catching up")
    scene.reached(len(STEPS))


@scenario("all state changes, and the member restarts", members=1, flags=FLAGS, readers=False)
async def state_by_restart(scene: Scene) -> None:
    """A member must recover all state from its own snapshot and the log that follows it."""
    (member,) = scene.members
    state = await begin(scene)
    for saved, logged in STEPS:
        for contents in filter(None, (saved, logged)):
            await state.change(member, contents)
            if contents is saved:
                await scene.defragment(member)
            await _restart(scene, member)
            await state.examine(member, BY_RESTART)
            await state.examine_as_leader(member, BY_RESTART)
    scene.reached(len(STEPS), "snapshot")


@scenario("a learner misses its own promotion", members=2, flags=[*AT_ONCE, *SHORT_LOG], readers=False)
async def missed_promotion(scene: Scene) -> None:
    """A learner must refuse clients until it is promoted, and serve them from then on."""
    leader = Admin(scene, scene.members[0])
    await scene.write(leader.member, 30)  # so that the learner begins with a snapshot
    learner = await scene.add_learner(leader.member)
    await _catch_up(scene, leader.member, learner)
    await _expect_role(Admin(scene, learner), is_learner=True)
    await scene.defragment(leader.member)
    await _restart(scene, leader.member)
    await scene.elect(leader.member)
    await _expect_reached(Admin(scene, leader.member, BY_RESTART), learner)
    async with _missed(scene, leader.member, learner):
        await leader.change("MemberPromote", ID=scene.id_of(learner))
    for after in (BY_SNAPSHOT, BY_RESTART):
        if after == BY_RESTART:
            await scene.defragment(learner)
            await _restart(scene, learner)
        await _catch_up(scene, leader.member, learner)
        admin = Admin(scene, learner, after)
        await _expect_role(admin, is_learner=False)
        await examine_members(admin, [entry_of(scene, learner)])
    await scene.elect(learner)
    await scene.write(learner)
    scene.reached()


@scenario(
    "a member misses others joining, moving and leaving",
    flags=[*AT_ONCE, *SHORT_LOG, "--max-learners=2"],
    readers=False,
)
async def missed_members(scene: Scene) -> None:
    """A member must act on the membership changes that it learns about from a snapshot.

    It must connect to a new voter, count that voter towards the quorum, and reject a removed member.
    """
    first, second, lagging = scene.members
    admin = Admin(scene, lagging, BY_SNAPSHOT)
    learners = []
    for _ in range(2):
        learners.append(await scene.add_learner(first))
        await _catch_up(scene, first, learners[-1])
    await examine_members(Admin(scene, lagging), [entry_of(scene, one, is_learner=True) for one in learners])
    added, removed = learners
    await scene.elect(second)
    async with _missed(scene, second, lagging):
        leader = Admin(scene, second)
        await scene.kill(added)
        await scene.discard(removed)
        await leader.change("MemberRemove", ID=scene.id_of(removed))
        await leader.change("MemberUpdate", ID=scene.id_of(added), peerURLs=[scene.move(added)])
        scene.start(added)
        await _catch_up(scene, second, added)
        await leader.change("MemberPromote", ID=scene.id_of(added))
    await examine_members(admin, [entry_of(scene, added)])
    await scene.elect(lagging)
    await _expect_reached(admin, added)
    await scene.discard(added)
    scene.network.isolate(second)
    scene.pause(second)
    is_written = await scene.do(lagging, scene.put(), 0.4) is not None
    admin.expect("whether two of four voters commit a write", is_written, False)
    scene.pause(first)
    await _expect_refused(admin, removed)
    scene.reached()


async def _expect_role(admin: Admin, *, is_learner: bool) -> None:
    admin.expect("whether it is a learner", (await admin.get("Status")).isLearner, is_learner)
    admin.expect(
        "a write", await admin.outcome("DeleteRange", key=b"none"), FOR_VOTERS if is_learner else SERVED
    )


async def _expect_reached(leader: Admin, member: int) -> None:
    scene = leader.scene
    revision = await scene.write(leader.member)

    async def has_write() -> bool | None:
        status = await scene.status(member)
        return None if status is None else status.revision >= revision

    has_arrived = await leader.eventually(has_write, f"n{member} did not catch up")
    leader.expect(f"whether it sends entries to n{member}", has_arrived, True)


async def _expect_refused(admin: Admin, removed: int) -> None:
    """Start a member that does not know it was removed, and expect the only responsive peer to reject it."""
    scene = admin.scene
    logged = scene.log(removed)
    scene.start(removed)
    scene.process(removed).wanted = False

    async def is_refused() -> bool | None:
        if logged("permanently removed"):
            return True
        return False if scene.process(removed).running and logged("peer became active") else None

    has_heard = await admin.eventually(is_refused, f"n{removed} did not reach n{admin.member}")
    admin.expect(f"whether it refuses the removed n{removed}", has_heard, True)


@scenario(
    "a member restarts after a lease checkpoint",
    members=1,
    needs=["clock"],
    flags=["--feature-gates=LeaseCheckpoint=true,LeaseCheckpointPersist=true"],
    readers=False,
)
async def lease_checkpoint(scene: Scene) -> None:
    """After a restart, a lease must have the remaining TTL of its checkpoint, unless it was renewed since."""
    (member,) = scene.members
    admin, ttl = Admin(scene, member, BY_RESTART), 10 * CHECKPOINT_SECONDS
    aged, renewed = [await scene.grant(member, ttl) for _ in range(2)]
    index = (await admin.get("Status")).raftAppliedIndex
    jumped = await scene.play("clock", scene.members, 1.0, shape=JUMP, amount=2.0 * CHECKPOINT_SECONDS)
    scene.require(jumped, "the clock did not jump")
    with scene.within("the member made no checkpoint"):
        while (await admin.get("Status")).raftAppliedIndex == index:
            await trio.sleep(ASK_SECONDS)
    await scene.insist(member, lambda: KeepAlive(renewed))
    for _ in ("from the log", "from a snapshot"):
        await _restart(scene, member)
        for lease, right in ((aged, ttl - 2 * CHECKPOINT_SECONDS), (renewed, ttl)):
            response = await admin.get("LeaseTimeToLive", ID=lease)
            admin.expect(f"the TTL of lease {lease}", response.grantedTTL, ttl)
            if abs(response.TTL - right) > CHECKPOINT_SECONDS:
                admin.expect(f"the remaining TTL of lease {lease}", response.TTL, f"about {right}")
        await scene.defragment(member)
    scene.reached(2, "lease")


@contextlib.asynccontextmanager
async def _missed(scene: Scene, leader: int, lagging: int) -> AsyncIterator[None]:
    """Partition ``lagging`` during the ``with`` block, and then make it catch up from a snapshot."""
    scene.network.isolate(lagging)
    yield
    await Admin(scene, leader).drop_log()
    logged = scene.log(lagging)
    scene.network.heal()
    await scene.until(lambda: logged("applied snapshot"), f"n{lagging} got no snapshot")


async def _restart(scene: Scene, *members: int) -> None:
    await scene.kill(*members)
    scene.start(*members)


async def _catch_up(scene: Scene, leader: int, member: int) -> None:
    """Wait until a member that may be a learner has applied all entries so far."""
    with scene.within(f"n{member} did not catch up"):
        for _ in range(2):  # a member can report a snapshot's revision before it applies the rest
            revision = await scene.write(leader)
            while (status := await scene.status(member)) is None or status.revision < revision:
                await trio.sleep(ASK_SECONDS)


SCENARIOS = (
    state_by_snapshot,
    missed_members,
    state_by_log,
    state_by_restart,
    missed_promotion,
    lease_checkpoint,
)
