"""The requests that are decoded without protobuf: the result must always be the same as protobuf's."""

import tracemalloc
from collections.abc import Iterator
from functools import partial

import pytest
from google.protobuf.internal import api_implementation
from google.protobuf.message import DecodeError, Message
from hypothesis import example, given
from hypothesis import strategies as st

from etcdpb import rpc_pb2
from etcdpb.reflection import is_repeated
from rusd.api.services import validate
from rusd.base.steps import ENDLESS, finish
from rusd.base.wire import LENGTH_DELIMITED, VARINT, length_delimited, tag, varint
from rusd.rpc.grpc import StatusError
from rusd.store.mvcc import requests
from tests.support.work import counted

DECODERS = {
    rpc_pb2.RangeRequest: requests.decode_range,
    rpc_pb2.PutRequest: requests.decode_put,
    rpc_pb2.DeleteRangeRequest: requests.decode_delete_range,
    rpc_pb2.TxnRequest: partial(requests.decode_txn, max_ops=1000),
}

OPERANDS = ("version", "create_revision", "mod_revision", "value", "lease")  # in the order of the targets


def protobuf_fields_of(message: Message) -> object:
    """Return the fields of a message, in the same form as :func:`fields_of` returns for a request."""
    if isinstance(message, rpc_pb2.RequestOp):
        kind = message.WhichOneof("request")
        return None if kind is None else protobuf_fields_of(getattr(message, kind))
    if isinstance(message, rpc_pb2.TxnRequest):
        branches = (message.compare, message.success, message.failure)
        return [[protobuf_fields_of(each) for each in branch] for branch in branches]
    if isinstance(message, rpc_pb2.Compare):
        operand = getattr(message, OPERANDS[message.target]) if 0 <= message.target < 5 else 0
        number, value = (operand, b"") if isinstance(operand, int) else (0, operand)
        return message.result, message.target, message.key, number, value, message.range_end
    return {field.name: getattr(message, field.name) for field in message.DESCRIPTOR.fields}


def fields_of(request: object) -> object:
    if isinstance(request, requests.TxnRequest):
        return [
            [fields_of(each) for each in part] for part in (request.compare, request.success, request.failure)
        ]
    if isinstance(request, requests.Compare):
        return tuple(
            getattr(request, name) for name in ("result", "target", "key", "number", "value", "range_end")
        )
    return None if request is None else {name: getattr(request, name) for name in type(request).__slots__}


def decode_in_steps(data: bytes, max_ops: int = 1000) -> requests.TxnRequest:
    return finish(requests.WideTxn(data).decode_steps(ENDLESS, max_ops))


def size_and_depth(message: rpc_pb2.TxnRequest) -> tuple[int, int]:
    operations = [*message.success, *message.failure]
    nested = [size_and_depth(each.request_txn) for each in operations if each.HasField("request_txn")]
    size = len(message.compare) + len(operations) + sum(size for size, _ in nested)
    return size, max((depth + 1 for _, depth in nested), default=0)


def check(kind: type[Message], data: bytes) -> None:
    """Check that each decoder finds the same fields in ``data`` as protobuf, or that all refuse it."""
    is_txn = kind is rpc_pb2.TxnRequest
    for decode in (DECODERS[kind], decode_in_steps) if is_txn else (DECODERS[kind],):
        try:
            expected = kind.FromString(data)
        except DecodeError:
            with pytest.raises(DecodeError):
                decode(data)
            continue
        request = decode(data)
        assert fields_of(request) == protobuf_fields_of(expected)
        expected.DiscardUnknownFields()
        assert requests.as_message(request) == expected
        if is_txn:
            assert (request.size, request.depth) == size_and_depth(expected)


ODD_VARINTS = [varint(n) for n in (0, 127, 128, 1 << 14, (1 << 31) - 1, 1 << 31, 1 << 63, -1, -(1 << 31))]
ODD_VARINTS += [varint(-(1 << 31) - 1), b"\x81\x80\x80\x80\x00", b"\x81\x80\x80\x80\x80\x00"]  # overlong
ODD_VARINTS += [b"\x80" * 9 + b"\x02", b"\x80" * 10 + b"\x00"]  # 65 bits, and 11 bytes
ODD_FIELDS = [b"\x78\x01", b"\x7a\x01x", b"\x7d1234", b"\x7912345678", b"\x7b\x78\x01\x7c", b"\x7e", b"\0\0"]
ODD_FIELDS += [b"\x78" + varint(-1), b"\x7c", b"\x92\x80\x80\x80\0\0", b"\x92\x80\x80\x80\x80\0\0"]


def variants(message: Message) -> Iterator[bytes]:
    """Yield encodings of ``message`` with one flaw or oddity each, at any level of nesting."""
    parts = [
        (field.number, each, type(message)(**{field.name: [each] if is_repeated(field) else each}))
        for field, value in message.ListFields()
        for each in (value if is_repeated(field) else [value])
    ]
    encoded = [alone.SerializeToString() for _, _, alone in parts]
    yield from (b"".join(encoded) + field for field in ODD_FIELDS)
    for position, (number, value, _) in enumerate(parts):
        before, own, after = (
            b"".join(encoded[:position]),
            encoded[position],
            b"".join(encoded[position + 1 :]),
        )
        as_number, as_bytes = tag(number, VARINT), tag(number, LENGTH_DELIMITED)
        yield from (before + after + own, before + own[:-1], before + own[:1])
        changed = [b"", own + own, own + as_number + b"\0", as_bytes + b"\0", as_bytes + b"\x02\x78\x01"]
        if isinstance(value, Message):
            changed += [length_delimited(as_bytes, inner) for inner in variants(value)]
        elif isinstance(value, bytes):
            changed += [as_bytes + length + b"x" for length in ODD_VARINTS[7:]]  # negative or too long
            changed += [length_delimited(as_bytes, bytes(length)) for length in (127, 128, 16383, 16384)]
        else:
            changed += [as_number + odd for odd in ODD_VARINTS]
        yield from (before + each + after for each in changed)


RANGE = rpc_pb2.RangeRequest.FromString(  # with every field set
    b"\x0a\x01k\x12\x01l" + b"".join(bytes([n << 3, n]) for n in range(3, 14))
)
PUT = rpc_pb2.PutRequest(key=b"k", value=b"v", lease=7, prev_kv=True, ignore_value=True, ignore_lease=True)
DELETE = rpc_pb2.DeleteRangeRequest(key=b"k", range_end=b"l", prev_kv=True)
COMPARE_AND_SWAP = rpc_pb2.TxnRequest(
    compare=[{"result": 1, "target": 2, "key": b"k", "mod_revision": 5, "range_end": b"l"}],
    success=[{"request_put": {"key": b"k", "lease": 7}}],
    failure=[{"request_range": {"key": b"k", "limit": 1}}],
)
INNER = {"compare": [{"target": 3, "value": b"v"}], "failure": [{"request_delete_range": {"prev_kv": True}}]}
NESTED = rpc_pb2.TxnRequest(compare=[{}], success=[{"request_txn": INNER}], failure=[{"request_txn": {}}, {}])


@pytest.mark.parametrize(
    "message",
    [RANGE, PUT, DELETE, COMPARE_AND_SWAP, NESTED],
    ids=["range", "put", "delete", "swap", "nested"],
)
@pytest.mark.skipif(api_implementation.Type() == "python", reason="this protobuf skips tags with extra bytes")
def test_each_flaw_in_each_field_is_handled_as_protobuf_handles_it(message: Message) -> None:
    for data in variants(message):
        check(type(message), data)


kinds = st.sampled_from(list(DECODERS))
numbers = st.one_of(st.integers(-(1 << 63), (1 << 64) - 1), st.integers(-2, 300))
small_tags = st.builds(tag, st.integers(1, 14) | st.just(64), st.sampled_from([VARINT, LENGTH_DELIMITED]))


def fields(content: st.SearchStrategy[bytes]) -> st.SearchStrategy[bytes]:
    """Return any fields in any order.  The tags needn't fit what follows them."""
    lengths = st.builds(length_delimited, small_tags, content)
    varints = st.builds(lambda key, number: key + varint(number), small_tags, numbers)
    return st.lists(lengths | varints | st.binary(max_size=3), max_size=6).map(b"".join)


messages = st.recursive(st.binary(max_size=6), fields, max_leaves=12)


@given(kinds, messages)
@example(
    rpc_pb2.PutRequest, b"\x0a\x01k\x18\x80\x80\x80\x80\x80\x80\x80\x80\x80\x7f"
)  # a number with 70 bits
@example(rpc_pb2.RangeRequest, b"\x0a\x01k\x28\x81\x80\x80\x80\x10")  # an enum with 33 bits
@example(rpc_pb2.PutRequest, b"\x0a\x81\x80\x80\x80\x00k")  # a length of 5 bytes
@example(rpc_pb2.PutRequest, b"\x0a\x81\x80\x80\x80\x80\x00k")  # a length of 6 bytes
@example(rpc_pb2.TxnRequest, b"\x12\x08\x12\x02\x0a\x00\x12\x02\x10\x00")  # an operation that is there twice
@example(rpc_pb2.TxnRequest, b"\x0a\x04\x20\x01\x28\x01")  # a comparison with two operands
def test_any_bytes_are_decoded_or_refused_as_by_protobuf(kind: type[Message], data: bytes) -> None:
    check(kind, data)


keys = st.binary(max_size=3) | st.binary(min_size=126, max_size=130)
int64s = st.integers(-(1 << 63), (1 << 63) - 1) | st.integers(-1, 200)
enums = st.integers(-1, 5) | st.sampled_from([-(1 << 31), (1 << 31) - 1])


def built(kind: type[Message]) -> st.SearchStrategy[Message]:
    """Return messages with any of the fields that have no message in them."""
    values = {
        field.name: keys
        if field.type == field.TYPE_BYTES
        else enums
        if field.type == field.TYPE_ENUM
        else st.booleans()
        if field.type == field.TYPE_BOOL
        else int64s
        for field in kind.DESCRIPTOR.fields
    }
    return st.fixed_dictionaries({}, optional=values).map(lambda chosen: kind(**chosen))


ranges, puts, deletes = map(built, (rpc_pb2.RangeRequest, rpc_pb2.PutRequest, rpc_pb2.DeleteRangeRequest))
compares = st.lists(built(rpc_pb2.Compare), max_size=2)


def transactions(nested: st.SearchStrategy[Message]) -> st.SearchStrategy[Message]:
    operations = st.lists(
        st.builds(rpc_pb2.RequestOp, request_range=ranges)
        | st.builds(rpc_pb2.RequestOp, request_put=puts)
        | st.builds(rpc_pb2.RequestOp, request_delete_range=deletes)
        | st.builds(rpc_pb2.RequestOp, request_txn=nested)
        | st.builds(rpc_pb2.RequestOp),
        max_size=3,
    )
    return st.builds(rpc_pb2.TxnRequest, compare=compares, success=operations, failure=operations)


txns = st.recursive(st.builds(rpc_pb2.TxnRequest), transactions, max_leaves=4)


@given(ranges | puts | deletes | txns)
def test_what_protobuf_encodes_is_decoded_without_it(message: Message) -> None:
    data = message.SerializeToString()
    check(type(message), data)
    assert DECODERS[type(message)](data).encoded is data


@pytest.mark.full
@given(st.lists(txns | messages, min_size=2, max_size=3), st.sampled_from([b"\x12", b"\x1a"]))
def test_transactions_are_merged_as_by_protobuf(parts: list[Message | bytes], branch: bytes) -> None:
    encoded = [part if isinstance(part, bytes) else part.SerializeToString() for part in parts]
    check(rpc_pb2.TxnRequest, b"".join(encoded))
    operation = b"".join([length_delimited(b"\x22", part) for part in encoded])
    check(rpc_pb2.TxnRequest, length_delimited(branch, operation))


def test_a_transaction_with_too_many_operations_is_truncated_and_still_refused() -> None:
    put = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"k"))
    bad = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest())
    inner = rpc_pb2.RequestOp(request_txn=rpc_pb2.TxnRequest(failure=[put] * 2))
    for message, limit in (
        (rpc_pb2.TxnRequest(compare=[rpc_pb2.Compare()] * 9), 3),
        (rpc_pb2.TxnRequest(success=[put] * 9), 3),
        (rpc_pb2.TxnRequest(success=[put, inner, bad], failure=[bad]), 3),
        (rpc_pb2.TxnRequest(success=[put], failure=[inner]), 2),
    ):
        data = message.SerializeToString()
        request = requests.decode_txn(data, limit)
        assert request.is_cut
        with pytest.raises(StatusError, match="too many operations"):
            validate.check_txn(request, limit)
    fits = rpc_pb2.TxnRequest(success=[inner, put], failure=[inner]).SerializeToString()
    assert not requests.decode_txn(fits, 4).is_cut


@pytest.mark.parametrize("field", [b"\x0a\x00", b"\x12\x00", b"\x12\x02\x12\x00", b"\x1a\x02\x22\x00"])
@pytest.mark.parametrize("is_nested", [False, True])
def test_a_million_operations_are_refused_without_an_object_for_each(field: bytes, is_nested: bool) -> None:
    """An object for each of them would block the event loop for a second, before the login is checked."""
    data = field * ((2 << 20) // len(field))
    if is_nested:
        data = length_delimited(b"\x12", length_delimited(b"\x22", data))
    tracemalloc.start()
    try:
        request = requests.decode_txn(data, 128)
        _, max_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert max_bytes < 100_000
    with pytest.raises(StatusError, match="too many operations"):
        validate.check_txn(request, 128)


def test_a_huge_tree_of_transactions_is_refused_after_few_steps() -> None:
    """No level has too many operations, but the innermost ones are 390,625 together."""
    data = b""
    for _ in range(4):
        data = 25 * length_delimited(b"\x12", length_delimited(b"\x22", data))
    assert len(data) < 2 << 20
    with counted() as work:
        request = requests.decode_txn(data, 128)
    assert work.calls < 50_000
    with pytest.raises(StatusError, match="too many operations"):
        validate.check_txn(request, 128)


@pytest.mark.parametrize("decode", [requests.decode_txn, decode_in_steps])
@pytest.mark.parametrize("unknown", [b"", ODD_FIELDS[0]])
def test_all_levels_together_may_have_40_times_the_allowed_operations(decode, unknown: bytes) -> None:
    reads = [{"request_range": {"key": b"k"}}] * 20
    inner = {"request_txn": {"compare": [{"key": b"k"}] * 19, "success": reads, "failure": reads}}
    data = rpc_pb2.TxnRequest(success=[inner] * 20, failure=[inner] * 20).SerializeToString() + unknown
    request = decode(data, 60)
    assert (request.size, request.is_cut) == (40 * 60, False)
    with pytest.raises(StatusError, match="too many operations"):
        validate.check_txn(decode(b"\x0a\x03\x1a\x01k" + data, 60), 60)


def test_each_operation_of_a_nearly_full_transaction_may_have_an_unknown_field() -> None:
    def in_both_branches(operation):
        return length_delimited(b"\x12", operation) + length_delimited(b"\x1a", operation)

    # Newlines look like tags, so protobuf can't take over if the limit on fields is reached.
    put = rpc_pb2.RequestOp(request_put={"key": b"k", "value": b"\n" * 20}).SerializeToString()
    inner = length_delimited(b"\x22", in_both_branches(put + ODD_FIELDS[0]) * 19)
    request = requests.decode_txn(in_both_branches(inner) * 20, 40)
    assert (request.size, request.is_cut) == (39 * 40, False)


@pytest.mark.parametrize("field", [b"\x22\x00", b"\x08\x00"])
def test_unknown_fields_do_not_count_as_operations(field: bytes) -> None:
    request = requests.decode_txn(field * 9, 3)
    assert fields_of(request) == [[], [], []]
    assert not request.is_cut


def test_a_truncated_transaction_can_be_logged_whatever_follows() -> None:
    request = requests.decode_txn(b"\x12\x00" * 9 + b"\xff", 3)
    assert requests.as_message(request) == rpc_pb2.TxnRequest()
