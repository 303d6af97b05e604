# Generated from kubernetes.proto by generate.py; do not edit.
# ruff: noqa
# fmt: off
# mypy: disable-error-code="type-arg"
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Envelope(_message.Message):
    __slots__ = ("type", "object")
    class Type(_message.Message):
        __slots__ = ("apiVersion", "kind")
        APIVERSION_FIELD_NUMBER: _ClassVar[int]
        KIND_FIELD_NUMBER: _ClassVar[int]
        apiVersion: bytes
        kind: bytes
        def __init__(self, apiVersion: _Optional[bytes] = ..., kind: _Optional[bytes] = ...) -> None: ...
    TYPE_FIELD_NUMBER: _ClassVar[int]
    OBJECT_FIELD_NUMBER: _ClassVar[int]
    type: Envelope.Type
    object: Object
    def __init__(self, type: _Optional[_Union[Envelope.Type, _Mapping]] = ..., object: _Optional[_Union[Object, _Mapping]] = ...) -> None: ...

class Object(_message.Message):
    __slots__ = ("metadata", "second", "third")
    METADATA_FIELD_NUMBER: _ClassVar[int]
    SECOND_FIELD_NUMBER: _ClassVar[int]
    THIRD_FIELD_NUMBER: _ClassVar[int]
    metadata: Metadata
    second: _containers.RepeatedScalarFieldContainer[bytes]
    third: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, metadata: _Optional[_Union[Metadata, _Mapping]] = ..., second: _Optional[_Iterable[bytes]] = ..., third: _Optional[_Iterable[bytes]] = ...) -> None: ...

class Metadata(_message.Message):
    __slots__ = ("name", "generateName", "namespace", "uid", "resourceVersion", "generation", "creationTimestamp", "deletionTimestamp", "deletionGracePeriodSeconds", "labels", "annotations", "ownerReferences", "finalizers", "managedFields")
    class Owner(_message.Message):
        __slots__ = ("kind", "name", "uid")
        KIND_FIELD_NUMBER: _ClassVar[int]
        NAME_FIELD_NUMBER: _ClassVar[int]
        UID_FIELD_NUMBER: _ClassVar[int]
        kind: bytes
        name: bytes
        uid: bytes
        def __init__(self, kind: _Optional[bytes] = ..., name: _Optional[bytes] = ..., uid: _Optional[bytes] = ...) -> None: ...
    class Manager(_message.Message):
        __slots__ = ("manager",)
        MANAGER_FIELD_NUMBER: _ClassVar[int]
        manager: bytes
        def __init__(self, manager: _Optional[bytes] = ...) -> None: ...
    NAME_FIELD_NUMBER: _ClassVar[int]
    GENERATENAME_FIELD_NUMBER: _ClassVar[int]
    NAMESPACE_FIELD_NUMBER: _ClassVar[int]
    UID_FIELD_NUMBER: _ClassVar[int]
    RESOURCEVERSION_FIELD_NUMBER: _ClassVar[int]
    GENERATION_FIELD_NUMBER: _ClassVar[int]
    CREATIONTIMESTAMP_FIELD_NUMBER: _ClassVar[int]
    DELETIONTIMESTAMP_FIELD_NUMBER: _ClassVar[int]
    DELETIONGRACEPERIODSECONDS_FIELD_NUMBER: _ClassVar[int]
    LABELS_FIELD_NUMBER: _ClassVar[int]
    ANNOTATIONS_FIELD_NUMBER: _ClassVar[int]
    OWNERREFERENCES_FIELD_NUMBER: _ClassVar[int]
    FINALIZERS_FIELD_NUMBER: _ClassVar[int]
    MANAGEDFIELDS_FIELD_NUMBER: _ClassVar[int]
    name: bytes
    generateName: bytes
    namespace: bytes
    uid: bytes
    resourceVersion: bytes
    generation: int
    creationTimestamp: bytes
    deletionTimestamp: bytes
    deletionGracePeriodSeconds: int
    labels: _containers.RepeatedCompositeFieldContainer[Pair]
    annotations: _containers.RepeatedCompositeFieldContainer[Pair]
    ownerReferences: _containers.RepeatedCompositeFieldContainer[Metadata.Owner]
    finalizers: _containers.RepeatedScalarFieldContainer[bytes]
    managedFields: _containers.RepeatedCompositeFieldContainer[Metadata.Manager]
    def __init__(self, name: _Optional[bytes] = ..., generateName: _Optional[bytes] = ..., namespace: _Optional[bytes] = ..., uid: _Optional[bytes] = ..., resourceVersion: _Optional[bytes] = ..., generation: _Optional[int] = ..., creationTimestamp: _Optional[bytes] = ..., deletionTimestamp: _Optional[bytes] = ..., deletionGracePeriodSeconds: _Optional[int] = ..., labels: _Optional[_Iterable[_Union[Pair, _Mapping]]] = ..., annotations: _Optional[_Iterable[_Union[Pair, _Mapping]]] = ..., ownerReferences: _Optional[_Iterable[_Union[Metadata.Owner, _Mapping]]] = ..., finalizers: _Optional[_Iterable[bytes]] = ..., managedFields: _Optional[_Iterable[_Union[Metadata.Manager, _Mapping]]] = ...) -> None: ...

class Pair(_message.Message):
    __slots__ = ("key", "value")
    KEY_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    value: bytes
    def __init__(self, key: _Optional[bytes] = ..., value: _Optional[bytes] = ...) -> None: ...
