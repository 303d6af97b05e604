"""Deeply nested transactions get the same responses from both servers."""

from __future__ import annotations

from collections.abc import Iterator

import attrs
import grpc
import pytest

from etcdpb import rpc_pb2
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
