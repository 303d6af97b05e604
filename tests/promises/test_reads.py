"""A linearizable call sees every change that was acknowledged before it started."""

from functools import partial

import trio

from etcdpb import rpc_pb2
from etcdpb.v3election_pb2 import LeaderRequest
from tests.promises.world import World, running_world
from tests.support.operations import get, nested

KEY = b"counter/"


class Counters:
    """Counters in several parts of the state.  ``known`` has the highest value that a client has seen."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.known = {"version": 0, "roles": 0, "lease": 0, "members": 3}
        self.reads = 0

    async def increase(self, name):
        member, number = self._world.member(), self.known[name] + 1
        match name:
            case "version":
                await member.put(KEY)
            case "roles":
                await member.call("Auth/RoleAdd", rpc_pb2.AuthRoleAddRequest(name=str(trio.current_time())))
            case "lease":
                number = await member.grant(600, int(trio.current_time() * 1e6))
            case "members":
                url = f"http://127.0.0.1:{self._world.random.randrange(1, 10_000)}"
                await member.call(
                    "Cluster/MemberAdd", rpc_pb2.MemberAddRequest(peerURLs=[url], isLearner=True)
                )
        self.known[name] = max(self.known[name], number)

    async def read(self):
        name, read = self._world.random.choice(
            [
                ("version", self._range),
                ("version", self._stream),
                ("version", self._leader),
                *[("version", self._txn)] * 5,
                ("roles", self._role_list),
                ("roles", self._auth_status),
                ("lease", self._time_to_live),
                ("members", self._member_list),
            ]
        )
        minimum = self.known[name]
        seen = await read(self._world.member(), minimum)
        assert seen >= minimum, f"{read.__name__} returned stale data"
        self.known[name] = max(self.known[name], seen)
        self.reads += 1

    async def _range(self, member, _minimum):
        return (await member.get(KEY)).kvs[0].version

    async def _stream(self, member, _minimum):
        async with member.open("KV/RangeStream", rpc_pb2.RangeRequest(key=KEY)) as stream:
            return (await stream.receive()).range_response.kvs[0].version

    async def _leader(self, member, _minimum):
        return (await member.call("Election/Leader", LeaderRequest(name=KEY[:-1]))).kv.version

    async def _txn(self, member, minimum):
        chance, loose = self._world.random, get(KEY, serializable=True)
        success, failure = (
            chance.choices([get(KEY), loose, nested()], k=chance.choice([0, 0, 1, 2])) for _ in range(2)
        )
        is_recent = rpc_pb2.Compare(key=KEY, result=rpc_pb2.Compare.GREATER, version=minimum - 1)
        response = await member.call(
            "KV/Txn", rpc_pb2.TxnRequest(compare=[is_recent], success=success, failure=failure)
        )
        may_be_old = {op == loose for op in success + failure} == {True}
        return minimum if response.succeeded or may_be_old else -1

    async def _role_list(self, member, _minimum):
        return len((await member.call("Auth/RoleList", rpc_pb2.AuthRoleListRequest())).roles)

    async def _auth_status(self, member, _minimum):
        return (await member.call("Auth/AuthStatus", rpc_pb2.AuthStatusRequest())).authRevision - 1

    async def _time_to_live(self, member, minimum):
        return minimum if await member.remaining(minimum) > 0 else 0

    async def _member_list(self, member, _minimum):
        return len(await member.members())


async def test_no_linearizable_call_returns_stale_data(seed, autojump_clock):
    async def impatiently(action, *arguments):
        with trio.move_on_after(0.3):
            await action(*arguments)

    async with running_world(seed, strict_reconfig_check=False, max_learners=8) as world:
        counters = Counters(world)
        await counters.increase("version")
        await world.cluster.agree()
        writers = [partial(impatiently, counters.increase, name) for name in counters.known]
        await world.play(8, *writers, *[partial(impatiently, counters.read)] * 4, lagging=world.members)
        assert counters.reads > 20
