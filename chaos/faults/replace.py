"""Replace a member: remove it, delete its data, and add a new one in its place.

The cluster is under load and its leader may change, so the result of each request may be
unknown.  The fault therefore does not track its progress.  After every step it reads the member list
and decides what to do next.
"""

import random

import attrs
import trio

from etcdpb import rpc_pb2
from rusd.base.words import counted

from ..clients.client import CallError, Client
from .base import FaultKind, Plan, Stage

AGAIN_SECONDS = 0.3
_CLUSTER = "/etcdserverpb.Cluster/"


@attrs.frozen
class Replace:
    """Replaces a member with a new, empty one."""

    name: str = "replace"
    summary: str = "a member is replaced by a new one without data, which starts as a voter or as a learner"
    nodes: int = 3
    alone: bool = True
    flags: tuple[str, ...] = ()

    def plan(self, rng: random.Random, nodes: int, at: float, seconds: float) -> Plan:
        order, shape = tuple(rng.sample(range(nodes), nodes)), rng.choice(("voter", "learner"))
        return Plan(at, seconds, self.name, order, leader=rng.random() < 0.3, shape=shape)

    async def play(self, stage: Stage, plan: Plan) -> str:
        victim, *helpers = stage.aim(plan)
        old = stage.cluster.id_of(victim)
        tries, done = 0, False
        while not done:
            helper = helpers[tries % len(helpers)]
            tries += 1
            try:
                async with stage.client(helper) as client:
                    done = await _advance(stage, client, plan, victim, old)
            except CallError:
                pass  # try again, with another member
            await trio.sleep(AGAIN_SECONDS)
        return f"n{victim} replaced as {plan.shape}, in {counted(tries, 'step')}"


async def _advance(stage: Stage, client: Client, plan: Plan, victim: int, old: int) -> bool:
    """Perform the next step of the replacement.  Return whether it is complete."""
    cluster = stage.cluster
    listed = await client.call(
        f"{_CLUSTER}MemberList", rpc_pb2.MemberListRequest(linearizable=True), rpc_pb2.MemberListResponse
    )
    url = cluster.members[victim].peer_url
    present = next((member for member in listed.members if url in member.peerURLs), None)
    if present is None:
        if cluster.members[victim].running:
            await cluster.kill(victim)
            await trio.sleep(plan.seconds)
        add = rpc_pb2.MemberAddRequest(peerURLs=[url], isLearner=plan.shape == "learner")
        await client.call(f"{_CLUSTER}MemberAdd", add, rpc_pb2.MemberAddResponse)
        return False
    if old == present.ID:
        cluster.allow_exit(victim)
        remove = rpc_pb2.MemberRemoveRequest(ID=old)
        await client.call(f"{_CLUSTER}MemberRemove", remove, rpc_pb2.MemberRemoveResponse)
        return False
    if cluster.id_of(victim) != present.ID:
        await cluster.kill(victim)
        cluster.renew(victim, present.ID)
        cluster.launch(victim)
        return False
    if present.isLearner:
        promote = rpc_pb2.MemberPromoteRequest(ID=present.ID)
        await client.call(f"{_CLUSTER}MemberPromote", promote, rpc_pb2.MemberPromoteResponse)
        return False
    return bool(present.name)  # a member has no name in the list until it has started


FAULTS: tuple[FaultKind, ...] = (Replace(),)
