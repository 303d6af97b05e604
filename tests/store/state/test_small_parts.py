"""Proposals as bytes, members and their ids, alarms."""

import hashlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcdpb import rpc_pb2
from rusd.store.auth.tokens import Identity
from rusd.store.mvcc.requests import (
    FORMAT_1_DEPTH,
    PutRequest,
    TxnRequest,
    WideTxn,
    as_message,
    decode_put,
    decode_txn,
)
from rusd.store.state import (
    CORRUPT,
    NOSPACE,
    Alarms,
    Member,
    Members,
    RequestKind,
    alarm_name,
    cluster_id,
    member_id,
    proposal,
)
from tests.support.requests import PUT_IN_TXN, nested_txn

uint64 = st.integers(0, 2**64 - 1)


# -- proposals ----------------------------------------------------------------------------------


@given(
    st.sampled_from(list(RequestKind)), uint64, st.integers(0, 2**32 - 1), st.integers(1, 2**64 - 1), uint64
)
def test_a_proposal_survives_a_round_trip(
    kind: RequestKind, member: int, boot: int, number: int, term: int
) -> None:
    request = proposal.DECODERS[kind](b"")
    data = proposal.encode(kind, member, boot, number, request, term=term)
    decoded = proposal.decode(data)
    assert (decoded.kind, decoded.term) == (kind, term)
    assert as_message(decoded.request) == as_message(request)
    assert proposal.read_head(data) == (kind, member, boot, number, term)


def test_a_request_survives_with_all_its_fields() -> None:
    request = rpc_pb2.PutRequest(key=b"\0k", value=b"\xff" * 300, lease=-5, prev_kv=True)
    assert as_message(proposal.decode(proposal.encode(RequestKind.PUT, 1, 2, 3, request)).request) == request


@pytest.mark.parametrize(
    "data", [b"", b"\1", b"\1" * 28, b"\0" + b"\1" * 30, b"\xee" + b"\1" * 30, b"\1" * 29 + b"\xff"]
)
def test_bytes_that_are_not_a_proposal_are_refused(data: bytes) -> None:
    with pytest.raises(ValueError):  # noqa: PT011 - several texts, one meaning
        proposal.decode(data)


@pytest.mark.parametrize(
    ("identity", "kind", "between"),
    [
        (None, "01", ""),
        (Identity("", 0), "81", "0000000000000000 00000000"),
        (Identity("ü", 9), "81", "0900000000000000 02000000 c3bc"),
    ],
)
@pytest.mark.parametrize("content", [b"", b"\n\1k"])
def test_an_entry_has_a_permanent_layout(
    identity: Identity | None, kind: str, between: str, content: bytes
) -> None:
    head = bytes.fromhex(f"{kind} 0200000000000000 03000000 0400000000000000 0500000000000000 {between}")
    data = proposal.encode(RequestKind.PUT, 2, 3, 4, decode_put(content), term=5, identity=identity)
    assert data == head + content
    entry = proposal.decode(data)
    assert (entry.kind, entry.term, entry.identity, entry.request.encoded) == (1, 5, identity, content)
    for length in range(len(head)):
        with pytest.raises(ValueError, match=r"^log entry "):
            proposal.decode(data[:length])


@pytest.mark.parametrize(("depth", "number"), [(0, 3), (FORMAT_1_DEPTH, 3), (FORMAT_1_DEPTH + 1, 25)])
def test_only_a_deep_transaction_has_the_kind_that_old_releases_refuse(depth: int, number: int) -> None:
    content = nested_txn(depth)
    for request in (decode_txn(content), WideTxn(content, depth)):
        data = proposal.encode(RequestKind.TXN, 1, 2, 3, request)
        entry = proposal.decode(data)
        assert (data[0], entry.kind, entry.term, entry.request.encoded) == (
            number,
            RequestKind.TXN,
            0,
            content,
        )


def test_a_wide_transaction_is_left_undecoded_only_on_request() -> None:
    data = proposal.encode(RequestKind.TXN, 1, 2, 3, WideTxn(PUT_IN_TXN * 600))
    assert isinstance(proposal.decode(data).request, TxnRequest)
    assert isinstance(proposal.decode(data, lazily=True).request, WideTxn)


def test_the_smallest_size_of_a_request_leaves_out_fields_that_are_zero() -> None:
    put, grant = decode_put(b"\n\1k\x18\0"), rpc_pb2.LeaseGrantRequest(TTL=5)
    assert (proposal.size_of(put), proposal.smallest_size_of(put)) == (5, 3)
    assert (proposal.size_of(grant), proposal.smallest_size_of(grant)) == (2, 2)


def test_messages_of_the_kv_service_are_decoded_before_the_proposal() -> None:
    put = proposal.prepare(RequestKind.PUT, rpc_pb2.PutRequest(key=b"k", lease=7))
    assert isinstance(put, PutRequest)
    assert (put.key, put.lease) == (b"k", 7)
    assert proposal.prepare(RequestKind.PUT, put) is put
    grant = rpc_pb2.LeaseGrantRequest(TTL=5)
    assert proposal.prepare(RequestKind.LEASE_GRANT, grant) is grant


def test_every_kind_has_a_request_and_a_permanent_number() -> None:
    assert set(proposal.DECODERS) == set(RequestKind)
    assert {kind.name: kind.value for kind in RequestKind} == {
        "PUT": 1,
        "DELETE_RANGE": 2,
        "TXN": 3,
        "COMPACT": 4,
        "LEASE_GRANT": 5,
        "LEASE_REVOKE": 6,
        "LEASE_CHECKPOINT": 7,
        "ALARM": 8,
        "CLUSTER_VERSION": 9,
        "MEMBER_ATTRIBUTES": 10,
        "MEMBER_UPDATE": 11,
        "DOWNGRADE": 12,
        "AUTH_ENABLE": 13,
        "AUTH_DISABLE": 14,
        "TOKEN_GRANT": 15,
        "USER_ADD": 16,
        "USER_DELETE": 17,
        "USER_CHANGE_PASSWORD": 18,
        "USER_GRANT_ROLE": 19,
        "USER_REVOKE_ROLE": 20,
        "ROLE_ADD": 21,
        "ROLE_DELETE": 22,
        "ROLE_GRANT_PERMISSION": 23,
        "ROLE_REVOKE_PERMISSION": 24,
    }


# -- members ---------------------------------------------------------------------------------------


def test_ids_match_the_ones_that_etcd_computes() -> None:
    member = member_id(["http://localhost:2380"], "etcd-cluster")
    assert member == 10276657743932975437 == 0x8E9E05C52164694D
    assert cluster_id([member]) == 14841639068965178418 == 0xCDF818194E3A8C32


def test_the_order_of_urls_and_members_does_not_count() -> None:
    assert member_id(["http://b:1", "http://a:1"], "t") == member_id(["http://a:1", "http://b:1"], "t")
    assert cluster_id([1, 2**63]) == cluster_id([2**63, 1])


def test_the_time_of_addition_changes_the_id() -> None:
    urls = ["http://a:1"]
    assert len({member_id(urls, ""), member_id(urls, "", 1), member_id(urls, "", 2)}) == 3


def test_an_id_is_the_hash_of_all_its_parts_without_separators() -> None:
    assert member_id(["b", "a"], "t", 17) == int(hashlib.sha1(b"abt17").hexdigest()[:16], 16)
    assert cluster_id([2, 1]) == int(hashlib.sha1(b"\0" * 7 + b"\1" + b"\0" * 7 + b"\2").hexdigest()[:16], 16)


def test_each_change_of_the_members_increases_their_version() -> None:
    members = Members()
    for change, *arguments in [
        (members.add, Member(1, ())),
        (members.add, Member(2, (), is_learner=True)),
        (members.promote, 2),
        (members.set_peer_urls, 1, ["http://h:1"]),
        (members.set_attributes, 1, "one", []),
        (members.remove, 2),
        (members.load, [], []),
    ]:
        version = members.version
        change(*arguments)
        assert members.version > version


def test_learners_are_not_voters_and_a_member_has_started_once_it_has_a_name() -> None:
    members = Members()
    members.load([Member(3, (), "three"), Member(2, (), is_learner=True), Member(1, ())], [])
    assert [(member.id, member.has_started) for member in members.voters()] == [(1, False), (3, True)]
    assert [members.is_learner(number) for number in (1, 2, 4)] == [False, True, False]


def test_members_are_listed_by_id_and_keep_their_published_attributes() -> None:
    members = Members()
    for number in (9, 3, 5):
        members.add(Member(number, (f"http://h:{number}",)))
    members.set_attributes(3, "three", ["http://c:3"])
    members.add(Member(3, ("http://other",)))  # known already
    assert [member.id for member in members.all()] == [3, 5, 9]
    assert members.get(3) == Member(3, ("http://h:3",), "three", ("http://c:3",))
    members.check()


def test_a_removed_member_never_comes_back() -> None:
    members = Members()
    members.load([Member(1, ())], removed=[2])
    members.add(Member(2, ()))
    assert [member.id for member in members.all()] == [1]
    assert (members.is_removed(2), members.is_removed(1), members.removed()) == (True, False, [2])
    members.check()


# -- alarms -------------------------------------------------------------------------------------------


def test_an_alarm_stays_active_until_every_member_has_disarmed_it() -> None:
    alarms = Alarms()
    assert alarms.activate(1, NOSPACE)
    assert alarms.activate(2, NOSPACE)
    assert alarms.nospace
    assert alarms.deactivate(1, NOSPACE)
    assert not alarms.deactivate(1, NOSPACE)
    assert alarms.nospace
    assert alarms.deactivate(2, NOSPACE)
    assert not alarms.nospace


def test_alarms_are_listed_by_type_or_all_together() -> None:
    alarms = Alarms()
    alarms.activate(2, CORRUPT)
    alarms.activate(2, NOSPACE)
    alarms.activate(1, CORRUPT)
    assert alarms.active() == [(1, CORRUPT), (2, NOSPACE), (2, CORRUPT)]
    assert alarms.active(NOSPACE) == [(2, NOSPACE)]
    assert not alarms.activate(5, rpc_pb2.NONE)
    alarms.load([(4, CORRUPT)])
    assert (alarms.active(), alarms.nospace, alarms.corrupt) == ([(4, CORRUPT)], False, True)


def test_an_alarm_that_was_raised_twice_is_disarmed_at_once() -> None:
    alarms = Alarms()
    alarms.load([(1, CORRUPT), (2, NOSPACE)])
    assert alarms.activate(1, CORRUPT)
    assert (alarms.corrupt, alarms.nospace, alarms.bytes_in_use) == (True, True, 64)
    assert alarms.deactivate(1, CORRUPT)
    assert (alarms.corrupt, alarms.nospace, alarms.active()) == (False, True, [(2, NOSPACE)])


def test_a_type_without_a_name_is_shown_as_its_number() -> None:
    assert [alarm_name(number) for number in (0, 1, 2, 77)] == ["NONE", "NOSPACE", "CORRUPT", "77"]
