"""Watches: each event arrives once and in order, and only a compaction may cause a gap."""

import trio

from ..clients.watching import Watcher
from ..model import DELETE, PUT, Delete, Txn, prefix_end
from .base import scenario
from .scene import KEYS, POLL_SECONDS, PREFIX, Scene


@scenario("watchers start in the past and ask for progress", members=1, readers=False)
async def past_watchers(scene: Scene) -> None:
    """A watcher that starts at an old revision must get the past events and then the new ones.

    A progress notification must not arrive before the events that it covers.
    """
    (member,) = scene.members
    # More events than fit in one response, 101 per revision so that no round batch size lines up.
    for _ in range(11):
        puts = tuple(scene.put(1000, key=f"{PREFIX}many/{number}") for number in range(101))
        await scene.do(member, Txn(success=puts))
    await scene.do(member, Delete(f"{PREFIX}many/", prefix_end(f"{PREFIX}many/")))
    await _change_keys(scene, member, 20)
    scene.soon(scene.keep_writing, member)
    for drop in ((), (), (PUT,), (DELETE,), ()):
        revision = await _change_keys(scene, member, 3)
        start = scene.rng.randint(revision - 20, revision) if len(scene.watchers) > 1 else 2
        previous = scene.rng.random() < 0.7
        # The watcher reads nothing at first, so the server is still sending old events when it is asked for
        # progress.
        watcher = scene.watch(member, start, impatient=True, nap=0.3, drop=drop, previous=previous)
        for _ in range(3):
            await trio.sleep(POLL_SECONDS)
            await watcher.ask_progress()
    await _catch_up(scene, member, *(watcher for watcher in scene.watchers if not watcher.drop))
    scene.reached(len(scene.watchers), "watcher")


@scenario("watchers start around a compacted revision", members=1)
async def compacted_watchers(scene: Scene) -> None:
    """A watcher must get all events from the compacted revision on, and be told if it needs older ones."""
    (member,) = scene.members
    for ends_with_deletion in (True, False):
        revision = await _change_keys(scene, member, 6)
        if ends_with_deletion:
            revision = (await scene.insist(member, lambda: Delete(PREFIX, prefix_end(PREFIX)))).revision
        await scene.write(member, 2)
        await scene.compact(member, revision)
        await trio.sleep(0.2)  # the old revisions are removed in the background
        around = [revision + offset for offset in (-3, -1, 0, 1)]
        await scene.look_back(member, *around)
        watchers = [scene.watch(member, start) for start in around]
        await _catch_up(scene, member, *watchers)
        scene.reached(len(watchers), "watcher")


@scenario(
    "a watcher stops reading while events pile up",
    members=1,
    readers=False,
    flags=["--watch-progress-notify-interval=200ms"],
)
async def slow_watcher(scene: Scene) -> None:
    """A server must not silently drop events for a slow watcher, even if they are compacted meanwhile."""
    (member,) = scene.members
    watcher = scene.watch(member, await scene.write(member) + 1, nap=4.0, previous=False)
    await scene.until(lambda: watcher.session, "the watcher did not start")
    await scene.write(member, 40, size=100_000)
    await scene.compact(member, await _change_keys(scene, member, 200) - 20)
    is_behind, watcher.nap = watcher.next < 40, 0.0
    await _catch_up(scene, member, watcher)
    scene.require(is_behind, "the watcher read again before the compaction")
    scene.reached()


async def _change_keys(scene: Scene, member: int, count: int) -> int:
    """Make ``count`` changes of different kinds, and then a final put.  Return that put's revision."""
    for _ in range(count):
        one, other = scene.rng.sample(KEYS, 2)
        changes = (scene.put(key=one), Delete(other))
        await scene.do(member, scene.rng.choice((changes[0], changes[1], Txn(success=changes))))
    return await scene.write(member)


async def _catch_up(scene: Scene, member: int, *watchers: Watcher) -> None:
    revision = await scene.write(member)
    await scene.until(lambda: all(one.next > revision for one in watchers), "a watcher did not catch up")


SCENARIOS = (past_watchers, compacted_watchers, slow_watcher)
