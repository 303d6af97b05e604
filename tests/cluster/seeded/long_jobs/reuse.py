"""Clients that use the same few keys, leases, users and roles again and again, in any order."""

import random

from google.protobuf.message import Message

from etcdpb import auth_pb2, rpc_pb2
from rusd.rpc.grpc import StatusError
from tests.cluster.seeded.long_jobs.access import needs_of
from tests.cluster.seeded.long_jobs.connection import Connection, Writer
from tests.cluster.seeded.long_jobs.oracle import Oracle, brief
from tests.cluster.seeded.long_jobs.requests import Requests, key
from tests.cluster.seeded.world import NO_LOGIN, PASSWORD
from tests.support.access import READ

KEYS = 48
LEASES = (2_000_001, 2_000_002, 2_000_003)
USERS = ("carol", "dave")
ROLES = {"one": (key(0), key(KEYS // 2)), "two": (key(KEYS // 2), key(KEYS))}
"""Each role's usual range.  The ranges don't overlap, so a single revocation matters."""


def account_change(chance: random.Random, user: str, role: str) -> Message:
    """Return a change of ``user`` or ``role``.  Most are grants, so that most calls are allowed."""
    start, end = ROLES[role] if chance.random() < 0.8 else (key(0), b"")
    permission = auth_pb2.Permission(permType=chance.choice((0, 1, 2, 2, 2)), key=start, range_end=end)
    changes = [
        *[rpc_pb2.AuthUserAddRequest(name=user, password=PASSWORD)] * 3,
        *[rpc_pb2.AuthRoleAddRequest(name=role)] * 3,
        *[rpc_pb2.AuthUserGrantRoleRequest(user=user, role=role)] * 6,
        *[rpc_pb2.AuthRoleGrantPermissionRequest(name=role, perm=permission)] * 6,
        *[rpc_pb2.AuthUserRevokeRoleRequest(name=user, role=role)] * 2,
        *[rpc_pb2.AuthRoleRevokePermissionRequest(role=role, key=start, range_end=end)] * 2,
        rpc_pb2.AuthUserDeleteRequest(name=user),
        rpc_pb2.AuthUserChangePasswordRequest(name=user, password=PASSWORD),
        rpc_pb2.AuthRoleDeleteRequest(role=role),
    ]
    return chance.choice(changes)


def any_call(chance: random.Random, requests: Requests) -> tuple[str, Message]:
    """Return a method and a request on some of the keys, on one of the leases, or on both."""
    first, lease = chance.randrange(KEYS), chance.choice(LEASES)
    span = range(first, min(KEYS, first + chance.choice((2, 8, KEYS))))
    puts = requests.puts(span, chance.choice((0, lease, lease, lease)))
    calls = [
        *[("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=lease, TTL=3600))] * 3,
        ("Lease/LeaseRevoke", rpc_pb2.LeaseRevokeRequest(ID=lease)),
        *[("Lease/LeaseTimeToLive", rpc_pb2.LeaseTimeToLiveRequest(ID=lease, keys=True))] * 2,
        *[("KV/Range", rpc_pb2.RangeRequest(**requests.bounds(span)))] * 3,
        *[("KV/Txn", puts)] * 3,
        ("KV/Txn", rpc_pb2.TxnRequest(success=[{"request_txn": puts}])),
        *[("KV/Put", requests.put(first, chance.choice((0, lease, lease))))] * 2,
        ("KV/Put", rpc_pb2.PutRequest(key=key(first), ignore_lease=True)),
        ("KV/DeleteRange", requests.delete(span)),
    ]
    return chance.choice(calls)


class ReuseJobs:
    """With ``has_users``, the calls are made by the users whose accounts keep changing."""

    def __init__(
        self, chance: random.Random, oracle: Oracle, writer: Writer, requests: Requests, *, has_users: bool
    ) -> None:
        self._random = chance
        self._oracle = oracle
        self._writer = writer
        self._requests = requests
        self._has_users = has_users

    async def reuse(self, connection: Connection) -> None:
        if self._has_users:
            user = self._random.choice(USERS)
            connection = Connection(connection.client, connection.machine, user, connection.pace)
        try:
            for _ in range(6):
                await self._call(connection, *any_call(self._random, self._requests))
        except StatusError as error:  # the user may have been deleted
            if not (self._has_users and error.message.endswith((*NO_LOGIN, "invalid user ID or password"))):
                raise

    async def _call(self, connection: Connection, name: str, request: Message) -> None:
        if name not in ("KV/Range", "Lease/LeaseTimeToLive"):
            await self._writer.write(connection, name, request)
            return
        await connection.log_in()
        oracle, start, user = self._oracle, self._oracle.start(), connection.user
        response = await connection.ask_or_denied(name, request)
        if name == "KV/Range":
            what, needs = f"whether {user} may call {brief(request)}", needs_of(request)
            oracle.observe(what, bool(response), start.first, lambda state: state.access.allows(user, needs))
            if response:
                oracle.check_read(start, request, response)
        elif response:
            oracle.observe_lease(request.ID, response.grantedTTL, start.first)
            oracle.check_leased(start, response)
            what, needs = f"whether {user} may see {brief(response)}", [(READ, k, b"") for k in response.keys]
            oracle.observe(what, True, start.first, lambda state: state.access.allows(user, needs))
