"""Large data: long jobs lose no key and cut no read short, even if they overlap.

A history can't hold this many changes, so the scenario compares all reads with a model of its own
(:mod:`.model`).
"""

import contextlib
import subprocess
from functools import partial

import attrs
import trio

from rusd.environment import real_environment

from ...clients.client import Address, CallError, opened
from ...clients.session import PATIENCE_SECONDS
from ...faults.crash_point import ABSENCE_SECONDS
from ...members.cluster import Member
from ...members.restoring import find_tool, restore
from ..base import scenario
from ..limits import NotReached
from ..scene import Scene
from .jobs import Backup, Jobs
from .load import COMPACTION, ConcurrentJobs, Job
from .model import BLOCKS, Model
from .writer import WAIT_SECONDS, Writer

SNAPSHOT_COUNT = 40
FEW_KEPT_ENTRIES = "--snapshot-catchup-entries=5"
"""Every server with RangeStream has this flag, but older ones may not."""
ROUNDS = 3
"""How often to defragment during a compaction, because the outcome depends on how the two interleave."""
CLEANUP_SECONDS = 0.5
"""How long a member gets to free the state that a snapshot has replaced."""


@scenario("long jobs overlap on 22,000 keys", flags=[f"--snapshot-count={SNAPSHOT_COUNT}"], readers=False)
async def large_data(scene: Scene) -> None:
    """Compactions, defragmentations, snapshots and backups must keep every key, also across a restart.

    A long read must be complete, or fail.
    """
    await _Steps(scene).play()


class _Steps:
    def __init__(self, scene: Scene) -> None:
        self._scene = scene
        self._model = Model()
        self._writer = Writer(scene, self._model)
        self._jobs = Jobs(scene, self._model)
        self._reads: dict[str, Job] = {"a paged read": self._jobs.read_pages}
        self._flags: list[str] = []

    async def play(self) -> None:
        scene, jobs = self._scene, self._jobs
        if has_streams := await self._has_range_stream():
            self._reads["a RangeStream"] = jobs.read_stream
            self._flags.append(FEW_KEPT_ENTRIES)
        else:
            scene.note("left out: the streamed reads, because the server has no RangeStream")
        for block in range(BLOCKS):
            await self._writer.put(block)

        await self._defragment_during_compaction()
        await self._restart_and_read("after a defragmentation and a restart")
        if has_streams:
            await self._install_snapshot_during_stream()

        upkeep = {
            COMPACTION: jobs.compact,
            "a defragmentation": jobs.defragment,
            "a hash": jobs.compare_hashes,
            "a backup": jobs.save_backup,
        }
        await ConcurrentJobs(scene, self._writer, {**self._reads, **upkeep}).play(self._start)
        await self._writer.touch()  # a revision that is compacted has no hash
        await self._restart_and_read("after the load and a restart")
        await self._insist(jobs.compare_hashes, scene.members[0])
        assert jobs.backup is not None
        await self._restore(jobs.backup)
        scene.reached(self._model.revision - 1, "write")

    async def _has_range_stream(self) -> bool:
        try:
            with self._scene.client(self._scene.members[0]) as client:
                await self._jobs.read_stream(client, "a new cluster")
        except CallError as error:
            self._scene.require(str(error).startswith("UNIMPLEMENTED"), f"RangeStream failed with {error}")
            return False
        return True

    async def _defragment_during_compaction(self) -> None:
        """Defragment all members as soon as a compaction is acknowledged, as maintenance scripts do."""
        scene, first, has_overlapped = self._scene, self._scene.members[0], False
        for _ in range(ROUNDS):
            await self._writer.touch()
            logged = scene.log(first)
            await self._insist(partial(self._jobs.compact, physical=False), first)
            async with trio.open_nursery() as nursery:
                for member in scene.members:
                    nursery.start_soon(self._insist, self._jobs.defragment, member)
            steps = logged("(starting) (?:to )?defragment|finished scheduled compaction")
            has_overlapped |= steps[:1] == ["starting"]
        scene.require(has_overlapped, f"n{first} logged no defragmentation during a compaction")

    async def _install_snapshot_during_stream(self) -> None:
        """Leave a RangeStream half read until its member has replaced its state with a snapshot."""
        scene, has_installed = self._scene, False
        member = scene.others(await scene.leader())[0]

        async def fall_behind() -> None:
            nonlocal has_installed
            logged, self._writer.members = scene.log(member), scene.others(member)
            scene.pause(member)
            scene.network.isolate(member)  # otherwise the entries would wait in its socket
            await trio.sleep(ABSENCE_SECONDS)
            for _ in range(2 * SNAPSHOT_COUNT):
                await self._writer.touch()
            scene.network.heal()
            scene.resume(member)
            await scene.until(lambda: logged("applied snapshot"), f"n{member} got no snapshot", WAIT_SECONDS)
            has_installed, self._writer.members = True, scene.members
            await trio.sleep(CLEANUP_SECONDS)

        with contextlib.suppress(CallError), scene.client(member) as client:  # the stream may fail
            await self._jobs.read_stream(client, f"n{member} during a snapshot", fall_behind)
        scene.require(has_installed, f"a RangeStream from n{member} did not begin")

    async def _restart_and_read(self, when: str) -> None:
        scene = self._scene
        await scene.kill(*scene.members)
        self._start(*scene.members)
        for member in scene.members:
            for read in self._reads.values():
                await self._insist(read, member, f"n{member} {when}")

    def _start(self, *members: int) -> None:
        self._scene.start(*members, flags=self._flags)

    async def _insist(self, job: Job, member: int, name: str = "") -> None:
        with self._scene.within(f"n{member} did not finish a long job", WAIT_SECONDS):
            while True:
                with contextlib.suppress(CallError), self._scene.client(member) as client:
                    return await job(client, name)
                await trio.sleep(PATIENCE_SECONDS)

    async def _restore(self, backup: Backup) -> None:
        """Restore a backup that was taken under load, and read its keys."""
        scene = self._scene
        original = scene.process(scene.members[0])
        try:
            find_tool(original.program)
        except FileNotFoundError as error:
            return scene.note(f"left out: restoring a backup, because {error}")
        try:
            member = await restore(original.program, backup.content, original.folder.with_name("restored"))
        except OSError as error:
            raise NotReached(f"a backup could not be restored: {error}") from error
        except subprocess.CalledProcessError as error:
            output = error.stdout.decode(errors="replace").strip().rpartition("\n")[2]
            is_external = error.returncode < 0 or "no space left" in output.lower()
            scene.require(not is_external, f"a backup could not be restored: {output or error}")
            return scene.expect("the result of restoring a backup", output or str(error), "success")
        try:
            member.launch()
            await self._read_restored(member, partial(self._jobs.read_pages, oldest=backup.revision))
        finally:
            member.kill()
        return None

    async def _read_restored(self, member: Member, read: Job) -> None:
        scene, address = self._scene, Address("127.0.0.1", member.client_port)
        with scene.within("the restored member did not answer", WAIT_SECONDS):
            while member.running:
                with contextlib.suppress(CallError):
                    async with opened([address], 0, real_environment()) as client:
                        return await read(client, "a restored backup")
                await trio.sleep(PATIENCE_SECONDS)
        scene.require(not member.has_excuse(), f"the restored member exited: {member.exit_cause()}")
        return scene.expect(
            "the restored member", f"it exited: {member.exit_cause()}", "it runs", rule="exit"
        )


SCENARIOS = (attrs.evolve(large_data, has_history=False),)
