"""Users, roles and permissions: what they allow, how they change, their size, and the work that they take."""

import base64
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcdpb import rpc_pb2, rusd_pb2
from rusd.store.auth import errors, permissions
from rusd.store.auth.errors import AuthError, PermissionDeniedError
from rusd.store.auth.permissions import READ, READWRITE, WRITE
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


def grant(auth: AuthStore, role: str, key: bytes, range_end: bytes = b"", kind: int = READWRITE) -> None:
    permission = {"permType": kind, "key": key, "range_end": range_end}
    auth.grant_permission(rpc_pb2.AuthRoleGrantPermissionRequest(name=role, perm=permission))


def revoke(auth: AuthStore, role: str, key: bytes, range_end: bytes = b"") -> None:
    auth.revoke_permission(rpc_pb2.AuthRoleRevokePermissionRequest(role=role, key=key, range_end=range_end))


def revoke_role(auth: AuthStore, user: str, role: str) -> None:
    auth.revoke_role(rpc_pb2.AuthUserRevokeRoleRequest(name=user, role=role))


def delete_user(auth: AuthStore, name: str) -> None:
    auth.delete_user(rpc_pb2.AuthUserDeleteRequest(name=name))


def delete_role(auth: AuthStore, name: str) -> None:
    auth.delete_role(rpc_pb2.AuthRoleDeleteRequest(role=name))


def change_password(auth: AuthStore, name: str, hashed: bytes) -> None:
    text = base64.b64encode(hashed).decode()
    auth.change_password(rpc_pb2.AuthUserChangePasswordRequest(name=name, hashedPassword=text))


def enable(auth: AuthStore) -> None:
    auth.enable(rpc_pb2.AuthEnableRequest())


def disable(auth: AuthStore) -> None:
    auth.disable(rpc_pb2.AuthDisableRequest())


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


# -- each change, and each check ----------------------------------------------------------------

Change = tuple[Any, ...]
"""A function, and its arguments after the store."""


def small_store() -> AuthStore:
    """Return a store in which "u" and "w" may read the key "a", and "v" may read "a" and "b"."""
    auth = enabled_store()
    for role, key in (("r", b"a"), ("s", b"b")):
        add_role(auth, role)
        grant(auth, role, key)
    add_user(auth, "u", "r")
    add_user(auth, "v", "r", "s")
    add_user(auth, "w", "r")
    return auth


def make(auth: AuthStore, *changes: Change) -> None:
    for function, *arguments in changes:
        function(auth, *arguments)


def copy_of(auth: AuthStore) -> AuthStore:
    copy = AuthStore()
    assert copy.load(auth.state()) == []
    return copy


def readable(auth: AuthStore) -> str:
    """Return the keys that "u", "v" and "w" may read.  That also caches their permissions."""
    return ",".join("".join(key for key in "abc" if may_read(auth, user, key.encode())) for user in "uvw")


def error_of(function: Callable[..., object], *arguments: object) -> type[AuthError] | None:
    try:
        function(*arguments)
    except AuthError as error:
        return type(error)
    return None


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ([(grant, "r", b"c")], "ac,abc,ac"),
        ([(grant, "s", b"c")], "a,abc,a"),
        ([(grant, "r", b"a", b"", WRITE)], ",b,"),
        ([(revoke, "r", b"a")], ",b,"),
        ([(revoke, "s", b"b")], "a,a,a"),
        ([(grant_role, "u", "s")], "ab,ab,a"),
        ([(grant_role, "u", "root")], "abc,ab,a"),
        ([(grant_role, "u", "root"), (revoke_role, "u", "root")], "a,ab,a"),
        ([(revoke_role, "u", "r")], ",ab,a"),
        ([(revoke_role, "u", "r"), (delete_role, "r")], ",b,"),
        ([(delete_role, "r")], ",b,"),
        ([(delete_role, "r"), (add_role, "r"), (grant, "r", b"c"), (grant_role, "u", "r")], "c,b,"),
        ([(add_role, "t"), (delete_role, "t")], "a,ab,a"),
        ([(delete_user, "v"), (delete_role, "s")], "a,,a"),
        ([(delete_user, "u"), (add_user, "u")], ",ab,a"),
        ([(change_password, "u", b"long hash"), (change_password, "u", b"hash")], "a,ab,a"),
    ],
)
@pytest.mark.parametrize("make_store", [small_store, lambda: copy_of(small_store())], ids=["built", "loaded"])
def test_a_change_takes_effect_at_once_and_also_through_a_snapshot(
    make_store: Callable[[], AuthStore], changes: list[Change], expected: str
) -> None:
    auth, behind = make_store(), make_store()
    assert readable(auth) == readable(behind) == "a,ab,a"
    for change in changes:
        revision, version = auth.revision, auth.version
        make(auth, change)
        assert auth.revision == revision + 1
        assert auth.version > version
        assert readable(auth) == readable(copy_of(auth))
        auth.check()
    behind.load(auth.state())
    assert readable(auth) == readable(behind) == expected
    assert (behind.state(), behind.bytes_in_use) == (auth.state(), auth.bytes_in_use)
    behind.check()


NOT_BASE64 = {"hashedPassword": "ab*cd"}


@pytest.mark.parametrize(
    ("change", "error"),
    [
        ((add_user, ""), errors.UserNameMissingError),
        ((add_user, "u"), errors.UserExistsError),
        ((AuthStore.add_user, rpc_pb2.AuthUserAddRequest(name="x", **NOT_BASE64)), errors.NoPasswordError),
        ((delete_user, "x"), errors.UserNotFoundError),
        ((delete_user, "root"), errors.InvalidChangeError),
        ((change_password, "x", b""), errors.UserNotFoundError),
        ((grant_role, "x", "r"), errors.UserNotFoundError),
        ((grant_role, "u", "a"), errors.RoleNotFoundError),
        ((grant_role, "u", "x"), errors.RoleNotFoundError),
        ((grant_role, "u", "r"), None),
        ((revoke_role, "x", "r"), errors.UserNotFoundError),
        ((revoke_role, "u", "s"), errors.RoleNotGrantedError),
        ((revoke_role, "root", "root"), errors.InvalidChangeError),
        ((add_role, ""), errors.RoleNameMissingError),
        ((add_role, "r"), errors.RoleExistsError),
        ((delete_role, "x"), errors.RoleNotFoundError),
        ((delete_role, "root"), errors.InvalidChangeError),
        ((grant, "x", b"a"), errors.RoleNotFoundError),
        ((grant, "r", b""), errors.InvalidChangeError),
        ((grant, "r", b"b", b"a"), errors.InvalidChangeError),
        (
            (AuthStore.grant_permission, rpc_pb2.AuthRoleGrantPermissionRequest(name="r")),
            errors.PermissionMissingError,
        ),
        ((revoke, "x", b"a"), errors.RoleNotFoundError),
        ((revoke, "r", b"b"), errors.PermissionNotGrantedError),
        ((revoke, "r", b"a", b"b"), errors.PermissionNotGrantedError),
        ((AuthStore.roles_of, "x"), errors.UserNotFoundError),
        ((AuthStore.permissions_of, "x"), errors.RoleNotFoundError),
        ((enable,), None),
    ],
)
def test_an_impossible_or_needless_change_changes_nothing(change: Change, error: object) -> None:
    auth = small_store()
    before = auth.state()
    assert error_of(make, auth, change) is error
    assert auth.state() == before
    auth.check()


def test_only_root_and_its_role_are_protected_and_only_while_access_control_is_enabled() -> None:
    auth = small_store()
    make(auth, (add_user, "a", "root"), (add_user, "z", "root"), (add_role, "root"))
    make(auth, (revoke_role, "a", "root"), (revoke_role, "z", "root"), (delete_user, "a"), (delete_user, "z"))
    make(auth, (grant_role, "root", "r"), (revoke_role, "root", "r"))
    make(auth, (grant_role, "root", "s"), (revoke_role, "root", "s"))
    assert (auth.users(), auth.roles()) == (["root", "u", "v", "w"], ["r", "root", "s"])
    make(auth, (disable,), (revoke_role, "root", "root"), (delete_role, "root"), (delete_user, "root"))
    assert (auth.users(), auth.roles(), auth.roles_of("v")) == (["u", "v", "w"], ["r", "s"], ["r", "s"])


def test_access_control_can_be_enabled_once_root_has_its_role() -> None:
    auth = AuthStore()
    assert (auth.enabled, auth.is_prepared, auth.revision, auth.bytes_in_use) == (False, False, 1, 0)
    assert error_of(enable, auth) is errors.RootUserMissingError
    add_user(auth, "u")
    assert not auth.is_prepared and not copy_of(auth).is_prepared
    add_user(auth, "root")
    assert auth.is_prepared and copy_of(auth).is_prepared
    assert error_of(enable, auth) is errors.RootRoleMissingError
    grant_role(auth, "root", "root")
    enable(auth)
    assert auth.enabled and copy_of(auth).enabled


def test_disabling_increases_the_revision_and_enabling_only_the_version() -> None:
    auth, seen = enabled_store(), []
    for change in (enable, disable, disable, enable, disable):
        change(auth)
        seen.append((auth.enabled, auth.revision, auth.version))
    assert seen == [(True, 3, 7), (False, 4, 8), (False, 4, 8), (True, 4, 9), (False, 5, 10)]
    auth.check()


def test_a_snapshot_without_access_control_has_the_first_revision() -> None:
    auth = small_store()
    assert auth.load(rusd_pb2.AuthState()) == ["root", "u", "v", "w"]
    assert (auth.state(), auth.is_prepared) == (AuthStore().state(), False)


@pytest.mark.parametrize(
    ("kind", "reads", "writes"), [(READ, True, False), (WRITE, False, True), (READWRITE, True, True)]
)
def test_a_permission_allows_only_its_type_of_access_to_its_range(
    kind: int, reads: bool, writes: bool
) -> None:
    auth = small_store()
    grant(auth, "r", b"k", b"m", kind)
    user, root = Identity("u", auth.revision), Identity("root", auth.revision)
    for check, is_permitted in ((auth.check_read, reads), (auth.check_write, writes)):
        for keys in ((b"l",), (b"k", b"m")):
            assert error_of(check, user, *keys) is (None if is_permitted else PermissionDeniedError)
        for keys in ((b"m",), (b"k", b"n")):
            assert error_of(check, user, *keys) is PermissionDeniedError
            assert error_of(check, root, *keys) is None


@pytest.mark.parametrize(
    ("user", "age", "for_keys", "for_admins"),
    [
        (None, 0, errors.UserNameMissingError, errors.UserNameMissingError),
        ("", 0, PermissionDeniedError, errors.UserNameMissingError),
        ("x", 0, PermissionDeniedError, errors.UserNotFoundError),
        ("u", 0, None, PermissionDeniedError),
        ("u", -1, None, PermissionDeniedError),  # a signed token can have a later revision
        ("u", 1, errors.OldRevisionError, PermissionDeniedError),
        ("root", 0, None, None),
        ("root", 1, errors.OldRevisionError, None),
    ],
)
def test_a_user_is_refused_with_the_error_of_etcd_until_access_control_is_disabled(
    user: str | None, age: int, for_keys: object, for_admins: object
) -> None:
    auth = small_store()
    identity = None if user is None else Identity(user, auth.revision - age)
    for keys_error, admin_error in ((for_keys, for_admins), (None, None)):
        assert error_of(auth.check_read, identity, b"a") is keys_error
        assert error_of(auth.check_write, identity, b"a") is keys_error
        assert error_of(auth.check_admin, identity) is admin_error
        assert auth.is_admin(identity) is (admin_error is None)
        disable(auth)


def test_a_read_fails_if_the_revision_differs_from_the_one_at_its_check() -> None:
    auth = enabled_store()
    results = [error_of(auth.check_unchanged, revision) for revision in (0, 2, 3, 4)]
    assert results == [None, errors.OldRevisionError, None, errors.OldRevisionError]


def test_only_a_user_with_a_password_can_log_in() -> None:
    auth = enabled_store()
    for name, no_password in (("u", False), ("v", True)):
        options = {"no_password": no_password}
        auth.add_user(rpc_pb2.AuthUserAddRequest(name=name, hashedPassword="b2xk", options=options))

    def errors_of_login(name: str) -> tuple[object, object]:
        return error_of(auth.password_hash, name), error_of(auth.grant_token, rusd_pb2.TokenGrant(user=name))

    for hashed in (b"old", b"new"):
        assert auth.password_hash("u") == copy_of(auth).password_hash("u") == hashed
        assert [user.password for user in auth.state().users] == [b"", hashed, b""]
        assert errors_of_login("u") == (None, None)
        assert errors_of_login("v") == (errors.NoPasswordError, errors.LoginFailedError)
        assert errors_of_login("x") == (errors.LoginFailedError, errors.LoginFailedError)
        make(auth, (change_password, "u", b"new"), (change_password, "v", b"new"))
    disable(auth)
    assert errors_of_login("u") == (errors.NotEnabledError, errors.NotEnabledError)


def test_a_user_from_an_old_etcd_gets_options_when_its_roles_change() -> None:
    auth = AuthStore()
    auth.load(rusd_pb2.AuthState(users=[{"name": b"u"}, {"name": b"v"}, {"name": b"w", "roles": ["root"]}]))
    make(auth, (grant_role, "v", "root"), (revoke_role, "w", "root"))
    assert [user.HasField("options") for user in auth.state().users] == [False, True, True]


def listed(auth: AuthStore, role: str) -> list[tuple[bytes, bytes, int]]:
    return [(each.key, each.range_end, each.permType) for each in auth.permissions_of(role)]


def test_the_role_root_is_listed_with_all_keys() -> None:
    auth = small_store()
    add_role(auth, "root")
    assert listed(auth, "root") == [(b"", b"\0", READWRITE)]
    assert (listed(auth, "r"), listed(auth, "s")) == ([(b"a", b"", READWRITE)], [(b"b", b"", READWRITE)])


def test_a_grant_replaces_only_the_first_permission_of_its_key_and_a_revocation_removes_all() -> None:
    """As in etcd.  Old logs rely on it."""
    auth = small_store()
    for key, range_end in ((b"k", b"m"), (b"x", b"z"), (b"k", b"z"), (b"k", b"l"), (b"b", b"z")):
        grant(auth, "r", key, range_end, WRITE)
    make(auth, (grant, "r", b"k", b"m", READ), (grant, "r", b"k", b"z", READ))
    before, after = [(b"a", b"", READWRITE), (b"b", b"z", WRITE)], [(b"x", b"z", WRITE)]
    first, third = (b"k", b"m", READ), (b"k", b"l", WRITE)
    assert listed(auth, "r") == [*before, first, (b"k", b"z", WRITE), third, (b"k", b"z", READ), *after]
    revoke(auth, "r", b"k", b"z")
    assert listed(auth, "r") == [*before, first, third, *after]
    revoke(auth, "r", b"k", b"m")
    assert listed(auth, "r") == [*before, third, *after]
    assert error_of(revoke, auth, "r", b"k", b"z") is errors.PermissionNotGrantedError
    auth.check()


@pytest.mark.parametrize("old", [READ, WRITE, READWRITE])
def test_a_grant_would_keep_access_only_in_a_later_permission_for_the_same_range(old: int) -> None:
    auth = small_store()
    for key, range_end in ((b"k", b"m"), (b"k", b"z"), (b"l", b"y")):
        grant(auth, "r", key, range_end, old)

    def would_keep(role: str, range_end: bytes, kind: int) -> bool:
        permission = {"permType": kind, "key": b"k", "range_end": range_end}
        return auth.would_keep(rpc_pb2.AuthRoleGrantPermissionRequest(name=role, perm=permission))

    for new in (READ, WRITE, READWRITE):
        assert would_keep("r", b"z", new) is (new not in (old, READWRITE))
        assert not any(would_keep("r", range_end, new) for range_end in (b"m", b"y", b"zz", b"a"))
        assert not would_keep("x", b"z", new)


def test_users_and_roles_count_with_their_names_and_contents() -> None:
    auth, sizes = AuthStore(), []
    for change in (
        (add_user, "user"),
        (change_password, "user", b"hash"),
        (add_role, "abc"),
        (grant_role, "user", "abc"),
        (grant, "abc", b"key"),
    ):
        before = auth.bytes_in_use
        make(auth, change)
        sizes.append(auth.bytes_in_use - before)
    assert sizes == [64 + 2 * 4, 4, 64 + 2 * 3, 2 + 3, 2 + 7]


MISSED: list[tuple[list[Change], list[str]]] = [
    ([], []),
    ([(delete_user, "w")], ["w"]),
    ([(delete_role, "s")], []),
    ([(add_user, "a"), (add_user, "x", "r", "root")], []),
    ([(add_role, "a"), (add_role, "x"), (grant, "x", b"a"), (grant, "x", b"b")], []),
    ([(change_password, "u", b"a"), (change_password, "v", b"z")], ["u", "v"]),
    ([(grant_role, "u", "root"), (grant_role, "v", "root")], []),
    ([(grant, "r", b"a", b"", READ), (grant, "r", b"c")], []),
    ([(revoke_role, "u", "r")], []),
]
ALL_MISSED = [change for changes, _ in MISSED for change in changes], ["u", "v", "w"]


@pytest.mark.parametrize(("changes", "logged_out"), [*MISSED, ALL_MISSED, ([(revoke, "r", b"a")], [])])
def test_a_snapshot_logs_out_only_changed_users_unless_access_control_was_disabled_meanwhile(
    changes: list[Change], logged_out: list[str]
) -> None:
    auth = small_store()
    make(auth, (change_password, "u", b"m"), (change_password, "v", b"m"))
    first, second, third = copy_of(auth), copy_of(auth), copy_of(auth)
    make(auth, *changes)
    assert first.load(auth.state()) == logged_out
    disable(auth)
    assert second.load(auth.state()) == logged_out  # while it is disabled, no token counts
    enable(auth)
    assert third.load(auth.state()) == ["root", "u", "v", "w"]


def test_a_hash_that_is_not_ascii_is_refused_when_the_log_of_0_11_0_is_replayed():
    auth = AuthStore()
    add_user(auth, "u")
    with pytest.raises(errors.NoPasswordError):
        auth.change_password(rpc_pb2.AuthUserChangePasswordRequest(name="u", hashedPassword="é"))
