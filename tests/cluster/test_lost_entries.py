"""A member that lost entries after it had acknowledged them."""

import pytest
from trio.testing import MockClock

from rusd.raft import Entry, InvariantViolation, Message, MessageType
from tests.support.cluster import Machine, running_cluster


async def assert_ends_with_advice(machine: Machine) -> None:
    await machine.ended.wait()
    assert machine.failure is not None
    advice = pytest.RaisesExc(InvariantViolation, match="has lost entries: it had confirmed .* add it again")
    with pytest.RaisesGroup(advice, flatten_subgroups=True):
        raise machine.failure


async def test_a_member_with_older_files_stops_and_says_what_to_do(autojump_clock: MockClock) -> None:
    async with running_cluster("a", "b", "c") as cluster:
        leader, (follower, _) = await cluster.leader(), await cluster.followers()
        await cluster.agree()
        older = follower.disk.disk.copy()
        await leader.put(b"k")
        await cluster.agree()
        await cluster.crash(follower.name)
        follower.disk.disk = older
        await cluster.launch(follower.name)
        await assert_ends_with_advice(follower)
        assert await leader.put(b"k") == 3


async def test_a_replaced_entry_that_has_come_back_is_never_committed(autojump_clock: MockClock) -> None:
    async with running_cluster("a", "b", "c") as cluster:
        old, (follower, new) = await cluster.leader(), await cluster.followers()
        await cluster.agree()
        cluster.isolate(follower)
        node = follower.replica.core.node
        term, last = node.term, node.last_index

        def receive(kind: MessageType, sender: Machine, term: int, **fields: object) -> None:
            follower.replica.receive(
                [Message(type=kind, from_=sender.id, to=follower.id, term=term, **fields)]
            )

        receive(
            MessageType.APPEND_ENTRIES, old, term, index=last, log_term=term, entries=[Entry(term, last + 1)]
        )
        # The next leader replaced this entry.  The follower acknowledged that, and then lost the change.
        receive(MessageType.HEARTBEAT, new, term + 1, commit=last + 1)
        assert node.commit_index == last
        receive(MessageType.APPEND_ENTRIES, new, term + 1, index=last + 1, log_term=term + 1, commit=last + 1)
        await assert_ends_with_advice(follower)
