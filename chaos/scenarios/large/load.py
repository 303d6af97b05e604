"""All long jobs at once, while large writes continue and members are paused and killed."""

from collections.abc import Awaitable, Callable, Mapping

import trio

from rusd.base.words import listed

from ...clients.client import CallError, Client
from ..limits import NotReached
from ..scene import ASK_SECONDS, Scene
from .writer import WAIT_SECONDS, Writer

Job = Callable[[Client, str], Awaitable[None]]

FAULT_SECONDS = 1.0
REST_SECONDS = 1.0
"""The pause after each run of a job."""
LOAD_SECONDS = 20.0
"""How long the writes continue after the last fault, for the jobs that have not finished since."""
COMPACTION = "a compaction"


class ConcurrentJobs:
    """Repeats ``jobs``, whose keys are descriptions such as "a backup", while ``writer`` changes blocks."""

    def __init__(self, scene: Scene, writer: Writer, jobs: Mapping[str, Job]) -> None:
        self._scene = scene
        self._writer = writer
        self._jobs = jobs
        self._unfinished = set(jobs)
        self._errors: dict[str, str] = {}
        self._are_faults_over = self._is_over = False

    async def play(self, start: Callable[[int], None]) -> None:
        """Inject the faults, and then wait until each job has finished again.  ``start`` starts a member."""
        scene = self._scene
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._write, name="large writes")
            for name in self._jobs:
                nursery.start_soon(self._repeat, name, name=name)
            await self._inject_faults(start)
            self._unfinished, self._are_faults_over = set(self._jobs), True
            with trio.move_on_after(LOAD_SECONDS):
                while self._unfinished:
                    await trio.sleep(ASK_SECONDS)
            late, self._is_over = sorted(self._unfinished), True
            nursery.cancel_scope.relative_deadline = WAIT_SECONDS
        if nursery.cancel_scope.cancelled_caught:
            name = min(self._unfinished, default="the load")
            raise NotReached(
                f"{name} did not end within {WAIT_SECONDS:g} s ({self._errors.get(name, 'no response')})"
            )
        if late:
            scene.note(
                f"warning: {listed(late)} did not finish during {LOAD_SECONDS:g} s of writes, but only"
                " after they stopped; the server may starve long jobs, or the machine was busy"
            )

    async def _inject_faults(self, start: Callable[[int], None]) -> None:
        scene = self._scene
        await trio.sleep(FAULT_SECONDS)
        scene.pause(member := scene.rng.choice(scene.members))
        await trio.sleep(FAULT_SECONDS)
        scene.resume(member)
        await trio.sleep(FAULT_SECONDS)
        await scene.kill(member := await scene.leader())
        await trio.sleep(FAULT_SECONDS)
        start(member)
        await scene.listening(member)

    async def _write(self) -> None:
        while not self._is_over:
            await self._writer.change()
            await trio.sleep(ASK_SECONDS)

    async def _repeat(self, name: str) -> None:
        scene = self._scene
        while name in self._unfinished or not self._is_over:
            member = scene.rng.choice(scene.members)
            try:
                with scene.client(member) as client:
                    await self._jobs[name](client, f"n{member}")
            except CallError as error:
                self._errors[name] = str(error)
            else:
                self._unfinished.discard(name)
                if self._is_over or (name == COMPACTION and self._are_faults_over):
                    return  # further compactions could end every attempt of a slow read
            await trio.sleep(REST_SECONDS)
