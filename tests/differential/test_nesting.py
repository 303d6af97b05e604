"""Deeply nested transactions get the same responses from both servers."""

from collections.abc import Iterator

import attrs
import grpc
import pytest

from etcdpb import rpc_pb2
from rusd.base.wire import length_delimited
from rusd.store.mvcc.nesting import parse
from tests.support.client import CALL_SECONDS, Client
from tests.support.processes import Server, kind_under_test
from tests.support.requests import PUT_IN_TXN, nested_txn

Two = tuple[Client, Client]


@pytest.fixture(scope="module")
def two(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Two]:
    """Clients of the reference and of the server under test."""
    actual = Server(kind_under_test(), tmp_path_factory.mktemp("actual"), sync=False)
    # This makes a compiled server crash if it corrupts memory while freeing deep objects (see setup.py).
    variables = {**actual.program.environment, "PYTHONMALLOC": "debug"}
    actual.program = attrs.evolve(actual.program, environment=variables)
    with (
        Server("etcd", tmp_path_factory.mktemp("reference"), sync=False) as reference,
        actual,
        Client(reference.target) as one,
        Client(actual.target) as other,
    ):
        yield one, other


def outcome(client: Client, request: bytes) -> object:
    call = client.channel.unary_unary("/etcdserverpb.KV/Txn")
    try:
        answer = parse(rpc_pb2.TxnResponse, call(request, timeout=CALL_SECONDS, wait_for_ready=True))
    except grpc.RpcError as error:
        return error.code(), error.details()
    revision = answer.header.revision
    answer.ClearField("header")
    return revision, answer.SerializeToString()


@pytest.mark.parametrize("depth", [49, 50, 51, 127, 128, 129, 1000])
def test_a_nested_transaction_is_answered_alike(two: Two, depth: int) -> None:
    unknown = b"\x28\x00"
    for innermost in (b"", PUT_IN_TXN, PUT_IN_TXN * 2, unknown + PUT_IN_TXN):
        reference, actual = (outcome(client, nested_txn(depth, innermost)) for client in two)
        assert actual == reference


def test_a_range_end_that_is_present_but_empty_means_one_key_at_each_depth(two: Two) -> None:
    """Python's protobuf omits empty fields, so the generated requests never cover this."""
    span = b"\x0a\x01a\x12\x00"  # the key "a", and an empty range_end
    get, delete = (length_delimited(b"\x12", length_delimited(tag, span)) for tag in (b"\x0a", b"\x1a"))
    has_value = rpc_pb2.Compare(key=b"a", target="VALUE", value=b"1").SerializeToString()
    compare = length_delimited(b"\x0a", has_value + b"\x82\x04\x00")  # range_end is field 64 here
    for depth in (0, 1):
        for client in two:
            client.put(b"a", b"1")
            client.put(b"b", b"2")
        for innermost in (get, compare + get, compare + get + delete):
            reference, actual = (outcome(client, nested_txn(depth, innermost)) for client in two)
            assert actual == reference
    for client in two:
        client.put(b"a", b"1")
        found, deleted = (
            client.channel.unary_unary(f"/etcdserverpb.KV/{name}")(span, timeout=CALL_SECONDS)
            for name in ("Range", "DeleteRange")
        )
        assert rpc_pb2.RangeResponse.FromString(found).count == 1
        assert rpc_pb2.DeleteRangeResponse.FromString(deleted).deleted == 1
        assert [pair.key for pair in client.get(b"a", b"c").kvs] == [b"b"]
