"""Maps each JSON gateway path to the gRPC method that it calls.

etcd's ``.proto`` files contain this table as annotations, but reading those requires an extra Google package.
"""

from collections.abc import Iterator

import attrs
from google.protobuf.message import Message

from etcdpb import rpc_pb2, v3election_pb2, v3lock_pb2
from etcdpb.reflection import message_class, streams_requests, streams_responses

_PATHS = {
    "/v3/kv/range": "KV/Range",
    "/v3/kv/put": "KV/Put",
    "/v3/kv/deleterange": "KV/DeleteRange",
    "/v3/kv/txn": "KV/Txn",
    "/v3/kv/compaction": "KV/Compact",
    "/v3/watch": "Watch/Watch",
    "/v3/lease/grant": "Lease/LeaseGrant",
    "/v3/lease/revoke": "Lease/LeaseRevoke",
    "/v3/kv/lease/revoke": "Lease/LeaseRevoke",
    "/v3/lease/keepalive": "Lease/LeaseKeepAlive",
    "/v3/lease/timetolive": "Lease/LeaseTimeToLive",
    "/v3/kv/lease/timetolive": "Lease/LeaseTimeToLive",
    "/v3/lease/leases": "Lease/LeaseLeases",
    "/v3/kv/lease/leases": "Lease/LeaseLeases",
    "/v3/cluster/member/add": "Cluster/MemberAdd",
    "/v3/cluster/member/remove": "Cluster/MemberRemove",
    "/v3/cluster/member/update": "Cluster/MemberUpdate",
    "/v3/cluster/member/list": "Cluster/MemberList",
    "/v3/cluster/member/promote": "Cluster/MemberPromote",
    "/v3/maintenance/alarm": "Maintenance/Alarm",
    "/v3/maintenance/status": "Maintenance/Status",
    "/v3/maintenance/defragment": "Maintenance/Defragment",
    "/v3/maintenance/hash": "Maintenance/Hash",
    "/v3/maintenance/hashkv": "Maintenance/HashKV",
    "/v3/maintenance/snapshot": "Maintenance/Snapshot",
    "/v3/maintenance/transfer-leadership": "Maintenance/MoveLeader",
    "/v3/maintenance/downgrade": "Maintenance/Downgrade",
    "/v3/auth/enable": "Auth/AuthEnable",
    "/v3/auth/disable": "Auth/AuthDisable",
    "/v3/auth/status": "Auth/AuthStatus",
    "/v3/auth/authenticate": "Auth/Authenticate",
    "/v3/auth/user/add": "Auth/UserAdd",
    "/v3/auth/user/get": "Auth/UserGet",
    "/v3/auth/user/list": "Auth/UserList",
    "/v3/auth/user/delete": "Auth/UserDelete",
    "/v3/auth/user/changepw": "Auth/UserChangePassword",
    "/v3/auth/user/grant": "Auth/UserGrantRole",
    "/v3/auth/user/revoke": "Auth/UserRevokeRole",
    "/v3/auth/role/add": "Auth/RoleAdd",
    "/v3/auth/role/get": "Auth/RoleGet",
    "/v3/auth/role/list": "Auth/RoleList",
    "/v3/auth/role/delete": "Auth/RoleDelete",
    "/v3/auth/role/grant": "Auth/RoleGrantPermission",
    "/v3/auth/role/revoke": "Auth/RoleRevokePermission",
    "/v3/lock/lock": "Lock/Lock",
    "/v3/lock/unlock": "Lock/Unlock",
    "/v3/election/campaign": "Election/Campaign",
    "/v3/election/proclaim": "Election/Proclaim",
    "/v3/election/leader": "Election/Leader",
    "/v3/election/observe": "Election/Observe",
    "/v3/election/resign": "Election/Resign",
}


@attrs.frozen
class Method:
    """A gRPC method.  ``takes_stream`` means client streaming, and ``is_stream`` means server streaming."""

    path: str
    request: type[Message]
    response: type[Message]
    takes_stream: bool
    is_stream: bool


def _methods() -> Iterator[tuple[str, Method]]:
    services = {
        service.name: service
        for module in (rpc_pb2, v3lock_pb2, v3election_pb2)
        for service in module.DESCRIPTOR.services_by_name.values()
    }
    for path, name in _PATHS.items():
        service_name, _, method_name = name.partition("/")
        service = services[service_name]
        method = service.methods_by_name[method_name]
        yield (
            path,
            Method(
                f"/{service.full_name}/{method_name}",
                message_class(method.input_type),
                message_class(method.output_type),
                streams_requests(method),
                streams_responses(method),
            ),
        )


METHODS = dict(_methods())
"""Maps each HTTP path to its gRPC method."""
