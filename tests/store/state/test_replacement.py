"""The two entries that replace a permission act as one, wherever the log or the commit index ends."""

import random

import pytest

from etcdpb import rpc_pb2
from rusd.member.replica import Core
from rusd.member.replica.applier import ENTRY_COST
from rusd.member.storage.wal import Recovered
from rusd.raft import Configuration, Entry, EntryType, HardState, Log, Message, MessageType, Node, bootstrap
from rusd.server.bootstrap.force_new_cluster import sole_member_entries
from rusd.store.auth.tokens import Identity
from rusd.store.state import RequestKind, StateMachine, proposal, replacement
from tests.support.access import READ, READWRITE, WRITE


def grant(kind: int, range_end: bytes = b"c") -> rpc_pb2.AuthRoleGrantPermissionRequest:
    return rpc_pb2.AuthRoleGrantPermissionRequest(
        name="r", perm={"permType": kind, "key": b"a", "range_end": range_end}
    )


SECOND = proposal.encode(
    RequestKind.ROLE_GRANT_PERMISSION, 9, 1, 5, replacement.marked(grant(READ)), identity=Identity("root", 3)
)
FIRST = replacement.first_half(SECOND)


class Member:
    """Member 1 of these ``voters``.  Its log ends with ``data``, and its role still has READWRITE."""

    def __init__(self, voters: tuple[int, ...], *data: bytes, committed: int = 0) -> None:
        self.machine = StateMachine()
        self.machine.auth.add_role(rpc_pb2.AuthRoleAddRequest(name="r"))
        self.machine.auth.grant_permission(grant(READ, b""))
        self.machine.auth.grant_permission(grant(READWRITE))
        _, founding = bootstrap([(voter, b"") for voter in voters])
        start = len(founding)
        entries = [Entry(2, start + 1 + offset, EntryType.NORMAL, each) for offset, each in enumerate(data)]
        self.node = Node(
            1,
            Log(entries, base_index=start, base_term=1),
            HardState(2, 0, start + committed),
            Configuration(voters=frozenset(voters)),
            applied=start,
            random=random.Random(1),
        )
        self.core = Core(self.node, self.machine, member=1, boot=1)

    def run(self) -> list[int]:
        """Do all work in the smallest steps.  Return the types of the permissions for the range."""
        while (ready := self.core.ready()) is not None:
            if ready.must_sync:
                self.core.persisted(ready)
        while self.core.has_work:
            self.core.apply(ENTRY_COST)
            assert self.types(), "the state between the two entries is visible"
        self.core.check()
        return self.types()

    def types(self) -> list[int]:
        return [each.permType for each in self.machine.auth.permissions_of("r") if each.range_end]


def test_a_follower_applies_the_revocation_only_with_the_grant() -> None:
    member = Member((1, 2, 3), FIRST, SECOND, committed=1)
    assert member.run() == [READWRITE]
    member.node.step(
        Message(type=MessageType.HEARTBEAT, from_=2, to=1, term=2, commit=member.node.last_index)
    )
    assert member.run() == [READ]


@pytest.mark.parametrize("committed", [0, 1])
def test_a_new_leader_completes_a_pair_that_was_torn(committed: int) -> None:
    member = Member((1,), FIRST, committed=committed)
    assert member.run() == [READWRITE]
    member.node.campaign()
    assert member.run() == [READ]


def test_a_forced_new_cluster_completes_a_pair_that_was_torn() -> None:
    hard_state, founding = bootstrap([(voter, b"") for voter in (1, 2, 3)])
    log = [*founding, Entry(2, len(founding) + 1, EntryType.NORMAL, FIRST)]
    hard_state, forged = sole_member_entries(1, Recovered(b"", hard_state, None, log))
    assert forged[0].data == replacement.second_half(FIRST)
    assert [entry.index for entry in forged] == [5, 6, 7] == [5, 6, hard_state.commit]


def test_the_completed_grant_has_the_same_caller_and_user() -> None:
    completed = replacement.second_half(FIRST)
    assert proposal.read_head(completed) == proposal.read_head(SECOND)
    assert proposal.decode(completed).identity == proposal.decode(FIRST).identity == Identity("root", 3)
    assert not replacement.second_half(completed)


def test_an_ordinary_revocation_needs_no_second_half() -> None:
    request = proposal.decode(FIRST).request  # even with the field of a first half
    assert not replacement.second_half(proposal.encode(RequestKind.ROLE_REVOKE_PERMISSION, 9, 1, 5, request))


def test_the_two_entries_have_a_permanent_layout() -> None:
    assert SECOND.endswith(grant(READ).SerializeToString() + b"\xc2\x3e\7replace")
    assert proposal.read_head(FIRST) == (0x80 | RequestKind.ROLE_REVOKE_PERMISSION, 9, 1, 0, 0)
    assert FIRST.endswith(b"\n\1r\x12\1a\x1a\1c" + b"\xc2\x3e\x0c" + b"\5" + bytes(11))


@pytest.mark.parametrize("identity", [None, Identity("root", 3)])
def test_only_a_marked_grant_is_split_and_only_its_revocation_is_completed(identity: Identity | None) -> None:
    def entry(kind: RequestKind, request: proposal.AnyRequest, number: int = 5) -> bytes:
        return proposal.encode(kind, 9, 1, number, request, identity=identity)

    plain, marked = grant(WRITE), replacement.marked(grant(WRITE))
    grants = RequestKind.ROLE_GRANT_PERMISSION
    assert [kind for kind in RequestKind if replacement.is_marked(entry(kind, marked))] == [grants]
    assert not replacement.is_marked(entry(grants, plain))
    assert replacement.second_half(replacement.first_half(entry(grants, marked))) == entry(grants, plain)
    first_halves = [kind for kind in RequestKind if replacement.is_first_half(entry(kind, plain, number=0))]
    assert first_halves == [RequestKind.ROLE_REVOKE_PERMISSION]
    assert replacement.second_half(b"") == b""
