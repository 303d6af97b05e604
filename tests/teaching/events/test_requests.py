"""Requests, responses and log entries have short descriptions."""

import pytest
from google.protobuf.message import Message

from etcdpb import rpc_pb2, rusd_pb2
from rusd.raft import Configuration, Entry, EntryType, encode_configuration
from rusd.store.state import RequestKind, proposal
from rusd.teaching.events.requests import describe_entry, describe_request, describe_response

_PUT = rpc_pb2.PutRequest(key=b"a", value=b"1")


@pytest.mark.parametrize(
    ("request_", "text"),
    [
        (_PUT, "put a=1"),
        (rpc_pb2.PutRequest(key=b"a", value=b"x" * 100), "put a=" + "x" * 23 + "…"),
        (rpc_pb2.PutRequest(key=b"\xff\n", value=b""), "put ��="),
        (rpc_pb2.RangeRequest(key=b"a", range_end=b"b"), "get a*"),
        (rpc_pb2.RangeRequest(key=b"a", range_end=b"c"), "get a to c"),
        (rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0"), "get all keys"),
        (rpc_pb2.DeleteRangeRequest(key=b"a"), "delete a"),
        (rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_put=_PUT)]), "put a=1"),
        (rpc_pb2.TxnRequest(compare=[rpc_pb2.Compare()]), "if …: nothing"),
        (rpc_pb2.AuthEnableRequest(), "auth enable"),
    ],
)
def test_a_request_is_described(request_: Message, text: str) -> None:
    assert describe_request(request_) == text


def test_an_entry_is_described_with_its_kind() -> None:
    put = proposal.encode(RequestKind.PUT, 1, 2, 3, _PUT)
    change = rusd_pb2.ConfigurationChange(
        type=rusd_pb2.ConfigurationChange.REMOVE_MEMBER, member=rusd_pb2.Member(id=7)
    )
    configuration = encode_configuration(Configuration(), change.SerializeToString())
    assert describe_entry(Entry(1, 1, data=put)) == ("a=1", "write")
    assert describe_entry(Entry(1, 1)) == ("·", "blank")
    assert describe_entry(Entry(1, 1, EntryType.CONFIGURATION, configuration), "m{}".format) == (
        "-m7",
        "members",
    )


def test_a_response_is_described() -> None:
    header = rpc_pb2.ResponseHeader(revision=7)
    assert describe_response(rpc_pb2.PutResponse(header=header)) == "revision 7"
    assert describe_response(rpc_pb2.RangeResponse(header=header)) == "no such key"
    assert describe_response(rpc_pb2.TxnResponse(header=header)) == "the condition was false"
