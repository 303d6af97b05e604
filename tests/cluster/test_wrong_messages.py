"""Messages that no correct member sends."""

from typing import Any

import pytest
from trio.testing import MockClock

from rusd.raft import Entry, EntryType, InvariantViolation, Message, MessageType
from tests.support.cluster import running_cluster


async def test_wrong_messages_are_dropped_and_logged_once(autojump_clock: MockClock) -> None:
    async with running_cluster("a", "b", "c") as cluster:
        leader, (follower, other) = await cluster.leader(), await cluster.followers()
        term, last = follower.replica.term, follower.replica.core.node.last_index
        bad_change = Entry(term, last + 1, EntryType.CONFIGURATION, b"?")
        read = {"type": MessageType.READ_INDEX_RESPONSE, "context": b"?"}
        wrong: tuple[dict[str, Any], ...] = (
            {"to": other.id},
            {"from_": 0},
            {"from_": follower.id},
            {"term": 0},
            {"term": 1 << 63},
            {"type": MessageType.INSTALL_SNAPSHOT},
            {"index": last, "log_term": term, "entries": [Entry(term, last + 2)]},
            {"index": last, "log_term": term, "entries": [Entry(term + 1, last + 1)]},
            {"index": last, "log_term": term, "entries": [bad_change]},
            read,
        )
        right = {"type": MessageType.APPEND_ENTRIES, "from_": leader.id, "to": follower.id, "term": term}
        for fields in wrong:
            follower.replica.receive([Message(**(right | fields))])
        assert follower.replica.core.node.last_index == last
        assert await follower.put(b"k") == 2
        assert await cluster.leader() is leader
        assert len(follower.sink.events("dropped an invalid message")) == 1


async def test_a_broken_invariant_stops_the_server_and_not_its_caller(autojump_clock: MockClock) -> None:
    async with running_cluster("a", "b", "c") as cluster:
        leader, (follower, _) = await cluster.leader(), await cluster.followers()
        commit = Message(
            type=MessageType.HEARTBEAT,
            from_=leader.id,
            to=follower.id,
            term=follower.replica.term,
            commit=follower.replica.core.node.last_index + 100,
        )
        follower.replica.receive([commit])
        follower.replica.receive([commit])  # ignored, because the server is about to exit
        await follower.ended.wait()
        assert follower.failure is not None
        with pytest.RaisesGroup(InvariantViolation, flatten_subgroups=True):
            raise follower.failure
