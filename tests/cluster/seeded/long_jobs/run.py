"""A run in which all kinds of long job overlap, on complete servers with small step sizes.

It has four phases:

1. Clients run jobs while faults hit the members.
2. A minority stays out of service.  Each job on the other members must finish while the load continues.
3. The minority returns.  It must catch up and finish its jobs, again while the load continues.
4. The load ends.  The members are checked, also after a power loss, and the last backup is restored.

:mod:`.plan` has a seed's choices, :mod:`.clients` the jobs, and :mod:`.oracle` the checks of their results.
"""

import re
import zlib
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack, ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple
from unittest.mock import patch

import trio

from etcdpb import rpc_pb2
from rusd.member.replica import Replica
from rusd.member.storage import SnapshotMarker
from rusd.rpc.grpc import StatusError
from rusd.server.bootstrap.creating import create_member, replay
from rusd.server.bootstrap.founding import found
from rusd.testing import local_config
from rusd.testing.kit import member_settings
from tests.cluster.seeded.locks import Locks
from tests.cluster.seeded.long_jobs.administration import END_ALARM
from tests.cluster.seeded.long_jobs.clients import Client, Clients, Jobs
from tests.cluster.seeded.long_jobs.faults import OUTAGES, MemberFaults
from tests.cluster.seeded.long_jobs.leases import Deadlines
from tests.cluster.seeded.long_jobs.members import Membership
from tests.cluster.seeded.long_jobs.oracle import Oracle, require_same
from tests.cluster.seeded.long_jobs.plan import choose_plan
from tests.cluster.seeded.long_jobs.reach import Pairs, Reach
from tests.cluster.seeded.long_jobs.requests import ALL
from tests.cluster.seeded.long_jobs.reuse import ROLES, USERS
from tests.cluster.seeded.rights import PermissionWorkload
from tests.cluster.seeded.world import PASSWORD, World
from tests.support.access import READWRITE, add_role, add_user
from tests.support.cluster import Machine
from tests.support.task_order import current_scheduler

STEP_SECONDS = 0.003
"""The simulated time that one iteration of the event loop takes, so that timers fire during jobs."""

FAULT_SECONDS = 2.0

MAX_STEPS = 20_000
"""A job counts as starved if it doesn't finish within this many iterations of the event loop."""

MAX_ENTRIES = 20
"""A job also counts as starved if this many entries are applied while it waits to begin."""

_SETTINGS = {
    "election_timeout": 500,
    "watch_progress_notify_interval": 0.3,
    "bcrypt_cost": 4,
    "log_level": "warn",
}
_EXPECTED_ERROR = re.compile(
    "no space left on device|the disk was stopped|learner is not ready", re.IGNORECASE
)


class Result(NamedTuple):
    """What a run has reached.  ``fingerprint`` differs if anything happened in another order."""

    pairs: Pairs
    max_steps: int
    expired_leases: int
    fingerprint: int


async def run_with_long_jobs(seed: int) -> Result:
    """Play one seed.  Raises :class:`AssertionError` if a result is wrong, or a job doesn't finish."""
    world = World(seed)
    run = _Run(world)
    with (
        world.trace_on_failure(),
        run.small_constants(),
        run.counting_entries_that_overtake(),
        TemporaryDirectory() as folder,
    ):
        return await run.play(Path(folder))


class _Run:
    def __init__(self, world: World) -> None:
        self._world = world
        self._plan = choose_plan(world.random)
        self._scheduler = current_scheduler()
        self._oracle = Oracle(world.applied_index)
        self._reach = Reach(world.log)
        self._deadlines = Deadlines(world, self._oracle.model)
        self._permissions = PermissionWorkload(world)
        self._locks = Locks(world)
        self._jobs = Jobs(world, self._plan, self._oracle, self._reach, self._deadlines)
        self._faults = MemberFaults(world, self._scheduler, self._reach)
        self._max_steps = 0
        self._hashes: dict[str, int] = {}  # by the state that was hashed

    async def play(self, folder: Path) -> Result:
        world, plan, model = self._world, self._plan, self._oracle.model
        world.log(str(plan))
        settings = _SETTINGS | plan.settings
        if plan.signs_tokens:
            (folder / "secret").write_bytes(bytes(range(65, 97)))
            settings["auth_token"] = f"jwt,sign-method=HS256,priv-key={folder / 'secret'},ttl=1h"
        async with world.running(plan.members, prepare=self._prepare, **settings):
            clock = trio.lowlevel.current_clock()

            def before_step() -> None:
                clock.jump(STEP_SECONDS)
                world.observe()
                self._deadlines.check_expiries()
                for machine in world.members:
                    self._reach.sample(machine)

            self._scheduler.before_step = before_step
            clients = Clients(world, plan, self._jobs, self._reach, model)
            await self._set_up(clients)
            await self._run_load(clients)
            await self._check_members(clients)
            if plan.rotates_leader:
                await self._expire_a_lease_at_each_member(clients)
            world.log("power loss at all members")
            for machine in world.members:
                await machine.crash(0.0)
            for machine in world.members:
                await world.start(machine)
            await self._check_members(clients)
            await self._wait_for(self._short_leases, clients)
            await self._check_last_backup()
        log = b"".join(b"%d %d %d" % (index, *each[:2]) for index, each in model.positions.items())
        fingerprint = zlib.crc32(repr((world.trace, self._scheduler.steps)).encode() + log)
        return Result(self._reach.pairs, self._max_steps, len(model.expiries), fingerprint)

    def _prepare(self, machine: Machine) -> None:
        world = self._world

        class WatchedNode(self._oracle.node_class):
            def tick(self) -> None:
                super().tick()
                if not self.leader_id:  # a heartbeat may restore the leader before the world's next sample
                    world.note_no_leader(machine)

        machine.sizes = self._plan.sizes
        machine.node_class = WatchedNode
        machine.after_slice = self._reach.after_slice
        machine.apply_seconds = (lambda: 0.0) if self._plan.computes_slowly else None

    @contextmanager
    def small_constants(self) -> Iterator[None]:
        with ExitStack() as patches:
            for path, value in self._plan.constants.items():
                patches.enter_context(patch(f"rusd.{path}", value))
            yield

    @contextmanager
    def counting_entries_that_overtake(self) -> Iterator[None]:
        """Note each job that waits for the end of an entry, and is overtaken by too many others.

        The limit on steps rarely notices this, because such a job gets through by chance after a while.
        """
        wait = Replica.wait_between_entries

        async def counted_wait(replica: Replica) -> None:
            # A snapshot from the leader skips many entries.  It also brings a configuration.
            first, snapshots = replica.applied_index, replica.core.applied_configurations
            await wait(replica)
            entries = replica.applied_index - first
            self._world.require(
                entries <= MAX_ENTRIES or replica.core.applied_configurations != snapshots,
                f"{trio.lowlevel.current_task().name} waited for {entries} entries",
            )

        with patch.object(Replica, "wait_between_entries", counted_wait):
            yield

    async def _set_up(self, clients: Clients) -> None:
        machine = self._world.members[0]
        if self._plan.uses_access_control:
            await add_role(machine, "keys", (READWRITE, ALL["key"], ALL["range_end"]))
            await add_user(machine, "bob", PASSWORD, ("keys",))
            for role, its_range in ROLES.items():
                await add_role(machine, role, (READWRITE, *its_range))
            for user in USERS:
                await add_user(machine, user, PASSWORD, tuple(ROLES))
            await self._permissions.prepare()
        async with clients.connect(machine, Client("fill")) as connection:
            await self._jobs.fill(connection)
            if "revive" in self._plan.clients:
                await self._jobs.run("grant_idle", connection)

    async def _inject_faults(self, clients: Clients) -> None:
        world, chance = self._world, self._world.random
        async with trio.open_nursery() as nursery:
            if self._plan.changes_permissions:
                nursery.start_soon(self._permissions.use)
            if len(world.members) == 5:
                await self._faults.interrupt_transfers()
            elif len(world.members) == 3 and chance.random() < 0.08:
                await chance.choice((self._faults.interrupt_installation, self._faults.elect_receiver))()
            else:
                if self._plan.computes_slowly and len(world.members) > 1:
                    await self._faults.elect_a_slow_member()
                    await self._wait_for_job("revive", clients)  # the next leader would hide a wrong TTL
                async with trio.open_nursery() as faults:
                    if self._plan.changes_members:
                        faults.start_soon(Membership(world, clients).change)
                    for _ in range(chance.choice((1, 1, 2))):
                        faults.start_soon(self._faults.play, FAULT_SECONDS)
            nursery.cancel_scope.cancel()

    async def _run_load(self, clients: Clients) -> None:
        world, chance, model = self._world, self._world.random, self._oracle.model
        contending = trio.CancelScope()

        async def use_locks() -> None:
            with contending:
                await self._locks.use()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(clients.run, name="the clients' last jobs")
            if self._plan.uses_locks:
                nursery.start_soon(use_locks)
            await self._inject_faults(clients)
            clients.may_cancel = False
            leases = {lease for lease, ttl in model.leases.items() if ttl == 1}
            async with AsyncExitStack() as outage:
                if len(world.members) > 2:
                    victim = chance.choice(world.members)
                    clients.unhealthy.add(victim)
                    await outage.enter_async_context(self._faults.inject(chance.choice(OUTAGES), victim))
                await self._require_progress(clients)
            if clients.unhealthy:
                clients.unhealthy.clear()
                await self._require_progress(clients)
            await self._wait_for(lambda: (f"lease {each}" for each in leases & model.leases.keys()), clients)
            world.log("the load ends")
            clients.stop()
            contending.cancel()
            # A stalled client may have to read all events of the run, through a small window.
            await self._wait_for(lambda: (task.name for task in nursery.child_tasks), clients, 3 * MAX_STEPS)
        await world.root.call(world.members[0], "Maintenance/Alarm", END_ALARM)
        if self._plan.uses_locks:  # before any lease is revoked, which would delete a leftover key
            await self._locks.check(world.members)
        if self._plan.settings["feature_gates"]["LeaseCheckpoint"]:  # or the members would never be idle
            await world.eventually("the long leases are revoked", self._revoke_long_leases)
        if self._plan.changes_permissions:
            await self._permissions.check(world.members)

    async def _revoke_long_leases(self) -> bool:
        for lease in [lease for lease, ttl in self._oracle.model.leases.items() if ttl >= 10]:
            request = rpc_pb2.LeaseRevokeRequest(ID=lease)
            await self._world.root.call(self._world.members[0], "Lease/LeaseRevoke", request)
        return True

    # -- liveness ---------------------------------------------------------------------

    async def _require_progress(self, clients: Clients) -> None:
        """Wait until each client of a healthy member has finished a job that it began after this call."""
        world, now, index = self._world, trio.current_time(), self._oracle.model.index
        healthy = [machine for machine in world.members if machine not in clients.unhealthy]
        compacted = self._oracle.model.compacted

        def unfinished() -> Iterator[str]:
            for client in clients.all:
                if (
                    not client.is_stalled
                    and client.finished < now
                    and client.machine not in clients.unhealthy
                ):
                    yield str(client)
            for machine in healthy:
                yield from self._background_jobs(machine, index, compacted)

        # Under full load, a member keeps its backlog, so each of a job's 24 calls can take seconds.
        await self._wait_for(unfinished, clients, MAX_STEPS * (3 if self._plan.is_saturated else 1))

    async def _wait_for_job(self, job: str, clients: Clients) -> None:
        """Wait until each client that runs ``job`` has finished a run that it began after this call."""
        now, chosen = trio.current_time(), [client for client in clients.all if client.job == job]
        await self._wait_for(lambda: (str(client) for client in chosen if client.finished < now), clients)

    async def _expire_a_lease_at_each_member(self, clients: Clients) -> None:
        """Let each member lead, because a fault may have left damage that shows only in its next term."""
        world = self._world
        grant = rpc_pb2.LeaseGrantRequest(TTL=1)

        async def lead_and_grant(machine: Machine) -> bool:
            await self._faults.move_leader(machine)
            await world.root.call(machine, "Lease/LeaseGrant", grant)
            return True

        if len(world.members) > 2:  # this leader proposes a revocation that can't be committed
            victim = world.random.choice(world.members)
            await world.eventually(f"{victim.name} leads", partial(lead_and_grant, victim))
            await trio.sleep(grant.TTL - 0.1)
            async with self._faults.inject("partition", victim):
                await trio.sleep(1.5)
        for machine in world.members:
            await world.eventually(f"{machine.name} leads", partial(lead_and_grant, machine))
            await self._wait_for(self._short_leases, clients)

    def _short_leases(self) -> Iterator[str]:
        return (f"lease {lease}" for lease, ttl in self._oracle.model.leases.items() if ttl < 10)

    def _background_jobs(self, machine: Machine, index: int, compacted: int) -> Iterator[str]:
        """Yield the work that ``machine`` has yet to do because of the entries up to ``index``."""
        if not machine.is_serving or machine.replica.applied_index < index:
            yield f"catching up at {machine.name}"
            return
        if self._reach.is_compacting(machine, compacted):
            yield f"a compaction at {machine.name}"
        if not all(store.is_discarded for store in self._reach.replaced[machine]):
            yield f"freeing a replaced store at {machine.name}"
        if self._plan.snapshots_by_size:
            return
        snapshots = machine.components.inputs.member.data_dir.snapshots()
        if max((each.index for each in snapshots), default=0) < index - self._plan.settings["snapshot_count"]:
            yield f"writing a snapshot at {machine.name}"

    async def _wait_for(
        self, unfinished: Callable[[], Iterator[str]], clients: Clients, max_steps: int = MAX_STEPS
    ) -> None:
        """Wait until ``unfinished()`` is empty.  Fail if that takes more than ``max_steps``."""
        world, first_step, first_index = self._world, self._scheduler.steps, self._oracle.model.index
        deadline = trio.current_time() + 2 * max_steps * STEP_SECONDS  # an idle cluster makes few steps
        while waiting := sorted(set(unfinished())):
            world.check_requirements()
            steps, entries = self._scheduler.steps - first_step, self._oracle.model.index - first_index
            self._max_steps = max(self._max_steps, steps)
            assert steps < max_steps and trio.current_time() < deadline, (
                f"not finished after {steps} steps and {entries} entries: {'; '.join(waiting)}"
            )
            for machine in world.members:
                if machine not in clients.unhealthy:
                    await world.start(machine)  # raises the error of a server that has crashed
            await trio.sleep(0.05)

    # -- the end ----------------------------------------------------------------------

    async def _check_members(self, clients: Clients) -> None:
        world, model = self._world, self._oracle.model

        def unfinished() -> Iterator[str]:
            for machine in world.members:
                yield from self._background_jobs(machine, model.index, model.compacted)
                if machine.is_serving and machine.state.store.pins:
                    yield f"releasing a pin at {machine.name}"

        await self._wait_for(unfinished, clients)
        for machine in world.members:
            self._oracle.check_state(machine.state, machine.replica.applied_index, machine.name)
            listed = sorted((each.id, each.is_learner) for each in machine.state.members.all())
            require_same(
                f"the members at {machine.name}", listed, sorted((m.id, False) for m in world.members)
            )
            machine.components.context.hub.check()
            errors = [line for line in machine.sink.events() if line["level"] == "error"]
            unexpected = [line for line in errors if not _EXPECTED_ERROR.search(str(line))]
            assert not unexpected, f"{machine.name} logged {unexpected[0]}"
        assert not model.is_called_corrupt, "a member has raised a false CORRUPT alarm"
        position = model.positions[model.index], dict(model.checkpoints)
        for machine in world.members:
            with suppress(StatusError):  # with access control, this needs a leader
                response = await world.root.call(machine, "Maintenance/Hash", rpc_pb2.HashRequest())
                if (
                    model.positions[model.index],
                    model.checkpoints,
                ) == position:  # no lease has expired meanwhile
                    expected = self._hashes.setdefault(repr(position), response.hash)
                    require_same(f"the hash of {machine.name}", response.hash, expected)

    async def _check_last_backup(self) -> None:
        """Start a new cluster from the last backup, as after ``rusdutl snapshot restore``."""
        if self._jobs.last_backup is None:
            return
        world, model = self._world, self._oracle.model
        state, index = self._jobs.last_backup
        revision, compacted, _, _, access = model.positions[index]
        world.cluster.prepare = lambda _machine: None  # the model doesn't follow the new cluster
        machine = world.cluster.add_machine("restored")
        settings = member_settings(machine.name, f"http://127.0.0.1:{machine.port}", machine.peer_url)
        member = found(local_config(**settings))
        state.members.load((), ())
        last = member.entries[-1]
        marker = SnapshotMarker(last.index, last.term, replay(state, member.entries))
        create_member("/data", state, member.identity, member.hard_state, marker, disk=machine.disk)
        await world.cluster.start(**settings)
        require_same("access control after a restore", machine.state.auth.enabled, access.enabled)
        response = await world.root.call(
            machine, "Maintenance/HashKV", rpc_pb2.HashKVRequest(revision=revision)
        )
        require_same("the hash of a restored cluster", response.hash, model.hash(revision, compacted))
