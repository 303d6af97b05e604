"""No kind of call keeps a withdrawn right, however its member learns of the withdrawal.

Each call succeeds first, on the same connection and stream, so that any cache has something to remember.
"""

from contextlib import AsyncExitStack
from functools import partial

import pytest
import trio

from etcdpb import rpc_pb2
from rusd.rpc.grpc import Code, StatusError
from tests.support.access import READWRITE, add_role, add_user, log_in
from tests.support.cluster import running_cluster

KEY, LEASE = b"k", 7
NOT_ALLOWED = ("permission denied", "invalid auth token", "revision of auth store is old")
ENABLE, DISABLE = rpc_pb2.AuthEnableRequest(), rpc_pb2.AuthDisableRequest()

WITHDRAWALS = {
    "permission": [rpc_pb2.AuthRoleRevokePermissionRequest(role="app", key=KEY)],
    "role": [rpc_pb2.AuthUserRevokeRoleRequest(name="alice", role="app")],
    "deleted role": [rpc_pb2.AuthRoleDeleteRequest(role="app")],
    "deleted user": [rpc_pb2.AuthUserDeleteRequest(name="alice")],
    "password": [rpc_pb2.AuthUserChangePasswordRequest(name="alice", password="new")],
    "disabled and enabled": [DISABLE, ENABLE],
    "disabled": [DISABLE],  # it is enabled again after the member has caught up
}

UNARY_CALLS = (
    ("KV/Range", rpc_pb2.RangeRequest(key=KEY)),
    ("KV/Put", rpc_pb2.PutRequest(key=KEY, lease=LEASE)),
    ("KV/Txn", rpc_pb2.TxnRequest(success=[{"request_range": {"key": KEY}}])),
    ("KV/Txn", rpc_pb2.TxnRequest(failure=[{"request_delete_range": {"key": KEY}}])),
    ("Lease/LeaseTimeToLive", rpc_pb2.LeaseTimeToLiveRequest(ID=LEASE, keys=True)),
)


class Root:
    """The administrator, who calls the leader."""

    def __init__(self, leader) -> None:
        self.leader, self.login, self.last_revision = leader, {}, 0

    async def change(self, request) -> None:
        method = type(request).__name__.removesuffix("Request")
        await self.leader.call(
            f"Auth/{method if request in (ENABLE, DISABLE) else method[4:]}", request, **self.login
        )
        if request in (ENABLE, DISABLE):
            self.login = await log_in(self.leader, "root", "r") if request == ENABLE else {}

    async def put(self) -> None:
        response = await self.leader.call("KV/Put", rpc_pb2.PutRequest(key=KEY, lease=LEASE), **self.login)
        self.last_revision = response.header.revision


async def calls_of_alice(member, root, stack):
    """Return a function for each kind of call.  It raises :class:`StatusError` if the call is refused."""
    alice = await log_in(member, "alice")
    renewals = await stack.enter_async_context(member.open("Lease/LeaseKeepAlive", **alice))
    watches = await stack.enter_async_context(member.open("Watch/Watch", **alice))

    async def renew():
        await renewals.send(rpc_pb2.LeaseKeepAliveRequest(ID=LEASE))
        await renewals.receive()

    async def watch():
        """Get the event of root's last put.  A member that is behind may still send older ones."""
        create = rpc_pb2.WatchCreateRequest(key=KEY, start_revision=root.last_revision)
        await watches.send(rpc_pb2.WatchRequest(create_request=create))
        while not (response := await watches.receive()).events:
            if response.canceled:
                raise StatusError(Code.CANCELLED, response.cancel_reason)
        await watches.send(rpc_pb2.WatchRequest(cancel_request={"watch_id": response.watch_id}))
        while not (await watches.receive()).canceled:
            pass

    async def stream():
        async with member.open("KV/RangeStream", rpc_pb2.RangeRequest(key=KEY), **alice) as ranges:
            await ranges.receive()

    unary = {
        f"{name}({request})": partial(member.call, name, request, **alice) for name, request in UNARY_CALLS
    }
    return unary | {"renewal": renew, "watch": watch, "streamed range": stream}


async def require_refusal(name, call) -> None:
    try:
        await call()
    except StatusError as error:
        if not error.message.endswith(NOT_ALLOWED):
            raise
    else:
        raise AssertionError(f"{name} is still allowed")


@pytest.mark.parametrize("withdrawal", WITHDRAWALS)
@pytest.mark.parametrize("member_is", ["the leader", "behind", "sent a snapshot"])
async def test_each_call_is_refused_after_a_withdrawal(withdrawal, member_is, autojump_clock):
    names = ["a"] if member_is == "the leader" else ["a", "b", "c"]
    settings = {"snapshot_count": 5, "snapshot_catchup_entries": 1} if member_is == "sent a snapshot" else {}
    async with running_cluster(*names, bcrypt_cost=4, **settings) as cluster, AsyncExitStack() as stack:
        leader = await cluster.leader()
        member, root = [*await cluster.followers(), leader][0], Root(leader)
        await leader.grant(600, LEASE)
        await add_role(leader, "app", (READWRITE, KEY, b""))
        await add_user(leader, "alice", roles=("app",))
        await add_user(leader, "root", "r", ("root",))
        await root.change(ENABLE)
        await root.put()
        calls, store = await calls_of_alice(member, root, stack), member.state.store
        for call in calls.values():
            await call()

        if member is not leader:
            cluster.isolate(member)
        for request in WITHDRAWALS[withdrawal]:
            await root.change(request)
        if member_is == "sent a snapshot":
            await trio.sleep(5)  # so that the leader keeps no entries for it
            for _ in range(8):
                await root.put()
            cluster.network.reset_connections(leader.name, member.name)
        if member_is == "sent a snapshot" or withdrawal == "disabled":
            cluster.heal()
            await cluster.agree()
        assert (member.state.store is not store) == (member_is == "sent a snapshot")
        if withdrawal == "disabled":
            await root.change(ENABLE)
        await root.put()
        if (member_is, withdrawal) == ("behind", "disabled and enabled"):
            del calls["watch"]  # it starts at once, and continues because only the token has become invalid

        async with trio.open_nursery() as nursery:
            for name, call in calls.items():
                nursery.start_soon(require_refusal, name, call)
            await trio.sleep(0.1)
            cluster.heal()
