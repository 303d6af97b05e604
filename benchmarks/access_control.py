"""The cost of access control: the same calls with a token, while it is disabled and while it is enabled."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractAsyncContextManager, contextmanager
from functools import partial

import trio
from google.protobuf.message import Message

from benchmarks.bench import Bench, Part, rate
from benchmarks.calls import GET_KEYS, VALUE_BYTES
from benchmarks.feature_cost import compare_rates
from benchmarks.generator import Flag
from benchmarks.readings import Better, Reading
from benchmarks.servers import Server, Subject
from chaos.client import Silence
from etcdpb import auth_pb2, rpc_pb2
from rusd.environment import real_environment
from rusd.logs import make_logger
from rusd.net.client import Client, connect

TABLE = "Calls of a user with a token, while access control is enabled and disabled"
CALL_SECONDS = 30.0
USER, PASSWORD, ROLE = "benchmark", "secret", "user of some prefixes"
PREFIXES = ("get/", "probe/", "put/")


def measure_access(bench: Bench, subject: Subject) -> Iterator[Reading]:
    """PUTs and GETs of a user whose role has permissions for three prefixes."""
    with bench.server(subject) as server:
        bench.generator.start(server)
        bench.generator.fill(server, GET_KEYS, prefix="get/", value=VALUE_BYTES)
        trio.run(_add_users, server)
        for row, with_checks, without in compare_rates(bench, server, partial(_switch, server)):
            yield rate(TABLE, row, "enabled", with_checks)
            yield rate(TABLE, row, "disabled", without)
            yield Reading(TABLE, row, "enabled / disabled", "", Better.HIGHER, with_checks / without)


@contextmanager
def _switch(server: Server, enabled: bool) -> Iterator[dict[str, Flag]]:
    """Provide a token for one run.  Access control is disabled before and afterwards."""
    token = trio.run(_enable, server)
    if not enabled:  # only now, so that a login comes before each run
        trio.run(_disable, server)
    yield {"header": f"token:{token}"}  # the server ignores it while access control is disabled
    if enabled:
        trio.run(_disable, server)


async def _add_users(server: Server) -> None:
    """Add root, and a user with few rights."""
    grants = [
        rpc_pb2.AuthRoleGrantPermissionRequest(
            name=ROLE,
            perm=auth_pb2.Permission(
                permType=auth_pb2.Permission.READWRITE,
                key=prefix.encode(),
                range_end=prefix[:-1].encode() + b"0",
            ),
        )
        for prefix in PREFIXES
    ]
    async with _connect(server) as client:
        for name in ("root", USER):
            await _call(client, "UserAdd", rpc_pb2.AuthUserAddRequest(name=name, password=PASSWORD))
        await _call(client, "RoleAdd", rpc_pb2.AuthRoleAddRequest(name=ROLE))
        for grant in grants:
            await _call(client, "RoleGrantPermission", grant)
        for user, role in (("root", "root"), (USER, ROLE)):
            await _call(client, "UserGrantRole", rpc_pb2.AuthUserGrantRoleRequest(user=user, role=role))


async def _enable(server: Server) -> str:
    """Enable access control, and return a token of the user with few rights."""
    async with _connect(server) as client:
        await _call(client, "AuthEnable", rpc_pb2.AuthEnableRequest())
        return await _authenticate(client, USER)


async def _disable(server: Server) -> None:
    async with _connect(server) as client:
        token = await _authenticate(client, "root")
        await _call(client, "AuthDisable", rpc_pb2.AuthDisableRequest(), token)


async def _authenticate(client: Client, user: str) -> str:
    answer = await _call(client, "Authenticate", rpc_pb2.AuthenticateRequest(name=user, password=PASSWORD))
    return rpc_pb2.AuthenticateResponse.FromString(answer).token


def _connect(server: Server) -> AbstractAsyncContextManager[Client]:
    environment = real_environment(log_sink=Silence())
    return connect(environment, "127.0.0.1", server.port, make_logger(Silence(), environment.clock))


async def _call(client: Client, method: str, request: Message, token: str = "") -> bytes:
    metadata = [("token", token.encode())] if token else []
    path = f"/etcdserverpb.Auth/{method}"
    return await client.unary(path, request.SerializeToString(), metadata, CALL_SECONDS)


PARTS = (Part("access", "PUT and GET, with and without access control", measure_access),)
