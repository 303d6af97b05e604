"""A stale response is a violation, unless the client allowed it."""

from contextlib import closing
from typing import Any

import pytest

from etcdpb import rpc_pb2
from rusd.environment import real_environment
from rusd.environment.memory_network import MemoryTransport
from rusd.teaching.lab.calls import Calls
from rusd.teaching.lab.clock import LabClock
from rusd.teaching.lab.member import Member


@pytest.mark.parametrize("serializable", [False, True])
async def test_only_a_serializable_transaction_may_read_stale_data(serializable: bool) -> None:
    warnings: list[str] = []
    calls = Calls(lambda: 0.0, lambda _: None, lambda text, _: warnings.append(text))
    read = rpc_pb2.RangeRequest(key=b"a", serializable=serializable)
    request = rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_range=read)])
    with closing(Member(1, 1, LabClock(real_environment().clock), MemoryTransport())) as member:
        for revision in (3, 2):
            response = rpc_pb2.TxnResponse(header=rpc_pb2.ResponseHeader(revision=revision))
            calls.end(calls.begin(member, "client", "KV/Txn", request), response.SerializeToString())
    assert len(warnings) == (0 if serializable else 1)


@pytest.mark.parametrize(
    ("write", "text"),
    [
        (rpc_pb2.PutRequest(key=b"a", value=b"2"), "a=1 (revision 2), which is stale: {} a=2 (revision 3)"),
        (
            rpc_pb2.DeleteRangeRequest(key=b"a"),
            "a=1 (revision 2), which is stale: {} the deletion of a (revision 3)",
        ),
        (rpc_pb2.PutRequest(key=b"a", value=b"1"), "revision 2, which is stale: {} revision 3"),
        (rpc_pb2.PutRequest(key=b"b", value=b"2"), "revision 2, which is stale: {} revision 3"),
    ],
)
async def test_a_stale_read_names_both_values_if_they_differ(write, text) -> None:
    warnings: list[str] = []
    calls = Calls(lambda: 0.0, lambda _: None, lambda text, _: warnings.append(text))
    method = "KV/" + type(write).__name__.removesuffix("Request")
    old = rpc_pb2.RangeResponse(header={"revision": 2}, kvs=[{"key": b"a", "value": b"1"}])
    with closing(Member(1, 1, LabClock(real_environment().clock), MemoryTransport())) as member:
        written = rpc_pb2.PutResponse(header={"revision": 3})
        calls.end(calls.begin(member, "client", method, write), written.SerializeToString())
        calls.end(
            calls.begin(member, "client", "KV/Range", rpc_pb2.RangeRequest(key=b"a")), old.SerializeToString()
        )
    assert warnings == ["member1 responded with " + text.format("a client had already seen")]


async def test_a_deeply_nested_response_is_recorded() -> None:
    events: list[dict[str, Any]] = []
    calls = Calls(lambda: 0.0, events.append, lambda _text, _call: None)
    inner = response = rpc_pb2.TxnResponse()
    for _ in range(60):
        inner = inner.responses.add().response_txn
        inner.succeeded = True
    with closing(Member(1, 1, LabClock(real_environment().clock), MemoryTransport())) as member:
        calls.end(calls.begin(member, "client", "KV/Txn", rpc_pb2.TxnRequest()), response.SerializeToString())
    assert events[-1]["outcome"] == "ok"
