"""Request validation before the log: etcd's rules, in etcd's order."""

from collections.abc import Callable, Iterable, Sequence
from types import SimpleNamespace

import pytest
from google.protobuf.message import Message
from hypothesis import given
from hypothesis import strategies as st

from etcdpb import rpc_pb2
from etcdpb.rpc_pb2 import Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest
from rusd.api.services import validate
from rusd.rpc.grpc import StatusError
from tests.support.operations import delete, get, nested, put
from tests.support.requests import decoded
from tests.support.work import counted

KEY = ("INVALID_ARGUMENT", "etcdserver: key is not provided")
NOT_FOUND = ("INVALID_ARGUMENT", "etcdserver: key not found")
VALUE = ("INVALID_ARGUMENT", "etcdserver: value is provided")
LEASE = ("INVALID_ARGUMENT", "etcdserver: lease is provided")
SORT = ("INVALID_ARGUMENT", "etcdserver: invalid sort option")
TOO_MANY = ("INVALID_ARGUMENT", "etcdserver: too many operations in txn request")
DUPLICATE = ("INVALID_ARGUMENT", "etcdserver: duplicate key given in txn request")


def outcome(check: object, request: Message, *limits: int) -> tuple[str, str] | None:
    try:
        check(decoded(request), *limits)  # type: ignore[operator]
    except StatusError as error:
        return error.code.name, error.message
    return None


def txn(*success: RequestOp, failure: tuple[RequestOp, ...] = (), limit: int = 128) -> tuple[str, str] | None:
    """Return the outcome of a transaction, after checking that it is the same for both branches."""
    found = outcome(validate.check_txn, TxnRequest(success=success, failure=failure), limit)
    if not failure:
        mirrored = TxnRequest(failure=success)
        assert outcome(validate.check_txn, mirrored, limit) == found
    return found


# -- single requests ----------------------------------------------------------------------


@pytest.mark.parametrize(
    ("request_", "expected"),
    [
        (RangeRequest(key=b"k"), None),
        (RangeRequest(), KEY),
        (RangeRequest(range_end=b"z"), KEY),
        (RangeRequest(key=b"k", sort_order=2, sort_target=4), None),
        (RangeRequest(key=b"k", sort_order=3), SORT),  # type: ignore[arg-type]
        (RangeRequest(key=b"k", sort_order=-1), SORT),  # type: ignore[arg-type]
        (RangeRequest(key=b"k", sort_target=5), SORT),  # type: ignore[arg-type]
        (RangeRequest(sort_target=5), KEY),  # type: ignore[arg-type]
        (RangeRequest(key=b"k", limit=-1, revision=-1), None),
    ],
)
def test_a_range_needs_a_key_and_valid_sort_options(
    request_: RangeRequest, expected: tuple[str, str] | None
) -> None:
    assert outcome(validate.check_range, request_) == expected


@pytest.mark.parametrize(
    ("request_", "expected"),
    [
        (PutRequest(key=b"k"), None),
        (PutRequest(value=b"v"), KEY),
        (PutRequest(key=b"k", ignore_value=True), None),
        (PutRequest(key=b"k", ignore_value=True, value=b"v"), VALUE),
        (PutRequest(key=b"k", ignore_lease=True, lease=1), LEASE),
        (PutRequest(key=b"k", ignore_value=True, value=b"v", ignore_lease=True, lease=1), VALUE),
        (PutRequest(ignore_value=True, value=b"v"), KEY),
    ],
)
def test_a_put_needs_a_key_and_must_not_provide_what_it_ignores(
    request_: PutRequest, expected: tuple[str, str] | None
) -> None:
    assert outcome(validate.check_put, request_) == expected


def test_a_delete_needs_a_key() -> None:
    assert outcome(validate.check_delete_range, DeleteRangeRequest(range_end=b"\0")) == KEY
    assert outcome(validate.check_delete_range, DeleteRangeRequest(key=b"k")) is None


@pytest.mark.parametrize(
    ("request_", "expected"),
    [
        (RangeRequest(key=b"k", sort_order=1), None),
        (RangeRequest(key=b"k", sort_target=3), None),
        (RangeRequest(key=b"k", sort_order=2), "RangeStream does not support custom sort orders"),
        (
            RangeRequest(key=b"k", sort_order=1, sort_target=3),
            "RangeStream does not support custom sort orders",
        ),
        (RangeRequest(key=b"k", max_mod_revision=1), "RangeStream does not support revision filters"),
        (RangeRequest(key=b"k", min_create_revision=1), "RangeStream does not support revision filters"),
    ],
)
def test_a_streamed_range_is_in_key_order_and_unfiltered(
    request_: RangeRequest, expected: str | None
) -> None:
    assert outcome(validate.check_range_stream, request_) == (expected and ("UNIMPLEMENTED", expected))


# -- the shape of a transaction -------------------------------------------------------------


def test_the_larger_of_compares_and_branches_counts() -> None:
    compares = [Compare(key=b"k")] * 3
    ops = [get(b"k")] * 3
    for request in (TxnRequest(compare=compares), TxnRequest(success=ops), TxnRequest(failure=ops)):
        assert outcome(validate.check_txn, request, 3) is None
        assert outcome(validate.check_txn, request, 2) == TOO_MANY
    assert outcome(validate.check_txn, TxnRequest(compare=compares, success=ops, failure=ops), 3) is None


class Unread:
    """The comparisons of a request, which can only be counted."""

    def __len__(self) -> int:
        return 100_000


def test_too_many_comparisons_are_refused_without_reading_them() -> None:
    """Reading 100,000 of them would block the event loop for 30 ms."""
    request = SimpleNamespace(compare=Unread(), success=[], failure=[], depth=0)
    assert outcome(validate.check_txn, request, 128) == TOO_MANY


def test_a_nested_transaction_gets_the_rest_of_its_parents_limit() -> None:
    inside = nested(get(b"a"), get(b"b"))
    assert txn(inside, limit=3) is None
    assert txn(inside, limit=2) == TOO_MANY
    assert txn(inside, get(b"c"), limit=3) == TOO_MANY
    assert txn(inside, inside, inside, limit=5) is None  # each has the same remainder
    assert txn(nested(nested(nested(get(b"a")))), limit=4) is None
    assert txn(nested(nested(nested(get(b"a")))), limit=3) == TOO_MANY


def test_the_count_is_checked_first_then_compares_then_operations() -> None:
    empty = Compare()
    assert outcome(validate.check_txn, TxnRequest(compare=[empty] * 3), 2) == TOO_MANY
    assert outcome(validate.check_txn, TxnRequest(compare=[empty], success=[RequestOp()]), 2) == KEY
    assert outcome(validate.check_txn, TxnRequest(success=[RequestOp()], failure=[put(b"")]), 2) == NOT_FOUND
    assert txn(put(b"a"), put(b"a"), put(b"")) == KEY  # duplicates come last


def test_every_operation_is_checked_like_a_standalone_request() -> None:
    assert txn(RequestOp()) == NOT_FOUND
    assert txn(put(b"")) == KEY
    assert txn(delete(b"")) == KEY
    assert txn(get(b"")) == KEY
    assert txn(get(b"k", sort_order=7)) == SORT
    assert txn(put(b"k", ignore_value=True, value=b"v")) == VALUE
    assert txn(put(b"k", ignore_lease=True, lease=5)) == LEASE
    assert txn(nested(put(b""))) == KEY
    assert txn(nested(failure=(RequestOp(),))) == NOT_FOUND
    inside = RequestOp(request_txn=TxnRequest(compare=[Compare()]))
    assert txn(inside) == KEY


def test_compares_of_unknown_kind_are_accepted() -> None:
    odd = Compare(key=b"k", result=9, target=9)  # type: ignore[arg-type]
    assert outcome(validate.check_txn, TxnRequest(compare=[odd]), 128) is None


# -- duplicate keys ------------------------------------------------------------------------------


def test_a_key_may_be_put_only_once_in_a_branch() -> None:
    assert txn(put(b"a"), put(b"b")) is None
    assert txn(put(b"a"), get(b"a"), put(b"a")) == DUPLICATE
    assert txn(put(b"a"), failure=(put(b"a"),)) is None


def test_a_put_inside_a_deleted_range_is_refused_in_any_position() -> None:
    for first, second in ((put(b"b"), delete(b"a", b"c")), (delete(b"a", b"c"), put(b"b"))):
        assert txn(first, second) == DUPLICATE
    assert txn(put(b"b"), delete(b"b")) == DUPLICATE
    assert txn(put(b"c"), delete(b"a", b"c")) is None
    assert txn(put(b"a"), delete(b"a", b"c")) == DUPLICATE
    assert txn(put(b"a\0"), delete(b"a")) is None
    assert txn(put(b"b"), failure=(delete(b"a", b"c"),)) is None


def test_deletes_may_overlap_and_ranges_may_overlap_anything() -> None:
    assert txn(delete(b"a", b"c"), delete(b"b", b"d"), delete(b"a")) is None
    assert txn(get(b"a", b"z"), put(b"b"), get(b"b"), delete(b"c")) is None


def test_a_put_between_overlapping_deletes_is_found() -> None:
    deletes = (delete(b"a", b"c"), delete(b"b", b"f"), delete(b"e", b"h"), delete(b"x"))
    for key in (b"a", b"b", b"d", b"g", b"x"):
        assert txn(*deletes, put(key)) == DUPLICATE
    for key in (b"h", b"w", b"x\0", b"\0"):
        assert txn(*deletes, put(key)) is None


def test_an_empty_range_deletes_nothing() -> None:
    assert txn(delete(b"c", b"a"), put(b"b"), put(b"c"), put(b"a")) is None
    assert txn(delete(b"b", b"b"), put(b"b")) is None


def test_an_open_ended_delete_is_overlooked_as_in_etcd() -> None:
    assert txn(delete(b"a", b"\0"), put(b"b")) is None


def test_a_nested_put_counts_for_its_parent() -> None:
    assert txn(nested(put(b"a")), put(b"a")) == DUPLICATE
    assert txn(put(b"a"), nested(put(b"a"))) == DUPLICATE
    assert txn(nested(put(b"a")), nested(put(b"a"))) == DUPLICATE
    assert txn(nested(failure=(put(b"a"),)), nested(put(b"a"))) == DUPLICATE
    assert txn(nested(nested(put(b"a"))), nested(nested(put(b"b")))) is None
    assert txn(nested(nested(put(b"a"))), nested(nested(put(b"a")))) == DUPLICATE


def test_the_branches_of_one_nested_transaction_may_put_the_same_key() -> None:
    assert txn(nested(put(b"a"), failure=(put(b"a"),))) is None
    assert txn(nested(put(b"a"), failure=(put(b"a"),)), put(b"a")) == DUPLICATE


def test_one_branch_may_put_what_the_other_deletes() -> None:
    assert txn(nested(put(b"a"), failure=(delete(b"a"),))) is None
    assert txn(nested(delete(b"a", b"c"), failure=(put(b"b"),))) is None
    assert txn(nested(put(b"a"), delete(b"a"))) == DUPLICATE


def test_a_nested_put_and_a_delete_around_it_are_refused() -> None:
    assert txn(nested(put(b"a")), delete(b"a")) == DUPLICATE
    assert txn(delete(b"a", b"c"), nested(failure=(put(b"b"),))) == DUPLICATE
    assert txn(delete(b"a", b"c"), nested(nested(put(b"b")))) == DUPLICATE


def test_a_nested_delete_counts_for_puts_after_and_around_it() -> None:
    assert txn(nested(delete(b"a")), put(b"a")) == DUPLICATE
    assert txn(nested(failure=(delete(b"a", b"c"),)), put(b"b")) == DUPLICATE
    assert txn(nested(delete(b"a")), nested(put(b"a"))) == DUPLICATE
    assert txn(nested(put(b"a")), nested(delete(b"a"))) is None  # etcd checks them in order


def changes_by_pairs(operations: Sequence[RequestOp]) -> tuple[set[bytes], list[DeleteRangeRequest]]:
    """Return the puts and deletes of a branch, or raise KeyError.  This compares all pairs."""
    puts: set[bytes] = set()
    deletes = [each.request_delete_range for each in operations if each.HasField("request_delete_range")]

    def add(keys: Iterable[bytes]) -> None:
        for key in keys:
            if key in puts or any(d.key <= key < (d.range_end or d.key + b"\0") for d in deletes):
                raise KeyError(key)
            puts.add(key)

    for inner in (each.request_txn for each in operations if each.HasField("request_txn")):
        then, other = changes_by_pairs(inner.success), changes_by_pairs(inner.failure)
        add(then[0] | other[0])
        deletes += then[1] + other[1]
    add(each.request_put.key for each in operations if each.HasField("request_put"))
    return puts, deletes


letters = st.sampled_from([bytes([letter]) for letter in b"abcdefghijklmn"])
operations = st.recursive(
    st.builds(put, letters) | st.builds(delete, letters, letters | st.just(b"")),
    lambda inner: st.builds(
        lambda then, other: nested(*then, failure=other),
        st.lists(inner, max_size=3),
        st.lists(inner, max_size=3),
    ),
    max_leaves=8,
)


@pytest.mark.full
@given(st.lists(operations, max_size=3))
def test_duplicate_detection_matches_a_comparison_of_all_pairs(branch: list[RequestOp]) -> None:
    try:
        changes_by_pairs(branch)
    except KeyError:
        assert txn(*branch) == DUPLICATE
    else:
        assert txn(*branch) is None


@pytest.mark.parametrize("make", [put, delete])
@pytest.mark.parametrize("is_deep", [False, True])
def test_many_changes_are_not_rechecked_for_each_sibling_or_enclosing_transaction(
    make: Callable[[bytes], RequestOp], is_deep: bool
) -> None:
    branch = [nested(*[nested(*[make(b"%d-%d" % (i, j)) for j in range(30)]) for i in range(30)])]
    for number in range(30):
        small = nested(put(b"p%d" % number), delete(b"d%d" % number))
        branch = [nested(*branch, small)] if is_deep else [*branch, small]
    request = decoded(TxnRequest(success=branch))
    with counted() as work:
        validate.check_txn(request, 128)
    assert work.calls < 40 * request.size


def test_the_enum_constants_match_the_api() -> None:
    assert max(rpc_pb2.RangeRequest.SortOrder.values()) == validate._LAST_SORT_ORDER
    assert max(rpc_pb2.RangeRequest.SortTarget.values()) == validate._LAST_SORT_TARGET
