"""The two entries that replace a permission act as one, wherever the log or the commit index ends."""

from __future__ import annotations

import random

import pytest

from etcdpb import rpc_pb2
from rusd.member.replica import Core
from rusd.member.replica.core import ENTRY_COST
from rusd.member.storage.wal import Recovered
from rusd.raft import Configuration, Entry, EntryType, HardState, Log, Message, MessageType, Node, bootstrap
from rusd.server.bootstrap.force_new_cluster import sole_member_entries
from rusd.store.auth.tokens import Identity
from rusd.store.state import RequestKind, StateMachine, proposal, replacement
from tests.support.access import READ, READWRITE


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
