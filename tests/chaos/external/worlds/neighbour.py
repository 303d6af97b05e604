"""The owner of the cluster, who has data and users in it, and keeps using it during the run."""

import trio

from etcdpb import auth_pb2, rpc_pb2
from rusd.store.state import StateMachine
from tests.chaos.external.worlds.addresses import PASSWORD
from tests.chaos.external.worlds.plan import QUOTA_BYTES
from tests.chaos.external.worlds.world import World
from tests.cluster.seeded.world import PASSWORD as ROOT_PASSWORD

USER = "tester"
LEASE = 7
KEYS = (b"app", b"rusd-chaos/", b"rusd-chaos/000000000000/mark", b"rusd-chaos0")
"""Keys that never change.  Some are next to the tool's keys, like those left by an earlier run."""
BUSY_KEY = b"app/busy"


def owners_data(state: StateMachine) -> dict[bytes | int, bytes | int]:
    """Return the encoded record of each key but ``BUSY_KEY``, and the TTL of each lease."""
    records = {one.key: one.field for one in state.store.range(b"\0", b"\0").records if one.key != BUSY_KEY}
    return records | {lease: state.leases.ttl(lease) for lease in state.leases.ids()}


async def set_up_owner(world: World) -> None:
    """Write the owner's keys.  If the plan says so, enable access control, with limited permissions."""
    calls = [("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=LEASE, TTL=3600))]
    calls += [("KV/Put", rpc_pb2.PutRequest(key=key, value=b"mine", lease=LEASE)) for key in KEYS]
    if world.plan.tokens:
        right = auth_pb2.Permission(
            permType=auth_pb2.Permission.READWRITE, key=b"rusd-chaos/", range_end=b"rusd-chaos0"
        )
        for user, password in (("root", ROOT_PASSWORD), (USER, PASSWORD)):
            calls += [
                ("Auth/UserAdd", rpc_pb2.AuthUserAddRequest(name=user, password=password)),
                ("Auth/RoleAdd", rpc_pb2.AuthRoleAddRequest(name=user)),
                ("Auth/UserGrantRole", rpc_pb2.AuthUserGrantRoleRequest(user=user, role=user)),
            ]
        calls += [
            ("Auth/RoleGrantPermission", rpc_pb2.AuthRoleGrantPermissionRequest(name=USER, perm=right)),
            ("Auth/AuthEnable", rpc_pb2.AuthEnableRequest()),
        ]
    for method, request in calls:
        assert await world.call(method, request), method


async def fill(world: World, room_bytes: int) -> None:
    """Write a value that leaves only ``room_bytes`` of the quota."""
    if status := await world.call("Maintenance/Status", rpc_pb2.StatusRequest()):
        value = bytes(QUOTA_BYTES - room_bytes - status.dbSize)
        # A repeated put would exceed the quota, and the alarm would not be the tool's fault.
        if await world.call("KV/Put", rpc_pb2.PutRequest(key=BUSY_KEY, value=value), tries=1):
            world.log(f"another client has left {room_bytes // 1024} KiB of the quota")


async def keep_compacting(world: World) -> None:
    """Compact all history twice a second."""
    while True:
        await trio.sleep(0.5)
        await compact(world)


async def compact(world: World) -> None:
    """Compact all history."""
    if status := await world.call("Maintenance/Status", rpc_pb2.StatusRequest()):
        await world.call("KV/Compact", rpc_pb2.CompactionRequest(revision=status.header.revision), tries=1)
