"""An operator who adds, starts, promotes, removes and replaces members.

The oracle: a connected majority of the listed voters accepts writes.  So does a cluster whose only missing
members were never started.
"""

import itertools
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any

import attrs
import trio
from google.protobuf.message import Message

from etcdpb import rpc_pb2
from rusd.rpc.grpc import StatusError
from tests.cluster.seeded.peer_tls import PeerTls
from tests.cluster.seeded.world import NO_LOGIN, World
from tests.support.cluster import Machine

MAX_MEMBERS = 6
REFUSALS = (
    *NO_LOGIN,
    "unhealthy cluster",
    "not enough started members",
    "in sync with leader",
    "too many learner members in cluster",
    "rpc not supported for learner",
    "member not found",
)
"""After any other error, the operator does not know whether the change was made."""


@attrs.frozen
class Listed:
    """An entry of the member list.  ``id`` is 0 if the call that added the member got no response."""

    machine: Machine
    id: int
    is_learner: bool = False


MemberList = tuple[Listed, ...]


class _GiveUp(Exception):  # noqa: N818
    """The outcome of a change is unknown, so the script can't continue."""


class Operator:
    """Changes the membership.  ``write(machine)`` writes a key, or raises :class:`StatusError`."""

    def __init__(
        self, world: World, write: Callable[[Machine], Awaitable[object]], tls: PeerTls | None = None
    ) -> None:
        self._world = world
        self._tls = tls or PeerTls(world, {})
        self._random = world.random
        self._write = write
        self._listed: MemberList = tuple(Listed(machine, machine.id) for machine in world.members)
        self._maybe_listed: MemberList | None = None  # the list if an unanswered change took effect
        self._is_excused = False
        self._names = (f"n{number}" for number in itertools.count(len(world.members)))
        self._free_names: list[str] = []

    @property
    def voters(self) -> list[Machine]:
        return _voters(self._listed)

    def flags(self, machine: Machine) -> dict[str, Any]:
        """Return the settings with which a member joins.  A member that has data ignores them."""
        names = {each.machine.name for each in self._random.choice(self._lists)} | {machine.name}
        urls = ",".join(f"{name}={self._tls.url(self._world.cluster[name])}" for name in sorted(names))
        return {"initial_cluster": urls, "initial_cluster_state": "existing"} | self._tls.flags(machine)

    @property
    def _lists(self) -> list[MemberList]:
        return [self._listed] if self._maybe_listed is None else [self._listed, self._maybe_listed]

    # -- scripts ----------------------------------------------------------------------

    async def work(self, steps: int) -> None:
        """Take random steps, and return right after the last one."""
        actions = (self._add, self._add, self._start, self._promote, self._remove, self._replace)
        try:
            for _ in range(steps):
                await self._world.pause(self._random.choice((0, 0.1, 2.0)))
                await self._random.choice(actions)()
        except _GiveUp:
            pass

    async def _add(self) -> None:
        if len(self._listed) >= MAX_MEMBERS:
            return
        is_learner = self._random.random() < 0.25
        reuses_address = self._free_names and self._random.random() < 0.5
        machine = self._world.cluster.add_machine(
            self._free_names.pop() if reuses_address else next(self._names)
        )
        request = rpc_pb2.MemberAddRequest(peerURLs=[self._tls.url(machine)], isLearner=is_learner)
        new = Listed(machine, 0, is_learner)
        what = f"add {machine.name}{' as a learner' if is_learner else ''}"
        if response := await self._change(what, "MemberAdd", request, (*self._listed, new)):
            self._listed = (*self._listed[:-1], attrs.evolve(new, id=response.member.ID))
            if self._random.random() < 0.4:
                await self._run(machine)

    async def _start(self) -> None:
        if down := [each.machine for each in self._listed if not each.machine.is_running]:
            await self._run(self._random.choice(down))

    async def _promote(self) -> None:
        for learner in [each for each in self._listed if each.is_learner]:
            voter = attrs.evolve(learner, is_learner=False)
            after = tuple(voter if each is learner else each for each in self._listed)
            request = rpc_pb2.MemberPromoteRequest(ID=learner.id)
            await self._change(f"promote {learner.machine.name}", "MemberPromote", request, after)

    async def _remove(self) -> bool:
        gone = self._random.choice(self._listed)
        after = tuple(each for each in self._listed if each is not gone)
        if not _voters(after):
            return False
        if self._random.random() < 0.4:
            await self._world.kill(gone.machine)
        self._world.leaving.add(gone.machine)
        request = rpc_pb2.MemberRemoveRequest(ID=gone.id)
        if not await self._change(f"remove {gone.machine.name}", "MemberRemove", request, after):
            return False
        if self._random.random() < 0.7:  # otherwise the operator forgets it, and it may be restarted
            await self._retire(gone.machine)
        return True

    async def _replace(self) -> None:
        if await self._remove():
            await self._add()

    async def _change(self, what: str, method: str, request: Message, after: MemberList) -> Any:
        """Ask a member for a change.  Return the response, or None if the change was refused."""
        world = self._world
        serving = [machine for machine in self.voters if machine.client is not None]
        if not serving:
            return None
        machine = self._random.choice(serving)
        world.log(f"{what}, through {machine.name}")
        new = max(_count_new(self._listed), _count_new(after))
        # If too few members are running to give several new ones their votes, etcd is unavailable too.
        self._is_excused |= new > 1
        try:
            response = await world.root.call(machine, f"Cluster/{method}", request)
        except StatusError as error:
            world.log(f"  {error.message}")
            if error.message.endswith(REFUSALS):
                return None
            self._maybe_listed = after
            # The leader may have died between this change and the entry that gives a new member its vote.
            self._is_excused |= _count_new(self._listed) > 0
            raise _GiveUp from None
        world.log("  done")
        self._listed = after
        return response

    async def _run(self, machine: Machine) -> None:
        if machine not in self._world.members:
            self._world.members.append(machine)
        await self._world.start(machine)

    async def _retire(self, machine: Machine) -> None:
        if machine in self._world.members:
            self._world.members.remove(machine)
        await self._world.kill(machine)
        self._free_names.append(machine.name)

    # -- the oracle -------------------------------------------------------------------

    async def leave_a_bare_majority(self) -> list[Machine]:
        """End the faults for a majority of the voters, and kill or cut off all other members.

        Return that majority once each of its members has accepted a write.
        """
        world = self._world
        majority = None if self._is_excused else self._choose_majority()
        if majority is None:
            return await self.bring_all_back()
        world.log(f"only {[machine.name for machine in majority]} are left")
        others = [machine for machine in world.members if machine not in majority]
        for machine in others:
            if self._random.random() < 0.7:
                await world.kill(machine)
        world.end_faults()
        pairs = [(one.name, other.name) for one in others for other in majority]
        world.cluster.network.part([*pairs, *(pair[::-1] for pair in pairs)])
        await self._expect_writes(majority)
        if self._maybe_listed is not None:
            return await self.bring_all_back()
        world.end_faults()
        return majority

    async def bring_all_back(self) -> list[Machine]:
        """End all faults, run exactly the listed members, and return the voters once they accept writes."""
        world = self._world
        world.log("all are back")
        world.end_faults()
        if self._maybe_listed is not None:
            await world.eventually("a member reports whether the last change was made", self._read_list)
        elif set(self.voters) - set(world.members):  # the cluster worked without them, so it still must
            await self._expect_writes([machine for machine in self.voters if machine in world.members])
        listed = [each.machine for each in self._listed]
        for machine in [machine for machine in world.members if machine not in listed]:
            await self._retire(machine)
        for machine in listed:
            await self._run(machine)
        await self._expect_writes(self.voters)
        self._is_excused = False
        return self.voters

    def _choose_majority(self) -> list[Machine] | None:
        """Return a smallest set that is a majority of each possible list.  The leader is chosen last."""
        candidates = [
            machine for machine in self.voters if all(machine in _voters(each) for each in self._lists)
        ]
        self._random.shuffle(candidates)
        leader = self._world.leader()
        candidates.sort(key=lambda machine: machine is leader)
        size = max(len(_voters(each)) for each in self._lists) // 2 + 1
        return candidates[:size] if size <= len(candidates) else None

    async def _expect_writes(self, machines: Sequence[Machine]) -> None:
        names = [machine.name for machine in machines]
        promise = f"the voters {names} accept writes"
        await self._world.eventually(promise, partial(self._all_write, machines))

    async def _all_write(self, machines: Sequence[Machine]) -> bool:
        for machine in machines:
            await self._run(machine)
        if any(machine.client is None for machine in machines):
            return False
        for machine in machines:
            await self._write(machine)
        return True

    async def _read_list(self) -> bool:
        """Find out whether the change that got no response took effect."""
        assert self._maybe_listed is not None
        world = self._world
        for each in self._listed:
            await self._run(each.machine)
        machine = await world.any_member()
        await self._write(machine)
        await trio.sleep(1)  # the request may have been waiting behind a fault
        await self._write(machine)
        request = rpc_pb2.MemberListRequest(linearizable=True)
        members = (await world.root.call(machine, "Cluster/MemberList", request)).members
        by_url = {self._tls.url(each.machine): each.machine for each in (*self._listed, *self._maybe_listed)}
        self._listed = tuple(Listed(by_url[each.peerURLs[0]], each.ID, each.isLearner) for each in members)
        self._maybe_listed = None
        return True


def _voters(members: MemberList) -> list[Machine]:
    return [each.machine for each in members if not each.is_learner]


def _count_new(members: MemberList) -> int:
    """Return how many of the voters have never been ready."""
    return sum(machine.server is None for machine in _voters(members))
