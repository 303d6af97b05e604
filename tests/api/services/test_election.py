"""The Election service: Campaign, Proclaim, Resign and Observe."""

import pytest
import trio
import trio.testing

from etcdpb.rpc_pb2 import LeaseRevokeRequest
from etcdpb.v3election_pb2 import (
    CampaignRequest,
    CampaignResponse,
    LeaderKey,
    LeaderRequest,
    ProclaimRequest,
    ResignRequest,
)
from rusd.api.services.recipes import Recipes
from tests.support.calls import Stream
from tests.support.inprocess import Etcd, running

NO_LEADER = ("UNKNOWN", "election: no leader")


class Candidate:
    """A task that campaigns.  ``won`` is its response."""

    def __init__(self, etcd: Etcd, lease: int, value: bytes) -> None:
        self.etcd = etcd
        self.lease = lease
        self.value = value
        self.won: CampaignResponse | None = None
        self.scope = trio.CancelScope()

    async def run(self) -> None:
        with self.scope:
            request = CampaignRequest(name=b"name", lease=self.lease, value=self.value)
            self.won = await self.etcd.call("Election/Campaign", request)

    @property
    def leader(self) -> LeaderKey:
        assert self.won is not None
        return self.won.leader


async def start_campaign(
    etcd: Etcd, nursery: trio.Nursery, lease: int, value: bytes | None = None
) -> Candidate:
    await etcd.grant(600, lease)
    candidate = Candidate(etcd, lease, b"%d" % lease if value is None else value)
    nursery.start_soon(candidate.run)
    await trio.testing.wait_all_tasks_blocked()
    return candidate


async def leader_value(etcd: Etcd) -> bytes:
    response = await etcd.call("Election/Leader", LeaderRequest(name=b"name"))
    return bytes(response.kv.value)


async def observed(stream: Stream) -> tuple[bytes, bytes, int]:
    response = await stream.receive()
    return response.kv.key, response.kv.value, response.header.revision


async def test_the_first_candidate_leads_and_the_others_follow_in_order() -> None:
    async with running() as etcd, trio.open_nursery() as nursery:
        assert await etcd.refused("Election/Leader", LeaderRequest(name=b"name")) == NO_LEADER
        one, two, three = [await start_campaign(etcd, nursery, lease) for lease in (1, 2, 3)]
        assert one.won is not None
        assert one.leader == LeaderKey(name=b"name", key=b"name/1", rev=2, lease=1)
        assert one.won.header.revision == 2
        assert (two.won, three.won) == (None, None)
        assert await leader_value(etcd) == b"1"
        response = await etcd.call("Election/Resign", ResignRequest(leader=one.leader))
        assert response.header.revision == 5
        await trio.testing.wait_all_tasks_blocked()
        assert two.leader.rev == 3
        assert await leader_value(etcd) == b"2"
        await etcd.call("Lease/LeaseRevoke", LeaseRevokeRequest(ID=2))
        await trio.testing.wait_all_tasks_blocked()
        assert three.leader.key == b"name/3"


async def test_without_a_lease_the_server_grants_one() -> None:
    async with running() as etcd:
        response = await etcd.call("Election/Campaign", CampaignRequest(name=b"name", value=b"v"))
        assert response.leader.lease > 0
        assert response.leader.key == b"name/%x" % response.leader.lease


async def test_a_candidate_that_gives_up_leaves_the_queue() -> None:
    async with running() as etcd, trio.open_nursery() as nursery:
        one, two, three = [await start_campaign(etcd, nursery, lease) for lease in (1, 2, 3)]
        two.scope.cancel()
        await trio.testing.wait_all_tasks_blocked()
        assert (await etcd.get(b"name/2")).count == 0
        await etcd.call("Election/Resign", ResignRequest(leader=one.leader))
        await trio.testing.wait_all_tasks_blocked()
        assert three.won is not None


async def test_an_observer_sees_every_value_of_every_leader() -> None:
    async with running() as etcd, trio.open_nursery() as nursery:
        async with etcd.open("Election/Observe", LeaderRequest(name=b"name")) as stream:
            assert await stream.is_silent()  # there is no leader yet
            one = await start_campaign(etcd, nursery, 1)
            assert await observed(stream) == (b"name/1", b"1", 2)
            two = await start_campaign(etcd, nursery, 2)
            await etcd.call("Election/Proclaim", ProclaimRequest(leader=one.leader, value=b"x"))
            assert await observed(stream) == (b"name/1", b"x", 4)
            await etcd.call("Election/Resign", ResignRequest(leader=one.leader))
            assert await observed(stream) == (b"name/2", b"2", 5)
            await trio.testing.wait_all_tasks_blocked()  # until the second candidate waits
            await etcd.call("Election/Proclaim", ProclaimRequest(leader=two.leader, value=b"y"))
            assert await observed(stream) == (b"name/2", b"y", 6)
            await etcd.call("Election/Resign", ResignRequest(leader=two.leader))
            assert await stream.is_silent()
            await start_campaign(etcd, nursery, 3)
            assert await observed(stream) == (b"name/3", b"3", 8)


async def test_a_late_observer_sees_the_current_leader() -> None:
    async with running() as etcd, trio.open_nursery() as nursery:
        await start_campaign(etcd, nursery, 1)
        await etcd.put(b"unrelated")
        async with etcd.open("Election/Observe", LeaderRequest(name=b"name")) as stream:
            assert await observed(stream) == (b"name/1", b"1", 3)


async def test_an_observer_that_stops_reading_for_a_while_misses_no_value() -> None:
    async with running() as etcd, trio.open_nursery() as nursery:
        await start_campaign(etcd, nursery, 1)
        async with etcd.open("Election/Observe", LeaderRequest(name=b"name")) as stream:
            await observed(stream)
            for _ in range(8):  # more than the server queues for a client that doesn't read
                await etcd.put(b"name/1", bytes(1_000_000), lease=1)
            assert [(await observed(stream))[2] for _ in range(8)] == list(range(3, 11))


@pytest.mark.parametrize("resigns", [False, True])
async def test_an_observer_sees_a_change_right_after_its_read(autojump_clock, monkeypatch, resigns):
    read_first, changes = Recipes.first, []

    async def read_then_change(*arguments):
        response = await read_first(*arguments)
        if changes:
            await etcd.call(*changes.pop())
        return response

    monkeypatch.setattr(Recipes, "first", read_then_change)
    async with running() as etcd, trio.open_nursery() as nursery:
        one, _ = [await start_campaign(etcd, nursery, lease) for lease in (1, 2)]
        if resigns:
            changes.append(("Election/Resign", ResignRequest(leader=one.leader)))
        else:
            changes.append(("Election/Proclaim", ProclaimRequest(leader=one.leader, value=b"x")))
        async with etcd.open("Election/Observe", LeaderRequest(name=b"name")) as stream:
            assert await observed(stream) == (b"name/1", b"1", 3)
            assert await observed(stream) == ((b"name/2", b"2", 4) if resigns else (b"name/1", b"x", 4))
        nursery.cancel_scope.cancel()
