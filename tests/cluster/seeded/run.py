"""Runs of complete servers under load and faults, which are all chosen by one seed.

Everything is real except the network, the disks and the clock.  Unlike ``tests.simulation``, these runs
include the code that uses Trio.  A failing run raises :class:`AssertionError`, with its trace in a note.
"""

from collections.abc import Awaitable, Callable
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from tests.cluster.seeded.faults import Faults
from tests.cluster.seeded.keys import Keys
from tests.cluster.seeded.locks import Locks
from tests.cluster.seeded.members import Operator
from tests.cluster.seeded.peer_tls import PeerTls, certificate_flags
from tests.cluster.seeded.rights import PermissionWorkload
from tests.cluster.seeded.world import RECOVERY_SECONDS, World
from tests.support.task_order import seed_task_order


def play(run: Callable[..., Awaitable[Any]], seed: int, *arguments: Any) -> Any:
    """Return the result of one of the runs below.  The same seed always gives the same run."""
    with pytest.MonkeyPatch.context() as monkeypatch:
        seed_task_order(seed, monkeypatch)
        return trio.run(run, seed, *arguments, clock=MockClock(autojump_threshold=0))


async def run_with_faults(seed: int, size: int, seconds: float) -> Keys:
    """Inject faults into a cluster of ``size`` fixed members for ``seconds`` of simulated time."""
    world = World(seed)
    keys = Keys(world, is_shared=False)
    with world.trace_on_failure():
        async with (
            world.running(size, snapshot_count=80, snapshot_catchup_entries=40, log_level="warn"),
            trio.open_nursery() as watchers,
        ):
            watchers.start_soon(keys.watch)
            with trio.move_on_after(seconds):
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(keys.use, 0.1)
                    await Faults(world, keys).play()
            await keys.check(await Operator(world, keys.write).bring_all_back())
            watchers.cancel_scope.cancel()
            await _agree(world)
    return keys


async def run_with_operator(seed: int) -> Keys:
    """Let an operator change members and permissions, during faults and while clients use locks.

    Each round ends right after one of the operator's steps.  Then all members except a bare majority are
    taken down.  A round may start by switching peer TLS.
    """
    world = World(seed)
    chance = world.random
    keys, locks, permissions = Keys(world, is_shared=True), Locks(world), PermissionWorkload(world)
    snapshot_count = chance.choice((10, 80, 10_000))
    is_strict = chance.random() < 0.2
    # As on etcd, the leader must connect to send a snapshot, which may be impossible during a switch.
    switches_tls = snapshot_count == 10_000
    with world.trace_on_failure(), certificate_flags() as certificates:
        async with (
            world.running(
                chance.choice((1, 2, 3, 3, 3, 4, 5)),
                snapshot_count=snapshot_count,
                snapshot_catchup_entries=snapshot_count // 2,
                strict_reconfig_check=is_strict,
                auth_token_ttl=chance.choice((2, 300)),
                bcrypt_cost=4,
                log_level="warn",
            ),
            trio.open_nursery() as watchers,
        ):
            tls = PeerTls(world, certificates)
            operator = Operator(world, keys.write, tls)
            world.flags = operator.flags
            await permissions.prepare()
            watchers.start_soon(keys.watch)
            watchers.start_soon(permissions.watch)
            async with trio.open_nursery() as contenders:
                contenders.start_soon(locks.use)
                for _ in range(chance.choice((1, 2, 2) if switches_tls else (1, 1, 2))):
                    async with trio.open_nursery() as clients:
                        clients.start_soon(keys.use, 1.5)
                        clients.start_soon(permissions.use)
                        if switches_tls:
                            await operator.bring_all_back()
                            await tls.switch(Faults(world, keys), operator.bring_all_back)
                        async with trio.open_nursery() as faults:
                            faults.start_soon(Faults(world, keys).play)
                            # The strict check needs 5 s without a fault.
                            await world.pause(6 if is_strict else 2)
                            await operator.work(chance.randint(1, 4))
                            faults.cancel_scope.cancel()
                        majority = await operator.leave_a_bare_majority()
                        clients.cancel_scope.cancel()
                    await permissions.check(majority)
                    await locks.check(majority)
                    if chance.random() < 0.7:
                        await operator.bring_all_back()
                voters = await operator.bring_all_back()
                await permissions.check(voters)
                await locks.check(voters)
                contenders.cancel_scope.cancel()
            await keys.check(voters)
            watchers.cancel_scope.cancel()
            await _agree(world)
    return keys


async def run_with_administrator(seed: int) -> None:
    """Let an administrator change permissions while messages arrive in pieces.

    A state that clients must not see may last only a millisecond, so the other runs would rarely hit it.
    """
    world = World(seed)
    permissions = PermissionWorkload(world)
    with world.trace_on_failure():
        async with world.running(3, bcrypt_cost=4, log_level="warn"):
            await permissions.prepare()
            world.cluster.network.piece_bytes = world.random.randint(10, 40)
            await permissions.use_closely(15)
            await permissions.check(world.members)


async def _agree(world: World) -> None:
    with trio.CancelScope(shield=True), trio.fail_after(RECOVERY_SECONDS):
        await world.cluster.agree()
