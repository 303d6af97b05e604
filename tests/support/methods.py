"""All gRPC methods of a server, by names such as ``"KV/Put"``."""

import attrs
from google.protobuf.message import Message

from etcdpb import health_pb2, rpc_pb2, v3election_pb2, v3lock_pb2
from etcdpb.reflection import message_class


@attrs.frozen
class Method:
    """The path of a method and its two message classes."""

    path: str
    request: type[Message]
    response: type[Message]


METHODS = {
    f"{service.name}/{method.name}": Method(
        f"/{service.full_name}/{method.name}",
        message_class(method.input_type),
        message_class(method.output_type),
    )
    for module in (rpc_pb2, v3lock_pb2, v3election_pb2, health_pb2)
    for service in module.DESCRIPTOR.services_by_name.values()
    for method in service.methods
}
