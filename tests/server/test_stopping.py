"""What clients see during a graceful shutdown.  The server's clock is frozen, so no deadline ends a wait."""

import pytest
import trio
import trio.testing

import rusd
from etcdpb import rpc_pb2, v3election_pb2, v3lock_pb2
from rusd.rpc.grpc import Code, StatusError
from rusd.testing import ApplyGate, ManualClock, local_config, make_environment
from tests.support.calls import connected

NEVER = 120.0  # seconds after which a hanging test gives up
STOPPED = ("UNAVAILABLE", "etcdserver: server stopped")

LEASE = 7
STREAMS = {
    "Watch/Watch": rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"k")),
    "Lease/LeaseKeepAlive": rpc_pb2.LeaseKeepAliveRequest(ID=LEASE),
    "Election/Observe": v3election_pb2.LeaderRequest(name=b"post"),
}


@pytest.mark.parametrize("name", STREAMS)
async def test_open_ended_streams_do_not_delay_shutdown(name: str) -> None:
    """They end with UNAVAILABLE, after which etcd's clients open them again on another member."""
    environment = make_environment(clock=ManualClock())
    with trio.fail_after(NEVER):
        async with rusd.serve(local_config(), environment) as server, connected(server, environment) as etcd:
            await etcd.grant(60, LEASE)
            campaign = v3election_pb2.CampaignRequest(name=b"post", lease=LEASE, value=b"me")
            await etcd.call("Election/Campaign", campaign)
            async with etcd.open(name) as stream:
                await stream.send(STREAMS[name])
                if name == "Election/Observe":
                    stream.end()
                await stream.receive()
                await server.drain()
                with pytest.raises(StatusError) as caught:
                    await stream.receive()
    assert (caught.value.code.name, caught.value.message) == STOPPED


async def test_waiting_for_a_lock_does_not_delay_shutdown() -> None:
    environment = make_environment(clock=ManualClock())
    door = v3lock_pb2.LockRequest(name=b"door")
    refusals = []
    with trio.fail_after(NEVER):
        async with rusd.serve(local_config(), environment) as server, connected(server, environment) as etcd:
            await etcd.call("Lock/Lock", door)

            async def wait() -> None:
                refusals.append(await etcd.refused("Lock/Lock", door))

            async with trio.open_nursery() as nursery:
                nursery.start_soon(wait)
                await trio.testing.wait_all_tasks_blocked(0.01)
                await server.drain()
    assert refusals == [STOPPED]


async def test_a_write_in_flight_is_answered_before_shutdown() -> None:
    gate = ApplyGate()
    environment = make_environment(clock=ManualClock(), hooks=gate)
    revisions = []
    with trio.fail_after(NEVER):
        async with rusd.serve(local_config(), environment) as server, connected(server, environment) as etcd:
            gate.close()

            async def write() -> None:
                revisions.append(await etcd.put(b"k", b"v"))

            async with trio.open_nursery() as nursery:
                nursery.start_soon(write)
                await gate.waiting.wait()
                nursery.start_soon(server.drain)
                await trio.testing.wait_all_tasks_blocked(0.01)
                with pytest.raises(StatusError) as caught:
                    await etcd.put(b"k", b"too late")
                assert caught.value.code is Code.UNAVAILABLE
                assert revisions == []
                gate.open()
    assert revisions == [2]
