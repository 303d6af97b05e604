"""Access control when entries are applied."""

from __future__ import annotations

import pytest

from etcdpb import rpc_pb2
from rusd.base.steps import ENDLESS
from rusd.store.auth.errors import OldRevisionError, PermissionDeniedError, UserNameMissingError
from rusd.store.auth.tokens import Identity
from rusd.store.state import NoSpaceError, RequestKind, StateMachine
from tests.support.requests import decoded

LEASE = 7


def make_machine(**writable: bytes) -> StateMachine:
    """Return a machine with root, and a user for each key in ``writable`` who may write only this key."""
    machine = StateMachine()
    machine.apply(RequestKind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=LEASE, TTL=60))
    for name in ("root", *writable):
        request = rpc_pb2.AuthUserAddRequest(name=name, options={"no_password": True})
        machine.apply(RequestKind.USER_ADD, request)
        machine.apply(RequestKind.ROLE_ADD, rpc_pb2.AuthRoleAddRequest(name=name))
        machine.apply(RequestKind.USER_GRANT_ROLE, rpc_pb2.AuthUserGrantRoleRequest(user=name, role=name))
    for name, key in writable.items():
        permission = rpc_pb2.AuthRoleGrantPermissionRequest(name=name, perm={"permType": 2, "key": key})
        machine.apply(RequestKind.ROLE_GRANT_PERMISSION, permission)
    machine.apply(RequestKind.AUTH_ENABLE, rpc_pb2.AuthEnableRequest())
    return machine


def put(machine: StateMachine, user: str, key: bytes, lease: int = 0) -> None:
    identity = Identity(user, machine.auth.revision) if user else None
    machine.apply(RequestKind.PUT, decoded(rpc_pb2.PutRequest(key=key, lease=lease)), ENDLESS, identity)


def test_a_request_that_was_proposed_before_access_control_was_enabled_is_refused() -> None:
    with pytest.raises(UserNameMissingError):
        put(make_machine(), "", b"k")


def test_a_request_that_was_proposed_before_a_change_of_permissions_is_refused() -> None:
    machine = make_machine(u=b"k")
    proposed = Identity("u", machine.auth.revision)
    root = Identity("root", 0)
    revoke = rpc_pb2.AuthRoleRevokePermissionRequest(role="u", key=b"k")
    machine.apply(RequestKind.ROLE_REVOKE_PERMISSION, revoke, ENDLESS, root)
    with pytest.raises(OldRevisionError):
        machine.apply(RequestKind.PUT, decoded(rpc_pb2.PutRequest(key=b"k")), ENDLESS, proposed)
    with pytest.raises(PermissionDeniedError):
        put(machine, "u", b"k")


def test_a_full_server_says_so_to_every_client() -> None:
    machine = make_machine()
    alarm = rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.ACTIVATE, memberID=1, alarm=rpc_pb2.NOSPACE)
    machine.apply(RequestKind.ALARM, alarm)
    with pytest.raises(NoSpaceError):
        put(machine, "", b"k")


@pytest.mark.parametrize("other", ["root", "v"])
def test_a_user_who_could_write_all_keys_of_a_lease_is_checked_again_after_others(other: str) -> None:
    machine = make_machine(u=b"k", v=b"l")
    put(machine, "u", b"k", LEASE)
    put(machine, "u", b"k", LEASE)
    with pytest.raises(PermissionDeniedError):
        put(machine, "v", b"l", LEASE)
    put(machine, "root", b"l", LEASE)
    with pytest.raises(PermissionDeniedError):
        put(machine, "u", b"k", LEASE)
    machine.apply(
        RequestKind.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=b"k"), ENDLESS, Identity("root", 99)
    )
    put(machine, other, b"l", LEASE)
    with pytest.raises(PermissionDeniedError):
        put(machine, "u", b"k", LEASE)


def test_in_the_log_a_range_without_keys_counts_as_its_first_key() -> None:
    """Release 0.1.0 applied such entries, although etcd refuses them."""
    machine = make_machine(u=b"a")
    for key in (b"c", b"e"):
        permission = rpc_pb2.AuthRoleGrantPermissionRequest(name="u", perm={"permType": 2, "key": key})
        machine.apply(RequestKind.ROLE_GRANT_PERMISSION, permission, ENDLESS, Identity("root", 0))
    user = Identity("u", machine.auth.revision)
    empty = {"key": b"e", "range_end": b"c"}
    operations = [{"request_range": empty}, {"request_delete_range": empty}, {"request_put": {"key": b"a"}}]
    inner = {"compare": [empty], "success": operations}
    request = decoded(rpc_pb2.TxnRequest(success=[{"request_txn": inner}]))

    with pytest.raises(PermissionDeniedError):
        machine.authorization.check_empty_ranges(request, user)
    machine.apply(RequestKind.TXN, request, ENDLESS, user)

    assert machine.store.get(b"a") is not None
