"""A lease and its keys disappear together, even if the revocation takes many steps."""

import pytest
import trio

from etcdpb import rpc_pb2
from rusd.rpc.grpc import StatusError
from tests.support.inprocess import running
from tests.support.scale import Scaled

LEASE, KEYS = 7, 60
SMALL_STEPS = Scaled(page=2, apply_records=1, publish_at_once=2, many_leased_keys=10, lease_shards=4)


async def has_time_to_live(etcd) -> bool:
    return (await etcd.call("Lease/LeaseTimeToLive", rpc_pb2.LeaseTimeToLiveRequest(ID=LEASE))).grantedTTL > 0


async def is_listed_with_its_keys(etcd) -> bool:
    response = await etcd.call("Lease/LeaseTimeToLive", rpc_pb2.LeaseTimeToLiveRequest(ID=LEASE, keys=True))
    assert len(response.keys) in (0, KEYS)
    return bool(response.keys)


async def is_listed(etcd) -> bool:
    return bool((await etcd.call("Lease/LeaseLeases", rpc_pb2.LeaseLeasesRequest())).leases)


async def can_be_renewed(etcd) -> bool:
    async with etcd.open("Lease/LeaseKeepAlive") as stream:
        await stream.send(rpc_pb2.LeaseKeepAliveRequest(ID=LEASE))
        return (await stream.receive()).TTL > 0


async def can_be_attached(etcd) -> bool:
    try:
        await etcd.put(b"k00", lease=LEASE)
    except StatusError as error:
        if not error.message.endswith("requested lease not found"):
            raise
        return False
    return True


async def has_keys(etcd) -> bool:
    count = (await etcd.get(b"k", b"l", count_only=True)).count
    assert count in (0, KEYS)
    return bool(count)


@pytest.mark.parametrize("is_revoked", [True, False])
@pytest.mark.parametrize("head_start", range(4))
async def test_once_any_call_has_seen_the_end_of_a_lease_all_later_calls_see_it(is_revoked, head_start):
    """``head_start`` shifts the calls against the steps of the revocation."""
    witnesses, asked_during_steps = [], set()

    async def keep_asking(is_alive):
        while True:
            earlier = list(witnesses)
            if not etcd.server.components.replication.replica.core.between_entries:
                asked_during_steps.add(is_alive)
            if not await is_alive(etcd):
                witnesses.append(is_alive.__name__)
                return
            assert not earlier, f"{is_alive.__name__} is true, although {earlier[0]} was false before"

    async with running(hooks=SMALL_STEPS) as etcd, trio.open_nursery() as nursery:
        await etcd.grant(10, LEASE)
        puts = [{"request_put": {"key": b"k%02d" % number, "lease": LEASE}} for number in range(KEYS)]
        await etcd.call("KV/Txn", rpc_pb2.TxnRequest(success=puts))
        if is_revoked:
            nursery.start_soon(etcd.call, "Lease/LeaseRevoke", rpc_pb2.LeaseRevokeRequest(ID=LEASE))
        else:
            etcd.clock.advance(11)
        for _ in range(head_start):
            await trio.lowlevel.checkpoint()
        for is_alive in (
            has_time_to_live,
            is_listed_with_its_keys,
            is_listed,
            can_be_renewed,
            can_be_attached,
        ):
            nursery.start_soon(keep_asking, is_alive)
        nursery.start_soon(keep_asking, has_keys)
    assert has_keys in asked_during_steps
