"""The KV service on a whole server: responses, headers, errors, streams and compaction."""

import pytest
import trio
import trio.testing

from etcdpb import rpc_pb2
from etcdpb.rpc_pb2 import (
    CompactionRequest,
    Compare,
    DeleteRangeRequest,
    HashKVRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)
from rusd.config import parse_urls
from rusd.rpc.grpc import StatusError
from rusd.store.mvcc.nesting import MAX_DEPTH, parse
from rusd.testing import ApplyGate
from tests.support.cluster import running_cluster
from tests.support.inprocess import Etcd, running
from tests.support.requests import nested_txn

COMPACTED = ("OUT_OF_RANGE", "etcdserver: mvcc: required revision has been compacted")
KEY = ("INVALID_ARGUMENT", "etcdserver: key is not provided")
ALL = b"\0"


def put(key: bytes, value: bytes = b"", **more: object) -> RequestOp:
    return RequestOp(request_put=PutRequest(key=key, value=value, **more))  # type: ignore[arg-type]


def get(key: bytes, end: bytes = b"", **more: object) -> RequestOp:
    return RequestOp(request_range=RangeRequest(key=key, range_end=end, **more))  # type: ignore[arg-type]


# -- headers ------------------------------------------------------------------------------


async def test_responses_inside_a_transaction_have_their_own_headers() -> None:
    async with running() as etcd:
        await etcd.put(b"a")
        inner = RequestOp(request_txn=TxnRequest(success=[get(b"a")]))
        delete = RequestOp(request_delete_range=DeleteRangeRequest(key=b"none"))
        request = TxnRequest(success=[get(b"a"), delete, put(b"b"), get(b"b"), delete, inner])
        response = await etcd.call("KV/Txn", request)
        assert response.header.revision == 3
        revisions = [
            getattr(op, op.WhichOneof("response")).header.revision
            for op in response.responses  # type: ignore[arg-type]
        ]
        assert revisions == [2, 2, 3, 3, 3, 0]
        assert response.responses[5].response_txn.responses[0].response_range.header.revision == 3
        assert response.responses[0].response_range.header.member_id == 0


# -- ranges ----------------------------------------------------------------------------------


async def test_an_invalid_request_is_refused_before_it_reaches_the_log() -> None:
    async with running() as etcd:
        for name, request in (
            ("KV/Range", RangeRequest()),
            ("KV/Put", PutRequest()),
            ("KV/DeleteRange", DeleteRangeRequest()),
            ("KV/Txn", TxnRequest(compare=[Compare()])),
        ):
            assert await etcd.refused(name, request) == KEY
        status = await etcd.call("Maintenance/Status", rpc_pb2.StatusRequest())
        assert await etcd.refused("KV/Put", PutRequest()) == KEY
        assert (await etcd.call("Maintenance/Status", rpc_pb2.StatusRequest())).raftIndex == status.raftIndex


@pytest.mark.parametrize("size", [1_572_864 - 17, 1_572_864 - 16])
async def test_a_request_may_be_as_large_as_max_request_bytes(size: int) -> None:
    """The limit applies to etcd's log entry, which is 17 bytes larger with this member's id."""
    peer = parse_urls("http://localhost:2380")
    settings = {
        "initial_advertise_peer_urls": peer,
        "initial_cluster": "default=http://localhost:2380",
        "explicit": frozenset({"initial-advertise-peer-urls", "initial-cluster"}),
    }
    async with running(**settings) as etcd:
        request = PutRequest(key=b"k")
        request.value = bytes(size - request.ByteSize() - 4)
        assert request.ByteSize() == size
        if size == 1_572_864 - 17:
            await etcd.call("KV/Put", request)
        else:
            too_large = ("INVALID_ARGUMENT", "etcdserver: request is too large")
            assert await etcd.refused("KV/Put", request) == too_large


async def test_a_read_only_transaction_adds_no_log_entry() -> None:
    async with running() as etcd:
        await etcd.put(b"k", b"v")
        before = (await etcd.call("Maintenance/Status", rpc_pb2.StatusRequest())).raftIndex
        response = await etcd.call("KV/Txn", TxnRequest(success=[get(b"k")], failure=[get(b"z")]))
        assert response.responses[0].response_range.kvs[0].value == b"v"
        assert (await etcd.call("KV/Txn", TxnRequest())).succeeded
        after = (await etcd.call("Maintenance/Status", rpc_pb2.StatusRequest())).raftIndex
        assert after == before


async def test_only_linearizable_reads_wait_for_committed_entries() -> None:
    gate = ApplyGate()
    async with running(hooks=gate) as etcd:
        await etcd.put(b"k", b"old")
        gate.close()
        seen: list[bytes] = []

        async def read(name: str, request: object) -> None:
            response = await etcd.call(name, request)  # type: ignore[arg-type]
            kvs = response.kvs if name == "KV/Range" else response.responses[0].response_range.kvs
            seen.append(kvs[0].value)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(etcd.put, b"k", b"new")
            await gate.waiting.wait()
            await read("KV/Range", RangeRequest(key=b"k", serializable=True))
            await read("KV/Txn", TxnRequest(success=[get(b"k", serializable=True)]))
            assert seen == [b"old", b"old"]
            nursery.start_soon(read, "KV/Range", RangeRequest(key=b"k"))
            nursery.start_soon(read, "KV/Txn", TxnRequest(success=[get(b"k")]))
            await trio.testing.wait_all_tasks_blocked()
            assert len(seen) == 2
            gate.open()
        assert seen[2:] == [b"new", b"new"]


async def test_writes_and_reads_that_wait_too_long_time_out() -> None:
    gate = ApplyGate()
    async with running(hooks=gate) as etcd:
        gate.close()
        timed_out = ("UNAVAILABLE", "etcdserver: request timed out")
        failed: list[tuple[str, str]] = []

        async def expect_timeout(name: str, request: object) -> None:
            failed.append(await etcd.refused(name, request))  # type: ignore[arg-type]

        async with trio.open_nursery() as nursery:
            nursery.start_soon(expect_timeout, "KV/Put", PutRequest(key=b"k"))
            await gate.waiting.wait()
            nursery.start_soon(expect_timeout, "KV/Range", RangeRequest(key=b"k"))
            await trio.testing.wait_all_tasks_blocked()
            await etcd.pass_time(0.5)
            await etcd.pass_time(6.0)
            assert failed == []
            await etcd.pass_time(1.5)
        assert failed == [timed_out, timed_out]
        gate.open()
        assert (await etcd.get(b"k")).count == 1  # the write was late, but not lost


# -- RangeStream --------------------------------------------------------------------------------


async def stream(etcd: Etcd, **fields: object) -> list[rpc_pb2.RangeResponse]:
    chunks = []
    request = RangeRequest(key=ALL, range_end=ALL, **fields)  # type: ignore[arg-type]
    async with etcd.open("KV/RangeStream", request) as responses:
        while (response := await responses.receive()) is not None:
            chunks.append(response.range_response)
    return chunks


async def test_a_streamed_range_returns_the_range_in_chunks() -> None:
    async with running() as etcd:
        for number in range(100):
            await etcd.put(b"k%03d" % number, b"v" * 10)
        whole = await etcd.get(ALL, ALL)
        chunks = await stream(etcd)
        assert len(chunks) > 2
        assert [kv for chunk in chunks for kv in chunk.kvs] == list(whole.kvs)
        assert all(not chunk.HasField("header") and not chunk.count for chunk in chunks[:-1])
        assert chunks[-1].header == whole.header
        assert (chunks[-1].count, chunks[-1].more) == (100, False)


@pytest.mark.parametrize("limit", [1, 9, 10, 11, 30, 99, 100, 101])
async def test_a_streamed_range_respects_its_limit(limit: int) -> None:
    async with running() as etcd:
        await fill(etcd, 100)
        whole = await etcd.get(ALL, ALL, limit=limit)
        chunks = await stream(etcd, limit=limit)
        assert [kv for chunk in chunks for kv in chunk.kvs] == list(whole.kvs)
        assert (chunks[-1].count, chunks[-1].more) == (100, limit < 100)


@pytest.mark.parametrize(
    "fields",
    [
        {"keys_only": True},
        {"count_only": True},
        {"limit": -5},
        {"revision": -1},
        {"sort_target": 3},
        {"sort_target": 3, "limit": 3},
        {"sort_target": 3, "limit": 30},
        {"sort_target": 4, "keys_only": True},
        {"sort_order": 1},
        {"serializable": True},
        {"revision": 60},
    ],
)
async def test_a_streamed_range_accepts_the_range_options(fields: dict[str, int]) -> None:
    async with running() as etcd:
        await fill(etcd, 60, shuffled=True)
        whole = await etcd.get(ALL, ALL, **fields)
        chunks = await stream(etcd, **fields)
        assert [kv for chunk in chunks for kv in chunk.kvs] == list(whole.kvs)
        assert (chunks[-1].count, chunks[-1].more) == (whole.count, whole.more)


async def test_a_streamed_range_does_not_see_later_writes() -> None:
    async with running() as etcd:
        await fill(etcd, 25)
        request = RangeRequest(key=ALL, range_end=ALL)
        async with etcd.open("KV/RangeStream", request) as responses:
            first = (await responses.receive()).range_response
            await etcd.put(b"zzz")
            keys = [kv.key for kv in first.kvs]
            while (response := await responses.receive()) is not None:
                keys += [kv.key for kv in response.range_response.kvs]
        assert len(keys) == 25


async def test_a_streamed_range_at_an_old_revision_continues_past_many_newer_keys() -> None:
    async with running() as etcd:
        await fill(etcd, 15)
        revision = (await etcd.get(ALL)).header.revision
        for number in range(30):
            await etcd.put(b"a%03d" % number)  # more than a chunk has, and all before the first old key
        chunks = await stream(etcd, revision=revision)
        assert sum(len(chunk.kvs) for chunk in chunks) == 15
        assert all(chunk.kvs for chunk in chunks)
        assert (chunks[-1].count, chunks[-1].more) == (15, False)


async def test_a_streamed_range_has_the_same_errors_as_a_range() -> None:
    async with running() as etcd:
        for fields in ({"revision": 9}, {"sort_order": 2}, {"sort_order": 9}):
            with pytest.raises(StatusError):
                await stream(etcd, **fields)


async def fill(etcd: Etcd, count: int, *, shuffled: bool = False) -> None:
    """Put ``count`` keys, a hundred per transaction."""
    numbers = [(number * 37) % count if shuffled else number for number in range(count)]
    for number in dict.fromkeys(numbers):
        await etcd.put(b"k%03d" % number, b"v")


# -- compaction ------------------------------------------------------------------------------------


async def test_a_physical_compaction_responds_once_the_history_is_removed() -> None:
    async with running() as etcd:
        for _ in range(50):
            await etcd.put(b"k", b"v" * 4096)
        before = await status(etcd)
        await etcd.call("KV/Compact", CompactionRequest(revision=51, physical=True))
        after = await status(etcd)
        assert after.dbSizeInUse < before.dbSizeInUse / 5
        assert after.dbSize == before.dbSize  # until it is defragmented
        request = CompactionRequest(revision=51, physical=True)
        assert await etcd.refused("KV/Compact", request) == COMPACTED


async def test_a_physical_compaction_respects_the_batch_size_and_pauses(autojump_clock) -> None:
    async with running_cluster("a", compaction_batch_limit=2, compaction_sleep_interval=0.5) as cluster:
        for _ in range(15):
            revision = await cluster["a"].put(b"k")
        began = trio.current_time()
        await cluster["a"].call("KV/Compact", CompactionRequest(revision=revision, physical=True))
        assert trio.current_time() - began == pytest.approx(7 * 0.5)
        assert not cluster["a"].state.store.compactions


async def test_a_physical_compaction_finishes_while_the_clock_is_frozen() -> None:
    async with running(compaction_batch_limit=2, compaction_sleep_interval=0.001) as etcd:
        for _ in range(15):
            revision = await etcd.put(b"k")
        await etcd.call("KV/Compact", CompactionRequest(revision=revision, physical=True))


async def test_a_logical_compaction_runs_in_the_background() -> None:
    async with running() as etcd:
        for _ in range(50):
            await etcd.put(b"k", b"v" * 4096)
        before = await status(etcd)
        await etcd.call("KV/Compact", CompactionRequest(revision=51))
        for _ in range(10):
            await etcd.pass_time(0.01)
        assert (await status(etcd)).dbSizeInUse < before.dbSizeInUse / 5
        (line,) = etcd.sink.events("finished scheduled compaction") or [None]
        assert line is None  # it is an info line, and the level here is warn


async def test_a_hash_before_and_after_the_removal_is_the_same() -> None:
    async with running() as etcd:
        for number in range(20):
            await etcd.put(b"k%d" % (number % 3), b"%d" % number)
        await etcd.call("KV/Compact", CompactionRequest(revision=11))
        before = await etcd.call("Maintenance/HashKV", HashKVRequest(revision=15))
        for _ in range(10):
            await etcd.pass_time(0.01)
        after = await etcd.call("Maintenance/HashKV", HashKVRequest(revision=15))
        assert before == after
        assert before.compact_revision == 11


async def status(etcd: Etcd) -> rpc_pb2.StatusResponse:
    return await etcd.call("Maintenance/Status", rpc_pb2.StatusRequest())  # type: ignore[no-any-return]


# -- many at once --------------------------------------------------------------------------------------


async def test_exactly_one_concurrent_compare_and_swap_wins() -> None:
    async with running() as etcd:
        won: list[int] = []

        async def swap(number: int) -> None:
            response = await etcd.call(
                "KV/Txn",
                TxnRequest(
                    compare=[Compare(key=b"k", target=Compare.VERSION, version=0)],
                    success=[put(b"k", b"%d" % number)],
                ),
            )
            if response.succeeded:
                won.append(number)

        async with trio.open_nursery() as nursery:
            for number in range(30):
                nursery.start_soon(swap, number)
        assert len(won) == 1
        assert await etcd.value(b"k") == b"%d" % won[0]


async def test_concurrent_puts_get_distinct_revisions() -> None:
    async with running() as etcd:
        revisions: list[int] = []

        async def write(number: int) -> None:
            revisions.append(await etcd.put(b"k%d" % number))

        async with trio.open_nursery() as nursery:
            for number in range(100):
                nursery.start_soon(write, number)
        assert sorted(revisions) == list(range(2, 102))


@pytest.mark.parametrize("keys", [1, 1100])
async def test_the_deepest_transaction_is_applied_answered_and_logged(keys: int) -> None:
    """The response with many keys is encoded in steps.  At debug level, each request is logged."""
    async with running(max_txn_ops=2000, log_level="debug") as etcd:
        await etcd.call("KV/Txn", TxnRequest(success=[put(b"%d" % number) for number in range(keys)]))
        request = nested_txn(MAX_DEPTH, TxnRequest(success=[put(b"z"), get(b"0", b"a")]).SerializeToString())
        response = parse(rpc_pb2.TxnResponse, await etcd.client.unary("/etcdserverpb.KV/Txn", request))
        for _ in range(MAX_DEPTH):
            response = response.responses[0].response_txn
        assert len(response.responses[1].response_range.kvs) == keys
        assert (await etcd.get(b"z")).count == 1
        logged = [line for line in etcd.events() if line.get("response type") == "/etcdserverpb.KV/Txn"]
        assert logged[1]["request content"].startswith("success:{request_txn:{" * 100)
        assert not [line for line in etcd.events() if line["level"] == "error"]


async def test_a_streamed_range_has_full_chunks_between_deleted_keys() -> None:
    async with running() as etcd:
        await etcd.call("KV/Txn", TxnRequest(success=[put(b"%03d" % number) for number in range(70)]))
        odd = [RequestOp(request_delete_range=DeleteRangeRequest(key=b"%03d" % n)) for n in range(1, 70, 2)]
        await etcd.call("KV/Txn", TxnRequest(success=odd))
        sizes = []
        async with etcd.client.stream("/etcdserverpb.KV/RangeStream") as stream:
            stream.send_nowait(RangeRequest(key=ALL, range_end=ALL).SerializeToString())
            stream.end()
            while (chunk := await stream.receive()) is not None:
                sizes.append(len(rpc_pb2.RangeStreamResponse.FromString(chunk).range_response.kvs))
        assert sizes == [10, 20, 5]
