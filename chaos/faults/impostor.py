"""A member with an invalid certificate tries to take part in the cluster.

The fault stops enough other members to leave the cluster one vote short of a majority without the impostor.
So if any write succeeds, the impostor's vote was counted.
"""

import random

import attrs
import trio

from ..history import Trouble
from ..members.security import MEMBER, WRONG_CERTIFICATES
from ..model import Put
from .base import FaultKind, Plan, Stage, Trait
from .processes import named

SHORTEST_SECONDS = 4.0
"""The minimum duration of the fault, which leaves time for the impostor to start and for an election."""
KEY = "impostor"


@attrs.frozen
class Impostor:
    """Restarts a member with an invalid certificate while the cluster needs its vote for a majority."""

    name: str = "impostor"
    summary: str = "a member is started with an invalid certificate, and its vote must not count; needs --tls"
    nodes: int = 3
    alone: bool = True
    flags: tuple[str, ...] = ()
    traits = Trait.NEEDS_TLS

    def plan(self, rng: random.Random, nodes: int, at: float, seconds: float) -> Plan:
        order, shape = tuple(rng.sample(range(nodes), nodes)), rng.choice(WRONG_CERTIFICATES)
        return Plan(at, seconds, self.name, order, rng.random() < 0.3, shape)

    async def play(self, stage: Stage, plan: Plan) -> str:
        cluster = stage.cluster
        impostor, *others = stage.aim(plan)
        majority = cluster.size // 2 + 1
        honest, stopped = others[: majority - 1], others[majority - 1 :]
        try:
            for member in (impostor, *stopped):
                await cluster.kill(member)
            cluster.members[impostor].certificate = plan.shape
            cluster.launch(impostor)
            written = await self._write(stage, honest[0], max(plan.seconds, SHORTEST_SECONDS))
            if written and not any(cluster.members[member].running for member in stopped):
                text = f"n{impostor} took part, although it had an invalid certificate ({plan.shape})"
                stage.recorder.add(Trouble(stage.recorder.now(), text, fatal=True, rule="certificate"))
        finally:
            cluster.members[impostor].certificate = MEMBER
            with trio.CancelScope(shield=True):
                await cluster.kill(impostor)
            for member in (impostor, *stopped):
                cluster.launch(member)
        return (
            f"n{impostor} had an invalid certificate ({plan.shape}) while the fault kept {named(stopped)}"
            " down"
        )

    async def _write(self, stage: Stage, first: int, seconds: float) -> bool:
        """Try to write through any member for up to ``seconds``.  Return whether a write succeeded."""
        with trio.move_on_after(seconds):
            async with stage.session(self.name, first) as session:
                while await session.do(Put(KEY, session.unique())) is None:
                    pass
                return True
        return False


FAULTS: tuple[FaultKind, ...] = (Impostor(),)
