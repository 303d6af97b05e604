"""HTTP routing for the client port."""

from collections.abc import Callable, Sequence
from importlib import import_module

import attrs

from rusd.api.gateway.clean_paths import CleanPaths
from rusd.api.gateway.debug import debug_vars
from rusd.api.responses import json_response, method_not_allowed
from rusd.rpc.net import HttpHandler, HttpRequest, HttpResponse
from rusd.rpc.net.http import WebSocketResponse
from rusd.version import ETCD_VERSION, storage_version
lazy from rusd.api.gateway.internal_calls import InternalCalls
lazy from rusd.api.gateway.json_gateway import JsonGateway
lazy from rusd.base.tasks.long_work import LongWork
lazy from rusd.environment import Threads
lazy from rusd.member.replica import Replica

MAX_VALUES = 100_000
"""The maximum number of JSON values in a request body, unless the request limits are raised.

Each value takes about 10 µs to parse, and a 4 MiB body could contain a million of them.  The largest
transaction allowed by default has 5,120 operations, with up to 16 values each.
"""

VALUE_BYTES = 10
"""The bytes added to the body size limit for each allowed JSON value, to cover field names and punctuation.

A small allowance is enough, because few requests come close to the maximum number of values.
"""

OPEN_BODY_PATHS = frozenset(
    f"/{version}/{path}" for version in ("v3", "v3beta") for path in ("watch", "lease/keepalive")
)
"""The methods that take a stream of requests."""


class Routes:
    """The HTTP handler for a client listener.

    ``cluster_version`` returns the version that the members agreed on, or "" if they haven't agreed yet.
    ``gateway`` is the JSON gateway, or ``None`` with ``--enable-grpc-gateway=false``.  ``command_line`` is
    shown at ``/debug/vars``.
    """

    def __init__(
        self,
        metrics: HttpHandler,
        replica: Replica,
        cluster_version: Callable[[], str],
        gateway: HttpHandler | None,
        command_line: Sequence[str],
    ) -> None:
        self._metrics = metrics
        self._replica = replica
        self._cluster_version = cluster_version
        self._gateway = gateway
        self._command_line = command_line
        self._clean_paths = CleanPaths(self._route, folders=() if gateway is None else ("/v3",))

    async def __call__(self, request: HttpRequest) -> HttpResponse | WebSocketResponse:
        """Handle one HTTP request."""
        if self._gateway is not None and request.path.startswith("/v3beta/"):  # from etcd 3.3, still in use
            request = attrs.evolve(request, target="/v3/" + request.target.removeprefix("/v3beta/"))
        return await self._clean_paths(request)

    async def _route(self, request: HttpRequest) -> HttpResponse | WebSocketResponse:
        if self._gateway is not None and request.path.startswith("/v3/"):
            return await self._gateway(request)
        if request.path == "/debug/vars":
            return debug_vars(request, self._replica, self._command_line)
        if request.path != "/version":
            return await self._metrics(request)
        if request.method != "GET":
            return method_not_allowed("GET")
        return version_response(self._cluster_version())


class GatewayOnDemand:
    """An HTTP handler that creates a :class:`~rusd.api.gateway.json_gateway.JsonGateway` on first use.

    Most servers never need the gateway, and its modules use a megabyte.  Takes the same arguments as
    ``JsonGateway``.
    """

    def __init__(
        self, calls: InternalCalls, work: LongWork, threads: Threads, max_values: int = MAX_VALUES
    ) -> None:
        self._parts = calls, work, threads, max_values
        self._gateway: HttpHandler | None = None

    async def __call__(self, request: HttpRequest) -> HttpResponse | WebSocketResponse:
        """Handle one HTTP request."""
        if self._gateway is None:
            _, _, threads, _ = self._parts
            # The import would block the event loop for too long.
            await threads.run(import_module, "rusd.api.gateway.json_gateway")
            self._gateway = self._gateway or JsonGateway(*self._parts)
        return await self._gateway(request)


def version_response(cluster_version: str) -> HttpResponse:
    """Return the response to ``/version``; ``cluster_version`` is "" until the members agree on one."""
    body = {
        "etcdserver": ETCD_VERSION,
        "etcdcluster": cluster_version or "not_decided",
        "storage": storage_version(cluster_version) or "unknown",
    }
    return json_response(body)
