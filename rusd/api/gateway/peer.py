"""The peer port's HTTP endpoints, which etcd members use to query each other.

rusd members use only ``/members``, ``/version``, ``/downgrade/enabled`` and ``/members/removed``, which etcd
doesn't have.  For everything else they use gRPC on the same port.  The other endpoints exist for tools.
Paths, status codes and messages match etcd's (``server/etcdserver/api/etcdhttp/peer.go``,
``lease/leasehttp/http.go`` and ``corrupt.go``).
"""

from collections.abc import Awaitable, Callable

from google.protobuf.message import DecodeError

from etcdpb import rpc_pb2, rusd_pb2
from rusd.api.gateway.routes import version_response
from rusd.api.responses import json_response, method_not_allowed, not_found, text_response
from rusd.api.services import errors
from rusd.api.services.remote import NotLeaderHereError
from rusd.base.go_json import read_struct
from rusd.member.peers.context import CALL_PREFIX, HTTP2_ADVICE
from rusd.member.peers.pacing import LogThrottle, Timing
from rusd.member.replica.configuration_changes import latest_members
from rusd.rpc.grpc import Call, StatusError
from rusd.rpc.net import HttpRequest, HttpResponse
from rusd.store.mvcc import MvccError
from rusd.store.state import Member
lazy from rusd.api.services import Context, Services

LEASE_REQUEST_BYTES = 64 * 1024
"""The maximum body size of a lease request."""

_ETCD_STREAMS = "/raft/stream/"
_PROMOTE = "/members/promote/"
_MAX_ID = 2**64 - 1

_NOT_PRIMARY = "not a primary lessor"
_LEASE_NOT_FOUND = "lease not found"
_LEASE_TIMEOUT = "waiting for node to catch up its applied index has timed out"

_PROMOTION_REFUSALS = {
    errors.MEMBER_NOT_FOUND.text: (404, "membership: ID not found"),
    errors.MEMBER_NOT_LEARNER.text: (412, "membership: can only promote a learner member"),
    errors.LEARNER_NOT_READY.text: (412, errors.LEARNER_NOT_READY.text),
}

_Handler = Callable[[HttpRequest], Awaitable[HttpResponse]]


class PeerRoutes:
    """The HTTP handler for a peer listener."""

    def __init__(self, context: Context, services: Services) -> None:
        self._machine = context.machine
        self._access = context.access
        self._replica = context.replica
        self._log = context.log
        self._now = context.clock.monotonic
        self._reports = LogThrottle(Timing().log_interval)
        self._cluster_id = f"{context.header.cluster_id:x}".encode()
        self._services = services
        self._routes: dict[str, tuple[str, _Handler]] = {
            "/members": ("GET", self._members),
            "/members/removed": ("GET", self._removed),
            "/members/hashkv": ("GET", self._hash_kv),
            "/downgrade/enabled": ("GET", self._downgrade_enabled),
            "/version": ("GET", self._version),
            "/leases": ("POST", self._renew),
            "/leases/internal": ("POST", self._time_to_live),
        }

    async def __call__(self, request: HttpRequest) -> HttpResponse:
        """Handle one HTTP request."""
        path = request.path
        route = ("POST", self._promote) if path.startswith(_PROMOTE) else self._routes.get(path)
        if route is None:
            self._report_stream(request)
            return not_found()
        method, handler = route
        if request.method != method:
            return method_not_allowed("" if path.startswith("/leases") else method)
        return await handler(request)

    def _report_stream(self, request: HttpRequest) -> None:
        """Warn if ``request`` is a peer stream that arrived through a proxy or from an etcd member.

        A proxy forwards either the gRPC call or the HTTP/2 preface, which looks like a ``PRI`` request.
        """
        is_stream = request.method == "PRI" or request.path.startswith((CALL_PREFIX, _ETCD_STREAMS))
        if is_stream and self._reports.permits(None, self._now()):
            self._log.warn(
                "rejected a peer",
                remote_addr=request.peer,
                request=f"{request.method} {request.path}"[:200],
                error=f"the peer speaks HTTP/1, not HTTP/2; {HTTP2_ADVICE}",
            )

    async def _version(self, _request: HttpRequest) -> HttpResponse:
        return version_response(self._machine.cluster_version)

    # -- members ---------------------------------------------------------------------------

    async def _members(self, _request: HttpRequest) -> HttpResponse:
        """Return the member list to a joining member.

        The list reflects a membership change even if this member doesn't know yet that it is committed.  The
        leader may have died right after answering the client, and the next election may need the new
        member's vote.
        """
        replica = self._replica
        # Right after a restart, the members are known only once the log has been applied.
        await replica.wait_applied()
        members = latest_members(replica.core.node, replica.applied_index, self._machine.members.all())
        return self._listing(members)

    async def _removed(self, _request: HttpRequest) -> HttpResponse:
        """List the ids of removed members, so that a joining member can detect a stale member list."""
        return json_response(self._machine.members.removed(), newline=True)

    async def _promote(self, request: HttpRequest) -> HttpResponse:
        """Promote a learner to a voter, which only the leader can do."""
        text = request.path.removeprefix(_PROMOTE)
        number = int(text) if text.isascii() and text.isdigit() and len(text) <= 20 else -1
        if not 0 <= number <= _MAX_ID:
            return self._with_cluster_id(text_response(404, f"member {text} not found in cluster"))
        call = Call(headers=request.headers)  # the token is in "authorization"
        try:
            if self._machine.auth.enabled:
                await self._access.verify(call)
            self._access.require_admin(call)
            await self._services.cluster.promote(number)
        except StatusError as error:
            self._log.warn("failed to promote a member", member_id=f"{number:x}", error=error.message)
            if error.message in _PROMOTION_REFUSALS:
                return self._with_cluster_id(text_response(*_PROMOTION_REFUSALS[error.message]))
            return self._with_cluster_id(json_response({"message": "Internal Server Error"}, status=500))
        return self._listing(self._machine.members.all())

    def _listing(self, members: list[Member]) -> HttpResponse:
        return self._with_cluster_id(json_response([_as_json(member) for member in members], newline=True))

    def _with_cluster_id(self, response: HttpResponse) -> HttpResponse:
        """Add the cluster id header to ``response``."""
        headers = [(b"X-Etcd-Cluster-ID", self._cluster_id), *response.headers]
        return HttpResponse(response.status, headers, response.body)

    # -- history, and versions ---------------------------------------------------------------

    async def _hash_kv(self, request: HttpRequest) -> HttpResponse:
        cluster = request.header(b"x-etcd-cluster-id")
        if cluster and cluster != self._cluster_id:
            return text_response(412, "cluster ID mismatch")
        try:
            revision = read_struct(request.body, {"revision": int}).get("revision", 0)
        except ValueError, TypeError:
            return text_response(400, "error unmarshalling request")
        try:
            current, result = await self._services.maintenance.history_hash(revision)
        except MvccError as error:
            return text_response(400, errors.from_state(error).message.removeprefix("etcdserver: "))
        response = {
            "header": {"revision": current},
            "hash": result.hash,
            "compact_revision": result.compact_revision,
            "hash_revision": result.hash_revision,
        }
        # Like etcd, leave out fields that are 0.
        return self._with_cluster_id(
            json_response({name: value for name, value in response.items() if value})
        )

    async def _downgrade_enabled(self, _request: HttpRequest) -> HttpResponse:
        try:
            enabled = await self._services.maintenance.downgrading.is_enabled()
        except StatusError as error:
            return self._with_cluster_id(text_response(500, f"failed linearized read: {error.message}"))
        headers = [(b"Content-Type", b"text/plain")]
        return self._with_cluster_id(HttpResponse(200, headers, b"true" if enabled else b"false"))

    # -- leases ------------------------------------------------------------------------------

    async def _renew(self, request: HttpRequest) -> HttpResponse:
        """Handle a lease renewal that a follower forwarded to the leader on behalf of a client."""
        if len(request.body) > LEASE_REQUEST_BYTES:
            return text_response(413, "request body too large")
        try:
            lease = rpc_pb2.LeaseKeepAliveRequest.FromString(request.body).ID
        except DecodeError:
            return text_response(400, "error unmarshalling request")
        try:
            ttl = await self._services.lease.renew_here(lease)
        except StatusError as error:
            return _lease_refusal(error, not_leader=400)
        if not ttl:
            return text_response(404, _LEASE_NOT_FOUND)
        return _protobuf(rpc_pb2.LeaseKeepAliveResponse(ID=lease, TTL=ttl).SerializeToString())

    async def _time_to_live(self, request: HttpRequest) -> HttpResponse:
        """Handle a lease time-to-live request that a follower forwarded on behalf of a client."""
        if len(request.body) > LEASE_REQUEST_BYTES:
            return text_response(413, "request body too large")
        try:
            asked = rusd_pb2.LeaseInternalRequest.FromString(request.body)
        except DecodeError:
            return text_response(400, "error unmarshalling request")
        if not asked.HasField("LeaseTimeToLiveRequest"):
            return text_response(400, "error unmarshalling request")
        try:
            found = await self._services.lease.time_to_live_here(asked.LeaseTimeToLiveRequest)
        except StatusError as error:
            return _lease_refusal(error, not_leader=500)
        response = rpc_pb2.LeaseTimeToLiveResponse.FromString(found)
        if response.TTL == -1 and not response.grantedTTL:
            return text_response(404, _LEASE_NOT_FOUND)
        response.header.SetInParent()
        return _protobuf(rusd_pb2.LeaseInternalResponse(LeaseTimeToLiveResponse=response).SerializeToString())


def _lease_refusal(error: StatusError, *, not_leader: int) -> HttpResponse:
    if isinstance(error, NotLeaderHereError) or error.message == errors.LEADER_CHANGED.text:
        return text_response(not_leader, _NOT_PRIMARY)
    if error.message == errors.APPLY_TIMEOUT.text:
        return text_response(408, _LEASE_TIMEOUT)
    return text_response(not_leader, error.message)


def _protobuf(body: bytes) -> HttpResponse:
    return HttpResponse(200, [(b"Content-Type", b"application/protobuf")], body)


def _as_json(member: Member) -> dict[str, object]:
    """Convert a member to etcd's JSON form, which omits some fields when they are empty."""
    entry: dict[str, object] = {"id": member.id, "peerURLs": member.peer_urls}
    if member.is_learner:
        entry["isLearner"] = True
    if member.name:
        entry["name"] = member.name
    if member.client_urls:
        entry["clientURLs"] = member.client_urls
    return entry
