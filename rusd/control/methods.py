"""etcd's gRPC methods, keyed by the names that tests use."""

from collections.abc import Mapping

from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.message import Message

from etcdpb import health_pb2, rpc_pb2, v3election_pb2, v3lock_pb2
from etcdpb.reflection import message_class, streams_requests, streams_responses

METHODS: Mapping[str, MethodDescriptor] = {
    f"{service.name}/{method.name}": method
    for module in (rpc_pb2, v3lock_pb2, v3election_pb2, health_pb2)
    for service in module.DESCRIPTOR.services_by_name.values()
    for method in service.methods
}
"""All method descriptors, keyed by names such as ``KV/Put``."""

WATCH = "Watch/Watch"
RENEWAL = "Lease/LeaseKeepAlive"
TIME_TO_LIVE = "Lease/LeaseTimeToLive"
LOGIN = "Auth/Authenticate"
RANGE_STREAM = "KV/RangeStream"
OBSERVE = "Election/Observe"

RANGES = frozenset(("KV/Range", RANGE_STREAM))
"""The methods that read a range of keys.  They take the same request and return the same data."""

QUEUEING = frozenset(("Lock/Lock", "Election/Campaign"))
"""The unary methods that can block while waiting for other clients."""


def is_stream(name: str) -> bool:
    """Return whether a method streams its requests or its responses."""
    method = METHODS[name]
    return streams_requests(method) or streams_responses(method)


def has_one_response(name: str) -> bool:
    """Return whether a method has a single response.  The chunks of a streamed range count as one."""
    return name == RANGE_STREAM or not is_stream(name)


def path_of(name: str) -> str:
    """Return the path of a method, for example ``/etcdserverpb.KV/Put`` for ``KV/Put``."""
    return f"/{METHODS[name].containing_service.full_name}/{METHODS[name].name}"


def request_type(name: str) -> type[Message]:
    """Return a method's request type."""
    return message_class(METHODS[name].input_type)


def response_type(name: str) -> type[Message]:
    """Return a method's response type."""
    return message_class(METHODS[name].output_type)
