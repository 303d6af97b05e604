"""Data from etcd can have keys whose lease is missing.  Every request still applies whole, or not at all."""

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from etcdpb import rpc_pb2
from rusd.environment.memory import MemoryDisk
from rusd.store.state import RequestKind, snapshot
from tests.store.state.test_snapshot import chunks
from tests.support.inprocess import running

MISSING, OTHER = 99, 1
KEEPING = {"key": b"a", "value": b"new", "ignore_lease": True}
LEASED = {"key": b"z", "lease": OTHER}


def restored(make, keys):
    state = make()
    for lease in (MISSING, OTHER):
        state.apply((RequestKind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=lease, TTL=60)))
    for key in keys:
        state.apply((RequestKind.PUT, rpc_pb2.PutRequest(key=key, lease=MISSING)))
    state.machine.leases.revoke(MISSING)
    return state


def loaded_from(make, state):
    cut, loaded = snapshot.cut(state.machine, 10, 2, {7}, ()), make()
    snapshot.load(loaded.machine, cut.header, chunks(cut))
    return loaded


def txn(*puts):
    return RequestKind.TXN, rpc_pb2.TxnRequest(success=[{"request_put": put} for put in puts])


@pytest.mark.parametrize("in_steps", [False, True])
@pytest.mark.parametrize(
    "step",
    [(RequestKind.PUT, rpc_pb2.PutRequest(**KEEPING)), txn(KEEPING), txn(KEEPING, LEASED)],
    ids=["put", "short transaction", "transaction"],
)
def test_a_put_keeps_a_missing_lease_whether_a_member_replays_it_or_loads_a_snapshot(make, step, in_steps):
    replayed = restored(make, [b"a"])
    if in_steps:
        replayed.machine.store.publish_at_once = 0
    revision = replayed.machine.store.current_revision + 1
    assert "Error" not in replayed.apply(step)
    assert replayed.recorder.told[-1][:2] == ("revision", revision)
    loaded = loaded_from(make, replayed)
    assert replayed.picture() == loaded.picture()
    for state in (replayed, loaded):
        state.machine.check()
        state.apply((RequestKind.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=OTHER)))
        (record,) = state.machine.store.range(b"a", b"\0").records
        assert (record.value, record.lease, record.mod_revision) == (b"new", MISSING, revision)


@pytest.mark.parametrize("publish_at_once", [0, 500, 1000])
@pytest.mark.parametrize("changes", [500, 501])
def test_a_very_large_transaction_is_refused_as_in_0_11_0_and_changes_nothing(make, changes, publish_at_once):
    state = restored(make, [b"a"])
    state.machine.store.publish_at_once = publish_at_once
    puts = [{"key": b"k%d" % number, "lease": OTHER} for number in range(changes - 1)]
    assert (state.apply(txn(*puts, KEEPING)) == "LeaseNotFoundError") == (changes > 500)
    assert state.machine.store.get(b"a").value == (b"" if changes > 500 else b"new")
    state.machine.check()


@pytest.mark.full
@given(data=st.data())
@settings(max_examples=100, suppress_health_check=list(HealthCheck))
def test_no_request_fails_after_its_first_change(requests, make, data):
    """``apply`` checks that a refused request has changed nothing."""
    state = restored(make, [b"a", b"b", b"c", b"d/1"])
    state.machine.store.publish_at_once = data.draw(st.sampled_from([0, 500]))
    for step in data.draw(requests):
        state.apply(step)
    state.machine.check()
    assert state.picture() == loaded_from(make, state).picture()


async def test_a_server_continues_after_such_a_put_and_replays_it():
    disk = MemoryDisk()
    async with running(disk=disk) as etcd:
        await etcd.put(b"a", b"old", lease=await etcd.grant(60, MISSING))
        etcd.server.components.context.machine.leases.revoke(MISSING)
        await etcd.call("Maintenance/Defragment", rpc_pb2.DefragmentRequest())  # takes a snapshot
    for revision in (3, 5):
        async with running(disk=disk) as etcd:
            assert await etcd.remaining(MISSING) == -1
            assert await etcd.put(**KEEPING) == revision
            assert await etcd.put(b"b") == revision + 1


@pytest.mark.parametrize("repair", ["put", "delete"])
async def test_the_id_of_a_missing_lease_is_not_granted_while_a_key_names_it(repair):
    disk, grant = MemoryDisk(), rpc_pb2.LeaseGrantRequest(ID=MISSING, TTL=60)
    async with running(disk=disk) as etcd:
        await etcd.grant(60, MISSING)
        for key in (b"a", b"b"):
            await etcd.put(key, lease=MISSING)
        etcd.server.components.context.machine.leases.revoke(MISSING)
        await etcd.call("Maintenance/Defragment", rpc_pb2.DefragmentRequest())  # takes a snapshot
    async with running(disk=disk) as etcd:
        await etcd.put(**KEEPING)
        for key in (b"a", b"b"):
            assert "lease already exists" in (await etcd.refused("Lease/LeaseGrant", grant))[1]
            warning = etcd.events()[-1]
            assert (int(warning["lease-id"], 16), warning["key"]) == (MISSING, key.decode())
            await getattr(etcd, repair)(key)
        assert await etcd.grant(60, MISSING) == MISSING
