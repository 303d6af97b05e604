"""The Lock service in a cluster with faults."""

import pytest
import trio

from etcdpb.v3lock_pb2 import LockRequest
from rusd.api.services import recipes
from rusd.rpc.grpc import StatusError
from tests.support.cluster import running_cluster


async def test_without_a_quorum_simultaneous_calls_time_out_together(autojump_clock):
    async def lock():
        with pytest.raises(StatusError, match=r"timed out|no leader"):
            await machine.call("Lock/Lock", LockRequest(name=b"name"))

    async with running_cluster("a", "b") as cluster:
        machine = cluster["a"]
        await cluster.stop("b")
        with trio.fail_after(15):  # twice the request timeout
            async with trio.open_nursery() as nursery:
                for _ in range(200):
                    nursery.start_soon(lock)


async def test_a_snapshot_can_not_empty_the_store_in_which_a_waiter_looks_for_the_holder(
    autojump_clock, monkeypatch
):
    pins, find_steps = [], recipes._Queue.find_steps

    def watched(queue, store, *arguments):
        pins.append(store.pins)  # a replaced store is kept as long as it has pins
        return (yield from find_steps(queue, store, *arguments))

    monkeypatch.setattr(recipes._Queue, "find_steps", watched)
    async with running_cluster("a") as cluster:
        await cluster["a"].call("Lock/Lock", LockRequest(name=b"name"))
        with trio.move_on_after(1):
            await cluster["a"].call("Lock/Lock", LockRequest(name=b"name"))
        assert pins
        assert all(pins)
        assert not cluster["a"].state.store.pins
