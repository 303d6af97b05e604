"""The memory of the other members while a peer is down and writes continue.

For a slow peer, a leader keeps up to 400,000 log entries or 128 MiB.  For a peer that has been silent for two
election timeouts, it keeps only the usual 5,000 entries or 16 MiB.  Nothing else may grow, because few keys
are written and the history is compacted.

``RUSD_TEST_GONE_SECONDS`` sets how long the peer is down.  Use 600 for a thorough run.
"""

import os
from pathlib import Path

import pytest
import trio

from chaos.members.cluster import Member, running
from chaos.members.server import find_server
from tests.cluster.load import Calls, writing
from tests.cluster.processes import caught_up, check_that_all_agree

SECONDS = float(os.environ.get("RUSD_TEST_GONE_SECONDS", "60"))
SAMPLES = 20
WARM_SECONDS = 15.0
"""Time for the first compactions to finish, and for each process to reach its steady size."""
MIB = 1024 * 1024
LOG_BYTES = 16 * MIB
HISTORY_SECONDS = 10
FLAGS = ("--auto-compaction-mode=periodic", f"--auto-compaction-retention={HISTORY_SECONDS}s")
VALUE_BYTES = 256
BYTES_A_WRITE = 2 * VALUE_BYTES + 512
"""A generous estimate of the memory that a write takes in the history or in the log."""


def resident(member: Member) -> int:
    """Return a member's resident memory in bytes."""
    assert member.process is not None
    pages = int(Path(f"/proc/{member.process.pid}/statm").read_text().split()[1])
    return pages * os.sysconf("SC_PAGE_SIZE")


@pytest.mark.long
@pytest.mark.parametrize("how", ["killed", "stopped"])
async def test_memory_stays_bounded_while_a_peer_is_gone(how: str, tmp_path: Path) -> None:
    async with running(find_server("rusd"), 3, tmp_path, more=FLAGS, proxied=False) as cluster:
        calls = Calls(cluster)
        leader = cluster.members[await calls.leader()]
        gone = cluster.members[(leader.index + 1) % 3]
        watched = (leader, cluster.members[(leader.index + 2) % 3])
        async with writing(cluster, leader.index, keys=10, value_bytes=VALUE_BYTES) as load:
            await load.measure(WARM_SECONDS)
            before = [resident(member) for member in watched]
            if how == "killed":
                await cluster.kill(gone.index)
            else:
                cluster.pause(gone.index)
            curve, fastest = [before], 0.0
            print(f"\n{how}: seconds, puts per second, MiB of the leader, of the follower")
            for number in range(1, SAMPLES + 1):
                pace = await load.measure(SECONDS / SAMPLES)
                sizes = [resident(member) for member in watched]
                print(
                    f"{number * SECONDS / SAMPLES:4.0f} {pace.rate:6.0f}", *(round(s / MIB, 1) for s in sizes)
                )
                curve.append(sizes)
                fastest = max(fastest, pace.rate)
            # Compaction runs every HISTORY_SECONDS, and keeps that much history.
            room = 2 * LOG_BYTES + 2 * HISTORY_SECONDS * fastest * BYTES_A_WRITE
            for member, sizes in zip(watched, zip(*curve, strict=True), strict=True):
                early, late = max(sizes[: SAMPLES // 2]), max(sizes[SAMPLES // 2 :])
                assert late <= sizes[0] + room, f"{member.name} grew"
                assert late <= early + room / 4, f"{member.name} keeps growing"

            if how == "killed":
                cluster.launch(gone.index)
            else:
                cluster.resume(gone.index)
            print(f"caught up in {await caught_up(calls, gone, leader):.1f} s")
            with trio.fail_after(60):
                await load.more(1_000)
        await check_that_all_agree(calls, cluster, load)
