"""On every member, the most recent grant for a range determines the user's access to it."""

import trio

from etcdpb import rpc_pb2
from rusd.rpc.grpc import Code, StatusError
from tests.promises.world import KEYS, covers, running_world
from tests.support.access import READ, READWRITE, WRITE, add_role, add_user, enable, log_in


async def test_a_user_may_do_what_was_last_granted(seed, autojump_clock):
    granted: dict[tuple[bytes, bytes], int] = {}
    outcomes = set()

    async def change():
        key, end = world.key_range()
        if (key, end) in granted and world.random.random() < 0.3:
            revoke = rpc_pb2.AuthRoleRevokePermissionRequest(role="role", key=key, range_end=end)
            await world.steady.call("Auth/RoleRevokePermission", revoke, **root)
            del granted[key, end]
        else:
            kind = world.random.choice([READ, READ, READ, WRITE, READWRITE])
            grant = rpc_pb2.AuthRoleGrantPermissionRequest(
                name="role", perm={"permType": kind, "key": key, "range_end": end}
            )
            await world.steady.call("Auth/RoleGrantPermission", grant, **root)
            granted[key, end] = kind

    async def attempt(key, needed):
        method, kind = (
            ("KV/Range", rpc_pb2.RangeRequest) if needed == READ else ("KV/Put", rpc_pb2.PutRequest)
        )
        try:
            await world.member().call(method, kind(key=key), **user)
            was_allowed = True
        except StatusError as error:
            if error.code is not Code.PERMISSION_DENIED:
                return
            was_allowed = False
        kinds = {kind for span, kind in granted.items() if covers(*span, key)}
        assert was_allowed == bool(kinds & {needed, READWRITE}), f"{method} of {key} with {granted}"
        outcomes.add(was_allowed)

    async def change_and_try():
        await change()
        with trio.move_on_after(0.05):
            async with trio.open_nursery() as nursery:
                for key in KEYS:
                    nursery.start_soon(attempt, key, world.random.choice([READ, WRITE]))

    async with running_world(seed, bcrypt_cost=4) as world:
        await add_role(world.steady, "role")
        await add_user(world.steady, "user", roles=("role",))
        await enable(world.steady)
        root, user = await log_in(world.steady, "root", "r"), await log_in(world.steady, "user")
        await world.play(8, change_and_try)
        assert outcomes == {False, True}
