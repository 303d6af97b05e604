"""Requests that are served while a server works on a large one.

Time slices are very short in these tests, so a few hundred keys need many of them.  Between two slices of an
entry, the test sends its own requests.
"""

import gc
import time
from collections.abc import Awaitable, Callable, Iterator
from typing import Any

import pytest
import trio
import trio.testing

from etcdpb import rpc_pb2
from rusd.base.collector import Collector
from rusd.testing import MemoryDisk
from tests.support.inprocess import Etcd, running
from tests.support.scale import Scaled, short_sorted_lists

SIZE = 400


class MidApply(Scaled):
    """Splits work as if twenty records were many, and calls ``probe`` between the slices of an entry."""

    def __init__(self) -> None:
        super().__init__(
            turn_records=40,
            publish_at_once=10,
            large_records=30,
            part_bytes=100,
            sort_run=40,
            sample_every=8,
            page=20,
        )
        self.probe: Callable[[], Awaitable[None]] | None = None
        self.slices = 0
        self._index = 0

    def observe(self, replica: Any) -> None:
        replica.apply_budget = 40

    async def before_apply(self, first_index: int, last_index: int) -> None:
        is_same_entry = first_index == self._index
        self._index = first_index
        if is_same_entry and self.probe is not None:
            self.slices += 1
            await self.probe()


@pytest.fixture
def short_lists() -> Iterator[None]:
    with short_sorted_lists(16):
        yield


async def fill(etcd: Etcd, *, size: int = SIZE, value: bytes = b"v", lease: int = 0) -> int:
    """Put ``size`` keys that begin with ``k``, and return the revision."""
    for first in range(0, size, 100):
        puts = [
            rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"k%06d" % n, value=value, lease=lease))
            for n in range(first, min(first + 100, size))
        ]
        response = await etcd.call("KV/Txn", rpc_pb2.TxnRequest(success=puts))
    return int(response.header.revision)


async def read_everything(etcd: Etcd) -> list[Any]:
    """Return the responses to all kinds of reads."""
    everything = await etcd.get(b"\0", b"\0")
    return [
        everything,
        await etcd.get(b"k000007"),
        await etcd.get(b"k000100", b"k000200", serializable=True),
        await etcd.get(b"k", b"l", count_only=True),
        await etcd.get(b"k000050", b"\0", limit=7),
        await etcd.get(b"\0", b"\0", revision=everything.header.revision - 1),
        await etcd.get(b"k", b"l", sort_order=2, sort_target=2, limit=3),
        await etcd.call("Maintenance/HashKV", rpc_pb2.HashKVRequest()),
        await etcd.call("Lease/LeaseTimeToLive", rpc_pb2.LeaseTimeToLiveRequest(ID=7, keys=True)),
    ]


REQUESTS = {
    "delete": ("KV/DeleteRange", rpc_pb2.DeleteRangeRequest(key=b"k", range_end=b"l")),
    "delete with values": (
        "KV/DeleteRange",
        rpc_pb2.DeleteRangeRequest(key=b"\0", range_end=b"\0", prev_kv=True),
    ),
    "transaction": (
        "KV/Txn",
        rpc_pb2.TxnRequest(
            success=[
                rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"z")),
                rpc_pb2.RequestOp(
                    request_delete_range=rpc_pb2.DeleteRangeRequest(
                        key=b"k", range_end=b"k0003", prev_kv=True
                    )
                ),
                rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0")),
            ]
        ),
    ),
    "revocation": ("Lease/LeaseRevoke", rpc_pb2.LeaseRevokeRequest(ID=7)),
}


@pytest.mark.full
@pytest.mark.usefixtures("short_lists")
@pytest.mark.parametrize("name", REQUESTS)
async def test_readers_see_the_previous_revision_until_a_large_entry_is_fully_applied(name: str) -> None:
    hooks = MidApply()
    disk = MemoryDisk()
    async with running(hooks=hooks, disk=disk, snapshot_count=5) as etcd:
        await etcd.grant(600, 7)
        await fill(etcd, lease=7)
        before = await read_everything(etcd)
        after: list[Any] = []
        async with etcd.open("Watch/Watch") as watch:
            create = rpc_pb2.WatchCreateRequest(key=b"k", range_end=b"l", prev_kv=True)
            await watch.send(rpc_pb2.WatchRequest(create_request=create))
            await watch.receive()

            async def probe() -> None:
                seen = await read_everything(etcd)
                if seen[0].header.revision == before[0].header.revision:
                    assert seen == before
                else:
                    after.append(seen)

            hooks.probe = probe
            answer = await etcd.call(*REQUESTS[name])
            hooks.probe = None
            last = await read_everything(etcd)
            deleted = len(before[0].kvs) - sum(kv.key < b"z" for kv in last[0].kvs)
            events: list[Any] = []
            while len(events) < deleted:
                response = await watch.receive()
                events += response.events
        assert hooks.slices > 20
        assert answer.header.revision == before[0].header.revision + 1
        assert all(seen == last for seen in after)
        left = {kv.key for kv in last[0].kvs}
        gone = [kv for kv in before[0].kvs if kv.key not in left]
        assert [event.kv.key for event in events] == [kv.key for kv in gone]
        assert [event.prev_kv for event in events] == gone
    async with running(disk=disk.crash(), snapshot_count=5) as etcd:
        again = await read_everything(etcd)
        assert [kv.key for kv in again[0].kvs] == [kv.key for kv in last[0].kvs]
        assert again[7].hash == last[7].hash


@pytest.mark.usefixtures("short_lists")
async def test_a_server_that_stops_during_a_large_entry_has_all_of_it_after_a_restart() -> None:
    hooks = MidApply()
    disk = MemoryDisk()
    reached = trio.Event()

    async def stay() -> None:
        reached.set()
        await trio.sleep_forever()

    async with running(hooks=hooks, disk=disk) as etcd:
        await fill(etcd)
        hooks.probe = stay
        async with trio.open_nursery() as nursery:

            async def delete() -> None:
                assert (await etcd.refused("KV/DeleteRange", REQUESTS["delete"][1]))[0] == "UNAVAILABLE"

            nursery.start_soon(delete)
            await reached.wait()
            assert (await etcd.get(b"k", b"l", count_only=True)).count == SIZE
            nursery.cancel_scope.cancel()
    async with running(disk=disk.crash()) as etcd:
        assert (await etcd.get(b"k", b"l", count_only=True)).count == 0


@pytest.mark.usefixtures("short_lists")
@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"keys_only": True},
        {"revision": 3},
        {"sort_order": 2, "sort_target": 4},
        {"min_mod_revision": 4, "limit": 150},
        {"count_only": True, "revision": 3},
    ],
)
async def test_others_are_served_while_a_large_range_is_answered(fields: dict[str, Any]) -> None:
    async with running(hooks=MidApply()) as etcd:
        await fill(etcd)
        expected = await etcd.get(b"k", b"l", **fields)
        served = 0
        async with trio.open_nursery() as nursery:
            done = trio.Event()

            async def ask() -> None:
                response = await etcd.get(b"k", b"l", **fields)
                assert (response.kvs, response.count, response.more) == (
                    expected.kvs,
                    expected.count,
                    expected.more,
                )
                done.set()

            nursery.start_soon(ask)
            while not done.is_set():
                await etcd.put(b"other")
                served += 1
        assert served > (0 if "count_only" in fields else 5)


@pytest.mark.usefixtures("short_lists")
async def test_a_large_read_only_transaction_sees_one_revision() -> None:
    ranges = [
        rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=b"k", range_end=b"l")),
        rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=b"k000000")),
        rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=b"k", range_end=b"l", count_only=True)),
    ]
    async with running(hooks=MidApply()) as etcd:
        await fill(etcd)
        async with trio.open_nursery() as nursery:
            done = trio.Event()
            responses: list[Any] = []

            async def ask() -> None:
                responses.append(await etcd.call("KV/Txn", rpc_pb2.TxnRequest(success=ranges)))
                done.set()

            nursery.start_soon(ask)
            number = 0
            while not done.is_set():
                revision = await etcd.put(b"k%06d" % (number * 37 % 500), b"new")
                await etcd.delete(b"k000000")
                await etcd.call("KV/Compact", rpc_pb2.CompactionRequest(revision=revision))
                number += 1
    (answer,) = responses
    listed, single, counted = (response.response_range for response in answer.responses)
    assert number > 3
    assert len(listed.kvs) == listed.count == counted.count
    assert max(kv.mod_revision for kv in listed.kvs) <= answer.header.revision
    assert list(single.kvs) == [kv for kv in listed.kvs if kv.key == b"k000000"]


# -- with real sizes ------------------------------------------------------------------------------

MAX_STEP_SECONDS = 0.25
"""Far above the 5 to 10 ms that are intended, because a test must not depend on the speed of the machine."""


class Longest(trio.abc.Instrument):
    """Measures the longest step of any task, in CPU time."""

    def __init__(self) -> None:
        self.begin()

    def begin(self) -> None:
        """Start over.  This is called during a task step."""
        self.seconds = 0.0
        self.task = ""
        self._start = time.thread_time()

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        self._start = time.thread_time()

    def after_task_step(self, task: trio.lowlevel.Task) -> None:
        seconds = time.thread_time() - self._start
        if seconds > self.seconds:
            self.seconds, self.task = seconds, task.name


@pytest.mark.long
async def test_no_request_causes_a_long_task_step(capsys: pytest.CaptureFixture[str]) -> None:
    size = 300_000
    longest = Longest()
    collector = Collector()
    lines: list[str] = []
    trio.lowlevel.add_instrument(collector)

    async def watched(name: str, call: Callable[[], Awaitable[Any]]) -> Any:
        longest.begin()
        trio.lowlevel.add_instrument(longest)
        response = await call()
        trio.lowlevel.remove_instrument(longest)
        lines.append(f"{name}: {longest.seconds * 1000:.1f} ms in {longest.task}")
        assert longest.seconds < MAX_STEP_SECONDS, lines[-1]
        return response

    everything = {"key": b"k", "range_end": b"l"}
    try:
        with trio.fail_after(600):
            # One batch for the compaction, because the clock for its pauses is frozen.
            async with running(quota_backend_bytes=-1, compaction_batch_limit=10**9, seconds=600) as etcd:
                await etcd.grant(6000, 7)
                await watched("load", lambda: fill(etcd, size=size, value=bytes(100), lease=7))
                revision = (await etcd.get(b"k000000")).header.revision
                unary = etcd.client.unary  # don't parse the responses, which are large

                def ask(method: str, request: Any) -> Callable[[], Awaitable[bytes]]:
                    return lambda: unary(method, request.SerializeToString())

                for fields in (
                    {},
                    {"keys_only": True, "sort_order": 2, "sort_target": 4},
                    {"revision": revision - 10, "limit": 5},
                    {"min_mod_revision": 5, "count_only": False},
                ):
                    request: Any = rpc_pb2.RangeRequest(**everything, **fields)
                    await watched(f"range {fields}", ask("/etcdserverpb.KV/Range", request))
                request = rpc_pb2.HashKVRequest()
                await watched("hash", ask("/etcdserverpb.Maintenance/HashKV", request))
                request = rpc_pb2.LeaseTimeToLiveRequest(ID=7, keys=True)
                await watched("keys of a lease", ask("/etcdserverpb.Lease/LeaseTimeToLive", request))
                request = rpc_pb2.DeleteRangeRequest(key=b"k", range_end=b"k1", prev_kv=True)
                await watched("delete with values", ask("/etcdserverpb.KV/DeleteRange", request))
                request = rpc_pb2.LeaseRevokeRequest(ID=7)
                await watched("revocation", ask("/etcdserverpb.Lease/LeaseRevoke", request))
                request = rpc_pb2.CompactionRequest(revision=revision, physical=True)
                await watched("compaction", ask("/etcdserverpb.KV/Compact", request))
    finally:
        trio.lowlevel.remove_instrument(collector)
        gc.enable()
        with capsys.disabled():
            print("\nlongest turns", *lines, sep="\n  ")
