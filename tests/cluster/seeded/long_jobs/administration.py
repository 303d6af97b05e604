"""Clients that manage accounts, raise alarms and take part in an election."""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from contextlib import contextmanager

from etcdpb import auth_pb2, rpc_pb2, v3election_pb2
from rusd.rpc.grpc import StatusError
from tests.cluster.seeded.long_jobs.access import ranges_of
from tests.cluster.seeded.long_jobs.connection import Connection, Writer
from tests.cluster.seeded.long_jobs.model import COMPACTED, NO_SPACE
from tests.cluster.seeded.long_jobs.oracle import Oracle, brief
from tests.cluster.seeded.world import PASSWORD, World

END_ALARM = rpc_pb2.AlarmRequest(action="DEACTIVATE", memberID=1, alarm="NOSPACE")

_IMPOSSIBLE = ("already exists", "not found", "is not granted to the user", "is not granted to the role")
"""The ends of the errors for an account that is not as the administrator expects."""


@contextmanager
def _unless_refused() -> Iterator[None]:
    """Ignore the errors of an election whose writes or history are refused."""
    try:
        yield
    except StatusError as error:
        if not error.message.endswith((NO_SPACE, COMPACTED)):
            raise


class AdminJobs:
    def __init__(self, world: World, oracle: Oracle, writer: Writer) -> None:
        self._world = world
        self._random = world.random
        self._oracle = oracle
        self._model = oracle.model
        self._writer = writer
        self._values = (b"%d" % number for number in itertools.count(1))

    async def account(self, connection: Connection) -> None:
        """Change users and roles that no client uses, and read them back."""
        for _ in range(self._random.choice((1, 4))):
            await self._change_account(connection)

    async def _change_account(self, connection: Connection) -> None:
        user, role = self._random.choice(("carol", "dave")), self._random.choice(("one", "two"))
        key, kind = self._random.choice((b"a", b"b")), self._random.randrange(3)
        permission = auth_pb2.Permission(permType=kind, key=key, range_end=self._random.choice((b"", b"c")))
        changes = [
            *[rpc_pb2.AuthUserAddRequest(name=user, password=PASSWORD)] * 2,
            *[rpc_pb2.AuthRoleAddRequest(name=role)] * 2,
            *[rpc_pb2.AuthUserGrantRoleRequest(user=user, role=role)] * 2,
            *[rpc_pb2.AuthRoleGrantPermissionRequest(name=role, perm=permission)] * 3,
            rpc_pb2.AuthUserDeleteRequest(name=user),
            rpc_pb2.AuthUserChangePasswordRequest(name=user, password=PASSWORD),
            rpc_pb2.AuthUserRevokeRoleRequest(name=user, role=role),
            rpc_pb2.AuthRoleDeleteRequest(role=role),
            rpc_pb2.AuthRoleRevokePermissionRequest(role=role, key=key, range_end=permission.range_end),
        ]
        await self._ask_auth(connection, self._random.choice(changes))
        first = self._world.applied_index()
        users = await self._ask_auth(connection, rpc_pb2.AuthUserListRequest())
        roles = await self._ask_auth(connection, rpc_pb2.AuthRoleListRequest())
        its_roles = await self._ask_auth(connection, rpc_pb2.AuthUserGetRequest(name=user))
        granted = await self._ask_auth(connection, rpc_pb2.AuthRoleGetRequest(role=role))
        status = await self._ask_auth(connection, rpc_pb2.AuthStatusRequest())
        states = [each.access for each in self._model.positions_from(first)]
        ranges = granted and ranges_of(granted.perm)
        for what, got, possible in (
            ("the users", list(users.users), [sorted(each.users) for each in states]),
            ("the roles", list(roles.roles), [sorted(each.roles) for each in states]),
            (user, its_roles and set(its_roles.roles), [each.users.get(user) for each in states]),
            (role, ranges, [each.roles.get(role) for each in states]),
            ("the status", (status.enabled, status.authRevision), [(s.enabled, s.revision) for s in states]),
        ):
            assert got in possible, f"{what}: got {got}, not one of {possible}"

    async def _ask_auth(self, connection: Connection, request: object) -> object:
        """Return the response, or None if the request is impossible with the current accounts."""
        method = type(request).__name__.removesuffix("Request")
        try:
            return await connection.ask(f"Auth/{method if 'Status' in method else method[4:]}", request)
        except StatusError as error:
            if not error.message.endswith(_IMPOSSIBLE):
                raise
        return None

    async def alarm(self, connection: Connection) -> None:
        """Sometimes declare for a moment that the database is full.  Then the model refuses puts."""
        if self._random.random() < 0.3:
            start = rpc_pb2.AlarmRequest(action="ACTIVATE", memberID=1, alarm="NOSPACE")
            await self._writer.write(connection, "Maintenance/Alarm", start)
            await self._world.pause(0.1)
        await self._writer.write(connection, "Maintenance/Alarm", END_ALARM)
        first = self._world.applied_index()
        alarms = (await connection.ask("Maintenance/Alarm", rpc_pb2.AlarmRequest())).alarms
        possible = {each.has_alarm for each in self._model.positions_from(first)}
        assert bool(alarms) in possible, f"the alarms are {alarms}, but having one was {possible}"

    async def inspect(self, connection: Connection) -> None:
        """Ask a member for its status and its list of members."""
        machine, start, first = connection.machine, self._oracle.start(), self._world.applied_index()
        world, request = self._world, rpc_pb2.MemberListRequest(linearizable=True)
        staying, before = set(world.members), {*world.members, *world.joining}
        members = (await connection.ask("Cluster/MemberList", request)).members
        listed = {each.peerURLs[0] for each in members}
        certain = {each.peer_url for each in staying - world.leaving}
        possible = {each.peer_url for each in (*before, *world.members, *world.joining)}
        assert certain <= listed <= possible, f"{machine.name} lists {sorted(listed)}, not {sorted(certain)}"
        status = await connection.ask("Maintenance/Status", rpc_pb2.StatusRequest())
        applied, revision = status.raftAppliedIndex, status.header.revision
        assert first <= applied <= self._model.index, f"{machine.name} reports entry {applied} after {first}"
        assert start.revision <= revision <= self._model.revision, f"{brief(status)} is not after {start}"

    async def elect(self, connection: Connection) -> None:
        """Win an election, proclaim a value, and resign.  An observer must see the leader's values."""
        name, value = b"k0election/%s" % next(self._values), next(self._values)
        # Without a lease, the server grants one of 60 s.
        lease = rpc_pb2.LeaseGrantRequest(ID=self._random.choice((0, 500_000 + int(value))), TTL=3600)
        if lease.ID and not await self._writer.write(connection, "Lease/LeaseGrant", lease):
            return
        with _unless_refused():
            async with connection.stream("Election/Observe", v3election_pb2.LeaderRequest(name=name)) as seen:
                campaign = v3election_pb2.CampaignRequest(name=name, lease=lease.ID, value=b"first")
                leader = (await connection.ask("Election/Campaign", campaign)).leader
                await connection.ask(
                    "Election/Proclaim", v3election_pb2.ProclaimRequest(leader=leader, value=value)
                )
                response = await connection.ask("Election/Leader", v3election_pb2.LeaderRequest(name=name))
                assert (response.kv.key, response.kv.value) == (leader.key, value), (
                    f"{leader} lost to {response}"
                )
                values = []
                while value not in values and (observed := await seen.receive()) is not None:
                    values.append(observed.kv.value)
                    assert values in ([b"first"], [b"first", value], [value]), f"an observer got {values}"
                    assert observed.header.revision >= observed.kv.mod_revision, (
                        f"{brief(observed)} has a header that is older than its key"
                    )
            resigned = await connection.ask("Election/Resign", v3election_pb2.ResignRequest(leader=leader))
            assert leader.key not in self._model.keys_at[resigned.header.revision], (
                f"{leader} has not resigned"
            )
