"""Pairs of entries, which no other entry may separate."""

import pytest

from rusd.raft import Entry, EntryType, MessageType, Node, NotLeader, encode_configuration
from tests.raft.builders import append, carry_out, make_leader, make_node, message


def written_as_new_leader(node: Node, last: Entry) -> list[bytes]:
    node.step(append(1, 0, 0, [last]))
    carry_out(node)
    node.campaign()
    carry_out(node)
    node.step(message(MessageType.VOTE_RESPONSE, node.term))
    return [entry.data for entry in carry_out(node).entries]


def test_a_leader_appends_both_entries() -> None:
    node = make_leader()
    node.propose_pair(b"revoke", b"grant")
    assert [(entry.index, entry.data) for entry in carry_out(node).entries] == [(2, b"revoke"), (3, b"grant")]


def test_a_follower_appends_neither() -> None:
    node = make_node()
    with pytest.raises(NotLeader):
        node.propose_pair(b"revoke", b"grant")
    assert node.last_index == 0


@pytest.mark.parametrize(("last", "written"), [(b"revoke", [b"grant", b""]), (b"grant", [b""])])
def test_a_new_leader_completes_a_pair_before_its_blank_entry(last: bytes, written: list[bytes]) -> None:
    node = make_node(pre_vote=False)
    node.sequel = lambda data: b"grant" if data == b"revoke" else b""
    assert written_as_new_leader(node, Entry(1, 1, data=last)) == written


def test_a_configuration_never_begins_a_pair() -> None:
    node = make_node(pre_vote=False)
    node.sequel = lambda _data: b"grant"
    last = Entry(1, 1, EntryType.CONFIGURATION, encode_configuration(node.configuration))
    assert written_as_new_leader(node, last) == [b""]
