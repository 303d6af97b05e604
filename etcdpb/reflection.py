"""Reads descriptors in a way that works across protobuf releases.

rusd runs on protobuf 3.20 to 7, so that installing it leaves the protobuf of the program under test alone.
"""

from collections.abc import Callable
from functools import cache
from operator import attrgetter
from typing import Any

from google.protobuf.descriptor import Descriptor, FieldDescriptor, MethodDescriptor
from google.protobuf.message import Message
lazy from google.protobuf.descriptor_pb2 import FileDescriptorProto  # for protobuf 4.21

from etcdpb import _pool, kv_pb2

__all__ = ["is_repeated", "message_class", "streams_requests", "streams_responses"]


def message_class(descriptor: Descriptor) -> type[Message]:
    """Return the class of one of etcdpb's messages.  Protobuf has ``GetMessageClass`` only from 4.22 on."""
    return _pool.CLASSES[descriptor.full_name]


def streams_requests(method: MethodDescriptor) -> bool:
    """Return whether the client of a method sends a stream."""
    return bool(_definition(method).client_streaming)


def streams_responses(method: MethodDescriptor) -> bool:
    """Return whether the server answers a method with a stream."""
    return bool(_definition(method).server_streaming)


@cache
def _definition(method: MethodDescriptor) -> Any:
    if hasattr(method, "client_streaming"):
        return method
    service = method.containing_service
    return (
        FileDescriptorProto.FromString(service.file.serialized_pb).service[service.index].method[method.index]
    )


def _has_label_repeated(field: FieldDescriptor) -> bool:
    return bool(field.label == FieldDescriptor.LABEL_REPEATED)  # type: ignore[attr-defined]


is_repeated: Callable[[FieldDescriptor], bool] = (
    attrgetter("is_repeated")
    if hasattr(kv_pb2.KeyValue.DESCRIPTOR.fields[0], "is_repeated")
    else _has_label_repeated
)
"""Return whether a field is a list or a map.  Protobuf 6.31 replaced ``label`` with ``is_repeated``."""
