"""The quota: history that was compacted doesn't count against it again."""

import trio

from etcdpb import rpc_pb2

from .base import scenario
from .scene import Scene

QUOTA_BYTES = 4 << 20
VALUE_BYTES = 20_000
ROUNDS, PUTS_PER_ROUND = 30, 10
"""Together, the puts are 1.4 times as large as the quota."""

COMMIT_SECONDS = 0.1
"""How often etcd commits its database.  Only then does it update the size, and reuse freed pages."""


@scenario(
    "a member restarts after many compactions",
    members=1,
    flags=[f"--quota-backend-bytes={QUOTA_BYTES}"],
    readers=False,
)
async def quota_after_restart(scene: Scene) -> None:
    """A member whose database was at most half full must still accept writes after a restart."""
    (member,) = scene.members
    for _ in range(ROUNDS):
        for _ in range(PUTS_PER_ROUND):
            answer = await scene.insist(member, lambda: scene.put(VALUE_BYTES, key="large"))
        await scene.compact(member, answer.revision)
        await trio.sleep(COMMIT_SECONDS)
    scene.require(await _size(scene, member) < QUOTA_BYTES // 2, "the compactions freed too little space")
    await scene.kill(member)
    scene.start(member)
    await scene.read(member)
    size = await _size(scene, member)
    scene.reached()
    found = "below the quota" if size < QUOTA_BYTES else f"{size} bytes"
    scene.expect(f"n{member}'s database size after a restart", found, "below the quota")
    await scene.write(member)


async def _size(scene: Scene, member: int) -> int:
    status = await scene.call(member, "Maintenance/Status", rpc_pb2.StatusRequest(), rpc_pb2.StatusResponse)
    scene.require(status, f"n{member} did not report its status")
    assert status is not None
    return status.dbSize


SCENARIOS = (quota_after_restart,)
