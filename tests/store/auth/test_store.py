"""Users, roles and permissions: their size, and the work that changes and checks take."""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcdpb import rpc_pb2
from rusd.store.auth import permissions
from rusd.store.auth.errors import AuthError, PermissionDeniedError
from rusd.store.auth.store import AuthStore
from rusd.store.auth.tokens import Identity
from tests.support.work import without_collections


def add_user(auth: AuthStore, name: str, *roles: str) -> None:
    auth.add_user(rpc_pb2.AuthUserAddRequest(name=name))
    for role in roles:
        grant_role(auth, name, role)


def add_role(auth: AuthStore, name: str) -> None:
    auth.add_role(rpc_pb2.AuthRoleAddRequest(name=name))


def grant_role(auth: AuthStore, user: str, role: str) -> None:
    auth.grant_role(rpc_pb2.AuthUserGrantRoleRequest(user=user, role=role))


def grant(auth: AuthStore, role: str, key: bytes, range_end: bytes = b"") -> None:
    permission = {"permType": "READWRITE", "key": key, "range_end": range_end}
    auth.grant_permission(rpc_pb2.AuthRoleGrantPermissionRequest(name=role, perm=permission))


def revoke(auth: AuthStore, role: str, key: bytes) -> None:
    auth.revoke_permission(rpc_pb2.AuthRoleRevokePermissionRequest(role=role, key=key))


def may_read(auth: AuthStore, user: str, key: bytes, range_end: bytes = b"") -> bool:
    with suppress(PermissionDeniedError):
        auth.check_read(Identity(user, auth.revision), key, range_end)
        return True
    return False


def enabled_store() -> AuthStore:
    auth = AuthStore()
    add_user(auth, "root", "root")
    auth.enable(rpc_pb2.AuthEnableRequest())
    return auth


def crowded_store(count: int) -> AuthStore:
    """Return a store with many users, a user with many roles, and a role with many permissions."""
    auth = enabled_store()
    add_role(auth, "large")
    add_user(auth, "busy")
    for number in range(count):
        grant(auth, "large", b"key %d" % number)
        add_user(auth, f"user {number}", "large")
        add_role(auth, f"role {number}")
        grant_role(auth, "busy", f"role {number}")
    assert may_read(auth, "user 0", b"key 0")
    return auth


def lines_run(action: Callable[[], object]) -> int:
    """Return how many lines of Python ``action`` runs.  Each round of a loop counts."""
    count = 0

    def trace(*_event: Any) -> Any:
        nonlocal count
        count += 1
        return trace

    former = sys.gettrace()
    with without_collections():
        sys.settrace(trace)
        try:
            action()
        finally:
            sys.settrace(former)
    return count


def replace_a_permission(auth: AuthStore) -> None:
    revoke(auth, "large", b"key 1")
    grant(auth, "large", b"key 1")


def replace_a_role_of_a_user(auth: AuthStore) -> None:
    auth.revoke_role(rpc_pb2.AuthUserRevokeRoleRequest(name="busy", role="role 1"))
    grant_role(auth, "busy", "role 1")


def delete_a_role(auth: AuthStore) -> None:
    auth.delete_role(rpc_pb2.AuthRoleDeleteRequest(role="role 1"))


def read_after_a_change_for_others(auth: AuthStore) -> None:
    grant(auth, "role 1", b"key")
    assert may_read(auth, "user 0", b"key 0")


def read_with_the_roles_of_another_user(auth: AuthStore) -> None:
    assert may_read(auth, "user 1", b"key 0")


@pytest.mark.parametrize(
    "action",
    [
        replace_a_permission,
        replace_a_role_of_a_user,
        delete_a_role,
        read_after_a_change_for_others,
        read_with_the_roles_of_another_user,
    ],
)
def test_the_work_does_not_grow_with_the_store(action: Callable[[AuthStore], None]) -> None:
    small, large = crowded_store(30), crowded_store(300)
    assert lines_run(lambda: action(large)) == lines_run(lambda: action(small))
    large.check()


@pytest.mark.parametrize(
    ("key", "range_end", "is_permitted"),
    [
        (b"e", b"e", True),
        (b"e", b"d", True),
        (b"e", b"c", False),
        (b"c", b"a", True),
        (b"a", b"0", True),
        (b"d", b"c", False),
        (b"z", b"a", False),
    ],
)
def test_a_range_without_keys_gets_the_same_result_as_in_etcd(
    key: bytes, range_end: bytes, is_permitted: bool
) -> None:
    ranges = permissions.KeyRanges([(b"a", b"b"), (b"c", b"d"), (b"e", b"f")])
    assert ranges.contains(key, range_end) == is_permitted


USERS, ROLES, KEYS = ("u", "v"), ("r", "s", "root"), (b"a", b"b")

CHANGES: list[Callable[[AuthStore, str, str, bytes], None]] = [
    lambda auth, user, role, key: add_user(auth, user),
    lambda auth, user, role, key: auth.delete_user(rpc_pb2.AuthUserDeleteRequest(name=user)),
    lambda auth, user, role, key: auth.change_password(
        rpc_pb2.AuthUserChangePasswordRequest(name=user, hashedPassword="abcd" * len(role))
    ),
    lambda auth, user, role, key: grant_role(auth, user, role),
    lambda auth, user, role, key: auth.revoke_role(rpc_pb2.AuthUserRevokeRoleRequest(name=user, role=role)),
    lambda auth, user, role, key: add_role(auth, role),
    lambda auth, user, role, key: auth.delete_role(rpc_pb2.AuthRoleDeleteRequest(role=role)),
    lambda auth, user, role, key: grant(auth, role, key),
    lambda auth, user, role, key: revoke(auth, role, key),
]


@given(st.lists(st.tuples(*map(st.sampled_from, (CHANGES, USERS, ROLES, KEYS))), max_size=40))
def test_after_any_changes_size_and_rights_match_a_loaded_copy(changes: list[Any]) -> None:
    auth = enabled_store()
    for user, role, key in zip(USERS, ROLES, KEYS, strict=False):
        add_role(auth, role)
        grant(auth, role, key)
        add_user(auth, user, role)
    for change, *arguments in changes:
        with suppress(AuthError):
            change(auth, *arguments)
        auth.check()
        copy = AuthStore()
        copy.load(auth.state())
        assert (copy.state(), copy.bytes_in_use) == (auth.state(), auth.bytes_in_use)
        for user in USERS:
            assert [may_read(auth, user, key) for key in KEYS] == [may_read(copy, user, key) for key in KEYS]


@given(*[st.lists(st.tuples(*map(st.sampled_from, (CHANGES, USERS, ROLES, KEYS))), max_size=8)] * 2)
def test_no_other_changes_hide_that_access_control_was_disabled(known: list[Any], missed: list[Any]) -> None:
    auth, behind = enabled_store(), AuthStore()
    for role, key in zip(ROLES, KEYS, strict=False):
        add_role(auth, role)
        grant(auth, role, key)
    for user in USERS:
        add_user(auth, user, *ROLES)
    for changes in (known, missed):
        behind.load(auth.state())
        for change, *arguments in changes:
            with suppress(AuthError):
                change(auth, *arguments)
    auth.disable(rpc_pb2.AuthDisableRequest())
    auth.enable(rpc_pb2.AuthEnableRequest())
    assert "root" in behind.load(auth.state())
