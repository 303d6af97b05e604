"""Large writes and lists have bounded memory, and don't hold up smaller ones."""

import trio

from etcdpb import rpc_pb2
from rusd.base.sizes import Sizes
from rusd.rpc.grpc import StatusError
from tests.support.cluster import running_cluster
from tests.support.inprocess import running
from tests.support.scale import Scaled


async def test_large_writes_are_refused_only_while_too_many_are_unanswered(autojump_clock):
    results = []

    async def put(size):
        try:
            await machine.put(b"k", bytes(size))
            results.append((size, "ok"))
        except StatusError as error:
            results.append((size, error.message))

    def prepare(machine):
        machine.sizes, machine.syncs_in_thread = Sizes(large_write_bytes=250_000), True

    async with running_cluster("a", prepare=prepare) as cluster:
        machine = cluster["a"]
        machine.thread_seconds = lambda: 0.5  # a slow disk
        for _ in range(2):
            results.clear()
            async with trio.open_nursery() as nursery:
                for size in [100_000] * 5 + [10]:
                    nursery.start_soon(put, size)
            refused = (100_000, "etcdserver: too many requests")
            assert sorted(results) == [(10, "ok"), refused, refused, *[(100_000, "ok")] * 3]


async def test_a_list_waits_only_for_lists_of_a_similar_size():
    async with running(hooks=Scaled(large_records=2, buffered_bytes=1)) as etcd:
        for number in range(100):
            await etcd.put(b"k%02d" % number)
        limiter, counts = etcd.server.components.context.work.collecting(8 * 100), []

        async def count(end):
            counts.append((await etcd.call("KV/Range", rpc_pb2.RangeRequest(key=b"k", range_end=end))).count)

        async with trio.open_nursery() as nursery:
            for other in ("one list", "another list"):
                limiter.acquire_on_behalf_of_nowait(other)
            nursery.start_soon(count, b"l")
            await etcd.until(lambda: limiter.statistics().tasks_waiting)
            await count(b"k05")
            limiter.release_on_behalf_of("one list")
        assert counts == [5, 100]
