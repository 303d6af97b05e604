"""Helpers that wait for clusters of real processes, and check them at the end."""

import json
from collections.abc import Awaitable, Callable
from typing import Any

import trio

from chaos.members.cluster import Cluster, Member
from tests.cluster.load import Calls, Load

NEAR = 2_000
"""A follower counts as caught up within this many entries, because under load that many may be in flight."""
TIMEOUT_SECONDS = 240.0


def events(member: Member, message: str) -> list[dict[str, Any]]:
    """Return the log records with this message, from all runs of the member."""
    lines = (json.loads(line) for line in member.log_path.read_text().splitlines() if line.startswith("{"))
    return [line for line in lines if line["msg"] == message]


async def until(condition: Callable[[], Awaitable[bool]], what: str) -> float:
    """Poll until ``condition`` is true, and return how many seconds that took."""
    start = trio.current_time()
    with trio.move_on_after(TIMEOUT_SECONDS):
        while not await condition():
            await trio.sleep(0.05)
        return trio.current_time() - start
    raise AssertionError(f"not within {TIMEOUT_SECONDS} s: {what}")


async def caught_up(calls: Calls, member: Member, leader: Member) -> float:
    """Wait until a member has caught up with its leader, and return how many seconds that took."""

    async def near() -> bool:
        own, its = await calls.applied(member), await calls.applied(leader)
        return 0 < its < own + NEAR

    return await until(near, f"{member.name} catches up:\n{member.log_tail()}")


async def check_that_all_agree(calls: Calls, cluster: Cluster, load: Load) -> None:
    """Check that no acknowledged write is lost and all histories match.  The writers must have stopped."""
    members = [member for member in cluster.members if member.belongs]
    for member in members:
        found = await calls.everything(member)
        lost = {key: value for key, value in load.acknowledged.items() if found.get(key) != value}
        assert lost == {}, member.name
    hashes: set[int] = set()

    async def hashed() -> bool:
        """Hashes are comparable only if all members have compacted to the same revision."""
        nonlocal hashes
        revision = (await calls.status(members[0])).header.revision
        hashes, compacted = await calls.hashes(revision, members)
        return len(compacted) == 1

    await until(hashed, "all compact to the same revision")
    assert len(hashes) == 1, hashes
    assert cluster.died() == []
