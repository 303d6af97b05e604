"""Clients that manage accounts, raise alarms and take part in an election."""

import itertools
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from operator import attrgetter

from google.protobuf.message import Message

from etcdpb import rpc_pb2, v3election_pb2
from rusd.rpc.grpc import StatusError
from tests.cluster.seeded.long_jobs.access import Access, ranges_of
from tests.cluster.seeded.long_jobs.connection import Connection, Writer
from tests.cluster.seeded.long_jobs.model import COMPACTED, NO_SPACE
from tests.cluster.seeded.long_jobs.oracle import Oracle, brief
from tests.cluster.seeded.long_jobs.reuse import ROLES, USERS, account_change
from tests.cluster.seeded.world import World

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
        """Change the users and roles of :mod:`.reuse`, and read them back."""
        for _ in range(self._random.choice((1, 4))):
            await self._change_account(connection)

    async def _change_account(self, connection: Connection) -> None:
        user, role = self._random.choice(USERS), self._random.choice(list(ROLES))
        await self._ask_auth(connection, account_change(self._random, user, role))

        async def read(request: Message, got: Callable, view: Callable[[Access], object]) -> None:
            first = self._oracle.start().first
            response = await self._ask_auth(connection, request)
            value = response and got(response)
            self._oracle.observe(brief(request), value, first, lambda at: view(at.access))

        await read(rpc_pb2.AuthUserListRequest(), lambda got: list(got.users), lambda at: sorted(at.users))
        await read(rpc_pb2.AuthRoleListRequest(), lambda got: list(got.roles), lambda at: sorted(at.roles))
        await read(
            rpc_pb2.AuthUserGetRequest(name=user), lambda got: set(got.roles), lambda at: at.users.get(user)
        )
        await read(
            rpc_pb2.AuthRoleGetRequest(role=role),
            lambda got: ranges_of(got.perm),
            lambda at: at.roles.get(role),
        )
        await read(
            rpc_pb2.AuthStatusRequest(),
            attrgetter("enabled", "authRevision"),
            attrgetter("enabled", "revision"),
        )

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
        first = self._oracle.start().first
        alarms = (await connection.ask("Maintenance/Alarm", rpc_pb2.AlarmRequest())).alarms
        self._oracle.observe("whether there is an alarm", bool(alarms), first, attrgetter("has_alarm"))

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
