"""The Lock service: the order of waiting clients, and what happens when they leave."""

import pytest
import trio
import trio.testing

from etcdpb.rpc_pb2 import LeaseRevokeRequest, LeaseTimeToLiveRequest
from etcdpb.v3lock_pb2 import LockRequest, UnlockRequest
from rusd.member.storage import WalFailedError
from rusd.rpc.grpc import Code, StatusError
from rusd.testing import FaultDisk, MemoryDisk
from tests.support.calls import connected
from tests.support.cluster import running_cluster
from tests.support.inprocess import Etcd, running
from tests.support.methods import METHODS
from tests.support.scale import Scaled

PREFIX = b"name/"


class Waiter:
    """A task that waits for the lock; ``key`` is set once it has it."""

    def __init__(self, etcd: Etcd, lease: int) -> None:
        self.etcd = etcd
        self.lease = lease
        self.key: bytes | None = None
        self.error: StatusError | None = None
        self.scope = trio.CancelScope()

    async def run(self) -> None:
        with self.scope:
            try:
                response = await self.etcd.call("Lock/Lock", LockRequest(name=b"name", lease=self.lease))
                self.key = response.key
            except StatusError as error:
                self.error = error


async def queue(etcd: Etcd) -> list[bytes]:
    """Return the keys of all clients that hold the lock or are waiting for it, oldest first."""
    response = await etcd.get(PREFIX, b"name0")
    return [kv.key for kv in sorted(response.kvs, key=lambda kv: kv.create_revision)]


async def enqueue(etcd: Etcd, nursery: trio.Nursery, count: int) -> list[Waiter]:
    """Start waiters with leases 1 to ``count``, in that order."""
    waiters = []
    for lease in range(1, count + 1):
        await etcd.grant(600, lease)
        waiters.append(Waiter(etcd, lease))
        nursery.start_soon(waiters[-1].run)
        await trio.testing.wait_all_tasks_blocked()
    return waiters


async def test_without_a_lease_the_server_grants_a_one_minute_lease() -> None:
    async with running() as etcd:
        response = await etcd.call("Lock/Lock", LockRequest(name=b"name"))
        lease = (await etcd.get(response.key)).kvs[0].lease
        assert response.key == b"name/%x" % lease
        left = await etcd.call("Lease/LeaseTimeToLive", LeaseTimeToLiveRequest(ID=lease))
        assert left.grantedTTL == 60
        await etcd.pass_time(61)  # the lease is not renewed
        assert await queue(etcd) == []


async def test_waiters_get_the_lock_in_order() -> None:
    async with running() as etcd, trio.open_nursery() as nursery:
        waiters = await enqueue(etcd, nursery, 4)
        for position, waiter in enumerate(waiters):
            assert [other.key is not None for other in waiters] == [n <= position for n in range(4)]
            assert waiter.key == b"name/%x" % waiter.lease
            await etcd.call("Lock/Unlock", UnlockRequest(key=waiter.key))
            await trio.testing.wait_all_tasks_blocked()
        assert await queue(etcd) == []


async def test_locks_with_other_names_are_free() -> None:
    async with running() as etcd:
        for number, name in enumerate((b"name", b"nam", b"name0", b"name/x", b"")):
            await etcd.grant(60, number + 1)
            assert (await etcd.call("Lock/Lock", LockRequest(name=name, lease=number + 1))).key


async def test_a_holder_that_calls_again_writes_nothing_however_many_locks_were_granted_since() -> None:
    async with running() as etcd:
        await etcd.grant(60, 7)
        mine = (await etcd.call("Lock/Lock", LockRequest(name=b"name", lease=7))).key
        for number in range(1100):
            other = await etcd.call("Lock/Lock", LockRequest(name=b"%d" % number, lease=7))
            if number % 20 == 0:
                await etcd.call("Lock/Unlock", UnlockRequest(key=other.key))
        await etcd.call("Lock/Lock", LockRequest(name=b"name", lease=7))
        assert (await etcd.get(mine)).kvs[0].version == 1


async def test_a_waiter_that_gives_up_leaves_the_queue_and_wakes_no_other_waiter() -> None:
    async with running() as etcd, trio.open_nursery() as nursery:
        first, second, third = await enqueue(etcd, nursery, 3)
        second.scope.cancel()
        await trio.testing.wait_all_tasks_blocked()
        assert await queue(etcd) == [b"name/1", b"name/3"]
        assert third.key is None
        await etcd.call("Lock/Unlock", UnlockRequest(key=first.key))
        await trio.testing.wait_all_tasks_blocked()
        assert third.key == b"name/3"


async def test_a_waiter_past_its_deadline_leaves_the_queue() -> None:
    async with running() as etcd:
        await etcd.grant(600, 1)
        await etcd.grant(600, 2)
        await etcd.call("Lock/Lock", LockRequest(name=b"name", lease=1))

        async def lock() -> None:
            request = LockRequest(name=b"name", lease=2).SerializeToString()
            with pytest.raises(StatusError) as caught:
                await etcd.client.unary("/v3lockpb.Lock/Lock", request, timeout=5.0)
            assert caught.value.code is Code.DEADLINE_EXCEEDED

        async with trio.open_nursery() as nursery:
            nursery.start_soon(lock)
            await trio.testing.wait_all_tasks_blocked()
            assert await queue(etcd) == [b"name/1", b"name/2"]
            await etcd.pass_time(6)
        await trio.testing.wait_all_tasks_blocked()
        assert await queue(etcd) == [b"name/1"]


async def test_a_waiter_whose_lease_ends_gets_an_error() -> None:
    async with running() as etcd, trio.open_nursery() as nursery:
        first, second = await enqueue(etcd, nursery, 2)
        await etcd.call("Lease/LeaseRevoke", LeaseRevokeRequest(ID=2))
        await trio.testing.wait_all_tasks_blocked()
        assert second.error is None  # it notices that only when it gets the lock, as in etcd
        await etcd.call("Lock/Unlock", UnlockRequest(key=first.key))
        await trio.testing.wait_all_tasks_blocked()
        assert second.error is not None
        assert (second.error.code, second.error.message) == (Code.UNKNOWN, "mutex: session is expired")


async def test_waiters_do_not_keep_a_server_from_stopping_after_a_disk_failure(
    autojump_clock: trio.testing.MockClock,
) -> None:
    disk, begun = FaultDisk(MemoryDisk()), 0.0
    with pytest.RaisesGroup(WalFailedError, flatten_subgroups=True, allow_unwrapped=True):
        async with running(disk=disk) as etcd, trio.open_nursery() as nursery:
            await enqueue(etcd, nursery, 20)  # many, because the fault depends on the order of two tasks
            begun = trio.current_time()
            disk.fail("sync")
            await etcd.put(b"k", b"v")
    assert trio.current_time() == begun


async def test_the_lock_is_released_when_the_holders_lease_ends() -> None:
    async with running() as etcd, trio.open_nursery() as nursery:
        first, second = await enqueue(etcd, nursery, 2)
        assert first.key
        await etcd.call("Lease/LeaseRevoke", LeaseRevokeRequest(ID=1))
        await trio.testing.wait_all_tasks_blocked()
        assert second.key == b"name/2"


async def test_unlock_deletes_any_key_that_it_is_given() -> None:
    async with running() as etcd:
        await etcd.put(b"plain")
        await etcd.call("Lock/Unlock", UnlockRequest(key=b"plain"))
        assert not (await etcd.get(b"plain")).kvs


async def test_a_server_stops_cleanly_while_a_client_is_waiting() -> None:
    async with trio.open_nursery() as nursery:
        async with running() as etcd:
            waiters = await enqueue(etcd, nursery, 3)
        for waiter in waiters:
            waiter.scope.cancel()
    assert [event for event in etcd.sink.events() if event["level"] != "warn"] == []


async def test_a_waiter_skips_keys_that_were_deleted_or_recreated() -> None:
    async with running(hooks=Scaled(turn_records=1, page=1)) as etcd, trio.open_nursery() as nursery:
        waiters = await enqueue(etcd, nursery, 5)
        for waiter in waiters[1:4]:
            waiter.scope.cancel()
        await trio.testing.wait_all_tasks_blocked()
        await etcd.put(PREFIX + b"3")
        await trio.testing.wait_all_tasks_blocked()
        assert waiters[4].key is None
        await etcd.call("Lock/Unlock", UnlockRequest(key=waiters[0].key))
        await etcd.until(lambda: waiters[4].key is not None)


async def test_a_waiter_does_not_wait_for_a_key_that_has_moved_behind_it():
    async with running() as etcd, trio.open_nursery() as nursery:
        for key in (b"moves", b"leaves"):  # these have no calls, so no other waiter notices the move first
            await etcd.put(PREFIX + key)
        [waiter] = await enqueue(etcd, nursery, 1)
        await etcd.delete(PREFIX + b"moves")
        await etcd.put(PREFIX + b"moves")
        await etcd.delete(PREFIX + b"leaves")
        await etcd.until(lambda: waiter.key is not None)


@pytest.mark.parametrize("method", ["Lock/Lock", "Election/Campaign"])
async def test_concurrent_calls_all_get_the_lock(method: str) -> None:
    """The unlock requests arrive on the same connection."""
    holders: list[bytes] = []

    async def lock_and_unlock() -> None:
        response = await etcd.call(method, METHODS[method].request(name=b"name"))  # type: ignore[call-arg]
        holders.append(response.key if method == "Lock/Lock" else response.leader.key)
        await etcd.get(holders[0])
        assert len(holders) == 1
        await etcd.call("Lock/Unlock", UnlockRequest(key=holders.pop()))

    async with running() as etcd, trio.open_nursery() as nursery:
        for _ in range(300):
            nursery.start_soon(lock_and_unlock)


@pytest.mark.parametrize("method", ["Lock/Lock", "Election/Campaign"])
async def test_only_some_calls_write_their_keys_at_a_time(autojump_clock, method: str) -> None:
    """A replica with many unapplied entries refuses writes.  Here, the writes wait for a quorum."""
    async with running_cluster("a", "b") as cluster:
        leader, (follower,) = await cluster.leader(), await cluster.followers()
        for lease in range(1, 301):
            await leader.grant(600, lease)
        await cluster.stop(follower.name)
        async with connected(leader.server, leader.environment) as calls, trio.open_nursery() as nursery:
            for lease in range(1, 301):
                nursery.start_soon(calls.call, method, METHODS[method].request(name=b"name", lease=lease))
            await trio.sleep(0.2)
            assert leader.replica.core.pending_calls == 256
            nursery.cancel_scope.cancel()
