"""The state machine: nothing that is accepted raises, and equal logs make equal states."""

from collections.abc import Callable
from typing import Any
from unittest.mock import Mock, call

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from etcdpb import rpc_pb2, rusd_pb2
from rusd.base.sizes import Sizes
from rusd.base.steps import TimeBudget
from rusd.store.lease import LeaseExistsError, LeaseNotFoundError
from rusd.store.mvcc import MvccError
from rusd.store.mvcc.requests import WideTxn, as_message
from rusd.store.state import (
    STATE_ERRORS,
    AlarmError,
    CorruptError,
    GrantResult,
    NoSpaceError,
    Observer,
    RequestKind,
    StateMachine,
    may_put,
    proposal,
)
from tests.store.pauses import run_in_steps
from tests.support.requests import decoded

FAST = settings(max_examples=150, suppress_health_check=list(HealthCheck))


@pytest.mark.full
@given(data=st.data())
@FAST
def test_any_accepted_request_applies_to_any_reachable_state(
    requests: Any, make: Callable[..., Any], data: st.DataObject
) -> None:
    machine = make()
    for step in data.draw(requests):
        machine.apply(step)  # raises what is not one of STATE_ERRORS
        machine.machine.check()


@pytest.mark.full
@given(data=st.data())
@FAST
def test_equal_logs_make_equal_states(requests: Any, make: Callable[..., Any], data: st.DataObject) -> None:
    """The second machine gets what the first one's log holds, and removes nothing on its own."""
    log = data.draw(requests)
    one, two = make(), make(compacts=False)
    for number, (kind, request) in enumerate(log, start=1):
        entry = proposal.decode(proposal.encode(kind, 7, 1, number, request))
        assert one.apply((kind, request)) == two.apply((entry.kind, as_message(entry.request)))
    assert one.picture() == two.picture()
    assert one.recorder.told == two.recorder.told
    assert one.hash() == two.hash()
    assert one.history() == two.history()


@given(data=st.data())
@FAST
def test_revisions_are_published_one_after_the_other(
    requests: Any, make: Callable[..., Any], data: st.DataObject
) -> None:
    machine = make()
    for step in data.draw(requests):
        machine.apply(step)
    published = [told[1] for told in machine.recorder.told if told[0] == "revision"]
    assert published == list(range(2, machine.machine.store.current_revision + 1))


# -- what each request does beside the store -----------------------------------------------------


def put(machine: StateMachine, key: bytes, lease: int = 0) -> None:
    machine.apply(RequestKind.PUT, decoded(rpc_pb2.PutRequest(key=key, lease=lease)))


def grant(machine: StateMachine, lease: int) -> None:
    machine.apply(RequestKind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=lease, TTL=60))


def test_keys_and_leases_stay_consistent() -> None:
    machine = StateMachine()
    grant(machine, 1)
    grant(machine, 2)
    for key in (b"a", b"b", b"c"):
        put(machine, key, 1)
    put(machine, b"b", 2)
    put(machine, b"c")
    assert (machine.leases.keys(1), machine.leases.keys(2)) == ([b"a"], [b"b"])
    machine.apply(RequestKind.DELETE_RANGE, decoded(rpc_pb2.DeleteRangeRequest(key=b"a")))
    assert machine.leases.keys(1) == []
    machine.apply(RequestKind.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=2))
    assert machine.store.get(b"b") is None
    assert machine.store.get(b"c") is not None
    machine.check()


def test_a_transaction_that_puts_and_deletes_a_key_leaves_it_detached() -> None:
    """As in etcd, the validation overlooks a delete without an end."""
    machine = StateMachine()
    grant(machine, 1)
    delete = rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=b"a", range_end=b"\0"))
    op = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"k", lease=1))
    machine.apply(RequestKind.TXN, decoded(rpc_pb2.TxnRequest(success=[op, delete])))
    assert machine.leases.keys(1) == []
    machine.apply(RequestKind.TXN, decoded(rpc_pb2.TxnRequest(success=[delete, op])))
    assert machine.leases.keys(1) == [b"k"]
    machine.check()


def test_a_checkpoint_of_a_lease_that_is_gone_is_ignored() -> None:
    machine = StateMachine()
    grant(machine, 1)
    request = rpc_pb2.LeaseCheckpointRequest(
        checkpoints=[
            rpc_pb2.LeaseCheckpoint(ID=9, remaining_TTL=5),
            rpc_pb2.LeaseCheckpoint(ID=1, remaining_TTL=5),
        ]
    )
    machine.apply(RequestKind.LEASE_CHECKPOINT, request)
    assert machine.leases.remaining(1) == 5


def test_a_full_cluster_refuses_transactions_by_what_they_could_put() -> None:
    machine = StateMachine()
    machine.apply(RequestKind.ALARM, rpc_pb2.AlarmRequest(action=1, memberID=1, alarm=rpc_pb2.NOSPACE))
    op = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"k"))
    nested = rpc_pb2.RequestOp(request_txn=rpc_pb2.TxnRequest(failure=[op]))
    for request in (
        rpc_pb2.TxnRequest(success=[op]),
        rpc_pb2.TxnRequest(failure=[op]),
        rpc_pb2.TxnRequest(success=[nested]),
    ):
        assert may_put(decoded(request))
        with pytest.raises(NoSpaceError):
            machine.apply(RequestKind.TXN, decoded(request))
    delete = rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=b"k"))
    assert not may_put(decoded(rpc_pb2.TxnRequest(success=[delete, rpc_pb2.RequestOp()])))
    machine.apply(RequestKind.TXN, decoded(rpc_pb2.TxnRequest(success=[delete])))


def test_attributes_of_an_unknown_member_are_ignored() -> None:
    machine = StateMachine()
    machine.apply(RequestKind.MEMBER_ATTRIBUTES, rusd_pb2.MemberAttributes(id=5, name="x"))
    assert machine.members.all() == []


def observed(**options: Any) -> StateMachine:
    """Return a machine whose observer records its calls."""
    return StateMachine(Mock(wraps=Observer()), **options)


def published(machine: StateMachine) -> list[tuple[int, list[bytes]]]:
    calls = machine.observer.revision_published.mock_calls
    return [(each.args[0], [record.key for record in each.args[1]]) for each in calls]


ONE_PUT = {
    "put": lambda **fields: (RequestKind.PUT, decoded(rpc_pb2.PutRequest(**fields))),
    "short txn": lambda **fields: (
        RequestKind.TXN,
        decoded(rpc_pb2.TxnRequest(success=[{"request_put": fields}])),
    ),
    "long txn": lambda **fields: (
        RequestKind.TXN,
        decoded(rpc_pb2.TxnRequest(success=[{"request_put": fields}, {"request_range": {"key": b"x"}}])),
    ),
}


@pytest.mark.parametrize("form", ONE_PUT)
@pytest.mark.parametrize("prev_kv", [False, True])
@pytest.mark.parametrize(
    ("fields", "value", "lease"),
    [
        ({"value": b"new"}, b"new", 0),
        ({"value": b"new", "lease": 1}, b"new", 1),
        ({"value": b"new", "lease": 2}, b"new", 2),
        ({"value": b"new", "ignore_lease": True}, b"new", 1),
        ({"ignore_value": True}, b"old", 0),
        ({"ignore_value": True, "lease": 2}, b"old", 2),
    ],
)
def test_a_put_moves_its_key_to_its_lease(
    form: str, prev_kv: bool, fields: Any, value: bytes, lease: int
) -> None:
    machine = observed()
    grant(machine, 1)
    grant(machine, 2)
    machine.apply(*ONE_PUT[form](key=b"k", value=b"old", lease=1))
    old = machine.store.get(b"k")
    result = machine.apply(*ONE_PUT[form](key=b"k", prev_kv=prev_kv, **fields))
    if form != "put":
        assert (result.revision, result.succeeded, result.weight) == (3, True, prev_kv)
        result = result.responses[0]
    new = machine.store.get(b"k")
    assert (result.revision, result.record, result.previous) == (3, new, old if prev_kv else None)
    assert (new.value, new.lease) == (value, lease)
    assert [machine.leases.keys(each) for each in (1, 2)] == [[b"k"] * (each == lease) for each in (1, 2)]
    assert published(machine) == [(2, [b"k"]), (3, [b"k"])]


@pytest.mark.parametrize("form", ONE_PUT)
@pytest.mark.parametrize("fields", [{"lease": 9}, {"ignore_value": True}, {"ignore_lease": True}])
def test_a_put_that_refers_to_a_missing_lease_or_key_changes_nothing(form: str, fields: Any) -> None:
    machine = observed()
    with pytest.raises((MvccError, LeaseNotFoundError)):
        machine.apply(*ONE_PUT[form](key=b"k", **fields))
    assert (machine.store.current_revision, published(machine)) == (1, [])


@pytest.mark.parametrize("succeeds", [True, False])
@pytest.mark.parametrize("other", ["request_put", "request_delete_range", "request_range"])
def test_a_short_transaction_runs_only_the_branch_that_its_comparison_selects(
    succeeds: bool, other: str
) -> None:
    machine = observed()
    put(machine, b"a")
    put(machine, b"b")
    compare = {"key": b"a", "target": "VERSION", "version": int(succeeds)}
    request = rpc_pb2.TxnRequest(
        compare=[compare], success=[{other: {"key": b"a"}}], failure=[{other: {"key": b"b"}}]
    )
    result = machine.apply(RequestKind.TXN, decoded(request))
    assert (result.succeeded, len(result.responses)) == (succeeds, 1)
    assert published(machine)[2:] == ([] if other == "request_range" else [(4, [b"a" if succeeds else b"b"])])


@pytest.mark.parametrize("form", ONE_PUT)
@pytest.mark.parametrize("ignore_lease", [False, True])
def test_the_work_of_the_observer_is_charged_to_the_budget(form: str, ignore_lease: bool) -> None:
    machine, budget = observed(), TimeBudget(1000)
    put(machine, b"k")
    machine.observer.revision_published.return_value = 100
    machine.apply(*ONE_PUT[form](key=b"k", ignore_lease=ignore_lease), budget)
    assert 800 < budget.left <= 900


def test_the_observer_learns_of_each_change_of_a_lease() -> None:
    machine = observed()
    result = machine.apply(RequestKind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=1, TTL=60))
    assert (result, machine.leases.ttl(1)) == (GrantResult(1, 60), 60)
    with pytest.raises(LeaseExistsError):
        grant(machine, 1)
    checkpoints = [{"ID": 9, "remaining_TTL": 4}, {"ID": 1, "remaining_TTL": 5}]
    machine.apply(RequestKind.LEASE_CHECKPOINT, rpc_pb2.LeaseCheckpointRequest(checkpoints=checkpoints))
    machine.apply(RequestKind.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=1))
    with pytest.raises(LeaseNotFoundError):
        machine.apply(RequestKind.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=1))
    told = [each for each in machine.observer.mock_calls if each[0] != "is_long"]
    assert told == [call.lease_granted(1, 60), call.lease_checkpointed(1, 5), call.lease_revoked(1)]
    assert machine.store.current_revision == 1


@pytest.mark.parametrize("count", range(4))
def test_a_revocation_counts_as_a_transaction_if_it_deletes_several_keys(count: int) -> None:
    machine = StateMachine()
    grant(machine, 1)
    for number in range(count):
        put(machine, b"%d" % number, 1)
    machine.apply(RequestKind.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=1))
    assert (machine.store.txns, machine.store.deletes) == (count > 1, count)


@pytest.mark.parametrize("max_garbage_bytes", [0, 1 << 20])
def test_a_compaction_waits_for_the_one_before_only_if_there_is_too_much_garbage(
    max_garbage_bytes: int,
) -> None:
    machine = observed(sizes=Sizes(max_garbage_bytes=max_garbage_bytes))
    for _ in range(10):
        put(machine, b"k")
    peak = machine.bytes_in_use()

    def compact(revision: int) -> Any:
        request = rpc_pb2.CompactionRequest(revision=revision)
        return run_in_steps(lambda budget: machine.apply(RequestKind.COMPACT, request, budget))

    first, second = compact(10), compact(11)
    assert (first.done, second.done, machine.store.compact_revision) == (not max_garbage_bytes, False, 11)
    assert machine.observer.history_compacted.mock_calls == [call(first), call(second)]
    assert machine.database_size.measure() == peak > machine.bytes_in_use()


def alarm(machine: StateMachine, action: Any, member: int = 0, kind: int = 0) -> Any:
    return machine.apply(
        RequestKind.ALARM, rpc_pb2.AlarmRequest(action=action, memberID=member, alarm=kind)
    ).alarms


def test_an_alarm_request_returns_the_alarms_that_it_lists_or_changes() -> None:
    machine, full, corrupt = StateMachine(), (7, rpc_pb2.NOSPACE), (8, rpc_pb2.CORRUPT)
    assert [alarm(machine, "ACTIVATE", *each) for each in (full, corrupt, (7, 0))] == [
        (full,),
        (corrupt,),
        (),
    ]
    assert alarm(machine, 9, *full) == ()
    assert (alarm(machine, "GET"), alarm(machine, "GET", *corrupt)) == ((full, corrupt), (corrupt,))
    assert [alarm(machine, "DEACTIVATE", *full) for _ in range(2)] == [(full,), ()]


@pytest.mark.parametrize(
    ("kind", "error", "refused"),
    [
        (rpc_pb2.NOSPACE, NoSpaceError, "PUT LEASE_GRANT"),
        (rpc_pb2.CORRUPT, CorruptError, "PUT DELETE_RANGE TXN COMPACT LEASE_GRANT LEASE_REVOKE"),
    ],
)
def test_an_alarm_refuses_only_some_kinds_of_requests(
    kind: int, error: type[Exception], refused: str
) -> None:
    machine, errors = StateMachine(), {}
    alarm(machine, "ACTIVATE", 7, kind)
    for each, decode in proposal.DECODERS.items():
        try:
            machine.apply(each, decode(b""))
        except STATE_ERRORS as raised:
            errors |= {each.name: type(raised)} if isinstance(raised, AlarmError) else {}
    assert errors == dict.fromkeys(refused.split(), error)


def test_a_full_cluster_refuses_a_wide_transaction_only_if_it_could_put() -> None:
    machine = StateMachine()
    put(machine, b"k")
    alarm(machine, "ACTIVATE", 7, rpc_pb2.NOSPACE)
    deletes = [{"request_txn": {"success": [{"request_delete_range": {"key": b"k"}}]}}]

    def apply(failure: list[Any]) -> Any:
        request = WideTxn(rpc_pb2.TxnRequest(success=deletes, failure=failure).SerializeToString())
        return run_in_steps(lambda budget: machine.apply(RequestKind.TXN, request, budget))

    with pytest.raises(NoSpaceError):
        apply([{"request_put": {"key": b"k"}}])
    assert apply([]).revision == 3
    assert machine.apply(RequestKind.TXN, decoded(rpc_pb2.TxnRequest(success=deletes))).succeeded


def test_a_downgrade_is_ready_when_the_cluster_version_is_its_target() -> None:
    machine = observed()
    assert (machine.cluster_version, machine.downgrade_target) == ("", "")
    machine.apply(RequestKind.DOWNGRADE, rpc_pb2.DowngradeInfo(enabled=True, targetVersion="3.6.0"))
    for version in ("3.7.0", "3.5.0", "3.6.0"):
        machine.apply(RequestKind.CLUSTER_VERSION, rusd_pb2.ClusterVersion(version=version))
    assert machine.observer.mock_calls == [
        call.cluster_version_changed("3.7.0", ""),
        call.cluster_version_changed("3.5.0", "3.7.0"),
        call.cluster_version_changed("3.6.0", "3.5.0"),
        call.ready_to_downgrade("3.6.0"),
    ]
    machine.apply(RequestKind.DOWNGRADE, rpc_pb2.DowngradeInfo(enabled=False, targetVersion="3.6.0"))
    assert (machine.cluster_version, machine.downgrade_target) == ("3.6.0", "")


def test_the_observer_learns_only_of_changes_of_access_that_succeed() -> None:
    machine, request = observed(), rpc_pb2.AuthRoleAddRequest(name="r")
    machine.apply(RequestKind.ROLE_ADD, request)
    with pytest.raises(STATE_ERRORS):
        machine.apply(RequestKind.ROLE_ADD, request)
    assert machine.observer.mock_calls == [call.access_changed(RequestKind.ROLE_ADD, request)]
