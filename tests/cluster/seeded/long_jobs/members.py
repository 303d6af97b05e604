"""An operator who adds a member during the load, and may then remove one of the founders.

The new member gets a snapshot or the whole log while the other jobs run.
"""

from collections.abc import Callable

import trio
from google.protobuf.message import Message

from etcdpb import rpc_pb2
from rusd.api.services import errors
from rusd.rpc.grpc import StatusError
from tests.cluster.seeded.long_jobs.clients import Clients
from tests.cluster.seeded.world import World
from tests.support.cluster import Machine

CHANGE_SECONDS = 120.0
"""How long a change may take.  With small steps and full load, one snapshot can take 20 s to transfer."""

MemberList = dict[str, rpc_pb2.Member]
"""The members by their peer URL."""


def _is_voter(machine: Machine) -> bool:
    """Return whether a member serves as a voter.  Until it applies its promotion, it refuses calls."""
    own = machine.state.members.get(machine.id) if machine.is_serving else None
    return own is not None and not own.is_learner


class Membership:
    """Changes the members.  The ``clients`` avoid a new one until it serves as a voter."""

    def __init__(self, world: World, clients: Clients) -> None:
        self._world = world
        self._clients = clients
        self._unhealthy = clients.unhealthy
        self._listed: MemberList = {}
        self._has_response = False

    async def change(self) -> None:
        world, founders = self._world, list(self._world.members)
        await world.pause(1.0)
        new = world.cluster.add_machine("new")
        world.joining.add(new)
        flags = {"initial_cluster": world.cluster.initial_cluster(*world.cluster.machines)}
        world.flags = lambda machine: flags | {"initial_cluster_state": "existing"} if machine is new else {}
        url, is_learner = new.peer_url, world.random.random() < 0.5
        add = rpc_pb2.MemberAddRequest(peerURLs=[url], isLearner=is_learner)
        await self._repeat(f"add {new.name}", add, lambda: url in self._listed)
        self._unhealthy.add(new)
        world.members.append(new)
        world.joining.clear()
        promote = rpc_pb2.MemberPromoteRequest(ID=self._listed[url].ID)
        await self._repeat(f"promote {new.name}", promote, lambda: not self._listed[url].isLearner, new)
        update = rpc_pb2.MemberUpdateRequest(ID=promote.ID, peerURLs=[url])
        self._has_response = False
        await self._repeat(f"update {new.name}", update, lambda: self._has_response and _is_voter(new), new)
        self._unhealthy.discard(new)
        if world.random.random() < 0.6:
            await self._remove(world.random.choice(founders))

    async def _remove(self, machine: Machine) -> None:
        world = self._world
        world.leaving.add(machine)
        request = rpc_pb2.MemberRemoveRequest(ID=machine.id)
        await self._repeat(f"remove {machine.name}", request, lambda: machine.peer_url not in self._listed)
        await world.cluster.until(lambda: machine not in world.victims)
        world.members.remove(machine)
        await world.kill(machine)
        world.check_exit(machine)

    async def _repeat(
        self, what: str, request: Message, is_done: Callable[[], bool], new: Machine | None = None
    ) -> None:
        """Send ``request`` until the member list shows its effect.  Meanwhile, keep ``new`` running."""
        world = self._world
        world.log(what)
        began = trio.current_time()

        async def attempt() -> bool:
            if new is not None and new not in world.victims:
                await world.start(new)
            voters = [each for each in world.serving() if each not in self._unhealthy]
            if not voters:
                return False
            machine, method = world.random.choice(voters), type(request).__name__.removesuffix("Request")
            # A brief timeout gets past a fault.  But under full load, a leader's backlog can last seconds.
            timeout = 1 if trio.current_time() < began + CHANGE_SECONDS / 3 else 10
            try:
                await world.root.call(machine, f"Cluster/{method}", request, timeout=timeout)
                self._has_response = True
            except StatusError as error:
                # As in etcd, a leader promotes no learner while its backlog takes more than a second.
                if timeout > 1 and error.message == errors.APPLY_TIMEOUT.text:
                    self._clients.rest(5)
            listing = rpc_pb2.MemberListRequest(linearizable=True)
            response = await world.root.call(machine, "Cluster/MemberList", listing, timeout=timeout)
            self._listed = {each.peerURLs[0]: each for each in response.members}
            return is_done()

        await world.eventually(what, attempt, CHANGE_SECONDS)
