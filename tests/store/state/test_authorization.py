"""Access control when entries are applied."""

from typing import Any

import pytest

from etcdpb import rpc_pb2
from rusd.base.steps import ENDLESS, is_steps
from rusd.store.auth.errors import OldRevisionError, PermissionDeniedError, UserNameMissingError
from rusd.store.auth.permissions import READ, READWRITE, WRITE
from rusd.store.auth.tokens import Identity
from rusd.store.lease import LeaseNotFoundError
from rusd.store.mvcc.requests import WideTxn
from rusd.store.state import STATE_ERRORS, NoSpaceError, RequestKind, StateMachine, proposal
from tests.store.pauses import run_in_steps
from tests.support.requests import decoded
from tests.support.work import counted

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


def grant(machine: StateMachine, kind: int, key: bytes, range_end: bytes = b"") -> None:
    """Give "u" a permission."""
    permission = {"permType": kind, "key": key, "range_end": range_end}
    machine.auth.grant_permission(rpc_pb2.AuthRoleGrantPermissionRequest(name="u", perm=permission))


def is_permitted(function: Any, *arguments: Any) -> bool:
    try:
        function(*arguments)
    except PermissionDeniedError:
        return False
    return True


def in_transactions(part: str, fields: dict[str, Any]) -> list[rpc_pb2.TxnRequest]:
    """Return a transaction for each place where a comparison or an operation can be."""
    if part == "compare":
        flat = [{"compare": [fields]}]
    else:
        flat = [{branch: [{}, {f"request_{part}": fields}]} for branch in ("success", "failure")]
    nested = [{branch: [{"request_txn": each}]} for each in flat for branch in ("success", "failure")]
    return [rpc_pb2.TxnRequest(**each) for each in flat + nested]


def applies(machine: StateMachine, user: Identity, part: str, fields: dict[str, Any]) -> set[bool]:
    """Apply an operation alone, and in each kind of transaction.  Return whether it was permitted."""
    entries: list[tuple[RequestKind, Any]] = []
    for request in in_transactions(part, fields):
        entries += [
            (RequestKind.TXN, decoded(request)),
            (RequestKind.TXN, WideTxn(request.SerializeToString())),
        ]
    if part == "put":
        entries.append((RequestKind.PUT, decoded(rpc_pb2.PutRequest(**fields))))
    elif part == "delete_range":
        entries.append((RequestKind.DELETE_RANGE, decoded(rpc_pb2.DeleteRangeRequest(**fields))))

    def apply(kind: RequestKind, request: Any) -> None:
        run_in_steps(lambda budget: machine.apply(kind, request, budget, user))

    return {is_permitted(apply, *entry) for entry in entries}


NEEDS = [
    ("compare", {}, {READ}),
    ("range", {}, {READ}),
    ("delete_range", {}, {WRITE}),
    ("delete_range", {"prev_kv": True}, {READ, WRITE}),
    ("put", {}, {WRITE}),
    ("put", {"prev_kv": True}, {READ, WRITE}),
]


@pytest.mark.parametrize(("part", "options", "needs"), NEEDS)
@pytest.mark.parametrize("rights", [{READ}, {WRITE}, {READ, WRITE}], ids=str)
def test_an_operation_needs_its_types_of_access_to_all_its_keys_wherever_it_is(
    part: str, options: dict[str, Any], needs: set[int], rights: set[int]
) -> None:
    machine = make_machine(u=b"a")
    grant(machine, READWRITE if len(rights) == 2 else min(rights), b"a\0", b"c")
    user = Identity("u", machine.auth.revision)
    fields = options | ({"key": b"b"} if part == "put" else {"key": b"a", "range_end": b"c"})

    assert applies(machine, user, part, fields) == {needs <= rights}
    for request in in_transactions(part, fields):
        assert is_permitted(machine.authorization.check_txn, decoded(request), user) is (needs <= rights)
        machine.authorization.check_empty_ranges(decoded(request), user)


@pytest.mark.parametrize(("part", "options", "needs"), NEEDS[:4])
@pytest.mark.parametrize("hidden", [READ, WRITE])
def test_an_empty_range_is_checked_as_in_etcd_only_before_it_is_proposed(
    part: str, options: dict[str, Any], needs: set[int], hidden: int
) -> None:
    machine = make_machine(u=b"a")
    grant(machine, hidden, b"c")  # for this type, etcd's search from "e" to "c" stops here
    grant(machine, READWRITE, b"e")
    grant(machine, READ + WRITE - hidden, b"g")
    user = Identity("u", machine.auth.revision)
    fields = options | {"key": b"e", "range_end": b"c"}

    assert applies(machine, user, part, fields) == {True}
    for request in map(decoded, in_transactions(part, fields)):
        assert is_permitted(machine.authorization.check_empty_ranges, request, user) is (hidden not in needs)
        if needs == {READ}:  # a transaction that only reads is never proposed
            assert is_permitted(machine.authorization.check_txn, request, user) is (hidden != READ)


@pytest.mark.parametrize(("user", "error"), [(None, UserNameMissingError), ("u", PermissionDeniedError)])
def test_only_root_may_change_users_and_roles(user: str | None, error: type[Exception]) -> None:
    machine, refused = make_machine(u=b"k"), set()
    identity = Identity(user, machine.auth.revision) if user else None
    for kind, decode in proposal.DECODERS.items():
        try:
            machine.apply(kind, decode(b""), ENDLESS, identity)
        except error:
            refused.add(kind.name)
        except STATE_ERRORS:
            pass
    for_root = {kind.name for kind in RequestKind if kind.name.startswith(("AUTH_", "USER_", "ROLE_"))}
    assert refused == for_root | {"PUT", "DELETE_RANGE"}


@pytest.mark.parametrize("kind", [READ, WRITE])
def test_a_lease_needs_permissions_for_each_of_its_keys(kind: int) -> None:
    machine = make_machine(u=b"a")
    grant(machine, kind, b"b")
    for key in (b"a", b"b"):
        put(machine, "root", key, LEASE)
    user, checks = Identity("u", machine.auth.revision), machine.authorization
    revoke = rpc_pb2.LeaseRevokeRequest(ID=LEASE)

    assert is_permitted(checks.check_lease_reads, LEASE, user) is (kind == READ)
    for check in (checks.check_lease_reads, checks.check_lease_writes):
        check(LEASE, Identity("root", 0))
        check(LEASE + 1, user)
        with pytest.raises(UserNameMissingError):
            check(LEASE, None)
    assert applies(machine, user, "put", {"key": b"a", "lease": LEASE}) == {kind == WRITE}
    assert is_permitted(machine.apply, RequestKind.LEASE_REVOKE, revoke, ENDLESS, user) is (kind == WRITE)
    assert machine.leases.exists(LEASE) is (kind == READ)
    with pytest.raises(LeaseNotFoundError):
        put(machine, "u", b"a", LEASE + 1)


def test_a_user_who_could_write_all_keys_of_a_lease_is_checked_again_after_a_revocation() -> None:
    machine = make_machine(u=b"a")
    grant(machine, WRITE, b"b")
    put(machine, "u", b"b", LEASE)
    proposed = Identity("u", machine.auth.revision)
    machine.auth.revoke_permission(rpc_pb2.AuthRoleRevokePermissionRequest(role="u", key=b"b"))
    with pytest.raises(OldRevisionError):
        machine.apply(RequestKind.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=LEASE), ENDLESS, proposed)
    with pytest.raises(PermissionDeniedError):
        put(machine, "u", b"a", LEASE)


def test_the_checks_of_a_wide_transaction_do_not_pause_without_need() -> None:
    machine = make_machine(u=b"k")
    machine.alarms.activate(1, rpc_pb2.NOSPACE)
    request = WideTxn(rpc_pb2.TxnRequest(success=[{"request_range": {"key": b"k"}}]).SerializeToString())
    assert not is_steps(
        machine.apply(RequestKind.TXN, request, ENDLESS, Identity("u", machine.auth.revision))
    )


def test_a_token_with_a_later_revision_does_not_keep_a_revoked_right_to_a_lease() -> None:
    machine = make_machine(u=b"k")
    early = Identity("u", machine.auth.revision + 1)  # for example, from before a backup was restored
    machine.apply(RequestKind.PUT, decoded(rpc_pb2.PutRequest(key=b"k", lease=LEASE)), ENDLESS, early)
    machine.auth.revoke_permission(rpc_pb2.AuthRoleRevokePermissionRequest(role="u", key=b"k"))
    with pytest.raises(PermissionDeniedError):
        machine.apply(RequestKind.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=LEASE), ENDLESS, early)


def test_the_work_for_a_put_does_not_grow_with_the_keys_of_its_lease() -> None:
    machine, calls = make_machine(u=b"a"), []
    grant(machine, WRITE, b"a", b"b")
    for number in range(20):
        with counted() as work:
            put(machine, "u", b"a%d" % number, LEASE)
        calls.append(work.calls)
    assert calls[-1] == calls[2]
