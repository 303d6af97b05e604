"""The kinds of calls whose round trips are counted.  Each one is a row of ``table.txt``."""

import itertools
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import attrs
import trio
from google.protobuf.message import Message

from etcdpb import rpc_pb2, v3election_pb2
from rusd.base.tasks.together import gather
from tests.support.calls import Calls
from tests.support.methods import METHODS

KEY = b"key"
PASSWORD = "r"
LEASE_SECONDS = 3600

_DENIED = "etcdserver: permission denied"


@attrs.define
class Caller:
    """One connection to one member, with the headers of a user."""

    calls: Calls
    options: dict[str, Any]
    head_start: float
    """How many seconds before the others the first of several calls starts."""
    lease: int
    numbers: itertools.count[int]
    """Shared by the callers of a cluster, so that no name is used twice."""

    async def call(self, method: str, **fields: Any) -> Any:
        return await self.calls.call(method, METHODS[method].request(**fields), **self.options)

    def names(self, count: int) -> list[bytes]:
        return [b"n%d" % next(self.numbers) for _ in range(count)]

    async def at_once(self, calls: list[Callable[[], Awaitable[object]]]) -> None:
        """Make all ``calls`` concurrently.

        The first one gets a head start.  Otherwise, chance would decide whether all of them share a batch.
        """
        async with trio.open_nursery() as nursery:
            nursery.start_soon(calls[0])
            if calls[1:]:
                await trio.sleep(self.head_start)
            for call in calls[1:]:
                nursery.start_soon(call)


Fields = dict[str, Any]
Prepare = Callable[[Caller, int], Awaitable[list[Fields]]]
Send = Callable[[Caller, str, list[Fields]], Awaitable[None]]


# -- ways to send requests and check their responses -


async def _unary(caller: Caller, method: str, requests: list[Fields]) -> None:
    await caller.at_once([partial(caller.call, method, **fields) for fields in requests])


async def _denied(caller: Caller, method: str, requests: list[Fields]) -> None:
    async def call(fields: Fields) -> None:
        _, text = await caller.calls.refused(method, METHODS[method].request(**fields), **caller.options)
        assert text == _DENIED

    await caller.at_once([partial(call, fields) for fields in requests])


async def _download(caller: Caller, method: str, requests: list[Fields]) -> None:
    async def call(fields: Fields) -> None:
        async with caller.calls.open(method, METHODS[method].request(**fields), **caller.options) as stream:
            assert await stream.receive() is not None
            while await stream.receive() is not None:
                pass

    await caller.at_once([partial(call, fields) for fields in requests])


async def _one_stream(caller: Caller, method: str, requests: list[Fields], denied: bool = False) -> None:
    async with caller.calls.open(method, **caller.options) as stream:
        for number, fields in enumerate(requests):
            if number == 1:
                await trio.sleep(caller.head_start)
            await stream.send(METHODS[method].request(**fields))
        for _ in requests:
            _check(await stream.receive(), denied)


async def _in_turn(caller: Caller, method: str, requests: list[Fields], denied: bool = False) -> None:
    """Send each request after the previous response, as Go's client does when it starts watches."""
    async with caller.calls.open(method, **caller.options) as stream:
        for fields in requests:
            await stream.send(METHODS[method].request(**fields))
            _check(await stream.receive(), denied)


async def _own_streams(caller: Caller, method: str, requests: list[Fields]) -> None:
    await caller.at_once([partial(_in_turn, caller, method, [fields]) for fields in requests])


async def _first_response(caller: Caller, method: str, requests: list[Fields]) -> None:
    async def call(fields: Fields) -> None:
        async with caller.calls.open(method, METHODS[method].request(**fields), **caller.options) as stream:
            assert await stream.receive() is not None

    await caller.at_once([partial(call, fields) for fields in requests])


def _check(response: Message, denied: bool) -> None:
    if isinstance(response, rpc_pb2.WatchResponse):
        assert response.created
        assert response.cancel_reason.endswith(_DENIED) if denied else not response.canceled, response
    else:
        assert response.TTL == LEASE_SECONDS


# -- ways to make requests.  The calls that they need are not counted.


def _same(**fields: Any) -> Prepare:
    async def prepare(_: Caller, count: int) -> list[Fields]:
        return [fields] * count

    return prepare


def _put(key: bytes, lease: int = 0) -> rpc_pb2.RequestOp:
    return rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key, lease=lease))


def _get(*, serializable: bool) -> rpc_pb2.RequestOp:
    return rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=KEY, serializable=serializable))


async def _existing_keys(caller: Caller, count: int) -> list[Fields]:
    keys = caller.names(count)
    await caller.call("KV/Txn", success=[_put(key) for key in keys])
    return [{"key": key} for key in keys]


async def _new_revision(caller: Caller, _: int) -> list[Fields]:
    return [{"revision": (await caller.call("KV/Put", key=KEY)).header.revision}]


async def _own_lease(caller: Caller, count: int) -> list[Fields]:
    return [{"ID": caller.lease}] * count


async def _new_leases(caller: Caller, count: int) -> list[Fields]:
    leases = await gather([partial(caller.call, "Lease/LeaseGrant", TTL=LEASE_SECONDS)] * count)
    return [{"ID": lease.ID} for lease in leases]


async def _free_names(caller: Caller, count: int) -> list[Fields]:
    return [{"name": name, "lease": caller.lease} for name in caller.names(count)]


async def _won_elections(caller: Caller, count: int) -> list[Fields]:
    """Write the keys that ``Campaign`` would write, but with one call."""
    keys = {name: b"%s/%x" % (name, caller.lease) for name in caller.names(count)}
    response = await caller.call("KV/Txn", success=[_put(key, caller.lease) for key in keys.values()])
    leader = partial(v3election_pb2.LeaderKey, rev=response.header.revision, lease=caller.lease)
    return [{"leader": leader(name=name, key=key)} for name, key in keys.items()]


async def _won_election(caller: Caller, count: int) -> list[Fields]:
    (won,) = await _won_elections(caller, 1)
    return [{"name": won["leader"].name}] * count


async def _unchanged_member(caller: Caller, _: int) -> list[Fields]:
    member = (await caller.call("Cluster/MemberList")).members[0]
    return [{"ID": member.ID, "peerURLs": member.peerURLs}]


async def _new_roles(caller: Caller, count: int) -> list[Fields]:
    return [{"name": name.decode()} for name in caller.names(count)]


_EMPTY = _same()


@attrs.frozen
class Kind:
    """A kind of call."""

    name: str
    method: str
    prepare: Prepare = _EMPTY
    send: Send = _unary
    only_one: bool = False
    """Whether many calls at once would fail, or would measure the disk instead of the network."""
    needs_access_control: bool = False
    without_permissions: bool = False
    """Whether the caller is a user without any role, instead of root."""


_EXISTS = [rpc_pb2.Compare(key=KEY, target="VERSION", result="GREATER", version=0)]
_READ = _same(key=KEY)
_LOCAL_READ = _same(key=KEY, serializable=True)
_WATCH = _same(create_request=rpc_pb2.WatchCreateRequest(key=KEY))
_denial = partial(Kind, needs_access_control=True, without_permissions=True)

KINDS = (
    Kind("Put", "KV/Put", _same(key=KEY)),
    Kind("DeleteRange", "KV/DeleteRange", _existing_keys),
    Kind("Txn, write", "KV/Txn", _same(compare=_EXISTS, success=[_put(KEY)])),
    Kind("Txn, read", "KV/Txn", _same(compare=_EXISTS, success=[_get(serializable=False)])),
    Kind("Txn, serializable", "KV/Txn", _same(success=[_get(serializable=True)])),
    Kind("Txn, only compare", "KV/Txn", _same(compare=_EXISTS)),
    Kind("Range", "KV/Range", _READ),
    Kind("Range, serializable", "KV/Range", _LOCAL_READ),
    Kind("RangeStream", "KV/RangeStream", _READ, _download),
    Kind("RangeStream, serializable", "KV/RangeStream", _LOCAL_READ, _download),
    Kind("Compact", "KV/Compact", _new_revision, only_one=True),
    Kind("Watch, one stream", "Watch/Watch", _WATCH, _one_stream),
    Kind("Watch, in turn", "Watch/Watch", _WATCH, _in_turn),
    Kind("Watch, own streams", "Watch/Watch", _WATCH, _own_streams),
    Kind("LeaseGrant", "Lease/LeaseGrant", _same(TTL=LEASE_SECONDS)),
    Kind("LeaseRevoke", "Lease/LeaseRevoke", _new_leases),
    Kind("LeaseTimeToLive", "Lease/LeaseTimeToLive", _own_lease),
    Kind("LeaseLeases", "Lease/LeaseLeases"),
    Kind("KeepAlive, one stream", "Lease/LeaseKeepAlive", _own_lease, _one_stream),
    Kind("KeepAlive, in turn", "Lease/LeaseKeepAlive", _own_lease, _in_turn),
    Kind("KeepAlive, own streams", "Lease/LeaseKeepAlive", _own_lease, _own_streams),
    Kind("Lock", "Lock/Lock", _free_names),
    Kind("Unlock", "Lock/Unlock", _existing_keys),
    Kind("Campaign", "Election/Campaign", _free_names),
    Kind("Proclaim", "Election/Proclaim", _won_elections),
    Kind("Leader", "Election/Leader", _won_election),
    Kind("Observe", "Election/Observe", _won_election, _first_response),
    Kind("Resign", "Election/Resign", _won_elections),
    Kind("Status", "Maintenance/Status"),
    Kind("Alarm", "Maintenance/Alarm"),
    Kind("Defragment", "Maintenance/Defragment", only_one=True),
    Kind("Hash", "Maintenance/Hash", only_one=True),
    Kind("HashKV", "Maintenance/HashKV", only_one=True),
    Kind("Snapshot", "Maintenance/Snapshot", send=_download, only_one=True),
    Kind("MemberList", "Cluster/MemberList", _same(linearizable=True)),
    Kind("MemberList, serializable", "Cluster/MemberList"),
    Kind("MemberUpdate", "Cluster/MemberUpdate", _unchanged_member, only_one=True),
    Kind("Health", "Health/Check"),
    Kind(
        "Authenticate", "Auth/Authenticate", _same(name="root", password=PASSWORD), needs_access_control=True
    ),
    Kind("AuthStatus", "Auth/AuthStatus"),
    Kind("UserList", "Auth/UserList"),
    Kind("RoleAdd", "Auth/RoleAdd", _new_roles),
    _denial("denied Put", "KV/Put", _same(key=KEY), _denied),
    _denial("denied Range", "KV/Range", _READ, _denied),
    _denial("denied Range, serializable", "KV/Range", _LOCAL_READ, _denied),
    _denial("denied Watch, one stream", "Watch/Watch", _WATCH, partial(_one_stream, denied=True)),
    _denial("denied Watch, in turn", "Watch/Watch", _WATCH, partial(_in_turn, denied=True)),
)
