"""The cost of access control: the same calls with a token, to a server with it enabled and one without."""

from collections.abc import Iterator, Sequence
from contextlib import AbstractAsyncContextManager

import trio
from google.protobuf.message import Message

from benchmarks.bench import Bench, Part, rate
from benchmarks.calls import GET_KEYS, VALUE_BYTES
from benchmarks.feature_cost import Side, compare_rates
from benchmarks.generator import Flag
from benchmarks.readings import Better, Reading
from benchmarks.servers import Server, Subject
from chaos.clients.client import Silence
from etcdpb import auth_pb2, rpc_pb2
from rusd.base.logs import make_logger
from rusd.environment import real_environment
from rusd.rpc.net.client import Client, connect

TABLE = "Calls of a user with a token, while access control is enabled and disabled"
CALL_SECONDS = 30.0
USER, PASSWORD, ROLE = "benchmark", "secret", "user of some prefixes"
PREFIXES = ("get/", "probe/", "put/")


def measure_access(bench: Bench, subject: Subject) -> Iterator[Reading]:
    """PUTs and GETs of a user whose role has permissions for three prefixes."""
    with bench.server(subject) as guarded, bench.server(subject) as unguarded:
        for server in (guarded, unguarded):
            bench.generator.start(server)
            bench.generator.fill(server, GET_KEYS, prefix="get/", value=VALUE_BYTES)
        trio.run(enable_access_control, guarded, PREFIXES)
        # The other server gets the same token, and ignores it.
        flags: dict[str, Flag] = {"header": f"token:{trio.run(log_in, guarded, USER)}"}
        for found in compare_rates(bench, Side(guarded, flags), Side(unguarded, flags)):
            yield rate(TABLE, found.row, "enabled", found.rate_with)
            yield rate(TABLE, found.row, "disabled", found.rate_without)
            yield Reading(TABLE, found.row, "enabled / disabled", "", Better.HIGHER, found.ratio)


async def enable_access_control(server: Server, prefixes: Sequence[str]) -> None:
    """Add root, and a user who may use ``prefixes``.  Then enable access control."""
    grants = [
        rpc_pb2.AuthRoleGrantPermissionRequest(
            name=ROLE,
            perm=auth_pb2.Permission(
                permType=auth_pb2.Permission.READWRITE,
                key=prefix.encode(),
                range_end=prefix[:-1].encode() + b"0",
            ),
        )
        for prefix in prefixes
    ]
    async with _connect(server) as client:
        for name in ("root", USER):
            await _call(client, "UserAdd", rpc_pb2.AuthUserAddRequest(name=name, password=PASSWORD))
        await _call(client, "RoleAdd", rpc_pb2.AuthRoleAddRequest(name=ROLE))
        for grant in grants:
            await _call(client, "RoleGrantPermission", grant)
        for user, role in (("root", "root"), (USER, ROLE)):
            await _call(client, "UserGrantRole", rpc_pb2.AuthUserGrantRoleRequest(user=user, role=role))
        await _call(client, "AuthEnable", rpc_pb2.AuthEnableRequest())


async def log_in(server: Server, user: str) -> str:
    """Return a token for ``user``."""
    async with _connect(server) as client:
        login = rpc_pb2.AuthenticateRequest(name=user, password=PASSWORD)
        return rpc_pb2.AuthenticateResponse.FromString(await _call(client, "Authenticate", login)).token


def _connect(server: Server) -> AbstractAsyncContextManager[Client]:
    environment = real_environment(log_sink=Silence())
    return connect(environment, "127.0.0.1", server.port, make_logger(Silence(), environment.clock))


async def _call(client: Client, method: str, request: Message) -> bytes:
    path = f"/etcdserverpb.Auth/{method}"
    return await client.unary(path, request.SerializeToString(), timeout=CALL_SECONDS)


PARTS = (Part("access", "PUT and GET, with and without access control", measure_access),)
