# Generated from etcd_log.proto by generate.py; do not edit.
# ruff: noqa
# fmt: off
# mypy: disable-error-code="type-arg"
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Record(_message.Message):
    __slots__ = ("type", "checksum", "data")
    TYPE_FIELD_NUMBER: _ClassVar[int]
    CHECKSUM_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    type: int
    checksum: int
    data: bytes
    def __init__(self, type: _Optional[int] = ..., checksum: _Optional[int] = ..., data: _Optional[bytes] = ...) -> None: ...

class Metadata(_message.Message):
    __slots__ = ("member_id", "cluster_id")
    MEMBER_ID_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    member_id: int
    cluster_id: int
    def __init__(self, member_id: _Optional[int] = ..., cluster_id: _Optional[int] = ...) -> None: ...

class Entry(_message.Message):
    __slots__ = ("type", "term", "index", "data")
    TYPE_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    type: int
    term: int
    index: int
    data: bytes
    def __init__(self, type: _Optional[int] = ..., term: _Optional[int] = ..., index: _Optional[int] = ..., data: _Optional[bytes] = ...) -> None: ...

class HardState(_message.Message):
    __slots__ = ("term", "vote", "commit")
    TERM_FIELD_NUMBER: _ClassVar[int]
    VOTE_FIELD_NUMBER: _ClassVar[int]
    COMMIT_FIELD_NUMBER: _ClassVar[int]
    term: int
    vote: int
    commit: int
    def __init__(self, term: _Optional[int] = ..., vote: _Optional[int] = ..., commit: _Optional[int] = ...) -> None: ...

class SnapshotMarker(_message.Message):
    __slots__ = ("index", "term", "configuration")
    class Configuration(_message.Message):
        __slots__ = ("voters",)
        VOTERS_FIELD_NUMBER: _ClassVar[int]
        voters: _containers.RepeatedScalarFieldContainer[int]
        def __init__(self, voters: _Optional[_Iterable[int]] = ...) -> None: ...
    INDEX_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    CONFIGURATION_FIELD_NUMBER: _ClassVar[int]
    index: int
    term: int
    configuration: SnapshotMarker.Configuration
    def __init__(self, index: _Optional[int] = ..., term: _Optional[int] = ..., configuration: _Optional[_Union[SnapshotMarker.Configuration, _Mapping]] = ...) -> None: ...

class MembershipChange(_message.Message):
    __slots__ = ("type", "member_id", "context")
    TYPE_FIELD_NUMBER: _ClassVar[int]
    MEMBER_ID_FIELD_NUMBER: _ClassVar[int]
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    type: int
    member_id: int
    context: bytes
    def __init__(self, type: _Optional[int] = ..., member_id: _Optional[int] = ..., context: _Optional[bytes] = ...) -> None: ...

class V2Request(_message.Message):
    __slots__ = ("method", "path")
    METHOD_FIELD_NUMBER: _ClassVar[int]
    PATH_FIELD_NUMBER: _ClassVar[int]
    method: bytes
    path: bytes
    def __init__(self, method: _Optional[bytes] = ..., path: _Optional[bytes] = ...) -> None: ...

class Request(_message.Message):
    __slots__ = ("header", "put", "delete_range", "txn", "compact", "lease_grant", "lease_revoke", "alarm", "auth_enable", "auth_disable", "user_add", "user_delete", "user_change_password", "user_grant_role", "user_revoke_role", "role_add", "role_delete", "role_grant_permission", "role_revoke_permission", "range", "lease_checkpoint", "authenticate", "auth_status", "user_get", "user_list", "role_list", "role_get", "cluster_version", "member_attributes")
    class Header(_message.Message):
        __slots__ = ("user", "auth_revision")
        USER_FIELD_NUMBER: _ClassVar[int]
        AUTH_REVISION_FIELD_NUMBER: _ClassVar[int]
        user: bytes
        auth_revision: int
        def __init__(self, user: _Optional[bytes] = ..., auth_revision: _Optional[int] = ...) -> None: ...
    HEADER_FIELD_NUMBER: _ClassVar[int]
    PUT_FIELD_NUMBER: _ClassVar[int]
    DELETE_RANGE_FIELD_NUMBER: _ClassVar[int]
    TXN_FIELD_NUMBER: _ClassVar[int]
    COMPACT_FIELD_NUMBER: _ClassVar[int]
    LEASE_GRANT_FIELD_NUMBER: _ClassVar[int]
    LEASE_REVOKE_FIELD_NUMBER: _ClassVar[int]
    ALARM_FIELD_NUMBER: _ClassVar[int]
    AUTH_ENABLE_FIELD_NUMBER: _ClassVar[int]
    AUTH_DISABLE_FIELD_NUMBER: _ClassVar[int]
    USER_ADD_FIELD_NUMBER: _ClassVar[int]
    USER_DELETE_FIELD_NUMBER: _ClassVar[int]
    USER_CHANGE_PASSWORD_FIELD_NUMBER: _ClassVar[int]
    USER_GRANT_ROLE_FIELD_NUMBER: _ClassVar[int]
    USER_REVOKE_ROLE_FIELD_NUMBER: _ClassVar[int]
    ROLE_ADD_FIELD_NUMBER: _ClassVar[int]
    ROLE_DELETE_FIELD_NUMBER: _ClassVar[int]
    ROLE_GRANT_PERMISSION_FIELD_NUMBER: _ClassVar[int]
    ROLE_REVOKE_PERMISSION_FIELD_NUMBER: _ClassVar[int]
    RANGE_FIELD_NUMBER: _ClassVar[int]
    LEASE_CHECKPOINT_FIELD_NUMBER: _ClassVar[int]
    AUTHENTICATE_FIELD_NUMBER: _ClassVar[int]
    AUTH_STATUS_FIELD_NUMBER: _ClassVar[int]
    USER_GET_FIELD_NUMBER: _ClassVar[int]
    USER_LIST_FIELD_NUMBER: _ClassVar[int]
    ROLE_LIST_FIELD_NUMBER: _ClassVar[int]
    ROLE_GET_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_VERSION_FIELD_NUMBER: _ClassVar[int]
    MEMBER_ATTRIBUTES_FIELD_NUMBER: _ClassVar[int]
    header: Request.Header
    put: bytes
    delete_range: bytes
    txn: bytes
    compact: bytes
    lease_grant: bytes
    lease_revoke: bytes
    alarm: bytes
    auth_enable: bytes
    auth_disable: bytes
    user_add: bytes
    user_delete: bytes
    user_change_password: bytes
    user_grant_role: bytes
    user_revoke_role: bytes
    role_add: bytes
    role_delete: bytes
    role_grant_permission: bytes
    role_revoke_permission: bytes
    range: bytes
    lease_checkpoint: bytes
    authenticate: bytes
    auth_status: bytes
    user_get: bytes
    user_list: bytes
    role_list: bytes
    role_get: bytes
    cluster_version: bytes
    member_attributes: bytes
    def __init__(self, header: _Optional[_Union[Request.Header, _Mapping]] = ..., put: _Optional[bytes] = ..., delete_range: _Optional[bytes] = ..., txn: _Optional[bytes] = ..., compact: _Optional[bytes] = ..., lease_grant: _Optional[bytes] = ..., lease_revoke: _Optional[bytes] = ..., alarm: _Optional[bytes] = ..., auth_enable: _Optional[bytes] = ..., auth_disable: _Optional[bytes] = ..., user_add: _Optional[bytes] = ..., user_delete: _Optional[bytes] = ..., user_change_password: _Optional[bytes] = ..., user_grant_role: _Optional[bytes] = ..., user_revoke_role: _Optional[bytes] = ..., role_add: _Optional[bytes] = ..., role_delete: _Optional[bytes] = ..., role_grant_permission: _Optional[bytes] = ..., role_revoke_permission: _Optional[bytes] = ..., range: _Optional[bytes] = ..., lease_checkpoint: _Optional[bytes] = ..., authenticate: _Optional[bytes] = ..., auth_status: _Optional[bytes] = ..., user_get: _Optional[bytes] = ..., user_list: _Optional[bytes] = ..., role_list: _Optional[bytes] = ..., role_get: _Optional[bytes] = ..., cluster_version: _Optional[bytes] = ..., member_attributes: _Optional[bytes] = ...) -> None: ...

class SnapshotFile(_message.Message):
    __slots__ = ("snapshot",)
    class Snapshot(_message.Message):
        __slots__ = ("data",)
        DATA_FIELD_NUMBER: _ClassVar[int]
        data: bytes
        def __init__(self, data: _Optional[bytes] = ...) -> None: ...
    SNAPSHOT_FIELD_NUMBER: _ClassVar[int]
    snapshot: SnapshotFile.Snapshot
    def __init__(self, snapshot: _Optional[_Union[SnapshotFile.Snapshot, _Mapping]] = ...) -> None: ...
