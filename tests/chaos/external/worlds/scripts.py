"""The user's ``--break`` and ``--heal``, which act on the cluster in memory."""

import trio

from chaos.external.scripts import Invocation
from tests.chaos.external.worlds.addresses import url_of
from tests.chaos.external.worlds.plan import HOLD_SECONDS, Flaw, Script, Step
from tests.chaos.external.worlds.world import Break, World


class Scripts:
    """A simulated pair of scripts.  Like real ones, they finish ``--break`` and heal even if cancelled."""

    def __init__(self, name: str, script: Script, world: World) -> None:
        self.name = name
        self.needs = frozenset({script.variable})
        self._script = script
        self._world = world

    async def play(self, invocation: Invocation) -> None:
        await trio.lowlevel.checkpoint()
        variable = self._script.variable
        use = Break(
            trio.current_time(),
            variable,
            invocation.variables.get(variable, ""),
            int(invocation.variables["MEMBER"]),
        )
        self._world.breaks.append(use)
        try:
            with trio.CancelScope(shield=True):
                await self._break(use, invocation)
            if not use.has_failed:
                await invocation.hold()
        finally:
            with trio.CancelScope(shield=True):
                await self._heal(use, invocation)

    async def _break(self, use: Break, invocation: Invocation) -> None:
        script, world = self._script, self._world
        await self._begin(Step.BREAK, use)
        name = self._member(use)
        if script.flaw is Flaw.BREAK_FAILS:
            self._fail("--break", use, invocation)
        elif name is None or script.flaw is Flaw.IDLE:
            pass
        elif script.flaw is Flaw.LATE:
            use.due = trio.current_time() + script.late_seconds
            world.nursery.start_soon(self._break_late, use, name)
        else:
            use.outage = await world.take_down(name, script.harm)
        if script.flaw is Flaw.BREAK_FAILS_HALFWAY:
            self._fail("--break", use, invocation)

    async def _break_late(self, use: Break, name: str) -> None:
        """Behave like ``kubectl delete pod --wait=false``."""
        await trio.sleep_until(use.due)
        use.outage = await self._world.take_down(name, self._script.harm)
        if use.outage:
            await trio.sleep(HOLD_SECONDS)
            await self._world.bring_back(use.outage)

    async def _heal(self, use: Break, invocation: Invocation) -> None:
        script = self._script
        await self._begin(Step.HEAL, use)
        if script.flaw is Flaw.HEAL_FAILS:
            self._fail("--heal", use, invocation)
        elif use.outage and script.flaw not in (Flaw.LATE, Flaw.HEAL_IS_IDLE):
            await self._world.bring_back(use.outage, script.start_seconds)

    async def _begin(self, step: Step, use: Break) -> None:
        self._world.log(f"--{step.name.lower()} of {self.name} runs with {use.variable}={use.value}")
        self._world.steps[step].set()
        await trio.sleep(self._script.seconds)

    def _fail(self, flag: str, use: Break, invocation: Invocation) -> None:
        use.has_failed = True
        invocation.on_problem(f"{flag} exited with status 1", "")

    def _member(self, use: Break) -> str | None:
        """Return the voter that the scripts hit, or None if their variable names none."""
        voters = self._world.voters
        step = 1 if self._script.flaw is Flaw.OTHER_MEMBER else 0
        for index, name in enumerate(voters):
            if use.value in (str(index + 1), name, url_of(name).host, str(url_of(name))):
                return voters[(index + step) % len(voters)]
        return None
