"""The end of a run: let the cluster recover, and complete the history so that it can be checked.

The clients have stopped by now.  The order of the remaining steps matters:

1. All faults end, and every member has to answer again.
2. One more key is written, because a lost write can be proven only if its revision is reused.  With
   the user's application, this step is skipped.
3. The latest revision is read, and every watcher has to receive all events up to it.
4. The hashes of all members are compared.
"""

import itertools
from collections.abc import Callable, Sequence

import trio

from etcdpb import rpc_pb2
from rusd.base.words import listed

from ..checkers.judge import has_failed
from ..clients.client import CallError
from ..clients.session import Session
from ..faults import Stage
from ..history import End, Trouble
from ..model import WHOLE, Put, Range
from ..scenarios.scene import PREFIX, Scene
from .observe import compare_hashes
from .settings import RunSettings

RECOVERY_SECONDS = 60.0
"""The limit of a wait for the cluster."""
DRAIN_SECONDS = 30.0
"""How long the watchers may take to receive the last events."""
RETRY_SECONDS = 0.2
"""The pause between two attempts, or two polls."""
SETTLE_SECONDS = 6.0
"""How long to wait for the cluster to recover after a scenario.

After that, members that the scenario started with their own flags are restarted without them.
"""
LAST_CHANCE_SECONDS = 3.0
"""How long to wait for the cluster to recover if the run has already failed."""
LAST_WRITES = 5
"""The maximum number of attempts at the final write, which may never succeed if the quota is small."""


async def silent_members(
    stage: Stage, members: Sequence[int], seconds: float, *, stop_at_exit: bool = False
) -> list[int]:
    """Wait up to ``seconds`` until all ``members`` answer a linearizable read.  Return those that did not.

    With ``stop_at_exit``, stop waiting as soon as a member has exited.
    """
    silent = set(members)

    async def wait_for(member: int) -> None:
        async with stage.client(member) as client:
            while member in silent:
                try:
                    await client.send(Range("ready"))
                    silent.remove(member)
                except CallError:
                    if stop_at_exit and stage.cluster.died():
                        scope.cancel()
                    await trio.sleep(RETRY_SECONDS)

    with trio.move_on_after(seconds) as scope:
        async with trio.open_nursery() as nursery:
            for member in members:
                nursery.start_soon(wait_for, member)
    return sorted(silent)


class Recovery:
    """The last steps of a run.  ``restart_exited`` restarts members that exited without a fault."""

    def __init__(self, settings: RunSettings, stage: Stage, restart_exited: Callable[[], None]) -> None:
        self._settings = settings
        self._stage = stage
        self._recorder = stage.recorder
        self._restart_exited = restart_exited
        self._members = list(range(settings.nodes))
        """The members that must respond.  A scenario may have removed some."""

    async def play(self, scene: Scene | None = None) -> None:
        """Run the steps.  ``scene`` is that of the run's scenario, or None after random faults."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._cancel_if_failed, nursery.cancel_scope, name="give up after a violation")
            if scene is not None:
                await self._undo_scenario(scene)
            await self._complete_history(scene)
            nursery.cancel_scope.cancel()

    async def _cancel_if_failed(self, recovery: trio.CancelScope) -> None:
        """Poll for a violation, and then give the ``recovery`` only a little more time.

        Members that disagree may never recover, and waiting a minute for them would show nothing new.
        """
        has_violation = False
        while not has_violation:
            await trio.sleep(LAST_CHANCE_SECONDS)
            has_violation = has_failed(self._recorder.history)
        await trio.sleep(LAST_CHANCE_SECONDS)
        if not self._recorder.history.of(End):
            self._end_without_watchers()
        recovery.cancel()

    async def _undo_scenario(self, scene: Scene) -> None:
        """Clear what a scenario has left behind, and stop expecting the members that it removed."""
        with trio.move_on_after(RECOVERY_SECONDS):
            await scene.clean_up()
        self._members = [member for member in self._members if member not in scene.half_replaced]
        if await silent_members(self._stage, self._members, SETTLE_SECONDS):
            # A long election timeout in a member's own flags may be delaying an election.
            for member in self._members:
                if scene.process(member).own_flags:
                    await scene.kill(member)
                    scene.start(member)
        if scene.maybe_removed:
            removed = await self._removed_members(scene)
            self._members = [member for member in self._members if member not in removed]

    async def _removed_members(self, scene: Scene) -> set[int]:
        """Ask the cluster which of the scenario's removals took effect.  Without a response, assume none."""
        request, response_type = rpc_pb2.MemberListRequest(linearizable=True), rpc_pb2.MemberListResponse
        with trio.move_on_after(RECOVERY_SECONDS):
            for asked in itertools.cycle(self._members):
                if found := await scene.call(asked, "Cluster/MemberList", request, response_type):
                    ids = {one.ID for one in found.members}
                    return {member for member in scene.maybe_removed if scene.id_of(member) not in ids}
                await trio.sleep(RETRY_SECONDS)
        return set()

    async def _complete_history(self, scene: Scene | None) -> None:
        """Run the four steps that the module's docstring lists."""
        self._restart_exited()
        for member in self._members:
            self._stage.cluster.resume(member)
            self._stage.cluster.launch(member)
        if silent := await silent_members(self._stage, self._members, RECOVERY_SECONDS):
            names = listed(f"n{member}" for member in silent)
            self._fail(f"{names} did not answer within {RECOVERY_SECONDS:g} s after the faults ended")
            return
        if not self._settings.has_history:
            self._end_without_watchers()
            return
        revision = 0
        with trio.move_on_after(RECOVERY_SECONDS):
            if scene is not None:
                await self._write_after_scenario(scene)
            elif self._settings.workloads:
                await self._write_after_workloads()
            revision = await self._read_revision()
        if not revision:
            self._fail("a member stopped answering after all faults had ended")
            return
        watchers = [self._stage.full_watchers[member] for member in self._members]
        if scene is not None:  # only those of its watchers that must see the final write
            watchers += [one for one in scene.watchers if one.key == PREFIX and not one.drop]
        with trio.move_on_after(DRAIN_SECONDS):
            while any(watcher.next <= revision for watcher in watchers):
                await trio.sleep(RETRY_SECONDS / 4)
        self._recorder.add(End(self._recorder.now(), revision, tuple(watcher.name for watcher in watchers)))
        await compare_hashes(self._stage, revision, self._members)

    async def _write_after_scenario(self, scene: Scene) -> None:
        for member in itertools.cycle(self._members):
            if await scene.do(member, scene.put()) is not None:
                return
            if "space exceeded" in self._recorder.history.operations[-1].error:
                return  # the user set a small quota

    async def _write_after_workloads(self) -> None:
        async with self._stage.session("mark", self._members[0]) as session:
            for _ in range(LAST_WRITES):
                if await session.do(Put("mark", session.unique())) is not None:
                    return

    async def _read_revision(self) -> int:
        """Return the latest revision, by reading all keys through every member.

        These reads are part of the history, like those of the other clients.
        """
        revision = 0
        async with self._stage.client(0) as client:
            session = Session(0, "last look", client, self._recorder, lambda: 0.0)
            for member in self._members:
                answer = None
                while answer is None:
                    client.move(member)
                    answer = await session.do(Range(WHOLE, WHOLE))
                revision = max(revision, answer.revision)
        return revision

    def _end_without_watchers(self) -> None:
        """Record an end that requires no watcher to have caught up."""
        self._recorder.add(End(self._recorder.now(), revision=0))

    def _fail(self, text: str) -> None:
        self._recorder.add(Trouble(self._recorder.now(), text, fatal=True))
