"""Put, DeleteRange and Txn requests: comparisons, order of operations, headers and errors.

They are applied by the state machine, as in a server.  It has several paths for a Txn.
"""

import pytest

from etcdpb import rpc_pb2
from etcdpb.rpc_pb2 import Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest
from rusd.api.services.encoding import txn_response
from rusd.base.steps import TimeBudget, finish, is_steps
from rusd.store.lease import LeaseNotFoundError
from rusd.store.mvcc import (
    CompactedError,
    DeleteResult,
    FutureRevisionError,
    KeyNotFoundError,
    MvccError,
    PutResult,
    RangeResult,
    TxnResult,
    apply_put,
)
from rusd.store.mvcc.operations import is_short, read_only, txn_steps
from rusd.store.mvcc.requests import WideTxn
from rusd.store.state import RequestKind, StateMachine
from tests.support.requests import decoded, decoded_compare
from tests.support.slices import Sliced
from tests.support.transactions import apply_delete, apply_txn, compare_holds

LEASES = {7, 8}


@pytest.fixture(params=["at once", "in steps", "wide"])
def apply(request, player):
    """Return a function that applies a message to the store of ``player``, and returns the result."""
    machine = StateMachine()
    machine.store = player.store
    for lease in LEASES:
        machine.apply(RequestKind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=lease, TTL=60))
    kinds = {
        PutRequest: RequestKind.PUT,
        DeleteRangeRequest: RequestKind.DELETE_RANGE,
        TxnRequest: RequestKind.TXN,
    }

    def apply(message):
        is_wide = request.param == "wide" and isinstance(message, TxnRequest)
        entry = WideTxn(message.SerializeToString()) if is_wide else decoded(message)
        budget = TimeBudget(1000 if request.param == "at once" else 0)
        result = machine.apply(kinds[type(message)], entry, budget)
        return finish(result) if is_steps(result) else result

    return apply


def put(key, value=b"", **more) -> RequestOp:
    return RequestOp(request_put=PutRequest(key=key, value=value, **more))


def get(key, range_end=b"", **more) -> RequestOp:
    return RequestOp(request_range=RangeRequest(key=key, range_end=range_end, **more))


def delete(key, range_end=b"", **more) -> RequestOp:
    return RequestOp(request_delete_range=DeleteRangeRequest(key=key, range_end=range_end, **more))


def nested(compare=(), success=(), failure=()) -> RequestOp:
    return RequestOp(request_txn=TxnRequest(compare=compare, success=success, failure=failure))


def run(apply, success=(), *, compare=(), failure=()) -> TxnResult:
    return apply(TxnRequest(compare=compare, success=success, failure=failure))


def refused(apply, error: type[MvccError], success) -> MvccError:
    """Check that the transaction is refused and has changed nothing."""
    revision = run(apply).revision
    with pytest.raises(error) as caught:
        run(apply, success)
    assert run(apply).revision == revision
    return caught.value


def holds(apply, **compare) -> bool:
    return run(apply, compare=[Compare(**compare)]).succeeded


# -- single requests ------------------------------------------------------------


def test_a_put_returns_the_old_value_only_with_prev_kv(player, apply) -> None:
    player.put(b"a", b"1")
    result = apply(PutRequest(key=b"a", value=b"2", prev_kv=True))
    assert (result.revision, result.record.value, result.previous.value) == (3, b"2", b"1")
    assert apply(PutRequest(key=b"b", prev_kv=True)).previous is None
    assert apply(PutRequest(key=b"a")).previous is None


def test_ignore_value_and_ignore_lease_keep_the_old_ones(apply) -> None:
    apply(PutRequest(key=b"a", value=b"kept", lease=7))
    assert apply(PutRequest(key=b"a", ignore_value=True, lease=8)).record.value == b"kept"
    record = apply(PutRequest(key=b"a", value=b"new", ignore_lease=True)).record
    assert (record.value, record.lease) == (b"new", 8)


@pytest.mark.parametrize("flag", ["ignore_value", "ignore_lease"])
def test_ignore_value_and_ignore_lease_need_an_existing_key(player, apply, flag) -> None:
    with pytest.raises(KeyNotFoundError):
        apply(PutRequest(key=b"a", **{flag: True}))
    refused(apply, KeyNotFoundError, [put(b"a", **{flag: True})])
    assert player.store.current_revision == 1


def test_a_put_checks_the_lease_before_the_key(apply) -> None:
    with pytest.raises(LeaseNotFoundError) as caught:
        apply(PutRequest(key=b"a", ignore_value=True, lease=99))
    assert caught.value.lease_id == 99


def test_a_delete_returns_the_current_revision(player, apply) -> None:
    player.put(b"a", b"1")
    result = apply(DeleteRangeRequest(key=b"x", prev_kv=True))
    assert (result.revision, result.deleted, list(result.previous)) == (2, 0, [])
    result = apply(DeleteRangeRequest(key=b"a", prev_kv=True))
    assert (result.revision, result.deleted, result.previous[0].value) == (3, 1, b"1")
    assert apply(DeleteRangeRequest(key=b"a")).deleted == 0


# -- compares -------------------------------------------------------------------


@pytest.mark.parametrize(
    ("target", "operand", "actual"),
    [
        ("VERSION", "version", 2),
        ("CREATE", "create_revision", 2),
        ("MOD", "mod_revision", 3),
        ("LEASE", "lease", 7),
    ],
)
def test_numbers_are_compared(player, apply, target, operand, actual) -> None:
    player.put(b"a", b"", 7)
    player.put(b"a", b"", 7)
    for offset, expected in ((-1, {"GREATER", "NOT_EQUAL"}), (0, {"EQUAL"}), (1, {"LESS", "NOT_EQUAL"})):
        for result in ("EQUAL", "GREATER", "LESS", "NOT_EQUAL"):
            compare = {"key": b"a", "target": target, "result": result, operand: actual + offset}
            assert holds(apply, **compare) == (result in expected)


def test_values_are_compared_as_bytes(player, apply) -> None:
    player.put(b"a", b"b")
    assert holds(apply, key=b"a", target="VALUE", value=b"b")
    assert holds(apply, key=b"a", target="VALUE", result="GREATER", value=b"aa")
    assert holds(apply, key=b"a", target="VALUE", result="LESS", value=b"b\x00")
    assert holds(apply, key=b"a", target="VALUE", result="GREATER")


@pytest.mark.parametrize("result", ["EQUAL", "GREATER", "LESS", "NOT_EQUAL"])
def test_a_comparison_with_the_value_of_a_missing_key_is_false(apply, result) -> None:
    assert not holds(apply, key=b"a", target="VALUE", result=result, value=b"")
    assert not holds(apply, key=b"a", range_end=b"b", target="VALUE", result=result, value=b"x")


@pytest.mark.parametrize("target", ["VERSION", "CREATE", "MOD", "LEASE"])
def test_a_missing_key_counts_as_zero(apply, target) -> None:
    assert holds(apply, key=b"a", target=target)
    assert not holds(apply, key=b"a", target=target, result="GREATER")


def test_an_operand_for_another_target_counts_as_zero(player, apply) -> None:
    player.put(b"a", b"")
    assert holds(apply, key=b"a", target="VERSION", result="GREATER", mod_revision=9)
    assert holds(apply, key=b"a", target="VALUE", result="EQUAL", version=1)


def test_a_comparison_of_a_range_must_hold_for_every_key(player, apply) -> None:
    player.put(b"a", b"1")
    player.put(b"b", b"1")
    player.put(b"b", b"1")
    assert holds(apply, key=b"a", range_end=b"\x00", target="VALUE", value=b"1")
    assert not holds(apply, key=b"a", range_end=b"c", target="VERSION", version=1)
    assert holds(apply, key=b"a", range_end=b"b", target="VERSION", version=1)
    assert holds(apply, key=b"\x00", range_end=b"\x00", target="VERSION", result="GREATER")


def test_unknown_targets_and_operators_are_accepted(player, apply) -> None:
    player.put(b"a", b"1")
    assert holds(apply, key=b"a", result=9, version=77)
    assert holds(apply, key=b"a", target=9, version=77)
    for result in ("NOT_EQUAL", "GREATER", "LESS"):
        assert not holds(apply, key=b"a", target=9, result=result)
    assert holds(apply, key=b"missing", target=9)


# -- operations -----------------------------------------------------------------


def test_a_transaction_without_comparisons_succeeds(apply) -> None:
    assert run(apply).succeeded
    assert run(apply).revision == 1


def test_all_comparisons_must_hold(player, apply) -> None:
    player.put(b"a", b"1")
    good = Compare(key=b"a", target="VALUE", value=b"1")
    bad = Compare(key=b"a", target="VALUE", value=b"2")
    result = run(apply, [put(b"x")], compare=[good, bad], failure=[put(b"y")])
    assert not result.succeeded
    assert player.keys() == [b"a", b"y"]


def test_the_header_of_an_operation_has_the_revision_that_it_saw(player, apply) -> None:
    player.put(b"a")
    result = run(
        apply,
        [get(b"a"), delete(b"none"), put(b"b"), get(b"b"), delete(b"none"), nested(success=[get(b"a")])],
    )
    kinds = [RangeResult, DeleteResult, PutResult, RangeResult, DeleteResult, TxnResult]
    assert [type(response) for response in result.responses] == kinds
    assert [response.revision for response in result.responses] == [2, 2, 3, 3, 3, 0]
    assert result.responses[5].responses[0].revision == 3
    assert result.revision == 3


def test_reads_see_earlier_changes_of_the_transaction(player, apply) -> None:
    player.put(b"a", b"old")
    result = run(apply, [put(b"a", b"new"), get(b"a"), delete(b"a"), get(b"a", b"\x00"), put(b"a", b"again")])
    assert [record.value for record in result.responses[1].records] == [b"new"]
    assert result.responses[2].deleted == 1
    assert result.responses[3].count == 0
    assert player.store.get(b"a").version == 1


def test_a_read_with_a_revision_sees_the_old_state(player, apply) -> None:
    player.put(b"a", b"old")
    result = run(apply, [put(b"a", b"new"), get(b"a", revision=2), get(b"a", b"b", revision=1)])
    assert [record.value for record in result.responses[1].records] == [b"old"]
    assert result.responses[2].count == 0
    assert result.responses[1].revision == 3


def test_nested_comparisons_see_the_state_before_the_transaction(player, apply) -> None:
    player.put(b"a", b"1")
    is_one = Compare(key=b"a", target="VALUE", value=b"1")
    result = run(
        apply,
        [
            put(b"a", b"2"),
            nested([is_one], [nested([is_one], [put(b"b")], [put(b"no")])], [put(b"no")]),
            nested([Compare(key=b"b", target="VERSION", version=1)], [put(b"no")], [put(b"c")]),
        ],
    )
    assert [response.succeeded for response in result.responses[1:]] == [True, False]
    assert result.responses[1].responses[0].succeeded
    assert player.keys() == [b"a", b"b", b"c"]
    assert [player.store.get(key).mod_revision for key in (b"a", b"b", b"c")] == [3, 3, 3]


def test_an_empty_operation_is_ignored(player, apply) -> None:
    assert run(apply, [RequestOp(), put(b"a")]).responses[0] is None
    assert player.keys() == [b"a"]


# -- refusals -------------------------------------------------------------------


def test_a_refused_transaction_changes_nothing(player, apply) -> None:
    player.put(b"a")
    player.put(b"a")
    player.compact(3)
    refused(apply, FutureRevisionError, [put(b"b"), get(b"a", revision=4)])
    refused(apply, CompactedError, [put(b"b"), get(b"a", revision=2)])
    refused(apply, LeaseNotFoundError, [put(b"b"), put(b"c", lease=9)])
    refused(apply, KeyNotFoundError, [put(b"b"), put(b"c", ignore_value=True)])
    refused(apply, KeyNotFoundError, [put(b"b"), nested(success=[put(b"c", ignore_lease=True)])])
    assert player.keys() == [b"a"]
    assert player.store.current_revision == 3


def test_the_error_is_that_of_the_first_refused_operation(apply) -> None:
    future = get(b"a", revision=9)
    no_lease = put(b"a", lease=9)
    refused(apply, FutureRevisionError, [future, no_lease])
    refused(apply, LeaseNotFoundError, [no_lease, future])


def test_a_put_in_a_transaction_checks_the_lease_before_the_key(apply) -> None:
    refused(apply, LeaseNotFoundError, [put(b"a", ignore_value=True, lease=9)])


def test_only_the_selected_branch_is_checked(player, apply) -> None:
    never = Compare(key=b"a", target="VERSION", version=1)
    run(apply, [put(b"a", lease=9)], compare=[never], failure=[nested([never], [put(b"a", lease=9)])])
    assert player.keys() == []


def test_revisions_below_minus_1_are_refused_in_a_transaction(apply) -> None:
    assert refused(apply, CompactedError, [get(b"a", revision=-2)]).compact_revision == -1
    assert run(apply, [get(b"a", revision=-1)]).responses[0].count == 0


def test_ignore_value_needs_a_key_that_existed_before_the_transaction(apply) -> None:
    refused(apply, KeyNotFoundError, [put(b"a"), put(b"a", ignore_value=True)])


def test_ignore_value_after_a_delete_stores_an_empty_value(player, apply) -> None:
    # The validation accepts this, because it overlooks deletes "from key on".
    apply(PutRequest(key=b"a", value=b"old", lease=7))
    run(apply, [delete(b"a", b"\x00"), put(b"a", ignore_value=True), put(b"a", b"x", ignore_lease=True)])
    record = player.store.get(b"a")
    assert (record.value, record.lease, record.version) == (b"x", 0, 2)


# -- the rest -------------------------------------------------------------------


@pytest.mark.parametrize(
    "operation",
    [
        put(b"a", b"2", prev_kv=True),
        put(b"b"),
        get(b"a"),
        get(b"b"),
        delete(b"a", prev_kv=True),
        delete(b"b"),
        RequestOp(),
    ],
)
@pytest.mark.parametrize("version", [0, 1])
def test_the_short_path_gives_the_same_result_as_the_general_one(operation, version) -> None:
    def answer(*more_compares):
        machine = StateMachine()
        machine.apply(RequestKind.PUT, decoded(PutRequest(key=b"a", value=b"1")))
        compare = [Compare(key=b"a", version=version), *more_compares]
        request = decoded(TxnRequest(compare=compare, success=[operation], failure=[operation]))
        assert is_short(request) == (not more_compares)
        result = machine.apply(RequestKind.TXN, request)
        return txn_response(b"", result), result.revision, result.weight, machine.store.key_count

    assert answer() == answer(Compare(key=b"x", range_end=b"y"))


def test_the_functions_for_programs_work_on_a_transaction_of_the_caller(player) -> None:
    transaction = player.store.begin()
    for success in ([put(b"a")], [put(b"b"), put(b"c")]):
        assert apply_txn(transaction, decoded(TxnRequest(success=success)), LEASES.__contains__).revision == 2
    assert apply_delete(transaction, decoded(DeleteRangeRequest(key=b"b"))).deleted == 1
    for prev_kv in (False, True):
        result = apply_put(
            transaction, decoded(PutRequest(key=b"c", value=b"v", lease=7, prev_kv=prev_kv)), bool
        )
        assert (result.revision, result.record.value, result.record.lease) == (2, b"v", 7)
        assert (result.previous is not None) == prev_kv
    assert compare_holds(transaction, decoded_compare(Compare(key=b"a", version=1)))
    assert player.keys() == []
    transaction.publish()
    assert player.keys() == [b"a", b"c"]


def test_a_transaction_is_read_only_if_both_branches_only_have_ranges() -> None:
    assert read_only(decoded(TxnRequest(compare=[Compare(key=b"a")])))
    assert read_only(decoded(TxnRequest(success=[get(b"a")], failure=[get(b"b")])))
    assert not read_only(decoded(TxnRequest(success=[get(b"a")], failure=[put(b"b")])))
    assert not read_only(decoded(TxnRequest(success=[nested(success=[get(b"a")])])))
    assert not read_only(decoded(TxnRequest(success=[rpc_pb2.RequestOp()])))


def test_comparisons_of_a_large_value_cost_more(player) -> None:
    player.put(b"k", bytes(1 << 20))
    request = TxnRequest(compare=[Compare(key=b"k", target=Compare.VALUE, result=Compare.GREATER)] * 10)
    job = Sliced(
        lambda budget: txn_steps(player.store.begin(), decoded(request), LEASES.__contains__, budget)
    )
    while not job.step(100):
        pass
    assert job.result.succeeded
    assert job.pauses == 10
